"""Limits the calls that a client has in flight, so that a burst does not use up the process's files and threads.

Each kind of call has a lane of its own, so a renewal never waits behind a create. A call keeps its slot
through its retries. But behind one balancer address, a node that hangs would collect all slots. So a
call that is overdue gives up its slot, unless the client has _MOST_IN_FLIGHT calls:

       0 ms   1,000 creates begin: 32 are sent, and get no response
     250 ms   they are overdue, and the next 32 are sent
    3750 ms   512 are in flight, and the others wait for one to end. A renewal still has its 32 slots
"""

from __future__ import annotations

import math
import threading
import time
from collections import OrderedDict
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Literal, get_args

# More busy threads would starve an event loop of the GIL.
_SLOTS_PER_LANE = 32
_OVERDUE_AFTER = 0.25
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
    admitted: bool = False


@dataclass
class _Lane:
    in_flight: set[Ticket] = field(default_factory=set)
    recent: dict[Ticket, float] = field(default_factory=dict)  # those that are not overdue, and when they will be
    queue: OrderedDict[Ticket, Callable[[], object]] = field(default_factory=OrderedDict)


class Slots:
    """The lanes of a client in one process."""

    def __init__(self) -> None:
        self.responded_at = -math.inf  # when the cluster last responded to a call
        self._lanes: dict[Kind, _Lane] = {kind: _Lane() for kind in get_args(Kind)}
        self._lock = threading.Lock()
        self._looking = False

    def take(self, ticket: Ticket) -> bool:
        """Wait for a slot. Return False if the ticket times out first."""
        turn = threading.Lock()
        turn.acquire()
        self.queue(ticket, turn.release)
        if not turn.acquire(timeout=min(max(0, ticket.timeout), threading.TIMEOUT_MAX)):
            with self._lock:
                self._lanes[ticket.kind].queue.pop(ticket, None)
        return ticket.admitted

    def queue(self, ticket: Ticket, notify: Callable[[], object]) -> None:
        """Call `notify`, in any thread, when the ticket is admitted or has timed out."""
        lane = self._lanes[ticket.kind]
        with self._lock:
            admitted = not lane.queue and self._admit(lane, ticket)
            if not admitted:
                lane.queue[ticket] = notify
                if self._looking:
                    return
                self._looking = True
        if admitted:
            notify()
            return
        try:
            threading.Thread(target=self._look, daemon=True).start()
        except RuntimeError:  # too many threads, or the process ends. Calls that end still advance the queue
            self._looking = False

    def free(self, ticket: Ticket, *, advance: bool = True) -> None:
        """Give up a slot, or a place in the queue. To do so twice changes nothing."""
        lane = self._lanes[ticket.kind]
        with self._lock:
            lane.in_flight.discard(ticket)
            lane.recent.pop(ticket, None)
            lane.queue.pop(ticket, None)
        if advance:
            self._advance(lane)

    def _admit(self, lane: _Lane, ticket: Ticket) -> bool:
        now = time.monotonic()
        if len(lane.in_flight) >= _SLOTS_PER_LANE:
            lane.recent = {other: overdue_at for other, overdue_at in lane.recent.items() if overdue_at > now}
            if len(lane.recent) >= _SLOTS_PER_LANE or sum(len(each.in_flight) for each in self._lanes.values()) >= _MOST_IN_FLIGHT:
                return False
        lane.in_flight.add(ticket)
        lane.recent[ticket] = now + _OVERDUE_AFTER
        ticket.admitted = True
        return True

    def _advance(self, lane: _Lane) -> None:
        """Notify the calls at the head of the queue that have timed out, or for which there is room."""
        due = []
        with self._lock:
            while lane.queue:
                head = next(iter(lane.queue))
                if head.patient:
                    head.started = max(head.started, self.responded_at)
                if time.monotonic() < head.started + head.timeout and not self._admit(lane, head):
                    break
                due.append(lane.queue.pop(head))
        for notify in due:
            notify()

    def _look(self) -> None:
        looking = True
        while looking:
            time.sleep(_LOOK_EVERY)
            for lane in self._lanes.values():
                self._advance(lane)
            with self._lock:
                looking = self._looking = any(lane.queue for lane in self._lanes.values())
