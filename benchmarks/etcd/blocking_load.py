"""A client process with one `Client` and one call at a time, like a worker of a web server.

Uses the line protocol of `kvstore.proof.bench.processes` on standard input and output.
"""

from __future__ import annotations

import json
import sys
import time
from random import Random

from kvstore import Client, KVStoreError
from kvstore.proof.bench.load import LoadPlan
from kvstore.proof.bench.outcome import SECOND_NS, LoadResult
from kvstore.proof.bench.processes import plan_from_json
from kvstore.proof.bench.workloads import BenchOperation, key_of


def run(client: Client, plan: LoadPlan) -> LoadResult:
    """Puts or gets random keys for the duration of `plan`."""
    (kind,) = plan.workload.mix
    random = Random(plan.seed * plan.processes + plan.process)
    value = random.randbytes(plan.value_bytes)
    outcome = LoadResult([kind], plan.seconds)
    from_ns = time.monotonic_ns() + int(plan.warm_up_s * SECOND_NS)
    end_ns = from_ns + int(plan.seconds * SECOND_NS)
    while (began_ns := time.monotonic_ns()) < end_ns:
        key = key_of(int(random.random() * plan.keys))
        try:
            if kind is BenchOperation.READ:
                client.get(key)
            else:
                client.put(key, value)
        except KVStoreError as problem:
            outcome.failures[type(problem).__name__] += 1
            continue
        if (done_ns := time.monotonic_ns()) >= from_ns:
            outcome.by_kind[kind].record(done_ns - began_ns)
    outcome.elapsed_s = (time.monotonic_ns() - from_ns) / SECOND_NS
    return outcome


def main() -> None:
    """Reads a plan, connects, waits for "go", and prints the outcome."""
    args = json.loads(sys.stdin.readline())
    with Client(args.pop("endpoints"), timeout_s=args.pop("timeout_s")) as client:
        client.get(b"bench")
        print(json.dumps({"ready": True}), flush=True)
        if sys.stdin.readline() == "go\n":
            print(json.dumps({"outcome": run(client, plan_from_json(args)).to_wire()}), flush=True)
            sys.stdin.readline()


if __name__ == "__main__":
    main()
