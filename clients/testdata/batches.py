"""Tests batches of creates, and the size of an iterator's pages. The arguments are the nodes."""

import asyncio
import contextlib
import faulthandler
import http.client
import json
import os
import signal
import subprocess
import sys
import threading
import time
import unittest
import uuid
import warnings
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from unittest import mock
from urllib.parse import parse_qs, urlsplit

from onced import Create, Created, KeyReused, Onced, OncedError, Unavailable, _batch, _cluster

nodes = sys.argv[1:]
_cluster.NODE_TIMEOUT = 3600  # so that a slow machine causes no retry
UNAVAILABLE = '{"type":"urn:onced:unavailable","detail":"no quorum","retryable":true}'


class Proxy(ThreadingHTTPServer):
    """Passes requests on to a node. Each of `faults` serves one batch instead, and each of `page_faults` one page."""

    request_queue_size = 128

    def __init__(self):
        super().__init__(("127.0.0.1", 0), Handler)
        self.address = f"127.0.0.1:{self.server_port}"
        self.singles, self.batches, self.limits = [], [], []  # the data of the creates, and the sizes of the pages
        self.faults, self.page_faults = [], []
        self.asked, self.offers, self.frozen, self.anchored = 0, True, False, False
        self.aborted, self.done = 0, threading.Event()
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def handle_error(self, *_):
        if not isinstance(sys.exc_info()[1], OSError):
            super().handle_error(*_)


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        proxy, self.body = self.server, self.rfile.read(int(self.headers["Content-Length"] or 0))
        data, faults = [json.loads(line)["data"] for line in self.body.splitlines()], []
        proxy.asked += "Onced-Batch" in self.headers
        if data == ["anchor"]:
            proxy.anchored = True
            return proxy.done.wait() and self.relay()
        if self.path == "/create/batch":
            faults = proxy.faults
            proxy.batches.append(data)
        elif self.path.startswith("/resources"):
            faults = proxy.page_faults
            proxy.limits.append(int(parse_qs(urlsplit(self.path).query).get("limit", [100])[0]))
        else:
            proxy.singles += data
        (Handler.hang if proxy.frozen else faults.pop(0) if faults else Handler.relay)(self)

    do_GET = do_POST

    def ask_node(self):
        with contextlib.closing(http.client.HTTPConnection(nodes[0])) as node:
            node.request(self.command, self.path, self.body or None, {name: value for name, value in self.headers.items() if name != "Host"})
            response = node.getresponse()
            dropped = ["Transfer-Encoding", "Content-Length"] + ([] if self.server.offers else ["Onced-Batch"])
            return response.status, response.read(), {name: value for name, value in response.getheaders() if name not in dropped}

    def respond(self, status, body=b"", headers={}):
        self.send_response_only(status)
        for header in headers.items():
            self.send_header(*header)
        self.end_headers()
        self.wfile.write(body)

    def relay(self):
        self.respond(*self.ask_node())

    def hang(self):
        with contextlib.suppress(OSError):
            self.rfile.read()
        self.server.aborted += 1

    def lines(self):
        return sorted(self.ask_node()[1].splitlines(keepends=True), key=lambda line: json.loads(line)["index"])

    def break_off(self):
        first, second, *_ = self.lines()
        self.respond(200, first + second[:20])

    def hang_after_one_line(self):
        self.respond(200, self.lines()[0])
        self.hang()

    def fail_second_line(self):
        lines = self.lines()
        lines[1] = json.dumps({"index": 1, "status": 503, "replayed": False, "retry_after": 1, "body": UNAVAILABLE}).encode() + b"\n"
        self.respond(200, b"".join(reversed(lines)))


def responds(status, body=""):
    return lambda handler: handler.respond(status, body.encode())


def data_of(results):
    return [result.data for result in results]


async def until(condition):
    for _ in range(12_000):
        if condition():
            return
        await asyncio.sleep(0.005)
    raise AssertionError("the condition has not come true")


class Case(unittest.IsolatedAsyncioTestCase):
    def setUp(self):
        self.proxy = Proxy()
        self.addCleanup(self.proxy.server_close)
        self.addCleanup(self.proxy.shutdown)
        self.onced, self.key = Onced([self.proxy.address], timeout="1h"), str(uuid.uuid4())

    async def asyncSetUp(self):
        asyncio.get_running_loop().slow_callback_duration = 3600


