"""The ways of a create through the cluster: alone, in a batch with overlapping creates, or as one of many.

A batch is only another way to make one try at one node, so a create keeps its own route, deadline and error. While
its tries go into batches, it needs no slot, and with asyncio no thread. Once a node takes no batch, the create waits
for a slot, and makes its remaining tries alone.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import os
import threading
import time
from collections.abc import Callable
from typing import Any

from ._batch import CONTENT_TYPE, Line, Queue, batch_request, is_refusal, read_lines
from ._cluster import Call, Cluster, Node, Reply
from ._errors import OncedError, error_of
from ._exchange import Response, StaleConnection, is_patched
from ._failures import is_final

# While so many creates retry without a slot, new ones wait for one. Otherwise, in an overload, a whole
# backlog would leave the queue at once, and time out.
_MOST_RETRYING = 512


class _Process:
    """The creates of one process. A forked process must not send its parent's."""

    def __init__(self) -> None:
        self.calls: set[Call] = set()
        self.retrying: set[Call] = set()
        self.queues: dict[Node, Queue] = {}

    def overlaps(self) -> bool:
        """A tool that records requests, such as vcrpy, could not replay batches, whose lines differ in each run."""
        return len(self.calls) > 1 and not is_patched()


class _Refused(Exception):
    """A node, or its proxy, does not take this batch."""


class BatchingCluster(Cluster):
    def __init__(self, *config: Any) -> None:
        super().__init__(*config)
        self._processes: dict[int, _Process] = {}

    def create(self, body: bytes) -> Reply:
        process, call = self._new_create(body)
        try:
            process.calls.add(call)
            while line := self._enqueue(process, call, _held_lock):
                try:
                    line.queue.flush()
                    assert not isinstance(line.waiter, asyncio.Future)
                    line.waiter.acquire()
                finally:  # gevent can interrupt any greenlet
                    line.queue.remove(line)
                if isinstance(result := self._conclude(process, call, line), Reply):
                    return result
                time.sleep(result)
            return self.run(call)
        finally:
            process.calls.discard(call)
            process.retrying.discard(call)

    async def create_async(self, body: bytes) -> Reply:
        (process, call), loop = self._new_create(body), asyncio.get_running_loop()
        enqueue: Callable[[], Reply | Line | None] = functools.partial(self._enqueue, process, call, loop.create_future)
        try:
            process.calls.add(call)
            while True:
                line = enqueue() or await self.in_turn("resource", lambda: self.run(call), call, enqueue)
                if isinstance(line, Reply):
                    return line
                assert line and isinstance(line.waiter, asyncio.Future)
                try:
                    if line.first:  # the other creates of this turn of the loop join it
                        loop.call_soon(line.queue.flush)
                    await line.waiter
                finally:
                    line.queue.remove(line)
                if isinstance(result := self._conclude(process, call, line), Reply):
                    return result
                await asyncio.sleep(result)
        finally:
            process.calls.discard(call)
            process.retrying.discard(call)

    def _new_create(self, body: bytes) -> tuple[_Process, Call]:
        pid = os.getpid()
        process = self._processes.get(pid) or self._processes.setdefault(pid, _Process())
        return process, Call("POST", "/create", body, overlaps=process.overlaps)

    def _enqueue(self, process: _Process, call: Call, new_waiter: Callable[[], asyncio.Future[None] | threading.Lock]) -> Line | None:
        """Queue a create's next try for a batch. Return None if it must be sent alone."""
        if not (call.overlaps and call.body and call.overlaps()) or (len(process.retrying) >= _MOST_RETRYING and not call.tries):
            return None
        node, now = self._route(call).node, time.monotonic()
        if not node.takes_batches(now):
            return None
        if node not in process.queues:
            others = [other.pulse for other in self._nodes if other is not node]
            process.queues.setdefault(node, Queue(node, others, functools.partial(self._headers, CONTENT_TYPE)))
        end, call.end = call.end, min(call.end, now + self._timeout)
        queue, limit = process.queues[node], call.limit(now)
        line = Line(queue, call.body, now, limit, self._trusts_probes(call, limit), call.reuse, new_waiter())
        if queue.add(line):
            return line
        call.end = end  # the time of a call begins with its first try
        return None

    def _conclude(self, process: _Process, call: Call, line: Line) -> Reply | float:
        """Return the reply to a try in a batch, or the pause before the next try. Raise if there is none."""
        route, outcome = call.route, line.outcome
        assert route
        if outcome is None:
            call.overlaps = None
            return 0
        failure: StaleConnection | OncedError
        if isinstance(outcome, Response):
            try:
                return self._accept(route.node, call, outcome, line.started, line.limit)
            except OncedError as error:
                failure = error
        elif isinstance(outcome, StaleConnection):
            failure = outcome
        else:
            call.hangs += line.hung
            failure = self._no_response(route.node, call, outcome, line.started, line.limit, line.connected)
            failure.__cause__ = outcome
        process.retrying.add(call)
        return self._plan_retry(call, route, failure)

    def create_all(self, bodies: dict[int, bytes]) -> dict[int, Reply | OncedError]:
        """Make creates in their order, as one batch if possible. Return the result of each under its number."""
        results: dict[int, Reply | OncedError] = {}
        batch = Call("POST", "/create", b"".join(bodies.values()), send=functools.partial(self._send_missing, bodies, results))
        if not is_patched():
            with contextlib.suppress(_Refused):
                try:
                    self.run(batch)
                except OncedError as error:
                    return {number: results.get(number, error) for number in bodies}
        timeout: OncedError | None = None
        for number, body in bodies.items():
            if number not in results:
                try:
                    if timeout:  # a try of the batch may have stored the create
                        results[number] = timeout if batch.failures.ambiguous else skipped_after(timeout)
                    else:
                        results[number] = self.request("POST", "/create", body)
                except OncedError as error:
                    error._ambiguous |= batch.failures.ambiguous
                    results[number], timeout = error, None if is_final(error) else error
        return results

    def _send_missing(self, bodies: dict[int, bytes], results: dict[int, Reply | OncedError], node: Node, call: Call, limit: float, wait: int) -> Reply:
        """Make one try with the creates that have no result yet. Raise if any needs another try."""
        numbers, started = [number for number in bodies if number not in results], time.monotonic()
        failures: list[OncedError] = []

        def deliver(responses: dict[int, Response]) -> None:
            for index, response in responses.items():
                try:
                    results[numbers[index]] = self._accept(node, call, response, started, limit)
                except OncedError as error:
                    if is_final(error):
                        results[numbers[index]] = error
                    else:
                        call.failures.ambiguous |= error._ambiguous
                        failures.append(error)

        if numbers:  # the last try may have broken off after its last line
            request = batch_request([bodies[number] for number in numbers], self._headers(CONTENT_TYPE))
            response = self._exchange(node, call, request, limit, wait, functools.partial(read_lines, len(numbers), deliver))
            if is_refusal(response.status) and response.status not in (401, 403):
                raise _Refused
            if response.status != 200:
                self._accept(node, call, response, started, limit)  # raises
        if failures:
            raise max(failures, key=lambda failure: failure.retry_after)
        return Reply(200, {}, None, False, call.sent_at)


def skipped_after(timeout: OncedError) -> OncedError:
    """Return the error for one of many creates that is not sent, since it must not overtake an earlier one."""
    error = error_of("unavailable", f"the create was not sent, because an earlier one has timed out: {timeout}", retryable=True, retry_after=timeout.retry_after)
    error._ambiguous = False
    return error


def _held_lock() -> threading.Lock:
    lock = threading.Lock()
    lock.acquire()
    return lock
