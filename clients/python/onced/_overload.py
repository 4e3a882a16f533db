"""The way of one call through the nodes, which spares those that are overloaded.

An overloaded node refuses new keys, with a Retry-After of 2 s or more. A refusal costs it almost half as much
as a create, so a call that went round the nodes would keep them overloaded. A refused call therefore moves on
at once only to a node that may have capacity. Before it asks any other node, it waits for Retry-After:

    0 s   n1 refuses call A for 5 s. A moves on to n2, which stores it
    1 s   n2 refuses call B for 8 s. B moves on to n3, which refuses it for 4 s
    2 s   n1 refuses call C for 6 s. n2 and n3 have refused lately, so C waits
    5 s   B asks n1. All three have refused B, so it now makes one try per Retry-After

Only a call's own refusal holds it back. So renewals and completions, which nodes do not refuse, never wait.
"""

from __future__ import annotations

import math
import random
from typing import Generic, Protocol, TypeVar

# The time that a try needs before the call's timeout. One that is cut off can block its key.
_TRY_TIME = 1.0
_SHORTEST_PAUSE = 1.0


class _Target(Protocol):
    overloaded_until: float  # when the Retry-After of its refusals ends

    def is_out(self) -> bool:
        """Return whether the node has been silent lately, as an overloaded one may be too."""


Node = TypeVar("Node", bound=_Target)


class Route(Generic[Node]):
    def __init__(self, order: list[Node]) -> None:
        self._order = order  # begins with the node to ask
        self._not_before: dict[Node, float] = {}
        self._refused_by: set[Node] = set()
        self._waited = False

    @property
    def node(self) -> Node:
        return self._order[0]

    @property
    def not_before(self) -> float:
        """When `node` may be asked."""
        return self._not_before.get(self.node, 0.0)

    def move_on(self, until: float) -> None:
        """Move on to the next node. This one is not asked again before `until`."""
        self._not_before[self.node] = until
        self._order.append(self._order.pop(0))

    def give_way(self, retry_after: float, now: float, end: float) -> None:
        """Move on after a refusal: to the nodes that may have capacity, and only later to the others."""
        until = now + self._pause(retry_after, end - now - _TRY_TIME)
        self.node.overloaded_until = max(self.node.overloaded_until, now + retry_after)
        self._refused_by.add(self.node)
        self.move_on(until)
        held = [node for node in self._order if node in self._refused_by or now < node.overloaded_until or node.is_out()]
        self._not_before.update(dict.fromkeys(held, until))
        self._waited |= len(held) == len(self._order)
        self._order = [node for node in self._order if node not in held] + held

    def _pause(self, retry_after: float, left: float) -> float:
        """If Retry-After is longer than the time `left`, a call that has not waited yet still gets one retry, as the overload may
        be a short burst. With a timeout of 10 s and a Retry-After of 12 s, that comes after 4.5 to 9 s. Otherwise the call ends.
        """
        if retry_after <= left:
            return retry_after
        return math.inf if self._waited or left / 2 < _SHORTEST_PAUSE else random.uniform(left / 2, left)
