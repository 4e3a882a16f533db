"""Makes one call a second, by a fake clock, while the proxy of the second node fails."""

import random
import socket
import sys
import threading
import time
from http.server import BaseHTTPRequestHandler, HTTPServer

from onced import Onced

now, delay, paths = 0.0, 0.0, []
time.monotonic = lambda: now


class Node(BaseHTTPRequestHandler):
    def do_DELETE(self):
        global now
        if self.server is second:
            now += delay
            paths.append(self.path)
        loads = self.path == "/readyz" and self.server.status == 204
        self.send_response_only(503 if loads else self.server.status)
        self.end_headers()
        if loads:
            self.wfile.write(b'{"type":"urn:onced:unavailable","detail":"loading","retryable":true}')

    do_GET = do_DELETE


def after_an_outage(timeout, fails_after, calls=100):
    """Return a client whose calls have all succeeded."""
    global now, delay
    first.status, second.status, delay = 204, 502, fails_after
    paths.clear()
    senders.clear()
    client = Onced([f"127.0.0.1:{server.server_port}" for server in (first, second)], timeout=timeout)
    for _ in range(calls):
        client.delete_resource("r")
        now += 1
    assert len(senders) <= calls, "a call has sent requests in two threads"
    return client


first, second = (HTTPServer(("127.0.0.1", 0), Node) for _ in range(2))
for server in first, second:
    threading.Thread(target=server.serve_forever, daemon=True).start()

# Only the fake clock counts, however busy the machine is.
set_timeout = socket.socket.settimeout
socket.socket.settimeout = lambda sock, _: set_timeout(sock, 60)
# vcrpy patches http.client for all threads, so a request in the background would disturb the caller's cassette.
senders = set()
sys.addaudithook(lambda event, _: event == "http.client.send" and senders.add(threading.current_thread()))

after_an_outage("150ms", 0.08)  # there is no time to wait twice
assert "/readyz" not in paths, paths
after_an_outage("550ms", 0.5)  # its first back-off is as long as that of a node that is down
assert "/readyz" not in paths, paths
after_an_outage("150ms", 0.01)
assert paths.count("/readyz") > 10, paths

# After a proxy's 404, the other node gets one try. A check of /readyz must not use it up, whichever node comes first.
for calls in 30, 31:
    random.seed(0)
    client = after_an_outage("150ms", 0.01, calls)
    first.status, second.status = 404, 204
    now += 10
    client.delete_resource("r")

# If no other node works, a node that is not ready gets the call without a check.
client = after_an_outage("150ms", 0.01)
client._cluster._nodes[0].silent(30)
second.status = 204
now += 10
paths.clear()
client.delete_resource("r")
assert paths == ["/resources/r"], paths

# A call connects only once to a closed port.
client = after_an_outage("150ms", 0.01)
second.shutdown()
second.server_close()
ports = []
sys.addaudithook(lambda event, args: event == "socket.connect" and ports.append(args[1][1]))
now += 10
for _ in range(2):
    client.delete_resource("r")
assert ports.count(second.server_port) == 1, ports