class Overlapping(Case):
    async def anchor(self):
        """Keep one create in flight, so that all others overlap, and get the nodes' offers."""
        self.anchoring = asyncio.create_task(self.onced.create_resource_async("anchor"))
        self.addAsyncCleanup(self.end_anchor)
        await until(lambda: self.proxy.anchored)
        for _ in range(1000):
            await self.onced.create_resource_async(0)
            if self.proxy.batches:
                break
        self.proxy.singles.clear()
        self.proxy.batches.clear()

    async def end_anchor(self):
        self.proxy.done.set()
        await self.anchoring

    @contextlib.asynccontextmanager
    async def queued(self, *data):
        """Begin creates, which leave as one batch after the block."""
        with mock.patch.object(_batch, "_MOST_YOUNG", 0):
            calls = [asyncio.create_task(self.onced.create_resource_async(each)) for each in data]
            await asyncio.sleep(0)
            yield calls

    async def batch(self, *data):
        async with self.queued(*data) as calls:
            return calls

    async def test_create_that_overlaps_none_is_sent_as_ever(self):
        self.onced.create_resource(1)
        await self.onced.create_resource_async(2)
        self.assertEqual((self.proxy.singles, self.proxy.batches, self.proxy.asked), ([1, 2], [], 0))

    async def test_node_that_makes_no_offer_gets_no_batch(self):
        self.proxy.offers = False
        self.assertEqual(data_of(await asyncio.gather(*map(self.onced.create_resource_async, range(50)))), list(range(50)))
        self.assertEqual(self.proxy.batches, [])
        self.assertGreater(self.proxy.asked, 0)

    async def test_each_create_gets_its_own_result(self):
        await self.anchor()
        create, text = self.onced.create_resource_async, "я\n\u2028"
        first = await create(text, key=self.key, expires_in="1h")
        calls = create(text, key=self.key), create(2, key=self.key), create(3, ttl="soon"), create(4), create("x" * 40_000)
        replay, reused, bad, new, large = await asyncio.gather(*calls, return_exceptions=True)
        self.assertEqual((first.replayed, replay.replayed, replay.id, replay.data, replay.expires_at), (False, True, first.id, text, first.expires_at))
        self.assertEqual(first.expires_at, self.onced.get_resource(first.id).expires_at)
        self.assertEqual((type(reused), reused.key, bad.code, new.data), (KeyReused, self.key, "bad-request", 4))
        self.assertEqual(self.proxy.singles, [large.data])

    async def test_threads_share_a_batch(self):
        await self.anchor()
        (queue,) = self.onced._cluster._processes[os.getpid()].queues.values()
        with ThreadPoolExecutor(8) as threads:
            async with self.queued():
                results = threads.map(self.onced.create_resource, range(8))
                await until(lambda: len(queue._waiting) == 8)
            self.assertEqual(data_of(results), list(range(8)))
        self.assertEqual(list(map(sorted, self.proxy.batches)), [list(range(8))])

    async def test_burst_beyond_the_queue(self):
        with mock.patch.multiple(_batch, _MOST_OPEN_LINES=50, _MOST_LINES=20):
            self.assertEqual(data_of(await asyncio.gather(*map(self.onced.create_resource_async, range(300)))), list(range(300)))
        self.assertLessEqual(max(map(len, self.proxy.batches)), 20)
        self.assertEqual(sorted(sum(self.proxy.batches, self.proxy.singles)), list(range(300)))

    async def test_refused_batch_is_sent_singly(self):
        await self.anchor()
        for status, batches_again in (401, True), (404, False):
            self.proxy.faults.append(responds(status))
            self.assertEqual(data_of(await asyncio.gather(*await self.batch(1, 2))), [1, 2])
            await self.onced.create_resource_async(0)  # asks for the offer
            await self.onced.create_resource_async(status)
            self.assertEqual([status] in self.proxy.batches, batches_again)
        self.assertEqual(sorted(self.proxy.singles), [0, 0, 1, 1, 2, 2, 404])

    async def test_only_creates_without_a_result_are_repeated(self):
        await self.anchor()
        for fault, replayed in (
            (Handler.break_off, [False, True, True]),
            (Handler.fail_second_line, [False, True, False]),
            (responds(503, UNAVAILABLE), [False] * 3),
            (responds(200, '{"status":"ok"}\n'), [False] * 3),
        ):
            self.proxy.faults.append(fault)
            results = await asyncio.gather(*await self.batch(1, 2, 3))
            self.assertEqual((data_of(results), [result.replayed for result in results], self.proxy.faults), ([1, 2, 3], replayed, []))

    async def test_hanging_batches_delay_no_other_and_end_with_their_calls(self):
        await self.anchor()
        self.proxy.faults += [Handler.hang, Handler.hang_after_one_line]
        (hanging,) = await self.batch(1)
        await until(lambda: len(self.proxy.faults) == 1)
        served, unserved = await self.batch(2, 3)
        self.assertEqual(data_of([await served, await self.onced.create_resource_async(4)]), [2, 4])
        hanging.cancel()
        unserved.cancel()
        await until(lambda: self.proxy.aborted == 2)

    async def test_cancelled_neighbours(self):
        await self.anchor()
        go = threading.Event()
        self.proxy.faults.append(lambda handler: go.wait(60) and handler.relay())
        async with self.queued(1, 2, 3) as (queued, sent, other):
            queued.cancel()
            await asyncio.wait([queued])
        await until(lambda: self.proxy.batches)
        sent.cancel()
        await asyncio.wait([sent])
        go.set()
        self.assertEqual(((await other).data, self.proxy.batches, self.proxy.singles), (3, [[2, 3]], []))

    async def test_each_create_has_its_own_deadline(self):
        await self.anchor()
        go = threading.Event()
        self.proxy.faults.append(lambda handler: go.wait(60) and handler.relay())
        async with self.queued(1) as (patient,):
            with mock.patch.object(self.onced._cluster, "_timeout", 0.2):
                hasty = await self.batch(2, 3)
        errors = await asyncio.gather(*hasty, return_exceptions=True)
        go.set()
        self.assertEqual(([type(error) for error in errors], len({error.key for error in errors})), ([Unavailable] * 2, 2))
        self.assertEqual((await patient).data, 1)

    async def test_creates_leave_a_node_that_hangs(self):
        self.onced = Onced([self.proxy.address, nodes[1]], timeout="1h")
        for _ in range(1000):
            await asyncio.gather(*map(self.onced.create_resource_async, range(4)))
            if all(node.takes_batches(time.monotonic()) for node in self.onced._cluster._nodes):
                break
        self.proxy.frozen, before = True, len(self.proxy.batches)
        self.assertEqual(data_of(await asyncio.gather(*await self.batch(*range(6)))), list(range(6)))
        self.assertGreater(len(self.proxy.batches), before)

    async def test_forked_process_sends_only_its_own_creates(self):
        await self.anchor()
        async with self.queued("parent") as (call,):
            with warnings.catch_warnings():
                warnings.simplefilter("ignore", DeprecationWarning)  # of a fork beside threads
                child = os.fork()
            if child == 0:
                try:
                    signal.alarm(60)
                    _batch._MOST_YOUNG = 2
                    with ThreadPoolExecutor(4) as threads:
                        os._exit(data_of(threads.map(self.onced.create_resource, range(20))) != list(range(20)))
                finally:
                    os._exit(1)
            self.assertEqual(os.waitpid(child, 0)[1], 0)
        await call
        self.assertEqual(sum(self.proxy.batches, self.proxy.singles).count("parent"), 1)

    async def test_ctrl_c_ends_a_process_whose_batch_hangs(self):
        self.proxy.faults += [Handler.hang] * 100
        code = f"""if True:
            import asyncio, onced, signal
            signal.signal(signal.SIGINT, signal.default_int_handler)
            signal.signal(signal.SIGALRM, lambda *_: None)  # wakes Python, in case SIGINT comes just before it blocks
            signal.setitimer(signal.ITIMER_REAL, 0.1, 0.1)
            client = onced.Onced([{self.proxy.address!r}], timeout="1h")
            async def main():
                for _ in range(1000):
                    await asyncio.gather(*map(client.create_resource_async, range(4)))
            asyncio.run(main())"""
        with subprocess.Popen([sys.executable, "-c", code], stderr=subprocess.DEVNULL) as child:
            try:
                await until(lambda: self.proxy.batches)
                child.send_signal(signal.SIGINT)
                self.assertNotEqual(child.wait(60), 0)
            finally:
                child.kill()


