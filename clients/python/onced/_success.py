"""The successful responses of a node. An address may lead to another program, whose 200 has stored nothing."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any


def _has(body: Any, **members: type) -> bool:
    return isinstance(body, dict) and all(name in body and isinstance(body[name], kind) for name, kind in members.items())


def _is_resource(body: Any) -> bool:
    return isinstance(body, dict) and isinstance(body.get("id"), str) and body["id"] != "" and "data" in body


def _is_page(body: Any) -> bool:
    return _has(body, resources=list) and all(map(_is_resource, body["resources"]))


def _is_record(body: Any) -> bool:
    return _has(body, state=str, fence=int, attempt=int)


_SHAPES: dict[str, Callable[[Any], bool]] = {
    "POST /create 201": _is_resource,
    "GET /resources 200": _is_page,
    "GET /resources?unique 200": lambda body: _is_page(body) and len(body["resources"]) <= 1 and "next" not in body,
    "GET /resources/* 200": _is_resource,
    "DELETE /resources/* 204": lambda _: True,
    "GET /v1/keys/* 200": _is_record,
    "POST /v1/keys/*/claim 201": lambda body: _is_record(body) and _has(body, repeated=bool),
    "POST /v1/keys/*/claim 200": lambda body: _is_record(body) and _has(body.get("response"), status=int),
    "POST /v1/keys/*/renew 200": lambda body: _has(body, lease_expires_at=str),
    "POST /v1/keys/*/complete 200": _is_record,
    "POST /v1/keys/*/fail 200": _is_record,
    "POST /v1/keys/*/cancel 200": _is_record,
    "POST /v1/keys/*/release 204": lambda _: True,
}


def is_success(method: str, target: str, status: int, body: Any) -> bool:
    """Return whether a node responds to this request with this status, and a body of this shape."""
    fits = _SHAPES.get(f"{method} {target} {status}") or _SHAPES.get(f"{method} {_route_of(target)} {status}")
    return fits is not None and fits(body)


def _route_of(target: str) -> str:
    path, _, query = target.partition("?")
    return re.sub("^(/resources|/v1/keys)/[^/]+", r"\1/*", path) + ("?unique" if query.startswith("unique=") else "")
