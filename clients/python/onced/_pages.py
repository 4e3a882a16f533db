"""The size of an iterator's pages.

Pages of 1,000 resources are several times as fast as pages of 100, but can time out on a slow link. So an iterator
asks for twice as many as a quick page had, and for half as many as a slow one had: 100, 200, 400, 800, 1,000.
After a failed try, it asks for 100.
"""

from __future__ import annotations

import time
import uuid
from urllib.parse import urlencode

from ._cluster import Call, Cluster

_DEFAULT, _LARGEST = 100, 1000


class _Grown(int):
    """A limit that an iterator has chosen. Unlike a caller's own limit, a retry may drop it."""


class Pages:
    """Where an iterator is, and how many resources it asks for."""

    def __init__(self, cluster: Cluster, after: str) -> None:
        self._cluster, self._asked_at = cluster, 0.0
        self.after: str | None = after
        self.limit: int | None = None

    def ask(self) -> bool:
        """Call this before each page. Return whether there is one."""
        self._asked_at = time.monotonic()
        return self.after is not None

    def got(self, count: int, next: str | None) -> None:
        size = 2 * count if self._cluster.is_quick(time.monotonic() - self._asked_at) else count // 2
        self.after, self.limit = next, _Grown(min(size, _LARGEST)) if size > _DEFAULT else None


def page_call(limit: int | None, after: str | uuid.UUID | None) -> Call:
    def path(limit: int | None) -> str:
        return "/resources?" + urlencode({name: value for name, value in (("limit", limit), ("after", after or None)) if value is not None})

    return Call("GET", path(limit), None, retry_path=path(None) if isinstance(limit, _Grown) else None)
