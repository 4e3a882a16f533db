"""Limits the calls that a client has in flight, so that a burst does not use up the process's files and threads.

Each kind of call has a lane of its own, so a renewal never waits behind a create. A call keeps its slot
through its retries. But behind one balancer address, a node that hangs would collect all slots. So a
call that is overdue gives up its slot, unless the client has _MOST_IN_FLIGHT calls:

       0 ms   1,000 creates begin: 32 are sent, and get no response
     250 ms   they are overdue, and the next 32 are sent
    3750 ms   512 are in flight, and the others wait for one to end. A renewal still has its 16 slots

If responses are slow too, the process may be short of CPU, and more threads would make that worse. So
while responses take 200 ms, a call is overdue only after four times as long.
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
_OVERDUE_AFTER, _OVERDUE_FACTOR = 0.25, 4
_MOST_IN_FLIGHT = 512
# How often a client with a queue looks for calls that are overdue or have timed out.
_LOOK_EVERY = 0.05

# A "wait" is a claim that waits at a node for another call.
Kind = Literal["resource", "claim", "wait", "renewal", "outcome"]


@dataclass(eq=False)
class Ticket:
    """A call's place in the queue, and then its slot."""

    kind: Kind
    timeout: float
    patient: bool = False  # whether each response to another call restarts its timeout while it is queued
    started: float = field(default_factory=lambda: time.monotonic())
    created: float = field(default_factory=lambda: time.monotonic())  # unlike `started`, it never moves
    admitted: bool = False


@dataclass
class _Lane:
    slots: int
    in_flight: dict[Ticket, float] = field(default_factory=dict)  # since when, oldest first
    queue: deque[Ticket] = field(default_factory=deque)
    full_at: float = -math.inf  # when it was last seen without a free slot


class Slots:
    """The lanes of a client in one process.

    No thread waits for a lock here: each owner of the lock would first wait for the GIL, and hundreds of
    threads would pile up behind it. A race admits one call too many, or leaves a call to `_look`.
    """

    def __init__(self) -> None:
        self._lanes: dict[Kind, _Lane] = {kind: _Lane(_RESOURCE_SLOTS if kind == "resource" else _JOB_SLOTS) for kind in get_args(Kind)}
        self._waiting: dict[Ticket, Callable[[], object]] = {}  # the thread that pops a ticket decides whether it is admitted
        self._looking = threading.Lock()
        self._served_at = -math.inf
        self._latency = 0.0  # a moving average

    def note_response(self, latency: float, served: bool) -> None:
        """Call this when a node responds, unless it was asked to wait. A 5xx has not served its call."""
        self._latency += (latency - self._latency) / 8
        if served:
            self._served_at = time.monotonic()

    def take(self, ticket: Ticket) -> bool:
        """Wait for a slot. Return False if the ticket times out first."""
        lane = self._lanes[ticket.kind]
        if not lane.queue and self._has_room(lane):
            lane.in_flight[ticket], ticket.admitted = time.monotonic(), True
            return True
        turn = threading.Lock()
        turn.acquire()
        self.queue(ticket, turn.release)
        if not turn.acquire(timeout=min(max(0, ticket.timeout), threading.TIMEOUT_MAX)) and self._waiting.pop(ticket, None) is None:
            turn.acquire()  # another thread is just deciding
        return ticket.admitted

    def queue(self, ticket: Ticket, notify: Callable[[], object]) -> bool:
        """Call `notify`, in any thread, when the ticket is admitted or has timed out. Return whether it is first in its queue."""
        queue = self._lanes[ticket.kind].queue
        first = not queue
        self._waiting[ticket] = notify
        queue.append(ticket)
        self._start_looking()
        return first

    def fill(self, kind: Kind) -> None:
        """Give a lane's free slots to its queue."""
        lane = self._lanes[kind]
        for _ in range(lane.slots):
            if not self._advance(lane):
                return

    def free(self, ticket: Ticket, *, pass_on: bool = True) -> None:
        """Give up a slot. To do so twice changes nothing."""
        lane = self._lanes[ticket.kind]
        if lane.in_flight.pop(ticket, None) is not None and pass_on:
            self._advance(lane)

    def was_full_for(self, ticket: Ticket) -> bool:
        """Whether a queued call has waited for a slot, and not only for its event loop."""
        return self._lanes[ticket.kind].full_at >= ticket.created

    def _has_room(self, lane: _Lane) -> bool:
        newest = list(lane.in_flight.copy().values())[-lane.slots:]
        if len(newest) < lane.slots:
            return True
        lane.full_at = time.monotonic()
        overdue = lane.full_at - newest[0] >= max(_OVERDUE_AFTER, _OVERDUE_FACTOR * self._latency)
        return overdue and sum(len(each.in_flight) for each in self._lanes.values()) < _MOST_IN_FLIGHT

    def _advance(self, lane: _Lane) -> bool:
        """End the calls at the head of the queue that have timed out. Return whether the next one was admitted."""
        while lane.queue:
            notify = None
            with contextlib.suppress(IndexError, ValueError):  # another thread has taken the head
                head = lane.queue[0]
                if head.patient:
                    head.started = max(head.started, self._served_at)
                # A call that has waited only for its event loop gets a try, however short its timeout is.
                in_time = time.monotonic() < head.started + head.timeout or not self.was_full_for(head)
                if in_time and not self._has_room(lane):
                    return False
                lane.queue.remove(head)
                notify = self._waiting.pop(head, None)
            if notify:
                if in_time:
                    lane.in_flight[head], head.admitted = time.monotonic(), True
                notify()
                if in_time:
                    return True
        return False

    def _start_looking(self) -> None:
        if self._looking.acquire(blocking=False):
            try:
                threading.Thread(target=self._look, daemon=True).start()
            except RuntimeError:  # too many threads, or the process ends. Calls that end still advance the queue
                self._looking.release()

    def _look(self) -> None:
        while self._waiting:
            time.sleep(_LOOK_EVERY)
            while any([self._advance(lane) for lane in self._lanes.values()]):
                pass
        self._looking.release()
        if self._waiting:
            self._start_looking()
