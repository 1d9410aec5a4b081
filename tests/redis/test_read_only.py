"""The gateway on a real node whose keys are read-only, as after a switchover."""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Iterator

import pytest

from kvstore import AsyncClient, Fence, LocalCluster
from kvstore.client.admin.read_only import lift_read_only, set_read_only
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from tests.redis.server.conftest import Peer

pytestmark = pytest.mark.process

TIMEOUT_S = 90.0
PREFIX = b"redis/"
OWNER = b"restore"
REFUSAL = "-READONLY the key is read-only, and nothing was changed: moved to db2:7400"


@pytest.fixture(scope="module")
def node() -> Iterator[LocalCluster]:
    with LocalCluster(nodes=1, partitions=3, ready_timeout_s=TIMEOUT_S) as cluster:
        yield cluster


@pytest.fixture
async def kv(node: LocalCluster) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(node.endpoints, timeout_s=TIMEOUT_S) as client:
        await lift_read_only(client, PREFIX)
        await client.delete_range(prefix=PREFIX)
        yield client


@pytest.fixture
async def gateway(node: LocalCluster, kv: AsyncClient) -> AsyncIterator[RedisGateway]:
    def connect(_token: str | None) -> AsyncClient:
        return AsyncClient(node.endpoints, timeout_s=TIMEOUT_S)

    async with RedisGateway(connect, GatewaySettings(timeout_s=TIMEOUT_S)) as running:
        yield running


@pytest.fixture
async def peer(gateway: RedisGateway) -> Peer:
    return Peer(gateway)


async def freeze(kv: AsyncClient) -> None:
    await set_read_only(kv, PREFIX, owner=OWNER, reason="moved to db2:7400")


@pytest.mark.parametrize(
    "write",
    [
        ("SET a 2",),
        ("INCR a",),
        ("DEL a",),
        ("EXPIRE a 100",),
        ("MSET a 2 b 2 c 2 d 2",),
        ("LPOP list",),
        ("BRPOP list 0",),
        ("FLUSHDB",),
        ("PUBLISH news text",),
        ("EVAL", "return redis.call('SET', 'a', 2)", 0),
    ],
    ids=lambda write: write[0],
)
async def test_a_write_is_refused_with_the_reason(
    peer: Peer, kv: AsyncClient, write: tuple[str, ...]
) -> None:
    await peer.pipeline("SET a 1", "RPUSH list x")
    await freeze(kv)
    assert await peer(*write) == REFUSAL
    assert await peer.pipeline("MGET a b", "TTL a", "LLEN list") == [[b"1", None], -1, 1]


async def test_reads_succeed_beside_refused_writes_of_the_same_key(
    gateway: RedisGateway, peer: Peer, kv: AsyncClient
) -> None:
    await peer("SET a 1")
    await freeze(kv)
    assert await peer.pipeline("GET a", "INCR a", "GET a") == [b"1", REFUSAL, b"1"]
    at_once = [Peer(gateway)(each) for each in ("INCR a", "GET a") * 3]
    assert await asyncio.gather(*at_once) == [REFUSAL, b"1"] * 3
    assert (await peer.pipeline("MULTI", "GET a", "GET b", "EXEC"))[-1] == [b"1", None]
    assert (await peer.pipeline("MULTI", "GET a", "INCR a", "EXEC"))[-1] == REFUSAL


async def test_scans_and_reading_scripts_work_without_storing_anything(
    peer: Peer, kv: AsyncClient
) -> None:
    stored = {b"a", *(b"%d" % number for number in range(1200))}
    await kv.put_many(dict.fromkeys((b"redis/0/" + name for name in stored), b"1"))
    await freeze(kv)
    cursor, names = await peer("SCAN 0")
    assert cursor != b"0"
    while cursor != b"0":
        cursor, more = await peer("SCAN", cursor)
        names += more
    assert set(names) == stored
    assert await peer("EVAL_RO", "return redis.call('GET', 'a')", 0) == b"1"
    assert await peer("SCRIPT LOAD", "return 1") == hashlib.sha1(b"return 1").hexdigest().encode()


async def test_a_blocked_command_is_refused_and_its_element_stays(
    gateway: RedisGateway, peer: Peer, kv: AsyncClient
) -> None:
    await peer("RPUSH model restored")
    waiter = Peer(gateway)
    waiter.send("BLPOP jobs 0")
    while b"blocked_clients:1" not in await peer("INFO clients"):
        await asyncio.sleep(0.01)
    await freeze(kv)
    await kv.put("redis/0/jobs", await kv.get("redis/0/model"), fence=Fence(OWNER, 1))
    assert await waiter.reply() == REFUSAL
    await lift_read_only(kv, PREFIX)
    assert await waiter("BLPOP jobs 0") == [b"jobs", b"restored"]
