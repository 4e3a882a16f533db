"""Tells a node that hangs from one that is slow. A short timeout cannot do that: on a slow cluster
it would send every request twice.

A call may take long, but a running node responds to GET /livez at once. So a node hangs if another
node, which is probed later, responds sooner:

      0 ms   a call goes to n1
    200 ms   nothing has come from n1: probe it
    600 ms   still nothing: probe n2 and n3
    650 ms   n2 has responded, so n1 hangs, and all its calls fail over

If the network or this process is slow, all probes are slow alike. Then n1 responds first, and keeps
its calls.

A follower always has a request waiting, so it would probe five times a second. It probes only a node
that has been silent for 2 s.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Sequence

from ._step import Step

PROBE_AFTER, _HEAD_START, _PROBE_TIMEOUT = 0.2, 0.4, 2.0
_FOLLOWER_PROBE_AFTER = 2.0
# How often a waiting call looks at the probes.
_LOOK_EVERY = 0.05
# A try with less time than this is not worth watching.
SHORTEST_WATCH = PROBE_AFTER + _HEAD_START


class Pulse:
    """The signs of life of a node. All calls share its probes. It has no lock, which a fork could
    leave held: a race costs one more probe.
    """

    def __init__(self, livez: Callable[[float], object]) -> None:
        """`livez` gets a timeout, and returns when the node responds to a probe, with any status."""
        self._livez = livez
        self._heard_at = -math.inf
        # When the last probe began, and the last one that got a response.
        self._probed_at = self._responded_to = -math.inf
        self._probing_until = -math.inf

    def heard(self) -> None:
        """Call this for each response of the node."""
        self._heard_at = time.monotonic()

    def hangs_during(self, responds_within: Callable[[float], bool], others: Sequence[Pulse]) -> bool:
        """Wait for a request to the node. Return True as soon as the node hangs."""
        pause = PROBE_AFTER
        while not responds_within(pause):
            if self.hangs(others, PROBE_AFTER):
                return True
            pause = _LOOK_EVERY
        return False

    def hangs_or_stops(self, responds_within: Callable[[float], bool], others: Sequence[Pulse], stop: threading.Event) -> bool:
        """Wait for a follower's request to the node. Return True as soon as the node hangs, or `stop` is set."""
        while not responds_within(PROBE_AFTER):
            if stop.is_set() or (others and self.hangs(others, _FOLLOWER_PROBE_AFTER)):
                return True
        return False

    def hangs(self, others: Sequence[Pulse], silence: float) -> bool:
        """Probe the node if it has been silent for so long, and return whether it hangs. This does not wait."""
        if time.monotonic() - self._heard_at < silence:
            return False
        self._probe()
        overdue_at = self._probed_at + _HEAD_START
        if not overdue_at <= time.monotonic() < self._probing_until or self._heard_at > self._probed_at:
            return False
        if any(other._responded_to >= overdue_at for other in others):
            return True
        for other in others:
            other._probe()
        return False

    def _probe(self) -> None:
        """Begin a probe, unless one is in flight or has just begun."""
        now = time.monotonic()
        if now >= max(self._probing_until, self._probed_at + PROBE_AFTER / 2):
            self._probed_at, self._probing_until = now, now + _PROBE_TIMEOUT
            Step(self._run_probe, now).start(daemon=True)

    def _run_probe(self, began: float) -> None:
        try:
            self._livez(_PROBE_TIMEOUT)
            self._responded_to = began
            self.heard()
        finally:  # a refused connection is no hang: a node that shuts down finishes its calls
            if self._probed_at == began:
                self._probing_until = -math.inf
