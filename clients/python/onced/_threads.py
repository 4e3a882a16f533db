"""The threads of the calls for asyncio.

They are not those of the event loop's pool: in an outage, the application's own DNS look-ups would wait behind them.
"""

from __future__ import annotations

import atexit
import os
import queue
import threading
import time
from collections import defaultdict
from collections.abc import Callable
from typing import TYPE_CHECKING

Task = Callable[[], None]
if TYPE_CHECKING:
    Inbox = queue.SimpleQueue[Task]

# For how long a thread waits for another task. Starting a thread costs as much CPU as a request.
_LINGER = 1.0
# For how long a process that ends waits for its daemons. That is enough for a request, unless there is an outage.
_GRACE = 1.0

# The inboxes of the daemons, by process: a forked one has none of them.
_idle: defaultdict[int, list[Inbox]] = defaultdict(list)
_busy: defaultdict[int, set[Inbox]] = defaultdict(set)


class JobThread(threading.Thread):
    """The thread of a call of `once_async`. Nothing interrupts it."""


def run_to_the_end(task: Task) -> None:
    """Run a task in a thread that keeps the process alive."""
    JobThread(target=task, daemon=False).start()


def run_as_daemon(task: Task) -> None:
    """Run a task in a thread that does not keep the process alive, as one of a ThreadPoolExecutor would."""
    idle, busy = _idle[os.getpid()], _busy[os.getpid()]
    try:
        inbox = idle.pop()
    except IndexError:
        inbox = queue.SimpleQueue()
        threading.Thread(target=_serve, args=(inbox, idle, busy), daemon=True).start()
    busy.add(inbox)
    inbox.put(task)


def _serve(inbox: Inbox, idle: list[Inbox], busy: set[Inbox]) -> None:
    while True:
        try:
            inbox.get(timeout=_LINGER)()
            busy.remove(inbox)
            idle.append(inbox)
        except queue.Empty:
            try:
                return idle.remove(inbox)
            except ValueError:
                pass  # a caller has just taken the inbox


@atexit.register
def _await_daemons() -> None:
    for _ in range(100):
        if _busy[os.getpid()]:
            time.sleep(_GRACE / 100)
