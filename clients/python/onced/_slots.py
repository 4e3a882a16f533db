"""Limits the calls that a client has in flight, so that a burst does not use up the process's files and threads.

Each kind of call has a lane of its own, so a renewal never waits behind a create. A call keeps its slot
through its retries. But a distant cluster, or a hung node behind a balancer, would collect all slots. So
a call that is overdue gives up its slot, unless the client has _MOST_UNSERVED or _MOST_IN_FLIGHT calls:

      0 ms   1,000 creates begin: 32 are sent, and get no response
     50 ms   they are overdue, and the next 32 are sent
    150 ms   128 are in flight. This may be an outage, so the others wait. A renewal still has its 16 slots
       1 s   the cluster is only slow, and responds. After its latest response, another 128 may be sent, up to 512 in flight
"""

from __future__ import annotations

import contextlib
import math
import threading
import time
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal, get_args

# More busy threads would starve an event loop of the GIL. Jobs keep several lanes busy at once, so those are narrower.
_RESOURCE_SLOTS, _JOB_SLOTS = 32, 16
_MOST_IN_FLIGHT = 512
# How many of those may have begun since the cluster last served a call. In an outage, each call has two threads, which look at the
# probes, retry and time out together. CPython wakes each thread that waits for the GIL every 5 ms, and for 1,000 threads that takes all the CPU.
# Older calls do not count: 300 that are stuck at a hung node behind a balancer must not stop those that the other nodes would serve.
_MOST_UNSERVED = 128
# By the _WaitClock.
_OVERDUE_AFTER = 0.05
# How often a client with a queue looks for calls that are overdue or have timed out, and for how much a late look counts.
_LOOK_EVERY, _LONGEST_LOOK = 0.01, 0.016
# A full line looks like distance, but more uploads would all time out: 512 of 40 kB take 16 s at 10 Mbit/s.
# So overdue calls keep their slots while their lane has a backlog of _MAX_BACKLOG, which takes 1.7 s.
_LARGE_BODY, _MAX_BACKLOG = 4 << 10, 2 << 20
_LONGEST_MARGIN = 1.0

# Renewals and outcomes get capacity first. Otherwise claims would keep all of it, and their outcomes would time out.
# A "wait" is a claim that waits at a node for another call. "async" is for asyncio's calls on resources. Those
# queue for as long as the cluster serves any call, so other calls would time out behind them.
Kind = Literal["renewal", "outcome", "claim", "resource", "async", "wait"]


@dataclass(eq=False)
class Ticket:
    """A call's place in the queue, and then its slot."""

    kind: Kind
    timeout: float
    started: float = field(default_factory=lambda: time.monotonic())
    delayed: bool = False  # whether it has to wait for a slot, and not only for its event loop
    admitted: bool = False
    sent_at: float | None = None  # set while its request is in flight

    def patience(self, slowest: float) -> float:
        """How much of its timeout it may spend in the queue, if responses take up to `slowest`.

        Under a steady overload, each call's turn would come just before its timeout, and all would fail. So new work keeps a
        margin. Of 2 s, a get needs 0.32 s if responses take 30 ms. A claim always needs 1 s of them, since a late one can block its key.
        """
        margin = min(_LONGEST_MARGIN, self.timeout / 2)
        if self.kind == "resource":
            return self.timeout - min(margin, self.timeout / 10 + 4 * slowest)
        return self.timeout - margin if self.kind in ("claim", "async") else self.timeout


class _WaitClock:
    """Counts the time in which the process waits for the network: real time minus CPU time. If a call is
    slow because the process is busy, more threads would make that worse.

    But a process that is never idle, or uses several CPUs, must get past a hung node too. So the clock runs at
    a fifth of real time at least, and a call is overdue after 250 ms. While calls queue, that also takes 16 looks:
    a look that is late has waited for the GIL or for a CPU, and so have the calls.
    """

    def __init__(self) -> None:
        self._last = 0.0, time.monotonic(), time.process_time()  # one value, so that two threads never count the same time

    def now(self) -> float:
        return self._last[0]

    def advance(self, longest: float) -> None:
        """Count the time since the last call, up to `longest`."""
        waited, last_real, last_cpu = self._last
        real, cpu = time.monotonic(), time.process_time()
        passed = min(max(0, real - last_real), longest)
        self._last = waited + max(passed - (cpu - last_cpu), passed / 5), real, cpu


