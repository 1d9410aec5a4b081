"""What calls cost between real hosts in distant zones (docs/operate/operating.md)."""

import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import pytest
import redis

from kvstore import Client, Stale
from kvstore.proof.chaos.mesh import CLIENTS
from kvstore.security.certificates import create_certificates
from tests.network.hosts import KVSTORE, Hosts
from tests.redis.processes import gateway
from tests.support.waiting import block_until

pytestmark = pytest.mark.process

ROUND_TRIP_S = 0.15


def takes_under(round_trips: float, call: Callable[[], object]) -> bool:
    began_s = time.monotonic()
    call()
    return time.monotonic() - began_s < round_trips * ROUND_TRIP_S


def await_costs(calls: dict[str, Callable[[], object]], bounds: dict[str, float]) -> None:
    """Makes the calls in turn, until each has twice taken fewer round trips than its bound. A busy
    machine only makes calls slower."""
    fast: Counter[str] = Counter()
    deadline_s = time.monotonic() + 120
    while slow := [name for name in bounds if fast[name] < 2]:
        assert time.monotonic() < deadline_s, f"these calls take too many round trips: {slow}"
        fast.update(name for name in slow if takes_under(bounds[name], calls[name]))
        time.sleep(1)  # consecutive snapshots would wait their turn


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
        kv.put("key", "1")
        await_costs(calls, {"snapshot": 9})  # including its closing
        assert not kv.gather_leaders("a").unsettled
        single = dict.fromkeys(("put", "get", "SET", "GET"), 1.6)
        await_costs(calls, dict.fromkeys(calls, 3) | single)


@pytest.mark.chaos
@pytest.mark.timeout(600)
def test_a_secure_cluster_with_round_trips_of_300_ms_serves_stale_reads_and_replaces_a_node(
    zoned_hosts: Callable[[float], Hosts], tmp_path: Path
) -> None:
    """A first call over TLS takes four round trips, which is more than a second."""
    hosts = zoned_hosts(0.3)
    cluster = hosts.cluster(partitions=4, secure=True, ready_timeout_s=60)
    certificates = cluster.data_dir / "certs"
    create_certificates(certificates, ["n4"], ())
    with Client(cluster.endpoints, tls=cluster.tls, timeout_s=30) as kv:
        keys = {f"key{number}": b"value" for number in range(12)}
        kv.put_many(keys)
        assert all(kv.get(key, consistency=Stale(0)) == b"value" for key in keys)

        address = hosts.add_host("n4", "b").address
        hosts.start(
            "n4",
            *(*KVSTORE, "serve", "--node-id=n4", "--zone=b", f"--listen={address}:24000"),
            *(f"--data-dir={tmp_path}/n4", f"--join={cluster.endpoints}", "--allow-anonymous"),
            f"--tls-ca={certificates}/ca.pem",
            *(f"--tls-cert={certificates}/n4.pem", f"--tls-key={certificates}/n4.key"),
        )

        def has_joined() -> bool:
            shape = kv.status().shape
            return shape.is_settled and "n4" in shape.nodes and shape.nodes["n4"].partitions > 0

        block_until(has_joined, "n4 has joined")
        tls = [f"--tls-{name}={getattr(cluster.tls, name)}" for name in ("ca", "cert", "key")]
        command = [*KVSTORE, f"--endpoints={cluster.endpoints}", *tls]
        drain = hosts.run(CLIENTS, *command, "node", "drain", "n2", "--wait")
        assert drain.returncode == 0, drain.stderr
        cluster.stop("n2")
        assert all(kv.get(key) == b"value" for key in keys)
