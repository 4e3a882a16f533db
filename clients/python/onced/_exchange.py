"""One HTTP request to a node."""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl

from ._pool import Pool


class StaleConnection(Exception):
    """A reused connection ended without a response. Usually the node closed it as idle while the request
    was on its way. But the node may also have run the request, and died.
    """


class Exchange:
    """A request and its response. With `reuse`, it takes an idle connection if there is one."""

    def __init__(self, pool: Pool, timeout: float, *, reuse: bool) -> None:
        self._pool, self._timeout, self._reuse = pool, timeout, reuse
        self._sock: socket.socket | None = None
        self._aborted = False
        self._reusable = False  # whether the connection can take another request
        self.connected = False  # whether the request may have reached the node

    def run(self, method: str, path: str, body: str | None, headers: dict[str, str]) -> tuple[http.client.HTTPResponse, str]:
        """Return the response and its body."""
        reused = self._pool.take() if self._reuse else None
        connection = reused or self._pool.connect(self._timeout)
        try:
            self._sock, self.connected = connection.sock, True
            if self._aborted:
                raise ConnectionAbortedError
            return self._round_trip(connection.sock, method, path, body, headers)
        except (ConnectionError, ssl.SSLError) as error:
            if reused:
                raise StaleConnection from error
            raise
        finally:
            self._sock = None  # before _aborted is read, so that `abort` never ends a connection in the pool
            if self._reusable and not self._aborted:
                self._pool.keep(connection)
            else:
                connection.sock.close()

    def _round_trip(self, sock: socket.socket, method: str, path: str, body: str | None, headers: dict[str, str]) -> tuple[http.client.HTTPResponse, str]:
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
        with client.getresponse() as response:
            text = response.read().decode(errors="replace")
        # "Connection: close" resets client.sock. After a 1xx, the final response is still to come.
        self._reusable = sent and client.sock is not None and response.status >= 200
        return response, text

    def abort(self) -> None:
        """End `run` in another thread. A node that wakes up then sees that nobody waits, and releases a claim that it grants."""
        self._aborted = True
        if (sock := self._sock) is not None:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)  # SSLSocket's own shutdown is not safe during a read
