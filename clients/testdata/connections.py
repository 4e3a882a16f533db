"""Tests the connections that a client keeps. The arguments are a node, and for TLS the files with the CA and the token."""

import asyncio
import contextlib
import faulthandler
import gc
import os
import select
import signal
import socket
import sys
import threading
import time
import unittest
import warnings
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from onced import NotFound, Onced, Unavailable

credentials = dict(zip(["ca_file", "token_file"], sys.argv[2:]))


def await_end_of_calls():
    """Wait until the threads of finished calls are gone. A thread that is ending holds a lock of OpenSSL, which a
    fork would leave held (README.md). By then Python has forgotten that thread, so only the kernel can tell.
    """
    while os.path.isdir("/proc/self/task"):
        lasting = {str(thread.native_id) for thread in threading.enumerate() if not thread.name.endswith("(run)")}  # Step.run
        if len(set(os.listdir("/proc/self/task")) - lasting) <= 1:  # one is faulthandler's
            return
        time.sleep(0.01)


class Relay:
    """Passes TCP connections on to the node, and counts them."""

    def __init__(self):
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = "%s:%d" % self.listener.getsockname()
        self.accepted, self.ended = [], threading.Semaphore(0)
        self.lose_next = None  # "request" or "response": the connection ends instead
        self.hangs = False
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                self.accepted.append(self.listener.accept()[0])
                threading.Thread(target=self.relay, args=self.accepted[-1:], daemon=True).start()

    def relay(self, client):
        with contextlib.suppress(OSError), client, socket.create_connection(tuple(sys.argv[1].split(":"))) as node:
            for sock in client, node:
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := (source := select.select([client, node], [], [])[0][0]).recv(65536):
                if self.lose_next == ("request" if source is client else "response"):
                    self.lose_next = None
                    break
                if not self.hangs:
                    (node if source is client else client).sendall(data)
        self.ended.release()

    def close_idle(self):
        self.accepted[-1].shutdown(socket.SHUT_RDWR)
        assert self.ended.acquire(timeout=30)

    def refuse(self):
        with contextlib.suppress(OSError), self.listener:
            self.listener.shutdown(socket.SHUT_RDWR)


class Connections(unittest.TestCase):
    """Each test begins with one idle connection."""

    def setUp(self):
        self.relay = Relay()
        self.addCleanup(self.relay.refuse)
        self.onced = Onced([self.relay.address], **credentials)
        self.create()

    def create(self, data=1):
        self.assertEqual(self.onced.create_resource(data).data, data)

    def test_all_kinds_of_calls_share_one(self):
        user = asyncio.run(self.onced.create_resource_async(1))
        self.onced.delete_resource(user.id)
        self.assertRaises(NotFound, self.onced.get_resource, user.id)
        self.onced.once(user.id, lambda claim: 1)
        self.assertEqual(len(self.relay.accepted), 1)

    def test_threads_get_their_own_responses(self):
        with ThreadPoolExecutor(8) as threads:
            list(threads.map(self.create, range(80)))
        self.assertLessEqual(len(self.relay.accepted), 8)

    def test_forked_process_connects_and_leaves_the_parents_intact(self):
        await_end_of_calls()
        if (child := os.fork()) == 0:
            try:
                signal.alarm(60)  # faulthandler's time limit does not survive a fork
                self.create("child")
                os._exit(0)
            finally:
                os._exit(1)
        self.assertEqual((os.waitpid(child, 0)[1], len(self.relay.accepted)), (0, 2))
        self.create("parent")
        self.assertEqual(len(self.relay.accepted), 2)

    def test_fork_in_c_runs_no_hooks(self):
        with mock.patch("os.getpid", return_value=os.getpid() + 1):
            self.create()
        self.assertEqual(len(self.relay.accepted), 2)

    def test_dropped_client_closes_despite_a_forked_process(self):
        if (child := os.fork()) == 0:
            time.sleep(60)
            os._exit(0)
        self.addCleanup(os.kill, child, 9)
        with warnings.catch_warnings(record=True) as warned:
            warnings.simplefilter("always")
            del self.onced
            gc.collect()
        self.assertEqual(warned, [])
        self.assertTrue(self.relay.ended.acquire(timeout=30))

    def test_old_one_is_replaced(self):
        with mock.patch("time.monotonic", lambda now=time.monotonic: now() + 31):
            self.create()
        self.assertEqual(len(self.relay.accepted), 2)

    def test_idle_close_does_not_count_against_the_node(self):
        node = self.onced._cluster._nodes[0]
        with mock.patch.object(node, "silent", wraps=node.silent) as blamed:
            self.relay.close_idle()
            self.create()
            self.relay.lose_next = "request"  # the close and the request cross
            self.create()
        self.assertEqual((blamed.call_count, len(self.relay.accepted)), (0, 3))

    def test_request_is_ambiguous_once_it_is_sent(self):
        self.relay.lose_next = "response"
        self.assertTrue(self.fail_to_reconnect()._ambiguous)

    def test_nothing_is_sent_on_a_closed_one(self):
        self.relay.close_idle()
        self.assertFalse(self.fail_to_reconnect()._ambiguous)

    def test_call_leaves_a_node_that_hangs(self):
        self.onced = Onced([self.relay.address, sys.argv[1]], timeout="1h", **credentials)
        with mock.patch("onced._cluster.NODE_TIMEOUT", 3600):  # so only the probes can end the try
            for self.relay.hangs in False, False, True, True:
                self.create()

    def test_call_times_out_if_all_nodes_hang(self):
        self.onced = Onced([self.relay.address] * 2, **credentials)
        self.create()
        self.create()
        self.relay.hangs, self.onced._cluster._timeout = True, 0.7
        self.assertRaisesRegex(Unavailable, "timed out", self.create)

    def fail_to_reconnect(self):
        self.relay.refuse()
        self.onced._cluster._timeout = 0.2
        with self.assertRaises(Unavailable) as raised:
            self.create()
        return raised.exception


faulthandler.dump_traceback_later(120, exit=True)
unittest.main(argv=sys.argv[:1])
