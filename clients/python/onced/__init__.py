"""The Python client of onced, a replicated idempotency service.

Onced creates a resource, or runs a function, once per idempotency key. Ledger and AsyncLedger are for a
service behind the gateway. The installed package has its manual in onced/doc/clients/python/README.md.
"""

from ._adapter import Adapter, AsyncAdapter, LedgerUsageError
from ._errors import (
    Cancelled,
    Completed,
    DuplicateResource,
    InProgress,
    KeyReused,
    NotFound,
    NothingDone,
    OncedError,
    OutcomeUnknown,
    ResourceGone,
    ResponseNotKept,
    SameRequest,
    Unavailable,
)
from ._ledger import Answer, AsyncLedger, Ledger, is_first_charge, ledger_sql
from ._once import Claim, Onced
from ._psycopg import AsyncPsycopgAdapter, PsycopgAdapter
from ._resources import Create, Created, Resource, ResourcePage

__all__ = [
    "Adapter",
    "Answer",
    "AsyncAdapter",
    "AsyncLedger",
    "AsyncPsycopgAdapter",
    "Cancelled",
    "Claim",
    "Completed",
    "Create",
    "Created",
    "DuplicateResource",
    "InProgress",
    "KeyReused",
    "Ledger",
    "LedgerUsageError",
    "NotFound",
    "NothingDone",
    "Onced",
    "OncedError",
    "OutcomeUnknown",
    "PsycopgAdapter",
    "Resource",
    "ResourceGone",
    "ResourcePage",
    "ResponseNotKept",
    "SameRequest",
    "Unavailable",
    "is_first_charge",
    "ledger_sql",
]
