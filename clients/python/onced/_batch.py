"""A node's queue of creates, which leave in batches: POST /create/batch.

No timer gathers creates. A batch leaves as soon as fewer than 2 young ones are in flight, so the load sets its size:

     0 ms   creates A and B leave, each as a batch
     1 ms   C, D and E queue
     4 ms   A has its response, and C, D and E leave together
    20 ms   B hangs. It is no longer young, so the queue does not wait for it

A create has no thread and no timer. One thread sends each batch, and one looks after the queue's deadlines. As in
_slots.py, no thread waits for a lock: a race lets one batch too many leave.
"""

from __future__ import annotations

import asyncio
import contextlib
import functools
import http.client
import json
import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from ._cluster import Node
from ._exchange import HANGS, Exchange, Request, Response, StaleConnection
from ._hang import PROBE_AFTER, Pulse
from ._threads import run_as_daemon

CONTENT_TYPE = "application/jsonl"

# Of a batch. A larger create is sent alone, so that it delays no other.
_MOST_LINES, _MOST_BYTES, _LARGEST_LINE = 256, 256 << 10, 32 << 10
# Queued or in flight at a node.
_MOST_OPEN_LINES, _MOST_OPEN_BYTES = 1024, 512 << 10
_MOST_BATCHES, _MOST_YOUNG, _YOUNG_FOR = 64, 2, 0.02
# A batch costs as much CPU as ten of its creates. So with this many creates at a node, only one young batch is in flight.
_BUSY_FROM = 32
_LOOK_EVERY = 0.01
# For how long a node that has refused a batch gets none.
_REFUSED_FOR = 30.0

_HEADER_OF = {"replayed": "Idempotent-Replayed", "expires_at": "Onced-Expires-At", "retry_after": "Retry-After", "cut_off": "Onced-Cut-Off"}


def has_room(lines: int, size: int, body: bytes) -> bool:
    """Return whether a batch of this many lines and bytes takes another line."""
    return lines == 0 or (lines < _MOST_LINES and size + len(body) < _MOST_BYTES)


def batch_request(bodies: Iterable[bytes], headers: dict[str, str]) -> Request:
    return Request("POST", "/create/batch", b"\n".join(bodies) + b"\n", headers)  # json.dumps writes no line break


def is_refusal(status: int) -> bool:
    """Return whether a batch has failed as a batch. Any other error is the response to each of its creates."""
    return status < 500 and status not in (200, 425, 429)


def read_lines(count: int, deliver: Callable[[dict[int, Response]], None], response: http.client.HTTPResponse) -> None:
    """Deliver the responses to a batch of `count` creates by their index, as they arrive. Raise unless each gets one."""
    missing, rest = set(range(count)), b""
    shared = {"Onced-Cut-Off": "true"} if "Onced-Cut-Off" in response.headers else {}
    while chunk := response.read1(1 << 16):
        *texts, rest = (rest + chunk).split(b"\n")
        arrived = {}
        try:
            for text in texts:
                line = json.loads(text.decode(errors="replace"))
                if not isinstance(line["status"], int) or not isinstance(line["body"], str):
                    raise TypeError
                missing.remove(line["index"])
                headers = {header: str(line[name]) for name, header in _HEADER_OF.items() if line.get(name)}
                arrived[int(line["index"])] = Response(line["status"], headers | shared, line["body"])
        except (ValueError, TypeError, LookupError):
            raise http.client.HTTPException("the response to a batch did not come from an onced node: check the address and any proxy") from None
        finally:
            deliver(arrived)
    if missing:
        raise http.client.HTTPException("the response to a batch ended early")


# How a try has ended. None: the create was not carried out, and must be sent alone.
Outcome = Response | Exception | None


@dataclass(eq=False, slots=True)
class Line:
    """One try of a create."""

    queue: Queue
    body: bytes
    started: float
    limit: float
    watched: bool  # whether it ends if the node hangs
    reuse: bool
    waiter: asyncio.Future[None] | threading.Lock  # is resolved or released when there is an outcome
    outcome: Outcome = None
    first: bool = False  # whether the queue was empty
    connected: bool = False  # whether it may have reached the node
    hung: bool = False


@dataclass(eq=False)
class _Batch:
    unanswered: dict[int, Line]
    exchange: Exchange = field(init=False)
    sent_at: float = field(default_factory=lambda: time.monotonic())


