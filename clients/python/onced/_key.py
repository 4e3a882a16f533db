"""Idempotency keys."""

from __future__ import annotations

import re
import threading
import uuid
from urllib.parse import quote

from ._config import warn
from ._errors import error_of

_warned_of_key = threading.Event()


def text_of(name: str | uuid.UUID) -> str:
    """Return a UUID in its usual spelling, and anything else as it is."""
    return str(name) if isinstance(name, uuid.UUID) else name


def check_key(key: str) -> None:
    if not isinstance(key, str) or not re.fullmatch("[!-~]{1,255}", key):
        raise error_of("key-invalid", f"a key is a string of 1 to 255 characters of visible ASCII, not {key!r:.40}")
    if re.search(r"\bNone\b", key) and not _warned_of_key.is_set():
        _warned_of_key.set()
        warn(f"the key {key!r} seems to be built from a missing value: all calls with this key get the same result")


def path_segment(name: str) -> str:
    """Escape a key or an id. Dots are escaped too, as "." and ".." would change the path."""
    return quote(name, safe="").replace(".", "%2E")
