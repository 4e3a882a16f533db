"""Four callers place equal orders until the standard input ends."""

import os
import select
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from onced import Onced

onced = Onced(os.environ["ONCED_ADDR"].split(","))

with ThreadPoolExecutor(4) as callers:
    while True:
        list(callers.map(onced.create_resource, [{"item": "book"}] * 12))
        if select.select([sys.stdin], [], [], 0)[0]:
            break
        time.sleep(0.1)
