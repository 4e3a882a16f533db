"""Tests a client beside other tools. The argument is a node that closes each connection."""

import io
import json
import signal
import socket
import subprocess
import sys
import time
import traceback
import unittest
import urllib.request
from unittest import mock

from onced import DuplicateResource, NotFound, Onced, OncedError, Unavailable

node = sys.argv[1]
onced = Onced([node])


def script(address, code):
    begin = f"import asyncio, onced, signal; signal.signal(2, signal.default_int_handler); client = onced.Onced([{address!r}], timeout='1h')\n"
    return subprocess.Popen([sys.executable, "-c", begin + code], stderr=subprocess.DEVNULL)


class Surroundings(unittest.TestCase):
    def test_text_is_sent_as_utf8(self):
        text = "я" * 200_000
        self.assertEqual(onced.create_resource(text).data, text)
        for _ in range(2):
            self.assertEqual(onced.once("python-utf8", lambda _: text + "\\\ud800"), text + "\\\ud800")

    def test_create_of_an_earlier_release_is_replayed(self):
        data = {"Müller": "я 😀 \u2028 \x7f \\u00fc", "Mz": 1}
        escaped = json.dumps({"idempotencyKey": "python-escaped", "data": data}).encode()
        request = urllib.request.Request(f"http://{node}/create", escaped, {"Content-Type": "application/json"})
        with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as first:
            self.assertEqual(onced.create_resource(data, key="python-escaped").id, json.load(first)["id"])

    def test_unread_body_is_refused(self):
        for body in b"{}", io.BytesIO(b"{}"):
            self.assertRaisesRegex(OncedError, "cannot be encoded", onced.create_resource, body)

    def test_password_of_an_address_is_not_shown(self):
        for address in "http://shop:sesame@n1:8001", "shop:sesame@n1", "http://shop:sesame/x@n1", "ftp://:sesame@n1", b"shop:sesame@n1":
            with self.assertRaisesRegex(OncedError, "xxxxx@n1") as caught:
                Onced([address])
            self.assertNotIn("sesame", "".join(traceback.format_exception(OncedError, caught.exception, None)))
        with self.assertLogs("onced") as logged:
            Onced([":sesame@n1"])  # a password without a user is ignored
        self.assertIn("nodes: 'xxxxx@n1' has no port", logged.output[0])

    def test_integer_key_is_told_to_be_a_string(self):
        self.assertRaisesRegex(OncedError, "a key is a string", onced.create_resource, 1, key=4711)

    def test_errors_in_mocks(self):
        self.assertRaises(DuplicateResource, mock.Mock(side_effect=DuplicateResource))
        self.assertEqual((NotFound("no user").code, str(NotFound("no user"))), ("not-found", "no user"))

    def test_ctrl_c_ends_a_script(self):
        # If a signal arrives just before Python blocks, its handler runs only when Python next wakes up. The timer wakes it every 0.1 s.
        timer = "signal.signal(signal.SIGALRM, lambda *_: None); signal.setitimer(signal.ITIMER_REAL, 0.1, 0.1)\n"
        for call in "client.create_resource(1)", "asyncio.run(client.create_resource_async(1))":
            with socket.create_server(("127.0.0.1", 0)) as silent:
                child = script("%s:%d" % silent.getsockname(), timer + call)
                self.addCleanup(child.kill)
                with silent.accept()[0]:
                    child.send_signal(signal.SIGINT)
                    child.wait(30)

    def test_removed_name_loses_its_address(self):
        for code in socket.EAI_NONAME, socket.EAI_NODATA:
            self.remove_name(code)

    def remove_name(self, code):
        names, real = {"n1.test", "127.0.0.1"}, socket.getaddrinfo

        def look_up(name, *more, **options):
            if name not in names:
                time.sleep(0.03)  # the name server asks another one
                raise socket.gaierror(code, "no such host")
            return real("127.0.0.1", *more, **options)

        named = Onced([node.replace("127.0.0.1", "n1.test")])
        with mock.patch("socket.getaddrinfo", look_up), mock.patch.multiple("onced._hosts", _WAIT=60, _PROMPT_WITHIN=60):
            named.create_resource(1)
            names.remove("n1.test")
            named._cluster._timeout = 0
            self.assertRaisesRegex(Unavailable, "no such host", named.create_resource, 1)


unittest.main(argv=sys.argv[:1])
