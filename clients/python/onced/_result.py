"""How results are recorded."""

from __future__ import annotations

import asyncio
import functools
import inspect
import json
import socket
import ssl
from collections.abc import AsyncIterator, Iterator
from concurrent import futures
from typing import Any

from ._errors import SameRequest, error_of, refusal

# Recorded instead of a result that cannot be stored, so that the work does not run again.
DROPPED: dict[str, Any] = {"status": 200, "body_dropped": True}


def why_not_done(result: Any) -> BaseException | None:
    """Return an error if what the work has returned shows that it is not done. An exception counts
    as if the work had raised it. A function, a coroutine or a lazy iterator has not run yet, and a
    future may still fail.
    """
    if isinstance(result, BaseException):
        return result
    lazy = inspect.isroutine(result) or isinstance(result, (type, functools.partial))
    parts, seen = [result], set()
    while not lazy and parts:
        result = parts.pop()
        if type(result) in (str, int, float):  # most parts of a large result, and the checks below are slow
            continue
        # A file, an HTTP response and a database cursor are iterators too, but the result of work.
        iterator = isinstance(result, (Iterator, AsyncIterator)) and not (hasattr(result, "read") or hasattr(result, "fetchall"))
        lazy = iterator or inspect.isawaitable(result) or isinstance(result, futures.Future)
        if isinstance(result, (list, tuple, dict)) and id(result) not in seen:
            seen.add(id(result))
            parts.extend(result.values() if isinstance(result, dict) else result)
    if not lazy:
        return None
    remedy = "await it in a coroutine function" if inspect.isawaitable(result) else "run it to completion"
    return TypeError(f"the function returned a {type(result).__name__}, which may not have run yet: {remedy}, and return its result")


def is_network_error(error: BaseException) -> bool:
    """Report whether the error says that no response arrived. HTTP libraries wrap such errors."""
    link: BaseException | None = error
    for _ in range(20):  # causes can form a cycle
        if isinstance(link, (ConnectionError, TimeoutError, asyncio.TimeoutError, socket.timeout, socket.gaierror, ssl.SSLError)):
            return True
        link = None if link is None else link.__cause__ or link.__context__
    return False


def to_json(value: Any, **options: Any) -> bytes:
    """Return JSON in UTF-8, since escapes would triple the size of Russian text. Only a lone surrogate is escaped."""
    return json.dumps(value, ensure_ascii=False, **options).encode(errors="backslashreplace")


def encode(result: Any) -> dict[str, Any]:
    """Return the response that is recorded for a result. If it is not JSON, raise json's error."""
    return {"status": 200, "headers": {"Content-Type": ["application/json"]}, "body": to_json(result, allow_nan=False).decode()}


def decode(response: dict[str, Any], earlier: str = "") -> Any:
    """Return the result in a recorded response, or raise the error that it stands for. `earlier` is
    the key of the earlier call, for SameRequest.
    """
    status, body = response["status"], response.get("body", "")
    if response.get("body_dropped"):
        raise error_of("response-not-kept", "the work was done, but its result was not stored", status=410)
    if status >= 400:
        error = refusal(status, None, body)
        if isinstance(error, SameRequest):
            error.key = earlier
        if error.code in ("response-not-kept", "cancelled", "same-request"):
            raise error
        raise error_of("", f"the recorded response has status {status}: {body[:200]}", status=status)
    try:
        return json.loads(body) if body else None
    except ValueError as error:
        message = "the work was done, but its recorded response is not JSON"
        raise error_of("response-not-kept", message, status=410) from error
