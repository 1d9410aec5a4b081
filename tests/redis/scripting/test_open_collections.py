"""A script keeps a collection open from one addition to the next, which changes no result."""

from typing import Any

import pytest

from kvstore.gateways.redis.server.gateway import RedisGateway
from kvstore.gateways.redis.tree import budget
from kvstore.gateways.redis.tree.collection import StoredCollection
from tests.redis.additions import READS, random_commands
from tests.redis.memory import MemoryClient
from tests.redis.server.conftest import Peer

pytestmark = pytest.mark.process

RUN_ARGUMENTS = """
local replies = {}
for i, command in ipairs(ARGV) do
    local words = {}
    for word in command:gmatch("%S+") do words[#words + 1] = word end
    replies[i] = redis.pcall(unpack(words))
end
return replies
"""
PUSHES = "for i = 1, 300 do redis.call('rpush', 'list', i) end "


async def test_a_script_equals_its_single_commands(
    peer: Peer, other_gateway: RedisGateway, kv: MemoryClient
) -> None:
    kv.latency_s = 0
    commands = ["HSET hash f v", *random_commands(seed=0), "HSET hash f last"]
    commands.insert(300, "DEL list set")
    expected = [await peer(each) for each in commands]
    await peer("SELECT 1")
    assert await peer("EVAL", RUN_ARGUMENTS, 0, *commands) == expected
    stored = [await Peer(other_gateway).pipeline(f"SELECT {n}", *READS) for n in range(2)]
    assert stored[0] == stored[1]


async def test_a_run_of_additions_and_lookups_encodes_its_collection_twice(
    peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def save(collection: StoredCollection) -> Any:
        saves.append(collection)
        return real_save(collection)

    saves, real_save = [], StoredCollection.save
    monkeypatch.setattr(StoredCollection, "save", save)
    script = "for i = 1, 300 do redis.call('rpush', 'list', redis.call('llen', 'list')) end"
    await peer("EVAL", script, 0)
    assert (len(saves), await peer("LLEN list")) == (2, 300), "when it is new, and at the end"


@pytest.mark.parametrize(
    "ending",
    [
        "error('mine')",
        "redis.call('hset', 'list', 'f', 'v')",
        "redis.call('no-such-command')",
        "redis.call('select', 1) redis.call('rpush', 'list', 'elsewhere')",
    ],
)
async def test_additions_stay_however_the_script_goes_on(peer: Peer, ending: str) -> None:
    await peer("EVAL", PUSHES + ending, 0)
    assert await peer("LRANGE list 0 -1") == [b"%d" % n for n in range(1, 301)]


async def test_too_large_an_element_stops_the_script_without_effect(
    peer: Peer, kv: MemoryClient
) -> None:
    push = f"redis.pcall('rpush', 'list', ('x'):rep({kv.value_bytes_max + 1}))"
    assert "exceeds maximum allowed size" in await peer("EVAL", PUSHES + push, 0)
    assert await peer("EXISTS list") == 0


async def test_endless_additions_are_stopped_at_the_limit_on_pages(
    peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(budget, "PAGE_BYTES_MAX", 8 << 20)
    script = "while true do redis.call('rpush', 'list', ('x'):rep(100000)) end"
    assert "needs more than 8 MiB of pages" in await peer("EVAL", script, 0)
    assert await peer("EXISTS list") == 0
