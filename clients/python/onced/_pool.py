"""The connections to a node, which stay open between calls."""

from __future__ import annotations

import contextlib
import os
import socket
import ssl
import threading
import time
import weakref
from collections import deque
from dataclasses import dataclass

from ._config import Address
from ._hosts import Host

# For how long a new connection takes requests. Its successor looks the node's name up again. This is
# less than the idle timeout of a node (75 s) and of most load balancers (60 s).
_LIFETIME = 30.0
# How many idle connections to a node stay open.
_MOST_IDLE = 32


@dataclass(frozen=True)
class Connection:
    sock: socket.socket
    opened_by: tuple[int, int]
    expires_at: float

    def is_usable(self) -> bool:
        """Return whether an idle connection can take a request. If there is anything to read, the node has closed it."""
        if self.opened_by != _user_of(self.sock) or time.monotonic() >= self.expires_at:
            return False
        try:
            self.sock.setblocking(False)
            self.sock.recv(1)
        except OSError as error:
            return isinstance(error, (BlockingIOError, ssl.SSLWantReadError))
        return False


class Pool:
    """Opens connections to a node, and keeps the idle ones until it is garbage collected.

    It has no lock, which a fork could leave held: a deque's `pop` gives each connection to one thread.
    """

    def __init__(self, address: Address, tls: ssl.SSLContext) -> None:
        self.address, self.tls = address, tls
        self._host = Host(address.host, address.port, unproven=address.scheme == "http")
        self._idle: deque[Connection] = deque()
        weakref.finalize(self, _close_all, self._idle)
        _pools.add(self)

    def connect(self, timeout: float) -> Connection:
        sock = self._host.connect(timeout)
        with contextlib.suppress(OSError):  # if it is broken already, its first use says so
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if self.address.scheme == "https":
            sock = self.tls.wrap_socket(sock, server_hostname=self.address.host)
        return Connection(sock, _user_of(sock), time.monotonic() + _LIFETIME)

    def take(self) -> Connection | None:
        """Return the usable connection that has been idle for the shortest time."""
        with contextlib.suppress(IndexError):
            while not (connection := self._idle.pop()).is_usable():
                connection.sock.close()
            return connection
        return None

    def keep(self, connection: Connection) -> None:
        if len(self._idle) < _MOST_IDLE:
            self._idle.append(connection)
        else:
            connection.sock.close()

    def clear(self) -> None:
        _close_all(self._idle)


def _user_of(sock: socket.socket) -> tuple[int, int]:
    """Return this process, and for a socket of gevent also this thread: such a socket works in no other."""
    return os.getpid(), threading.get_native_id() if hasattr(sock, "hub") else 0


def _close_all(idle: deque[Connection]) -> None:
    with contextlib.suppress(IndexError):
        while True:
            idle.pop().sock.close()


def _close_inherited() -> None:
    """Close a forked process's copies of the idle connections. With a copy open, a node would not notice
    that the parent has died, and would grant it a claim.

    This closes only the file descriptors, since another thread may have held a lock of OpenSSL at the fork.
    """
    for pool in _pools:
        for connection in pool._idle:
            with contextlib.suppress(OSError):
                os.close(connection.sock.detach())


_pools: weakref.WeakSet[Pool] = weakref.WeakSet()
if hasattr(os, "register_at_fork"):  # Windows has no fork
    os.register_at_fork(after_in_child=_close_inherited)
