"""Calls that go on when the thread that waits for them is interrupted."""

from __future__ import annotations

import functools
import threading
from collections.abc import Callable
from concurrent import futures
from typing import Any, TypeVar

from ._threads import JobThread

T = TypeVar("T")


class Step(futures.Future[T]):
    """A call that runs in its own thread, and its future result.

    A signal handler can raise an exception at any point of the main thread: TimeoutError when a job
    runs out of time, SystemExit or KeyboardInterrupt. Within a request this would look like a
    network error. So the caller's thread only waits, and requests run in another one.
    """

    def __init__(self, call: Callable[..., T], *args: Any, **options: Any) -> None:
        super().__init__()
        self._call = functools.partial(call, *args, **options)

    def start(self, *, daemon: bool | None = None) -> Step[T]:
        try:
            threading.Thread(target=self.run, daemon=daemon).start()
        except RuntimeError:  # too many threads, or the process ends
            self.run()
        return self

    def finish(self) -> T:
        """Make the call, and return its result. A thread that nothing interrupts needs no second one."""
        if isinstance(threading.current_thread(), JobThread):
            self.run()
        else:
            self.start()
        return self.result()

    def run(self) -> None:
        """Make the call in this thread."""
        try:
            self.set_result(self._call())
        except BaseException as error:
            self.set_exception(error)
