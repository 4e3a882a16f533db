"""The worker, with 2 slots for each kind of call, and room for 3 calls if some are overdue."""

from onced import _slots

_slots._RESOURCE_SLOTS, _slots._JOB_SLOTS, _slots._MOST_IN_FLIGHT = 2, 2, 3
__import__("worker")
