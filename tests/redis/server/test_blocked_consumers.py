"""XREADGROUP with BLOCK."""

import pytest

from kvstore.gateways.redis.server.gateway import RedisGateway
from tests.redis.memory import MemoryClient
from tests.redis.server.conftest import Peer

FIRST = [[b"jobs", [[b"1-0", [b"f", b"v"]]]]]


async def consumer(gateway: RedisGateway, group: str, name: str) -> Peer:
    peer = Peer(gateway)
    peer.send(f"XREADGROUP GROUP {group} {name} BLOCK 0 STREAMS jobs >")
    assert await peer.received() == []
    return peer


@pytest.fixture(autouse=True)
async def groups(peer: Peer) -> None:
    await peer.pipeline("XGROUP CREATE jobs g $ MKSTREAM", "XGROUP CREATE jobs h $")


async def test_an_entry_goes_to_one_consumer_of_each_group(
    gateway: RedisGateway, other_gateway: RedisGateway, peer: Peer
) -> None:
    rivals = [await consumer(each, "g", "a") for each in (gateway, gateway, other_gateway)]
    other_group = await consumer(gateway, "h", "a")
    await peer("XADD jobs 1 f v")
    assert [reply for each in rivals for reply in await each.received()] == [FIRST]
    assert await other_group.received() == [FIRST]
    assert await peer("XPENDING jobs g") == [1, b"1-0", b"1-0", [[b"a", b"1"]]]


async def test_moving_a_group_back_wakes_its_consumers(gateway: RedisGateway, peer: Peer) -> None:
    await peer.pipeline("XADD jobs 1 f v", "XGROUP SETID jobs g $")
    waiting = await consumer(gateway, "g", "a")
    await peer("XGROUP SETID jobs g 0")
    assert await waiting.received() == [FIRST]


async def test_a_consumer_that_has_blocked_gets_a_bounded_batch(
    gateway: RedisGateway, peer: Peer
) -> None:
    waiting = await consumer(gateway, "g", "a")
    await peer.pipeline("MULTI", *["XADD jobs * f v"] * 1001, "EXEC")
    ((_, entries),) = await waiting.reply()
    assert len(entries) == 1000


@pytest.mark.parametrize(
    ("removal", "code"),
    [
        ("DEL jobs", "-UNBLOCKED"),
        ("SET jobs text", "-UNBLOCKED"),
        ("RENAME jobs other", "-UNBLOCKED"),
        ("PEXPIRE jobs 1", "-UNBLOCKED"),
        ("FLUSHDB", "-UNBLOCKED"),
        ("XGROUP DESTROY jobs g", "-NOGROUP"),
    ],
)
async def test_consumers_are_told_that_their_stream_or_group_is_gone(
    gateway: RedisGateway,
    other_gateway: RedisGateway,
    peer: Peer,
    kv: MemoryClient,
    removal: str,
    code: str,
) -> None:
    waiting = [await consumer(each, "g", "a") for each in (gateway, other_gateway)]
    await peer(removal)
    kv.advance(1)
    assert [(await each.reply()).split()[0] for each in waiting] == [code, code]
