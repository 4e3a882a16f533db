"""What the ledger takes from a request: the gateway's headers, and the input."""

from __future__ import annotations

import functools
import json
import threading
import weakref
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, NamedTuple

from ._adapter import LedgerUsageError
from ._config import warn

# The latest calls of `run`, oldest first.
_REMEMBERED = 1000
_calls: dict[Attempt, Call] = {}
_lock = threading.Lock()

warn_once = functools.cache(warn)


class Attempt(NamedTuple):
    """The headers Onced-Operation, Onced-Fence and Onced-Fingerprint. A missing one is ""."""

    operation: str
    fence: str
    fingerprint: str

    @property
    def known_fingerprint(self) -> str | None:
        return None if self.fingerprint in ("", "none") else self.fingerprint


def attempt_of(headers: Mapping[str, Any]) -> Attempt:
    """Read the headers. It also finds them in an ASGI scope, and in a WSGI environ such as Django's request.META."""
    found = {name.lower(): value for name, value in headers.items()}
    if isinstance(found.get("headers"), list):
        found = {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in found["headers"]}
    elif isinstance(found.get("wsgi.multithread"), bool):  # a client cannot send a header with such a value
        return Attempt(*(found.get(f"http_onced_{name}", "") for name in Attempt._fields))
    elif "onced-operation" not in found and "http_onced_operation" in found:
        raise LedgerUsageError("the ledger cannot read Onced-Operation from this object, so a crash would charge twice: pass request.headers")
    return Attempt(*(found.get(f"onced-{name}", "") for name in Attempt._fields))


@dataclass
class Call:
    """A call of `run`."""

    headers: Callable[[], object]  # returns the headers object, while that lives
    work: int  # a hash of the kind and the input
    status: int | None = None  # of the response, once there is one


def note_call(attempt: Attempt, headers: Mapping[str, str], kind: str, input: str) -> Call:
    """Record a call of `run`, or raise if its request has already had one.

    A request has one row. A second call would look like a retry, and get the first call's response:
    the customer would pay for two tickets and get one.

    Equal header values alone do not prove a second call, since a proxy may resend a request. The same
    headers object does, unless the call repeats one that returned 408. So does other work under the
    same fingerprint. Without such proof, the call goes on as a retry, with a warning. So does a repeat
    of the same work without a fingerprint: that is how a unit test simulates a retry.
    """
    try:
        call = Call(weakref.ref(headers), hash((kind, input)))  # a framework's headers may keep the whole request alive
    except TypeError:  # a dict cannot be weakly referenced
        call = Call(lambda: headers, hash((kind, input)))
    if not attempt.operation:  # each call is an operation of its own
        return call
    with _lock:
        first = _calls.get(attempt)
        if first and (first.status, first.work) != (408, call.work):
            same_object, other_work = first.headers() is headers, first.work != call.work
            if (same_object and other_work) or (attempt.fingerprint and (same_object or other_work)):
                raise LedgerUsageError(
                    f"run was called twice in one request (operation {attempt.operation}), and the second call did nothing. "
                    "Call it once: put all items into one input, and write them all in book"
                )
            warn(
                f"run got the same attempt of operation {attempt.operation} twice, and does its work only once. Either a proxy has "
                "resent the request, or your handler calls run twice with copied headers: then put all items into one input"
            )
        _calls[attempt] = call
        if len(_calls) > _REMEMBERED:
            del _calls[next(iter(_calls))]
    return call


def encode_input(input: Any) -> str:
    """Return the input as JSON, whose keys are strings. Raise if that loses an entry, as in {7: 1, "7": 2}."""
    encoded = json.dumps(input, allow_nan=False, separators=(",", ":"))  # first, as it refuses cycles
    parts = [("input", input)]
    while parts:
        path, part = parts.pop()
        if isinstance(part, dict):
            if not all(isinstance(key, str) for key in part):
                if len(json.loads(json.dumps(dict.fromkeys(part)))) < len(part):
                    raise TypeError(f"{path} has keys that JSON turns into the same string, so an entry would be lost: use string keys")
                warn_once('the input has keys that are not strings. It is stored as JSON, so charge and book get {7: 2} as {"7": 2}')
            parts.extend((f"{path}[{key!r}]", value) for key, value in part.items())
        elif isinstance(part, (list, tuple)):
            parts.extend((f"{path}[{i}]", value) for i, value in enumerate(part))
    return encoded
