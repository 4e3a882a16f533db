"""A follower's wait for its next resources.

The requests run in a daemon thread, so the caller can leave at any time: by Ctrl-C, its `stop` event or a
cancelled task. The thread then closes its connection, and ends.
"""

from __future__ import annotations

import asyncio
import contextlib
import threading
import time
from collections.abc import Iterator
from concurrent import futures

from ._cluster import Cluster, Reply
from ._pages import Pages, page_call
from ._step import Step

# How often a waiting caller looks at its `stop` event.
_LOOK_EVERY = 0.1


def await_page(cluster: Cluster, pages: Pages, stop: threading.Event) -> Reply | None:
    """Wait for a page that is not empty. Return None once `stop` is set."""
    with _polling(cluster, pages) as page:
        while not stop.is_set():
            if futures.wait([page], _LOOK_EVERY).done:
                return page.result()
    return None


async def await_page_async(cluster: Cluster, pages: Pages) -> Reply:
    with _polling(cluster, pages) as page:
        return await asyncio.wrap_future(page)


@contextlib.contextmanager
def _polling(cluster: Cluster, pages: Pages) -> Iterator[futures.Future[Reply]]:
    left = threading.Event()
    page = Step(_poll, cluster, pages.limit, pages.after, left)
    page.set_running_or_notify_cancel()  # only `left` ends it
    try:
        threading.Thread(target=page.run, daemon=True).start()
        yield page
    finally:
        left.set()


def _poll(cluster: Cluster, limit: int | None, after: str | None, left: threading.Event) -> Reply:
    while True:
        began = time.monotonic()
        reply = cluster.follow(page_call(limit, after), left)
        if reply.body["resources"]:
            return reply
        if reply.body.get("next"):
            after = reply.body["next"]
        else:
            left.wait(began + 1 - time.monotonic())  # if nodes do not wait, ask once a second