@dataclass
class _Lane:
    slots: int
    in_flight: dict[Ticket, float] = field(default_factory=dict)  # since when by the _WaitClock, oldest first
    queue: deque[Ticket] = field(default_factory=deque)
    slowest: float = _LONGEST_MARGIN  # the longest duration of a recent call. Each call takes a 16th off it
    uploads: dict[Ticket, int] = field(default_factory=dict)  # the sizes of the large bodies in flight
    fast_uploads: deque[tuple[float, int]] = field(default_factory=lambda: deque(maxlen=_MOST_IN_FLIGHT))  # when each ended, and its size

    def has_backlog(self) -> bool:
        """A large body that took less than a second shows that the line has capacity, and is subtracted
        for the next second: after 50 MB of those, 52 MB may be in flight.
        """
        excess, now = sum(self.uploads.copy().values()) - _MAX_BACKLOG, time.monotonic()
        return excess >= 0 and excess >= sum(size for ended, size in self.fast_uploads.copy() if 0 <= now - ended < 1)

    def note_ended(self, ticket: Ticket) -> None:
        size, sent_at, now = self.uploads.pop(ticket, 0), ticket.sent_at, time.monotonic()
        if sent_at is not None:
            ticket.sent_at, self.slowest = None, max(now - sent_at, self.slowest * 15 / 16)
            if size and now - sent_at < 1:
                self.fast_uploads.append((now, size))