class Queue:
    """The creates of one process for one node."""

    def __init__(self, node: Node, others: Sequence[Pulse], headers: Callable[[], dict[str, str]]) -> None:
        self._node, self._others, self._headers = node, others, headers
        self._open: dict[Line, bool] = {}  # oldest first. The thread that pops a line decides its outcome
        self._open_bytes = 0  # `_look` corrects it after a race
        self._waiting: deque[Line] = deque()
        self._batches: set[_Batch] = set()
        self._looking = False

    def add(self, line: Line) -> bool:
        """Queue a line if there is room. Call `flush` soon after."""
        size = len(line.body)
        if size > _LARGEST_LINE or len(self._open) >= _MOST_OPEN_LINES or self._open_bytes + size > _MOST_OPEN_BYTES:
            return False
        self._open[line], line.first = True, not self._waiting
        self._open_bytes += size
        if not self._looking:
            try:
                self._looking = True
                run_as_daemon(self._look)
            except BaseException as error:
                self._looking = False
                self.remove(line)
                if isinstance(error, RuntimeError):  # too many threads, or the process ends
                    return False
                raise
        self._waiting.append(line)
        return True

    def remove(self, line: Line) -> bool:
        """End a line, and return whether it was open. If it is still queued, it is not sent."""
        if was_open := self._open.pop(line, False):
            self._open_bytes -= len(line.body)
        return was_open

    def flush(self) -> None:
        """Send the batches that may leave."""
        while self._waiting and len(self._batches) < _MOST_BATCHES:
            now = time.monotonic()
            young = sum(0 <= now - batch.sent_at < _YOUNG_FOR for batch in self._batches.copy())
            if young + (len(self._open) >= _BUSY_FROM) >= _MOST_YOUNG or not (lines := self._take()):
                return
            batch = _Batch(dict(enumerate(lines)))
            batch.exchange = Exchange(
                self._node.pool,
                batch_request([line.body for line in lines], self._headers()),
                max(line.limit for line in lines),
                reuse=all(line.reuse for line in lines),
                stream=functools.partial(read_lines, len(lines), functools.partial(self._deliver, batch)),
            )
            self._batches.add(batch)
            try:
                run_as_daemon(functools.partial(self._send, batch))
            except RuntimeError:  # too many threads, or the process ends
                self._batches.discard(batch)
                self._end((line, None) for line in lines)

    def _take(self) -> list[Line]:
        lines: list[Line] = []
        size = 0
        with contextlib.suppress(IndexError):
            while has_room(len(lines), size, (line := self._waiting.popleft()).body):
                line.connected = True
                if line in self._open:
                    lines.append(line)
                    size += len(line.body) + 1
            self._waiting.appendleft(line)
        return lines

    def _send(self, batch: _Batch) -> None:
        outcome: Outcome = None
        try:
            response = batch.exchange.run()
            if not is_refusal(response.status):
                outcome = response
            else:
                self._node.offers_batches = False
                if response.status != 401:  # a new token mends that
                    self._node.no_batch_until = time.monotonic() + _REFUSED_FOR
                while lines := self._take():
                    self._end((line, None) for line in lines)
        except (OSError, http.client.HTTPException, StaleConnection) as error:
            outcome = error
            for line in batch.unanswered.values():
                line.connected = batch.exchange.connected
        except Exception:  # a mocking library may raise errors of its own, which each caller then gets
            pass
        self._batches.discard(batch)
        self._end((line, outcome) for line in batch.unanswered.values())
        self.flush()

    def _deliver(self, batch: _Batch, responses: dict[int, Response]) -> None:
        self._end((batch.unanswered.pop(index), response) for index, response in responses.items())

    def _end(self, outcomes: Iterable[tuple[Line, Outcome]]) -> None:
        """Wake the callers. An event loop is woken once for all its lines, since that takes a system call."""
        by_loop = defaultdict(list)
        for line, outcome in outcomes:
            if self.remove(line):
                line.outcome = outcome
                if isinstance(line.waiter, asyncio.Future):
                    by_loop[line.waiter.get_loop()].append(line.waiter)
                else:
                    line.waiter.release()
        for loop, waiters in by_loop.items():
            with contextlib.suppress(RuntimeError):  # the loop is closed
                loop.call_soon_threadsafe(_resolve, waiters)

    def _look(self) -> None:
        """End the tries that have timed out or hang, and abort the batches for which nobody waits."""
        while self._looking:
            time.sleep(_LOOK_EVERY)
            lines, now = list(self._open.copy()), time.monotonic()
            self._open_bytes = sum([len(line.body) for line in lines])
            self._end([(line, TimeoutError("timed out")) for line in lines if now - line.started >= line.limit])
            silent = [line for line in lines if now - line.started >= PROBE_AFTER and line.watched]
            if silent and self._others and self._node.pulse.hangs(self._others, PROBE_AFTER):
                for line in silent:
                    line.hung = True
                self._end((line, TimeoutError(HANGS)) for line in silent)
            for batch in self._batches.copy():
                if (unanswered := batch.unanswered.copy()) and self._open.keys().isdisjoint(unanswered.values()) and batch.unanswered:
                    batch.exchange.abort()
                    self._batches.discard(batch)
            self.flush()
            if not self._open and not self._batches:
                self._looking = False
                if self._open:  # `add` has just seen that this thread looks
                    self._looking = True


def _resolve(waiters: list[asyncio.Future[None]]) -> None:
    for waiter in waiters:
        if not waiter.cancelled():
            waiter.set_result(None)
