"""Starts thousands of calls at once. The arguments are "healthy" or "no-quorum", and the nodes."""

import asyncio
import os
import sys
import threading
import time
import traceback

from onced import Onced, Unavailable

state, *nodes = sys.argv[1:]


async def burst(name, calls, **options):
    began = time.monotonic()
    results = await asyncio.gather(*calls, **options)
    print(f"{len(results)} {name}: {time.monotonic() - began:.1f} s", flush=True)
    return results


async def healthy():
    onced, begun, over = Onced(nodes), asyncio.Semaphore(0), asyncio.Event()

    async def long_job(claim):
        begun.release()
        await over.wait()
        return claim.lost.is_set()

    async def short_job(claim):
        return claim.key

    async def creates():
        await burst("long jobs begin", (begun.acquire() for _ in range(500)))
        created = await burst("creates", map(onced.create_resource_async, range(10_000)))
        over.set()
        return created

    created, *lost = await asyncio.gather(creates(), *(onced.once_async(f"python-long-{n}", long_job, lease="20s") for n in range(500)))
    assert not any(lost), f"{sum(lost)} leases were lost"
    got = await burst("gets", (onced.get_resource_async(one.id) for one in created))
    assert [one.data for one in got] == list(range(10_000))
    keys = [f"python-short-{n}" for n in range(2_000)]
    assert await burst("short jobs", (onced.once_async(key, short_job) for key in keys)) == keys


async def no_quorum():
    onced, began = Onced(nodes, timeout="3s"), time.monotonic()
    calls = (onced.create_resource_async(n) if n % 2 else onced.once_async(f"python-never-{n}", print) for n in range(2_000))
    errors = await burst("calls with a timeout of 3 s", calls, return_exceptions=True)
    assert set(map(type, errors)) == {Unavailable}, set(map(repr, errors))
    assert time.monotonic() - began < 9, "the queue has prolonged the timeout"


async def main():
    test = asyncio.create_task(healthy() if state == "healthy" else no_quorum())
    try:
        while not test.done():
            open(os.devnull).close()  # raises if the client has used up the files
            assert threading.active_count() < 3_000, "too many threads"
            await asyncio.wait([test], timeout=0.01)
        test.result()
    except Exception:
        traceback.print_exc()
        os._exit(1)
    os._exit(0)  # without 30 s of tries to release the claims that were sent


asyncio.run(main())
