"""Makes calls while a tool has patched the standard library. The arguments are the tool, and the nodes."""

import contextlib
import sys
import tempfile

tool, *nodes = sys.argv[1:]
with contextlib.ExitStack() as stack:
    if tool == "vcr":
        import vcr

        stack.enter_context(vcr.use_cassette(stack.enter_context(tempfile.TemporaryDirectory()) + "/cassette.yaml", ignore_localhost=True))
    else:
        from gevent import monkey

        monkey.patch_all(thread=tool == "gevent", select=tool == "gevent")
    from concurrent.futures import ThreadPoolExecutor

    from onced import Create, Onced, _cluster, _slots

    _cluster.NODE_TIMEOUT = 3600  # so that no retry hides a request that was never sent
    onced = Onced(nodes, timeout="1h")
    for n in range(6):
        assert onced.once(onced.create_resource(n).id, lambda _: n) == n
    assert [one.data for one in onced.create_resources(map(Create, range(3)))] == [0, 1, 2]
    if tool != "vcr":  # overlapping creates join batches
        with ThreadPoolExecutor(8) as threads:
            assert [one.data for one in threads.map(onced.create_resource, range(60))] == list(range(60))
    if tool == "gevent":  # killed calls leave no slot taken
        import gevent

        _slots._RESOURCE_SLOTS = _slots._MOST_IN_FLIGHT = 1
        onced = Onced(nodes)
        batch = [gevent.spawn(onced.create_resource, n) for n in range(10)]
        gevent.wait(batch, count=1)
        gevent.killall(batch[::-1])  # those in the queue first
        onced.create_resource(1)
