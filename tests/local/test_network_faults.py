"""Isolated nodes and lost responses on a local cluster with `network_faults`."""

import asyncio
import select
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import urlsplit

import grpc
import pytest

from kvstore import AsyncClient, Client, ConditionFailed, OutcomeUnknown
from kvstore.errors import ConfigurationError, Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.local import LocalCluster
from kvstore.local.state import read_state
from kvstore.testing.plugin import make_whole

pytestmark = pytest.mark.process

SHORT_S = 3
LONG_S = 60


@pytest.fixture(scope="module")
def faulty() -> Iterator[LocalCluster]:
    with LocalCluster(partitions=4, network_faults=True) as cluster:
        yield cluster


@pytest.fixture
def kv(faulty: LocalCluster) -> Iterator[Client]:
    """A client that has not connected yet."""
    make_whole(faulty)
    with Client(faulty.endpoints, timeout_s=LONG_S) as client:
        yield client


def test_only_the_responses_to_applied_writes_are_lost(faulty: LocalCluster, kv: Client) -> None:
    with faulty.lose_responses():
        with pytest.raises(OutcomeUnknown):
            kv.increment("first", timeout_s=SHORT_S)
        assert kv.get("first") == b"1"
        with pytest.raises(ConditionFailed):
            kv.put("first", "0", if_absent=True)
    assert kv.increment("first") == 2


def test_a_loss_without_a_block_lasts_until_heal(faulty: LocalCluster, kv: Client) -> None:
    loss = faulty.lose_responses()
    assert not callable(loss)  # as a decorator, it would end before a coroutine runs
    with pytest.raises(OutcomeUnknown):
        kv.increment("bare", timeout_s=SHORT_S)
    assert faulty.heal()
    assert kv.increment("bare") == 2
    assert not faulty.heal()


def test_a_transaction_over_partitions_commits(faulty: LocalCluster, kv: Client) -> None:
    keys = [f"account/{number}" for number in range(12)]
    with faulty.lose_responses():
        with pytest.raises(OutcomeUnknown):
            kv.run(lambda txn: [txn.increment(key) for key in keys], timeout_s=SHORT_S)
        assert kv.run(lambda txn: [txn.get(key) for key in keys]) == [b"1"] * 12


async def test_a_call_that_outlasts_the_block_is_applied_once(
    faulty: LocalCluster, kv: Client
) -> None:
    async with AsyncClient(faulty.endpoints, timeout_s=LONG_S) as client:
        with faulty.lose_responses():
            call = asyncio.ensure_future(client.increment("late"))
            await client.wait_for("late")
            assert kv.get("late") == b"1"  # while this event loop is blocked
            assert not call.done()
        assert await call == 1


def test_other_processes_lose_responses_too(faulty: LocalCluster, kv: Client) -> None:
    url = urlsplit(faulty.start_redis(timeout_s=SHORT_S))
    put = ["put", "command", "1", f"--endpoints={faulty.endpoints}", f"--timeout={SHORT_S}"]
    with socket.create_connection((url.hostname, url.port)) as redis:
        with faulty.lose_responses():
            redis.sendall(b"INCR gateway\r\n")
            assert subprocess.call([sys.executable, "-m", "kvstore", *put]) == 4
            kv.wait_for("redis/0/gateway")
            assert select.select([redis], [], [], 0)[0] == []
        assert redis.recv(1000) == b":1\r\n"
    assert kv.get("command") == b"1"


def test_a_loss_lasts_until_its_outer_block_ends_or_raises(
    faulty: LocalCluster, kv: Client
) -> None:
    value = bytes(300_000)
    request = kv_pb2.PutRequest(key=b"plain", value=value, return_previous=True)
    with grpc.insecure_channel(faulty.addresses["n1"]) as channel:
        put = channel.unary_unary("/kvstore.v1.KV/Put", kv_pb2.PutRequest.SerializeToString)

        def put_after_an_inner_block() -> None:
            with faulty.lose_responses():
                pass
            put(request, LONG_S)

        with pytest.raises(grpc.RpcError, match="INTERNAL"), faulty.lose_responses():
            put_after_an_inner_block()
        assert kv_pb2.PutResponse.FromString(put(request, LONG_S)).previous.value == value


def test_a_node_stays_isolated_across_a_restart(faulty: LocalCluster, kv: Client) -> None:
    kv.put("cut", "0")
    leader = kv.locate("cut").leader
    faulty.isolate(leader)
    assert kv.increment("cut") == 1
    faulty.kill(leader)
    assert not faulty.start(leader)
    with pytest.raises(Unavailable, match="is isolated: heal"):
        faulty.wait_ready()
    faulty.heal()
    with Client(faulty.addresses[leader], timeout_s=LONG_S) as client:
        assert client.increment("cut") == 2


def test_what_would_bypass_the_proxy_is_refused(faulty: LocalCluster) -> None:
    with pytest.raises(ConfigurationError, match="initial nodes"):
        faulty.add()
    with pytest.raises(ConfigurationError, match="no node n9"):
        faulty.isolate("n9")
    with pytest.raises(ConfigurationError, match="process that started it"):
        LocalCluster.attach(faulty.data_dir).heal()
    with pytest.raises(ConfigurationError, match="take the cluster down first"):
        LocalCluster(data_dir=faulty.data_dir, network_faults=True).up()


def test_healing_discards_held_back_writes_also_with_tls() -> None:
    with (
        LocalCluster(1, partitions=1, secure=True, network_faults=True) as cluster,
        Client(cluster.endpoints, tls=cluster.tls, timeout_s=LONG_S) as client,
    ):
        with pytest.raises(ConfigurationError, match="without TLS"), cluster.lose_responses():
            pass
        client.increment("key")
        cluster.isolate("n1")
        with pytest.raises((OutcomeUnknown, Unavailable)):
            client.increment("key", timeout_s=1)
        cluster.heal()
        assert client.increment("key") == 2


def test_without_the_option_the_same_directory_has_no_proxy(tmp_path: Path) -> None:
    with LocalCluster(1, partitions=1, data_dir=tmp_path, network_faults=True):
        assert read_state(tmp_path).proxy_settings
    with LocalCluster(data_dir=tmp_path) as cluster:
        assert not read_state(tmp_path).proxy_settings
        cluster.heal()
        for fault in (cluster.lose_responses, lambda: cluster.isolate("n1")):
            with pytest.raises(ConfigurationError, match="pass network_faults=True"):
                fault()
