"""A client whose route to one node is blocked reaches that node through another one."""

import os
import re
import time
from pathlib import Path

import pytest
import redis

from kvstore import Client
from kvstore.local import LocalCluster
from kvstore.proof.chaos.hosts.filters import CUT, RESET, PacketFilter, black_hole
from kvstore.proof.chaos.mesh import CLIENTS, both_ways
from tests.network.hosts import KVSTORE, Hosts
from tests.support.waiting import block_until

pytestmark = pytest.mark.process

KEYS = [f"key/{number}" for number in range(24)]
FAULTS = {"drop": CUT, "reset": RESET, "black hole": black_hole()}


def write_and_read_all_keys(kv: Client) -> None:
    for key in KEYS:
        value = os.urandom(5000)
        kv.put(key, value)
        assert kv.get(key) == value


def start_cluster(hosts: Hosts, *, secure: bool = False) -> LocalCluster:
    cluster = hosts.cluster(3, partitions=6, secure=secure)
    with Client(cluster.endpoints, tls=cluster.tls) as kv:
        block_until(lambda: all(node.leads for node in kv.status().nodes), "every node leads")
    return cluster


@pytest.mark.parametrize("fault", FAULTS.values(), ids=FAULTS)
def test_no_call_fails_when_the_route_to_a_leader_is_blocked(
    hosts: Hosts, fault: PacketFilter, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = start_cluster(hosts)
    caplog.set_level("INFO", "kvstore.client")
    with Client(cluster.endpoints, timeout_s=5) as kv:
        write_and_read_all_keys(kv)
        hosts.add_filter(fault, both_ways(CLIENTS, "n1"))
        end_s, rounds = time.monotonic() + 9, 0  # includes a check of the direct route
        while time.monotonic() < end_s:
            write_and_read_all_keys(kv)
            rounds += 1
            assert {kv.increment(f"count/{key}") for key in KEYS} == {rounds}
            time.sleep(0.2)
        assert f"{cluster.addresses['n1']} is reached through node" in caplog.text
        assert "directly again" not in caplog.text
        assert kv.status().is_healthy

        hosts.remove_filters()
        block_until(
            lambda: kv.get_many(KEYS) and "directly again" in caplog.text, "the route is direct"
        )


def test_commands_work_through_a_relay_with_tls(hosts: Hosts, tmp_path: Path) -> None:
    cluster = start_cluster(hosts, secure=True)
    assert cluster.tls is not None
    hosts.add_host("app")
    hosts.add_filter(CUT, both_ways("app", "n1"))
    files = {"ca": cluster.tls.ca, "cert": cluster.tls.cert, "key": cluster.tls.key}
    flags = [f"--tls-{name}={path}" for name, path in files.items()]
    command = (*KVSTORE, "--endpoints", cluster.endpoints, *flags)
    with Client(cluster.endpoints, tls=cluster.tls) as kv:
        write_and_read_all_keys(kv)

    for words in (
        ("scan", "--consistent", "--keys-only"),
        ("exists", *KEYS),
        ("backup", tmp_path / "backup"),
    ):
        done = hosts.run("app", *command, *words)
        assert done.returncode == 0, done.stderr
        assert "is reached through node" in done.stderr


def test_another_relay_takes_over_from_a_paused_one(
    hosts: Hosts, caplog: pytest.LogCaptureFixture
) -> None:
    cluster = start_cluster(hosts)
    hosts.add_filter(CUT, both_ways(CLIENTS, "n1"))
    with Client(cluster.endpoints, timeout_s=20) as kv:
        write_and_read_all_keys(kv)
        (relay,) = set(re.findall(r"through node (\w+)", caplog.text))
        cluster.pause(relay)
        write_and_read_all_keys(kv)
    assert set(re.findall(r"through node (\w+)", caplog.text)) == {"n2", "n3"}


def test_a_redis_gateway_serves_all_keys_through_a_relay(hosts: Hosts) -> None:
    cluster = start_cluster(hosts)
    hosts.add_filter(RESET, both_ways(CLIENTS, "n1"))
    with redis.Redis.from_url(cluster.start_redis()) as gateway:
        try:
            assert gateway.mset(dict.fromkeys(KEYS, b"x"))
            assert gateway.mget(KEYS) == [b"x"] * len(KEYS)
        finally:
            cluster.down()
