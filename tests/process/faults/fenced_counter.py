"""A program that increments keys of all partitions under one lock, each by a get and a fenced put.

Some holders stop themselves between the two, and the next holder continues them after its own gets.
The program prints how many of its puts of each key were acknowledged, and how many are in doubt.
"""

import json
import os
import signal
import sys
import time
from collections import Counter
from contextlib import suppress

from kvstore import Client, KVStoreError, OutcomeUnknown

KEYS = [f"counter/{number}" for number in range(12)]


def increment_all(kv, fence, outcomes):
    numbers = {key: int(kv.get(key) or 0) for key in KEYS}
    os.killpg(0, signal.SIGCONT)
    if kv.increment("turns") % 3 == 0:
        os.kill(os.getpid(), signal.SIGSTOP)
    else:
        time.sleep(0.05)
    for key, number in numbers.items():
        try:
            kv.put(key, str(number + 1), fence=fence)
            outcomes["acknowledged"][key] += 1
        except OutcomeUnknown:
            outcomes["in doubt"][key] += 1


def main():
    outcomes = {"acknowledged": Counter(), "in doubt": Counter()}
    with Client(sys.argv[1], timeout_s=60) as kv:
        while not kv.exists("closed"):
            with suppress(KVStoreError), kv.lock("counters", ttl=0.7, timeout_s=2) as lock:
                if not kv.exists("closed"):
                    increment_all(kv, lock.fence, outcomes)
    json.dump(outcomes, sys.stdout)


if __name__ == "__main__":
    main()
