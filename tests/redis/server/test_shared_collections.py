"""Two gateways on one large collection: each finds pages that the other has just changed."""

import asyncio

from kvstore.gateways.redis.server.gateway import RedisGateway
from kvstore.gateways.redis.tree.layout import PAGES
from tests.redis.memory import MemoryClient
from tests.redis.server.conftest import Peer

ELEMENTS = [b"%04d" % number * 100 for number in range(300)]


async def test_every_element_is_popped_once_and_readers_see_whole_lists(
    gateway: RedisGateway, other_gateway: RedisGateway
) -> None:
    first, second, reader = Peer(gateway), Peer(other_gateway), Peer(other_gateway)
    await first("RPUSH list", *ELEMENTS)

    async def pop(peer: Peer) -> list[bytes]:
        return [await peer("LPOP list") for _ in range(len(ELEMENTS) // 2)]

    async def read() -> None:
        while rest := await reader("LRANGE list 0 -1"):
            assert rest == ELEMENTS[-len(rest) :]

    popped, others, _ = await asyncio.gather(pop(first), pop(second), read())
    assert sorted(popped + others) == ELEMENTS


async def test_a_lost_page_is_an_error_and_the_key_can_be_deleted(
    kv: MemoryClient, peer: Peer, other_gateway: RedisGateway
) -> None:
    await peer("RPUSH list", *ELEMENTS)
    await kv.delete(next(key for key in kv.records if PAGES in key))
    assert "is missing or damaged" in await Peer(other_gateway)("LRANGE list 0 -1")
    assert await peer("DEL list") == 1
