"""The client of onced, a replicated idempotency service: do work once, however often you retry.

The installed package has its manual in onced/doc/clients/python/README.md.
"""

from ._errors import (
    Cancelled,
    Completed,
    InProgress,
    KeyReused,
    NothingDone,
    OncedError,
    OutcomeUnknown,
    ResponseNotKept,
    SameRequest,
    Unavailable,
)
from ._ledger import Answer, AsyncLedger, Ledger
from ._once import Claim, Onced

__all__ = [
    "Answer",
    "AsyncLedger",
    "Cancelled",
    "Claim",
    "Completed",
    "InProgress",
    "KeyReused",
    "Ledger",
    "NothingDone",
    "Onced",
    "OncedError",
    "OutcomeUnknown",
    "ResponseNotKept",
    "SameRequest",
    "Unavailable",
]
