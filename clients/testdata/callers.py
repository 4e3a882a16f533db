"""Calls the client as Python may, whatever the types say, and from inside of other work."""

import asyncio
import contextvars
import csv
import io
import itertools
import pickle
import sqlite3
import sys
import unittest
import uuid
import warnings
from concurrent import futures

from onced import InProgress, NothingDone, Onced, OncedError

warnings.simplefilter("ignore", RuntimeWarning)  # of coroutines that are never awaited
onced = Onced(sys.argv[1:])
keys = (f"callers-python-{n}" for n in itertools.count())


def outcome(call, *args, **options):
    try:
        return call(*args, **options)
    except OncedError as error:
        return error.code
    except (NothingDone, TypeError) as error:
        return type(error).__name__


def free(claim):
    return "free"


def fail(error):
    raise error


def generator(claim):
    yield


async def coroutine(claim):
    return "awaited"


class Job:
    async def __call__(self, claim):
        pass


for key in None, 7, b"k", "mail-None", "mail_None", "None:7":
    assert outcome(onced.once, key, free) == outcome(onced.cancel, key) == "key-invalid", key
assert outcome(onced.create_resource, 1, key="user-None") == "key-invalid"
for key in "Nonesuch-3", "plan-none", "x7None9":
    assert onced.once(f"{key}.py", free) == "free", key

key = next(keys)
for work in None, generator, Job():
    assert outcome(onced.once, key, work) == "TypeError", work
for settle in "ask", generator, lambda: None:
    assert outcome(onced.once, key, free, settle=settle) == "TypeError", settle
    assert outcome(asyncio.run, onced.once_async(key, coroutine, settle=settle)) == "TypeError", settle
for options in {"same": {"order": 7}}, {"same": {7, 8}}, {"same": iter([7])}, {"fingerprint": b"x"}, {"on_lapse": ""}:
    assert outcome(onced.once, key, free, **options) == "bad-request", options
assert asyncio.run(onced.once_async(key, free)) == "free"


def mail(claim):
    onced.once(next(keys), lambda claim: fail(NothingDone("the mail server is down")))


async def mail_on_loop(claim):
    await onced.once_async(next(keys), lambda claim: fail(NothingDone()))


def nor_has_this(claim):
    try:
        mail(claim)
    except NothingDone as error:
        raise NothingDone from error


# None of these may be recorded as done, or free the key.
pool, constant = futures.ThreadPoolExecutor(1), NothingDone("declined")
earlier = pool.submit(mail, None).exception()
for n, work in enumerate([
    lambda claim: free, lambda claim: coroutine(claim), lambda claim: generator(claim), lambda claim: map(free, [1]),
    lambda claim: itertools.starmap(free, [(1,)]), lambda claim: csv.reader(map(free, [1])),
    lambda claim: {"parcels": [futures.Future()]}, lambda claim: ValueError("it broke"),
    mail, lambda claim: pool.submit(mail, claim).result(), lambda claim: asyncio.run(mail_on_loop(claim)),
    lambda claim: fail(earlier), lambda claim: fail(pickle.loads(pickle.dumps(earlier))),
    lambda claim: onced.once(next(keys), lambda claim: fail(constant)),
]):
    key = next(keys)
    assert outcome(onced.once, key, work, on_lapse=None) == "outcome-unknown", n
    assert outcome(onced.once, key, free, settle=work, wait="1ms") == "outcome-unknown", n
    assert outcome(onced.once, key, free) == "outcome-unknown", n

# A file and a cursor are iterators too, but their work is done.
for work in lambda claim: io.BytesIO(), lambda claim: sqlite3.connect(":memory:").execute("create table orders (id)"):
    assert outcome(onced.once, next(keys), work) == "response-not-kept"

# Each of these says itself that it has done nothing.
for n, work in enumerate([nor_has_this, lambda claim: NothingDone(), lambda claim: fail(constant), lambda claim: fail(constant)]):
    key = next(keys)
    assert outcome(onced.once, key, work) == "NothingDone", n
    assert outcome(onced.once, key, free) == "free", n


def own_key(claim):
    """A call from the work of its own key fails without waiting, and a concurrent call waits."""
    for call in (
        lambda: onced.once(claim.key, free), lambda: onced.cancel(claim.key), lambda: asyncio.run(onced.once_async(claim.key, coroutine)),
    ):
        expect.assertRaisesRegex(InProgress, "wait for itself", call)
    concurrent.append(pool.submit(contextvars.Context().run, onced.once, claim.key, free))
    inherited.append(contextvars.copy_context())
    return "outer"


async def own_key_on_loop(claim):
    with expect.assertRaisesRegex(InProgress, "wait for itself"):
        await onced.once_async(claim.key, coroutine)
    return "outer"


expect, concurrent, inherited, key = unittest.TestCase(), [], [], next(keys)
assert onced.once(key, own_key) == concurrent[0].result() == inherited[0].run(onced.once, key, free) == "outer"
assert asyncio.run(onced.once_async(next(keys), own_key_on_loop)) == "outer"

# A UUID means the same as its string.
key = uuid.uuid4()
user = onced.create_resource(1, key=key)
assert user.key == str(key) and onced.get_resource(uuid.UUID(user.id)).id == user.id
onced.delete_resource(uuid.UUID(user.id))
assert outcome(onced.get_resource, user.id) == "not-found"
key = uuid.uuid4()
assert onced.once(key, lambda claim: claim.key) == onced.once(str(key), free) == str(key)
assert outcome(onced.cancel, key) == "completed"
print("ok")