class Many(Case):
    async def test_results_in_order(self):
        creates = [Create(1, key=self.key), Create(1, key=self.key), Create(2, key=self.key), Create(set(), key="misfit"), Create(3, key="a b")]
        creates += [Create("x" * 300_000), *map(Create, range(600))]
        first, replay, reused, misfit, bad_key, *rest = await Onced(nodes).create_resources_async(iter(creates))
        self.assertEqual((type(first), first.replayed, replay.replayed, replay.id), (Created, False, True, first.id))
        errors = [(error.code, error.key) for error in (reused, misfit, bad_key)]
        self.assertEqual(errors, [("key-reused", self.key), ("bad-request", "misfit"), ("key-invalid", "a b")])
        self.assertEqual(data_of(rest), data_of(creates[5:]))
        self.assertEqual(rest, sorted(rest, key=lambda created: created.id))

    def test_other_arguments_are_refused(self):
        self.assertEqual(self.onced.create_resources([]), [])
        for creates in None, Create(1), [Create(1), {"data": 1}]:
            self.assertRaisesRegex(OncedError, "pass a list of Create", self.onced.create_resources, creates)
        self.assertEqual(self.proxy.batches, [])

    def test_only_creates_without_a_result_are_repeated(self):
        self.proxy.faults += [responds(503, UNAVAILABLE), Handler.break_off, Handler.fail_second_line]
        self.assertEqual(data_of(self.onced.create_resources(map(Create, range(4)))), [0, 1, 2, 3])
        self.assertEqual(self.proxy.batches, [[0, 1, 2, 3], [0, 1, 2, 3], [1, 2, 3], [2]])

    def test_refused_batch_is_sent_singly(self):
        for status in 404, 413:
            self.proxy.faults.append(responds(status))
            self.assertEqual(data_of(self.onced.create_resources(map(Create, range(3)))), [0, 1, 2])
        self.assertEqual(self.proxy.singles, [0, 1, 2] * 2)

    def test_creates_of_a_lost_batch_are_not_called_unsent(self):
        def refuse_and_freeze(handler):
            self.proxy.frozen = True
            handler.respond(404)

        self.proxy.faults += [Handler.break_off, refuse_and_freeze]
        _, *errors = Onced([self.proxy.address], timeout="2s").create_resources(map(Create, range(4)))
        self.assertEqual([(type(error), "not sent" in str(error)) for error in errors], [(Unavailable, False)] * 3)

    def test_batch_leaves_a_node_that_hangs(self):
        self.proxy.frozen, onced = True, Onced([self.proxy.address, nodes[1]], timeout="1h")
        for _ in range(2):
            self.assertEqual(data_of(onced.create_resources(map(Create, range(3)))), [0, 1, 2])
        self.assertTrue(self.proxy.batches)

    def test_nothing_is_sent_after_a_timeout(self):
        self.proxy.frozen, keys = True, [f"{self.key}-{n}" for n in range(600)]
        errors = Onced([self.proxy.address], timeout="200ms").create_resources(Create(n, key=key) for n, key in enumerate(keys))
        self.assertEqual([(type(error), error.key) for error in errors], [(Unavailable, key) for key in keys])
        self.assertEqual(["not sent" in str(error) for error in errors], [False] * 256 + [True] * 344)
        self.assertLess(max(sum(self.proxy.batches, [0])), 256)


