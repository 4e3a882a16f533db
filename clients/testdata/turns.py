"""Tests a client with one slot for each kind of call. The argument is the proxy of testTurns."""

import asyncio
import os
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

from onced import Onced, Unavailable, _slots

_slots._RESOURCE_SLOTS = _slots._JOB_SLOTS = _slots._MOST_IN_FLIGHT = 1


class Paused(Onced):
    """Its creates keep their slot until `go` is set."""

    def __init__(self, **config):
        super().__init__(sys.argv[1:], **config)
        self.go, self.begun = threading.Event(), []

    def create_resource(self, data, **options):
        self.begun.append(data)
        self.go.wait()
        return super().create_resource(data, **options)

    async def queue(self, count):
        calls = [asyncio.create_task(self.create_resource_async(n)) for n in range(count)]
        while not self.begun or len(self._cluster._slots()._waiting) < count - 1:
            await asyncio.sleep(0.01)
        return calls


class Turns(unittest.IsolatedAsyncioTestCase):
    async def test_calls_queue_in_order_without_a_thread(self):
        loop, onced, threads = asyncio.get_running_loop(), Paused(), threading.active_count()
        loop.set_default_executor(ThreadPoolExecutor(1))
        calls = await onced.queue(8)
        self.assertLessEqual(threading.active_count(), threads + 2)
        calls.pop(3).cancel()
        await loop.getaddrinfo("127.0.0.1", 80)
        onced.go.set()
        await asyncio.gather(*calls)
        self.assertEqual(onced.begun, [0, 1, 2, 4, 5, 6, 7])

    async def test_resource_calls_wait_while_the_cluster_responds(self):
        onced = Paused(timeout="1h")
        with mock.patch("time.monotonic", lambda now=time.monotonic: now() + 1200 * len(onced.begun)):  # a call takes 20 minutes
            calls = await onced.queue(8)
            onced.go.set()
            await asyncio.gather(*calls)

    async def test_other_calls_pass_an_async_batch(self):
        onced = Paused()
        calls = await onced.queue(2)
        onced.once("python-beside-a-batch", lambda _: onced.delete_resource("nobody"))
        onced.go.set()
        await asyncio.gather(*calls)

    async def test_blocked_event_loop_uses_up_no_timeout(self):
        onced, blocked = Onced(sys.argv[1:], timeout="1h"), []

        async def block_for_two_hours():
            blocked.append(7200)

        with mock.patch("time.monotonic", lambda now=time.monotonic: now() + sum(blocked)):
            await asyncio.gather(*(onced.once_async(f"python-late-{n}", str) for n in range(2)), block_for_two_hours())

    async def test_call_with_a_free_slot_is_sent(self):
        try:
            await Onced(sys.argv[1:], timeout="0s").create_resource_async(1)
        except Unavailable as error:
            self.assertNotIn("not sent", str(error))

    async def test_call_with_a_free_slot_outlives_its_event_loop(self):
        onced = Paused()
        onced.go.set()

        async def main():
            asyncio.create_task(onced.create_resource_async(0))  # asyncio.run cancels it

        await asyncio.to_thread(asyncio.run, main())
        for _ in range(3000):
            if not onced.begun:
                await asyncio.sleep(0.01)
        self.assertTrue(onced.begun)

    async def test_forked_process_has_its_own_slots(self):
        onced = Paused()
        onced.list_resources(limit=1)  # so that no thread imports a module during the fork
        calls = await onced.queue(2)
        if (child := os.fork()) == 0:
            try:
                onced.list_resources(limit=1)
                os._exit(0)
            finally:
                os._exit(1)
        self.assertEqual(os.waitpid(child, 0)[1], 0)
        onced.go.set()
        await asyncio.gather(*calls)

    async def test_nested_jobs(self):
        onced = Onced(sys.argv[1:])

        def job(n):
            return onced.once_async(f"python-outer-{n}", lambda _: onced.once_async(f"python-inner-{n}", lambda _: n))

        self.assertEqual(await asyncio.gather(*map(job, range(8))), list(range(8)))

    def test_completion_overtakes_a_renewal(self):
        onced, claims, began = Onced(sys.argv[1:]), [], time.monotonic()
        onced.once("python-overtaken", lambda claim: claims.append(claim) or onced.delete_resource("await-renewal"), lease="6s")
        self.assertFalse(claims[0].lost.is_set() and time.monotonic() - began < 6)


unittest.main(argv=sys.argv[:1])
