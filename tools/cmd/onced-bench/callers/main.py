"""The Python program that `onced-bench libraries` measures. main.go explains it. Each caller is a thread."""

import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from onced import Onced

job = json.loads(sys.argv[1])
onced = Onced(job["nodes"], ca_file=job["ca"], token=job["token"])


def caller(end: float) -> int:
    data, calls = {"note": job["note"]}, 0
    while time.monotonic() < end:
        created = onced.create_resource(data)
        assert created.data == data, created
        calls += 1
    return calls


def create_for(seconds: float) -> int:
    with ThreadPoolExecutor(job["callers"]) as threads:
        return sum(threads.map(caller, [time.monotonic() + seconds] * job["callers"]))


create_for(job["warmup"])
began, cpu = time.monotonic(), time.process_time()
print(create_for(job["duration"]), time.monotonic() - began, time.process_time() - cpu)
