"""Connections to a host whose name server may fail."""

from __future__ import annotations

import contextlib
import ipaddress
import math
import os
import re
import socket
import threading
import time

# How long a look-up may take before the last addresses are used.
_WAIT = 0.25
# The same if they were found in the last _FRESH_FOR seconds, or if the last look-up failed.
_SHORT_WAIT, _FRESH_FOR = 0.01, 15.0
# How long the addresses of a name are kept once it is said not to exist. With search domains, a
# lost response also looks like that.
_KEEP_MISSING = 60.0
# A look-up that takes less than this has lost no packet.
_PROMPT_WITHIN = 1.0
# EAI_NODATA is for a name without an address. FreeBSD does not define it.
_NO_SUCH_HOST = socket.EAI_NONAME, getattr(socket, "EAI_NODATA", socket.EAI_NONAME)


class Host:
    """A host that keeps its last addresses.

    Every connection looks the name up, so a host that moves is found at once. If that fails, or
    is slow, the last addresses are used, and the look-up goes on in a thread.

    An `unproven` host shows no certificate, so its last address may lead to another cluster: Docker gives
    a dead container's address to the next one. A prompt "no such host" drops its addresses at once, and
    each look-up gets the whole _WAIT, as that response often takes longer than _SHORT_WAIT.
    """

    def __init__(self, name: str, port: int, *, unproven: bool = False) -> None:
        self._name, self._port, self._unproven = name, port, unproven
        self._addresses: list[str] = []
        self._missing_since: float | None = None
        self._lookup: threading.Thread | None = None
        self._late_at = 0.0
        self._short_wait_until = 0.0
        self._is_address = False
        with contextlib.suppress(ValueError):
            self._is_address = bool(ipaddress.ip_address(name))

    def connect(self, timeout: float) -> socket.socket:
        """Return a connection to the first address that accepts one."""
        *others, last = [self._name] if self._is_address else self._find()
        for address in others:
            with contextlib.suppress(OSError):
                return socket.create_connection((address, self._port), timeout)
        return socket.create_connection((last, self._port), timeout)

    def _find(self) -> list[str]:
        known, lookup = self._addresses, self._lookup
        if not known:
            return self._look_up()
        if lookup is None or not lookup.is_alive():  # it is not after a fork either
            lookup = threading.Thread(target=self._refresh, daemon=True)
            try:
                lookup.start()
            except RuntimeError:  # the interpreter is shutting down
                return known
            now = time.monotonic()
            self._lookup, self._late_at = lookup, now + (_SHORT_WAIT if now < self._short_wait_until and not self._unproven else _WAIT)
        lookup.join(max(0.0, self._late_at - time.monotonic()))
        return self._addresses or self._look_up()

    def _look_up(self) -> list[str]:
        found = [str(info[4][0]) for info in socket.getaddrinfo(self._name, self._port, type=socket.SOCK_STREAM)]
        self._addresses, self._missing_since = found, None
        self._short_wait_until = time.monotonic() + _FRESH_FOR
        return found

    def _refresh(self) -> None:
        started = time.monotonic()
        try:
            self._look_up()
        except OSError as error:
            self._short_wait_until = math.inf
            since = self._missing_since
            if error.errno not in _NO_SUCH_HOST or not _is_missing_in_each_domain(self._name):
                self._missing_since = None
            elif self._unproven and time.monotonic() - started < _PROMPT_WITHIN:
                self._addresses = []
            elif since is None:
                self._missing_since = time.monotonic()
            elif time.monotonic() - since >= _KEEP_MISSING:
                self._addresses = []


def _is_missing_in_each_domain(name: str) -> bool:
    """Confirm "no such host" by looking the name up in each search domain.

    With ndots:1, glibc asks for n1.peers and then for n1.peers.svc.cluster.local, and reports the
    first error. So "no such host" hides the SERVFAIL of the name server that knows the host.
    """
    lines = [""]
    with contextlib.suppress(OSError), open("/etc/resolv.conf", encoding="ascii", errors="ignore") as file:
        lines += re.findall(r"(?m)^(?:search|domain)[ \t](.*)", file.read())
    for domain in os.environ.get("LOCALDOMAIN", lines[-1]).split():
        try:
            socket.getaddrinfo(f"{name}.{domain.rstrip('.')}.", None)
        except UnicodeError:  # not a valid name, as with "search ."
            continue
        except OSError as error:
            if error.errno != socket.EAI_AGAIN:
                continue
        return False
    return True
