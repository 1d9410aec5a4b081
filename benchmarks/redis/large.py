"""Measures commands of 100,000 keys, and the garbage of short-lived hashes, in the Redis gateway.

kvstore has three nodes. Beside each command, another process sets one other key through the same
gateway every 20 ms. The exit code is 1 if such a SET takes 0.5 s, if a leader changes, or if more
than a tenth of the expired hashes still have their pages.
"""

import multiprocessing
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from multiprocessing.sharedctypes import Synchronized
from typing import Any

import redis

from benchmarks.redis.servers import gateways
from benchmarks.support.local import elections
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore import Client, LocalCluster

_PREFIXES = ("redis/", "{jobs}/")
_DELAY_S_MAX = 0.5


def main(arguments: Sequence[str]) -> int:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("redis-large", __doc__)
    parser.add_argument("--keys", type=int, default=100_000, help="keys of a command (100000)")
    parser.add_argument("--seconds", type=float, default=600, help="duration of the hashes (600)")
    args = parser.parse_args(arguments)
    with LocalCluster(nodes=3) as cluster, Client(cluster.endpoints, timeout_s=60) as kv:
        about, before = machine_info(cluster.data_dir) | vars(args), kv.status()
        rows = [row for each in _PREFIXES for row in _commands(cluster.endpoints, each, args.keys)]
        elected = elections(before, kv.status())
        created, left = _garbage(cluster.endpoints, kv, args.seconds)
    cells = [(*names, f"{taken_s:.1f}", f"{delay_s:.2f}") for *names, taken_s, delay_s in rows]
    text = markdown_table(("prefix", "command", "seconds", "slowest other SET (s)"), cells)
    text += f"\nElections: {elected}. Of {created:,} hashes of 10 KB with a TTL of one second,"
    text += f" at most {left:,} had pages at one time.\n"
    write_report(args.name, "Large commands and garbage in the Redis gateway", about, text)
    return int(elected > 0 or max(row[-1] for row in rows) >= _DELAY_S_MAX or left > created / 10)


def _commands(endpoints: str, prefix: str, keys: int) -> Iterator[tuple[str, str, float, float]]:
    values = {f"key:{number}": bytes(100) for number in range(keys)}
    with gateways(endpoints, 1, f"--prefix={prefix}") as (address,):
        client = redis.Redis.from_url(f"redis://{address}", socket_timeout=200)
        commands: dict[str, Callable[[], bool]] = {
            "MSET": lambda: bool(client.mset(values)),
            "MGET": lambda: client.mget(list(values)) == list(values.values()),
            "DEL": lambda: client.delete(*values) == keys,
        }
        with client, _other_writer(address) as slowest_s:
            for name, command in commands.items():
                time.sleep(1)
                slowest_s.value, began_s = 0.0, time.monotonic()
                if not command():
                    raise RuntimeError(f"{name} gave a wrong reply")
                yield f"`{prefix}`", name, time.monotonic() - began_s, slowest_s.value


@contextmanager
def _other_writer(address: str) -> Iterator[Synchronized[float]]:
    context = multiprocessing.get_context("spawn")
    slowest_s = context.Value("d", 0.0)
    writer = context.Process(target=_keep_setting, args=(address, slowest_s))
    writer.start()
    try:
        while not slowest_s.value and writer.is_alive():
            time.sleep(0.1)
        yield slowest_s
        if not writer.is_alive():
            raise RuntimeError("a SET has failed")
    finally:
        writer.kill()


def _keep_setting(address: str, slowest_s: Synchronized[float]) -> None:
    client = redis.Redis.from_url(f"redis://{address}", socket_timeout=200)
    while True:
        began_s = time.monotonic()
        client.set("other", "value")
        slowest_s.value = max(slowest_s.value, time.monotonic() - began_s)
        time.sleep(0.02)


def _garbage(endpoints: str, kv: Client, seconds: float) -> tuple[int, int]:
    """Returns how many hashes were created, and how many had pages at most."""
    fields: dict[Any, Any] = dict.fromkeys(range(10), bytes(1000))
    with (
        gateways(endpoints, 1, "--prefix=hashes/") as (address,),
        redis.Redis.from_url(f"redis://{address}", socket_timeout=200) as client,
    ):
        client.hset("sample", mapping=fields)
        records_each, created, left = kv.count(prefix="hashes/0/") - 1, 0, 0
        until_s = time.monotonic() + seconds
        while time.monotonic() < until_s:
            for number in range(created, created + 500):
                pipeline = client.pipeline(transaction=False)
                pipeline.hset(f"hash:{number}", mapping=fields)
                pipeline.expire(f"hash:{number}", 1)
                pipeline.execute()
            created += 500
            left = max(left, kv.count(prefix="hashes/0/") // records_each)
    return created, left
