"""Rechecks of keys whose claim may be granted after its release has ended.

With a timeout of 5 s and a lease of 15 s:

     0 s   the leader writes the claim to its log, and loses its quorum
     5 s   the claim fails, and the release begins
    20 s   the release fails. The client sends no more, as each try could be granted unseen too
    35 s   the quorum returns, and the claim is granted. So is the claim of another job
    36 s   the client has seen that write. It reads the key, finds it held, and releases it

Even a successful release may need a recheck. It can overtake a try that the client has given up at a slow
node, and that node then grants the key again.

A consumer that retries only this key makes no other write. So its "in progress" counts as one.
"""

from __future__ import annotations

import collections
import contextlib
import os
import threading
import time
from collections.abc import Callable

from ._cluster import Cluster

# A recheck looks for a new write every 2 s, for 90 s.
_PAUSE, _ROUNDS = 2.0, 45
# Further keys are dropped: the first claims of an outage are the likeliest to be granted late.
_MAX_KEYS = 10_000
_MAX_THREADS = 8


class _Queue:
    """Runs functions after _PAUSE, in a few threads that do not keep the process running."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._threads = 0
        self.waiting: collections.deque[tuple[float, Callable[[], None]]] = collections.deque()

    def add(self, function: Callable[[], None]) -> None:
        with self._lock, contextlib.suppress(RuntimeError):  # too many threads, or the process ends
            self.waiting.append((time.monotonic() + _PAUSE, function))
            if self._threads < _MAX_THREADS:
                threading.Thread(target=self._work, daemon=True).start()
                self._threads += 1

    def _work(self) -> None:
        while True:
            with self._lock:
                if not self.waiting:
                    self._threads -= 1
                    return
                due, function = self.waiting.popleft()
            time.sleep(max(0, due - time.monotonic()))
            with contextlib.suppress(Exception):  # a mocking library may raise errors of its own
                function()


# A forked process has none of its parent's threads, and must not send its parent's calls.
_queues_by_process: dict[int, _Queue] = {}


def recheck(cluster: Cluster, writes: int | None, release_if_held: Callable[[], bool]) -> None:
    """Call `release_if_held` once `cluster.writes` has grown beyond `writes`, or with None at once. If it returns True, wait for another write."""
    queue = _queues_by_process.setdefault(os.getpid(), _Queue())

    def look(seen: int | None, rounds: int) -> None:
        latest = cluster.writes
        if (latest == seen or release_if_held()) and rounds > 1:
            queue.add(lambda: look(latest, rounds - 1))

    if len(queue.waiting) < _MAX_KEYS:
        queue.add(lambda: look(writes, _ROUNDS))
