"""One HTTP request to a node."""

from __future__ import annotations

import contextlib
import http.client
import socket
import ssl

from ._config import Address
from ._hosts import Host


class Exchange:
    """A request and its response. Each has its own connection, since forked processes would share
    one that is kept open.
    """

    def __init__(self, address: Address, host: Host, tls: ssl.SSLContext, timeout: float) -> None:
        self._address, self._host, self._tls, self._timeout = address, host, tls, timeout
        self._connection = (
            http.client.HTTPSConnection(address.host, address.port, timeout=timeout, context=tls)
            if address.scheme == "https"
            else http.client.HTTPConnection(address.host, address.port, timeout=timeout)
        )
        self._aborted = False
        self.connected = False  # whether the request may have reached the node

    def run(self, method: str, path: str, body: str | None, headers: dict[str, str]) -> tuple[http.client.HTTPResponse, str]:
        """Return the response and its body."""
        with contextlib.closing(self._connection) as connection:
            connection.sock = self._host.connect(self._timeout)
            connection.sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self._address.scheme == "https":
                connection.sock = self._tls.wrap_socket(connection.sock, server_hostname=self._address.host)
            self.connected = True
            if self._aborted:
                raise ConnectionAbortedError
            with contextlib.suppress(OSError):  # a node may refuse a large body before it has read all of it
                connection.request(method, self._address.path + path, body, headers)
            response = connection.getresponse()
            return response, response.read().decode(errors="replace")

    def abort(self) -> None:
        """End `run` in another thread. A node that wakes up then sees that nobody waits, and releases a claim that it grants."""
        self._aborted = True
        if (sock := self._connection.sock) is not None:
            with contextlib.suppress(OSError):
                socket.socket.shutdown(sock, socket.SHUT_RDWR)  # SSLSocket's own shutdown is not safe during a read