class Slots:
    """The lanes of a client in one process.

    No thread waits for a lock here: each owner of the lock would first wait for the GIL, and hundreds of
    threads would pile up behind it. A race admits one call too many, or leaves a call to `_look`.
    """

    def __init__(self) -> None:
        self._lanes: dict[Kind, _Lane] = {kind: _Lane(_RESOURCE_SLOTS if kind in ("resource", "async") else _JOB_SLOTS) for kind in get_args(Kind)}
        self._waiting: dict[Ticket, Callable[[], object]] = {}  # the thread that pops a ticket decides whether it is admitted
        self._looker: object = None  # identifies the thread that runs `_look`. After a race, the other one ends
        self._served_at = -math.inf
        self._unserved: set[Ticket] = set()  # those in flight that count towards _MOST_UNSERVED
        self._refused: set[Ticket] = set()  # those in flight that wait for an overloaded cluster
        self._clock = _WaitClock()

    def note_served(self, replayed: bool = False) -> None:
        """Call this when a node responds, unless it was asked to wait, or sends a 5xx."""
        self._served_at = time.monotonic()
        if not replayed:  # a node without a quorum still replays
            self._unserved.clear()

    def note_sent(self, ticket: Ticket, body_size: int) -> None:
        """Call this before a call's first try. An async call has no body yet when it gets its slot."""
        ticket.sent_at = time.monotonic()
        if body_size > _LARGE_BODY:
            self._lanes[ticket.kind].uploads[ticket] = body_size

    def note_refused(self, ticket: Ticket) -> None:
        """Call this when an overloaded node refuses a call. It keeps its slot, as it keeps its thread. But it takes no capacity from renewals and outcomes."""
        self._refused.add(ticket)
        self._unserved.discard(ticket)  # it sleeps until its next try

    def take(self, ticket: Ticket) -> bool:
        """Wait for a slot. Return False if the ticket's turn does not come in time."""
        lane = self._lanes[ticket.kind]
        self._update_clock()
        try:
            if not lane.queue and self._has_capacity(lane):
                self._occupy(ticket)
                ticket.admitted = True
                return True
            turn = threading.Lock()
            turn.acquire()
            self.queue(ticket, turn.release)
            if not turn.acquire(timeout=min(max(0, ticket.patience(slowest=0)), threading.TIMEOUT_MAX)) and not self._leave_queue(ticket):
                turn.acquire()  # another thread is just deciding
            return ticket.admitted
        except BaseException:  # gevent can interrupt any greenlet
            self.free(ticket)
            raise

    def queue(self, ticket: Ticket, notify: Callable[[], object]) -> bool:
        """Call `notify`, in any thread, when the ticket is admitted or has timed out. Return whether it is first in its queue."""
        lane = self._lanes[ticket.kind]
        ahead = len(lane.queue)
        self._update_clock()
        ticket.delayed = not self._has_capacity(lane, ahead)
        self._waiting[ticket] = notify
        lane.queue.append(ticket)
        self._start_looking()
        return ahead == 0

    def fill(self, kind: Kind) -> None:
        """Give a lane's free slots to its queue."""
        lane = self._lanes[kind]
        for _ in range(lane.slots):
            if not self._advance(lane):
                return

    def free(self, ticket: Ticket, *, pass_on: bool = True) -> None:
        """Give up a slot, or a place in the queue. To do so twice changes nothing."""
        self._leave_queue(ticket)
        lane = self._lanes[ticket.kind]
        lane.note_ended(ticket)
        self._refused.discard(ticket)
        self._unserved.discard(ticket)
        if lane.in_flight.pop(ticket, None) is not None and pass_on:
            if len(lane.in_flight) >= lane.slots:  # the capacity is not the lane's own
                self._advance(self._lanes["renewal"])
                self._advance(self._lanes["outcome"])
            self._advance(lane)

    def _occupy(self, ticket: Ticket) -> None:
        self._lanes[ticket.kind].in_flight[ticket] = self._clock.now()
        if ticket.kind != "wait":  # a healthy node does not respond to that either
            self._unserved.add(ticket)

    def _leave_queue(self, ticket: Ticket) -> bool:
        """Return whether the ticket was still waiting."""
        if self._waiting.pop(ticket, None) is None:
            return False
        with contextlib.suppress(ValueError):  # another thread has taken it
            self._lanes[ticket.kind].queue.remove(ticket)
        return True

    def _update_clock(self) -> None:
        if self._looker is None:
            self._clock.advance(math.inf)

    def _has_capacity(self, lane: _Lane, ahead: int = 0) -> bool:
        """Whether a slot is left after `ahead` other calls have got theirs."""
        slots = lane.slots - ahead
        if slots <= 0:
            return False
        began = list(lane.in_flight.copy().values())
        if len(began) < slots:
            return True
        overdue = self._clock.now() - began[-slots] >= _OVERDUE_AFTER
        in_flight = sum(len(each.in_flight) for each in self._lanes.values())
        if lane is self._lanes["renewal"] or lane is self._lanes["outcome"]:
            in_flight -= len(self._refused)
        return overdue and ahead + in_flight < _MOST_IN_FLIGHT and ahead + len(self._unserved) < _MOST_UNSERVED and not lane.has_backlog()

    def _is_in_time(self, ticket: Ticket, now: float) -> bool:
        if ticket.kind == "async" and ticket.started < self._served_at <= now:  # freezegun leaves a time in the future
            ticket.started = self._served_at
        # An async call stays for its whole timeout, as the next response would restart that.
        patience = ticket.timeout if ticket.kind == "async" else ticket.patience(self._lanes[ticket.kind].slowest)
        return not ticket.delayed or now - ticket.started < patience

    def _advance(self, lane: _Lane) -> bool:
        """End the calls at the head of the queue that have timed out. Return whether the next one was admitted."""
        while lane.queue:
            try:
                head, now = lane.queue[0], time.monotonic()
                in_time = self._is_in_time(head, now)
                if in_time and not self._has_capacity(lane):
                    return False
                lane.queue.remove(head)
            except (IndexError, ValueError):  # another thread has taken the head
                continue
            if in_time and self._admit(head, now):
                return True
            if notify := self._waiting.pop(head, None):
                notify()
        return False

    def _admit(self, ticket: Ticket, now: float) -> bool:
        """Give a queued call its slot. Return False if it has just left."""
        lane, notified = self._lanes[ticket.kind], False
        try:
            self._occupy(ticket)  # first, so that `free` finds the ticket here or in _waiting
            if notify := self._waiting.pop(ticket, None):
                ticket.admitted, ticket.started = True, max(ticket.started, now - ticket.patience(lane.slowest))  # with time for its response
                notify()
                notified = True
        finally:  # also after a KeyboardInterrupt in the event loop's thread
            if not notified:
                lane.in_flight.pop(ticket, None)
                self._unserved.discard(ticket)
        return notified

    def _start_looking(self) -> None:
        if self._looker is None:
            try:
                self._looker = looker = object()
                threading.Thread(target=self._look, args=(looker,), daemon=True).start()
            except RuntimeError:  # too many threads, or the process ends. Calls that end still advance the queue
                self._looker = None
            except BaseException:  # the thread may not have started
                self._looker = None
                raise

    def _look(self, looker: object) -> None:
        while self._waiting and self._looker is looker:
            time.sleep(_LOOK_EVERY)
            self._clock.advance(_LONGEST_LOOK)
            while any([self._advance(lane) for lane in self._lanes.values()]):
                pass
        if self._looker is looker:
            self._looker = None
        if self._waiting:
            self._start_looking()
