"""What calls cost between real hosts in distant zones (docs/operate/operating.md)."""

from __future__ import annotations

import time
from collections.abc import Callable

import pytest
import redis

from kvstore import Client
from tests.network.hosts import Hosts
from tests.redis.test_process import gateway

pytestmark = [pytest.mark.process, pytest.mark.slow]

ROUND_TRIP_S = 0.08


def round_trips(calls: dict[str, Callable[[], object]], samples: int = 7) -> dict[str, float]:
    """Makes the calls in turn, and returns the second best time of each, which a busy machine
    hardly changes."""
    taken: dict[str, list[float]] = {name: [] for name in calls}
    for _ in range(samples):
        for name, call in calls.items():
            began_s = time.monotonic()
            call()
            taken[name].append((time.monotonic() - began_s) / ROUND_TRIP_S)
    return {name: sorted(each)[1] for name, each in taken.items()}


def test_leaders_in_the_zone_of_the_client_halve_the_cost_of_calls(
    zoned_hosts: Callable[[float], Hosts],
) -> None:
    def transaction() -> None:
        kv.run(lambda txn: txn.put("copy", txn.get("key")))

    def snapshot() -> None:
        with kv.snapshot():
            pass

    hosts = zoned_hosts(ROUND_TRIP_S)
    cluster = hosts.cluster()
    with (
        gateway("--endpoints", cluster.endpoints, "--listen", "127.0.0.1:0") as (_process, port),
        redis.Redis("127.0.0.1", port) as peer,
        Client(cluster.endpoints, timeout_s=60) as kv,
    ):
        calls: dict[str, Callable[[], object]] = {
            "put": lambda: kv.put("key", "1"),
            "get": lambda: kv.get("key"),
            "transaction": transaction,
            "MULTI": lambda: peer.pipeline().incr("a").incr("b").incr("c").execute(),
            "SET": lambda: peer.set("key", "1"),
            "GET": lambda: peer.get("key"),
            "snapshot": snapshot,
        }
        assert round_trips(calls)["snapshot"] < 9  # including its closing
        assert not kv.gather_leaders("a").unsettled
        costs = round_trips(calls, samples=25)
    assert max(costs[each] for each in ("put", "get", "SET", "GET")) < 1.6
    assert max(costs.values()) < 3