class Pages(Case):
    @classmethod
    def setUpClass(cls):
        cls.first, *cls.ids = [created.id for created in Onced(nodes).create_resources(map(Create, range(1601)))]

    async def test_quick_pages_grow(self):
        self.assertEqual([one.id async for one in self.onced.resources_async(after=self.first)], self.ids)
        self.assertEqual(self.proxy.limits, [100, 200, 400, 800, 1000])

    def test_slow_pages_shrink(self):
        late = []  # a node has an hour to respond, and takes more than a tenth of it
        self.proxy.page_faults += [Handler.relay] * 3 + [lambda handler: late.append(400) or handler.relay()]
        with mock.patch("time.monotonic", lambda now=time.monotonic: now() + sum(late)):
            self.assertEqual([one.id for one in self.onced.resources(after=self.first)], self.ids)
        self.assertEqual(self.proxy.limits, [100, 200, 400, 800, 400])

    def test_failed_try_is_repeated_with_a_small_page(self):
        for follow in False, True:
            self.proxy.limits, self.proxy.page_faults = [], [Handler.relay, Handler.relay, responds(502)]
            self.assertEqual([one.id for _, one in zip(range(600), self.onced.resources(after=self.first, follow=follow))], self.ids[:600])
            self.assertEqual(self.proxy.limits, [100, 200, 400, 100, 200])

    def test_callers_own_limit_stays(self):
        self.proxy.page_faults.append(responds(502))
        self.assertEqual(len(self.onced.list_resources(limit=300).resources), 300)


faulthandler.dump_traceback_later(170, exit=True)
unittest.main(argv=sys.argv[:1])
