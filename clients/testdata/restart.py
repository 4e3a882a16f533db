"""Makes one call a second, by a fake clock, while one of two nodes is partitioned, down, loading and ready."""

import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

from onced import Onced

now, state, reached, port = 0, "", 0, int(sys.argv[1])
time.monotonic = lambda: now


class Node(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response_only({"loading": 503, "down behind a proxy": 502}.get(state, 200) if self.path == "/readyz" else 200)
        self.end_headers()
        if state == "loading":
            self.wfile.write(b'{"type":"urn:onced:unavailable","detail":"loading","retryable":true}')

    def do_DELETE(self):
        global reached
        self.send_response_only(502 if state == "down behind a proxy" and self.server.server_port == port else 204)
        if self.server.server_port == port:
            reached += 1
            if state == "partitioned":
                self.send_header("Onced-Cut-Off", "true")
        self.end_headers()


def listen(port):
    server = HTTPServer(("127.0.0.1", port), Node)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return server


def calls_while(new_state, seconds):
    global now, state, reached
    state, reached = new_state, 0
    for _ in range(seconds):
        client.delete_resource("r")
        now += 1
    return reached


node = listen(port)
client = Onced([f"127.0.0.1:{server.server_port}" for server in (node, listen(0))])
assert calls_while("partitioned", 100) == 4, reached  # after 0, 10, 30 and 70 s
node.shutdown()
node.server_close()
calls_while("down", 100)
listen(port)
assert calls_while("loading", 30) == 0, reached
assert calls_while("ready", 10) > 0
assert calls_while("partitioned", 100) == 4, reached
calls_while("down behind a proxy", 100)
assert calls_while("ready", 10) > 0
