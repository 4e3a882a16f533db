"""Calls that wait for an overloaded cluster leave renewals and outcomes more than their own 16 slots."""

from onced._slots import Slots, Ticket

slots = Slots()
for _ in range(512):
    ticket = Ticket("resource", 60)
    assert slots.take(ticket)
    slots.note_refused(ticket)
for _ in range(17):
    assert slots.take(Ticket("renewal", 20)), "a renewal waits for refused calls"
    assert slots.take(Ticket("outcome", 20)), "an outcome waits for refused calls"
