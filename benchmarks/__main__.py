"""Runs a benchmark on this machine, and writes its result to benchmarks/results/NAME.md."""

import argparse
import signal
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Final

BENCHMARKS: Final = {
    "aging": ("aging", "whether queues and TTLs get slower after many deletes"),
    "cloud": ("cloud.run", "kvstore and etcd with slow disks, and more data than their caches"),
    "commands": ("client.commands", "`kvstore get`, `put` and `delete` as whole processes"),
    "costs": ("costs", "rounds, messages, syncs and CPU time per put"),
    "counters": ("etcd.counters", "debits of one bounded counter, beside `update` and etcd"),
    "etcd": ("etcd.run", "kvstore and etcd on the same machine"),
    "fairness": ("fairness", "the effect of greedy clients on others"),
    "faults": ("faults.run", "kvstore and etcd with a bad node, a blocked route or thin links"),
    "framing": ("framing", "the CPU time of one call with grpcio, and with our own framing"),
    "history": ("client.history", "`kvstore history` and `get --at` on a day of increments"),
    "http": ("http_gateway", "the HTTP gateway beside that of etcd, and its CPU time"),
    "large": ("large.run", "rates, memory, a join, a restart and scans with many keys"),
    "lifecycle": ("large.lifecycle", "10 GB on each node: overwrite, rebuild, restore and delete"),
    "mirror": ("mirror", "the lag of a distant mirror, the cost of its marks, and a switchover"),
    "moving": ("moving", "the effect on clients while a node joins and is drained"),
    "overload": ("overload.run", "successful calls at up to five times the capacity, beside etcd"),
    "placement": ("placement.run", "our placement beside ring, jump, rendezvous and Maglev"),
    "quiet": ("quiet.run", "bytes written, CPU time and memory of nearly idle nodes, beside etcd"),
    "redis": ("redis.run", "job queues and single commands on the Redis gateway"),
    "redis-collections": ("redis_collections", "Redis collections with a million members"),
    "redis-import": ("redis.importing", "an import from Redis, compared with one from a file"),
    "redis-invalidation": ("redis.invalidation", "how soon a Redis client's cache is invalidated"),
    "redis-large": ("redis.large", "Redis commands of 100,000 keys, and the garbage of hashes"),
    "redis-pipelines": ("redis.pipelines", "the Redis gateway's CPU time beside another release"),
    "scale-out": ("scale_out.run", "3 to 9 nodes with equal shares of a core, beside etcd"),
    "scaling": ("scaling", "the cost of many partitions, many keys and large values"),
    "security": ("security", "the cost of encryption and permissions; the gain of lease reads"),
    "slow-node": ("slow_node", "the throughput beside a node that is short of CPU"),
    "snapshots": ("snapshots", "the cost of snapshots of the whole cluster for writers"),
    "soak": ("soak", "growth of memory, files or latency over half an hour"),
    "stalls": ("stalls.run", "the longest call during a restart and other operations, beside etcd"),
    "sustained": ("large.sustained", "half an hour of random puts on ten million keys"),
    "traces": ("traces", "the cost of traces, by the share of sampled requests"),
    "transactions": ("transactions", "the cost of transactions over several partitions"),
    "watchers": ("client.watchers", "10,000 clients that each watch a prefix"),
    "wide": ("wide.run", "each Redis command, HTTP call and data tool, beside Valkey and etcd"),
}
"""For each name, the module whose `main(arguments)` runs the benchmark, and what it measures."""


def main(arguments: Sequence[str] | None = None) -> int | None:
    """Runs the benchmark that the first argument names, and returns its exit code."""
    listed = "\n".join(f"  {name:19}{summary}" for name, (_, summary) in BENCHMARKS.items())
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks",
        description=f"{__doc__}\n\nbenchmarks:\n{listed}",
        epilog="example:\n  python -m benchmarks costs --callers 1,256",
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("name", choices=BENCHMARKS, metavar="NAME", help="the benchmark to run")
    parser.add_argument("options", nargs=argparse.REMAINDER, help="see NAME --help")
    args = parser.parse_args(arguments)
    module, _ = BENCHMARKS[args.name]
    code: int | None = import_module(f"benchmarks.{module}").main(args.options)
    return code


if __name__ == "__main__":
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # stop the nodes, as for Ctrl-C
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        print("interrupted; no result was saved", file=sys.stderr)
        sys.exit(130)
