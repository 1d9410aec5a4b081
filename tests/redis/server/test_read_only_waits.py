"""Blocking commands that arrive while their keys are read-only, as during a restore."""

import pytest

from kvstore import DiskFull, ReadOnly
from tests.redis.memory import MemoryClient
from tests.redis.server.conftest import Peer

REFUSALS = 10_000
POPS = [
    ("BLPOP empty list {s}", [b"list", b"a"]),
    ("BRPOP list {s}", [b"list", b"b"]),
    ("BLMOVE list other LEFT LEFT {s}", b"a"),
    ("BRPOPLPUSH list other {s}", b"b"),
    ("BLMPOP {s} 1 list LEFT", [b"list", [b"a"]]),
    ("BZPOPMIN sorted {s}", [b"sorted", b"a", b"1"]),
    ("BZMPOP {s} 1 sorted MAX", [b"sorted", [[b"a", b"1"]]]),
    ("XREADGROUP GROUP g c BLOCK {s}000 STREAMS log >", [[b"log", [[b"1-0", [b"f", b"v"]]]]]),
]


@pytest.fixture(autouse=True)
async def read_only(peer: Peer, kv: MemoryClient) -> None:
    await peer.pipeline("RPUSH list a b", "ZADD sorted 1 a", "XADD log 1 f v")
    await peer("XGROUP CREATE log g 0")
    kv.failures += [ReadOnly("restoring") for _ in range(REFUSALS)]


@pytest.mark.parametrize("seconds", [1, 60])
@pytest.mark.parametrize(("pop", "reply"), POPS)
async def test_a_pop_is_refused_at_once_and_takes_nothing(
    peer: Peer, kv: MemoryClient, pop: str, reply: object, seconds: int
) -> None:
    peer.send(pop.format(s=seconds))
    assert await peer.received() == ["-READONLY restoring"]
    kv.failures.clear()
    assert await peer(pop.format(s=seconds)) == reply


@pytest.mark.parametrize(
    ("refusal", "reply"), [(ReadOnly("moved"), "-READONLY moved"), (DiskFull("n1"), "-TRYAGAIN n1")]
)
async def test_a_waiting_pop_is_refused_once_it_has_an_element(
    peer: Peer, kv: MemoryClient, refusal: Exception, reply: str
) -> None:
    kv.failures = [refusal] * REFUSALS
    peer.send("BLMOVE empty other LEFT LEFT 0")
    assert await peer.received() == []
    kv.write(b"redis/0/empty", kv.records[b"redis/0/list"].value)
    assert await peer.received() == [reply]


@pytest.mark.parametrize(
    "commands",
    [
        ["LPOP list"],
        ["MULTI", "BLPOP list 0", "EXEC"],
        ["XREADGROUP GROUP g c STREAMS log >"],
        ["XREADGROUP GROUP g c BLOCK 0 STREAMS log 0"],
    ],
)
async def test_a_command_that_cannot_block_is_refused(peer: Peer, commands: list[str]) -> None:
    assert (await peer.pipeline(*commands))[-1] == "-READONLY restoring"
