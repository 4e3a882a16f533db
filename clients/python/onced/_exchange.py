"""One HTTP request to a node."""

from __future__ import annotations

import contextlib
import http.client
import selectors
import socket
import ssl
import time
from collections.abc import Callable
from concurrent import futures
from typing import NamedTuple

from ._errors import means_overload
from ._pool import Connection, Pool
from ._step import Step

# A body of this size fits into a socket's buffer, so sending it does not wait for the node.
_SMALL_BODY = 8192
HANGS = "it hangs: other nodes respond to /livez, and it does not"

# Returns whether the node hangs. Its argument waits some seconds for the response, and says whether that came.
Watch = Callable[[Callable[[float], bool]], bool]
Headers = http.client.HTTPMessage | dict[str, str]
# Reads the body of a 200 while it arrives.
Stream = Callable[[http.client.HTTPResponse], None]


class Request(NamedTuple):
    method: str
    path: str
    body: bytes | None
    headers: dict[str, str]


class Response(NamedTuple):
    status: int
    headers: Headers
    text: str


def is_patched() -> bool:
    """Return whether a tool such as vcrpy has replaced the HTTP client."""
    return http.client.HTTPConnection.__module__ != "http.client"


class StaleConnection(Exception):
    """A reused connection ended without a response. Usually the node closed it as idle while the request
    was on its way. But the node may also have run the request, and died.
    """


class Exchange:
    """A request and its response. With `reuse`, it takes an idle connection if there is one."""

    def __init__(self, pool: Pool, request: Request, timeout: float, *, reuse: bool, stream: Stream | None = None) -> None:
        self._pool, self._request, self._timeout, self._reuse, self._stream = pool, request, timeout, reuse, stream
        self._sock: socket.socket | None = None
        self._reusable = False  # whether the connection can take another request
        self.connected = False  # whether the request may have reached the node
        self.hung = False  # whether it was given up because the node hangs

    def run(self, watch: Watch | None = None) -> Response:
        """Return the response.

        Connecting, sending a large body or reading a stream may block, so it needs a second thread while this one watches.
        Other requests do without: starting a thread costs as much CPU as the request.
        """
        reused = self._pool.take() if self._reuse else None
        # vcrpy's class sends nothing before getresponse().
        if watch is None or (reused and not is_patched() and not self._stream and len(self._request.body or b"") <= _SMALL_BODY):
            return self._run_on(reused, watch)
        step = Step(self._run_on, reused, None).start(daemon=True)
        if watch(lambda seconds: bool(futures.wait([step], seconds).done)):
            raise self.abort()
        return step.result()

    def _run_on(self, reused: Connection | None, watch: Watch | None) -> Response:
        connection = reused or self._pool.connect(self._timeout)
        try:
            self._sock, self.connected = connection.sock, True
            if self.hung:
                raise ConnectionAbortedError
            return self._round_trip(connection.sock, watch)
        except (ConnectionError, ssl.SSLError) as error:
            if reused:
                raise StaleConnection from error
            raise
        finally:
            self._sock = None  # before `hung` is read, so that `abort` never ends a connection in the pool
            if self._reusable and not self.hung:
                self._pool.keep(connection)
            else:
                connection.sock.close()

    def _round_trip(self, sock: socket.socket, watch: Watch | None) -> Response:
        method, path, body, headers = self._request
        address = self._pool.address
        client = (
            http.client.HTTPSConnection(address.host, address.port, context=self._pool.tls)
            if address.scheme == "https"
            else http.client.HTTPConnection(address.host, address.port)
        )
        sock.settimeout(self._timeout)
        client.sock, sent = sock, False
        with contextlib.suppress(OSError):  # a node may refuse a large body before it has read all of it
            client.request(method, address.path + path, body, headers)
            sent = True
        if watch:
            self._await_response(sock, watch)
        with client.getresponse() as response:
            if self._stream and response.status == 200:
                self._stream(response)
            text = response.read().decode(errors="replace")
        # "Connection: close" resets client.sock. After a 1xx, the final response is still to come.
        self._reusable = sent and client.sock is not None and response.status >= 200
        # Behind a TCP load balancer, only a new connection can reach another node. But handshakes would add to an overload.
        if response.status == 503 and not means_overload(503, response.headers["Retry-After"]):
            self._reusable = False
            self._pool.clear()
        return Response(response.status, response.headers, text)

    def _await_response(self, sock: socket.socket, watch: Watch) -> None:
        end = time.monotonic() + self._timeout

        def responds_within(seconds: float) -> bool:
            ready = selector.select(seconds)
            if not ready and time.monotonic() >= end:
                raise TimeoutError("timed out")
            return bool(ready)

        with getattr(selectors, "PollSelector", selectors.DefaultSelector)() as selector:  # epoll would need a second file
            selector.register(sock, selectors.EVENT_READ)
            if watch(responds_within):
                raise self.abort()

    def abort(self) -> TimeoutError:
        """End the request, also in another thread. A node that wakes up then sees that nobody waits, and releases a claim that it grants."""
        self.hung = True
        if (sock := self._sock) is not None:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)  # SSLSocket's own shutdown is not safe during a read
        return TimeoutError(HANGS)
