"""The gateway gives the replies of Redis 7.0 to random commands, transactions and scripts.

KVSTORE_REDIS_SEEDS=N runs N seeds.
"""

import os
import re
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from random import Random
from typing import Any

import pytest

from kvstore import AsyncClient, LocalCluster
from kvstore.gateways.redis.server.users import ClientFactory
from kvstore.gateways.redis.tree import node, pages, tree
from tests.redis.comparison.conftest import connected, gateway_port
from tests.redis.comparison.grammar import draw_command
from tests.redis.memory import MemoryClient

pytestmark = pytest.mark.process

SEEDS = int(os.environ.get("KVSTORE_REDIS_SEEDS", "4"))
Words = list[bytes]
IN_SCRIPT = [b"EVAL", b"return redis.pcall(unpack(ARGV))", b"0"]
SAMPLING = {b"SPOP", b"SRANDMEMBER", b"HRANDFIELD", b"ZRANDMEMBER"}
UNORDERED = {b"SMEMBERS", b"SUNION", b"SINTER", b"SDIFF", b"KEYS"}
CLOCKS_PER_S = {b"TTL": 1, b"EXPIRETIME": 1, b"PTTL": 1000, b"PEXPIRETIME": 1000}
HOUR_MS = 3_600_000
TOPICS = {"all": "", "streams": "X|DEL <x>", "geo": "!?GEO|!ZRANGE"}
"""Commands that need many steps to reach their interesting states also get runs of their own."""


def in_memory() -> ClientFactory:
    client: Any = MemoryClient()
    return lambda _token: client


def has_one_valid_reply(words: Words) -> bool:
    """Samples are random, sets have no order, and each server has its own cursors."""
    if words[0] == b"SORT" and b"BY" in words:
        return words[1].startswith(b"l")
    if words[:2] == [b"RENAME", b"s1"]:  # SORT would take the set for a list
        return False
    if words[0] in SAMPLING:
        return words[2:3] == [b"0"]
    if words[0].endswith(b"SCAN"):
        return b" 0 COUNT 1000" in b" ".join(words) and words.index(b"0") == 1 + (len(words[0]) > 4)
    return True


def draw(random: Random, topic: str) -> Words:
    while not has_one_valid_reply(words := draw_command(random, topic)):
        pass
    return words


def requests(random: Random, topic: str) -> Iterator[Words]:
    """One step: a command, a script or a transaction. Commands that may block get a transaction."""
    words, form = draw(random, topic), random.random()
    may_block = words[0].startswith((b"BL", b"BR", b"BZ", b"XREAD"))
    if form < 0.1:
        yield IN_SCRIPT + words
    elif form < 0.8 and not may_block:
        yield words
    else:
        if random.random() < 0.3:
            yield [b"WATCH", b"k1", b"k2"]
            yield [b"APPEND", random.choice([b"k1", b"k3"]), b"1"]
        yield [b"MULTI"]
        yield words
        for _ in range(random.randrange(4)):
            yield random.choice([[], [], IN_SCRIPT]) + draw(random, topic)
        yield [b"EXEC" if random.random() < 0.9 else b"DISCARD"]


def comparable(words: Words, reply: Any, *, is_expected: bool) -> Any:
    """Removes what Redis leaves unspecified."""
    name = words[len(IN_SCRIPT)] if words[0] == b"EVAL" else words[0]
    if name in CLOCKS_PER_S and reply[0] == ":" and (number := int(reply[1:])) > 0:
        return pytest.approx(number, abs=1000 * CLOCKS_PER_S[name]) if is_expected else number
    if words[0] == b"EVAL" and b"BLOCK" in words and reply[:4] == "-ERR":
        return "-ERR"  # a malformed command may be refused for either reason
    if not isinstance(reply, list):
        return reply
    if name in UNORDERED:
        return [reply[0], *sorted(reply[1:])]
    if name.endswith(b"SCAN"):
        items, width = reply[2][1:], 2 if name in (b"HSCAN", b"ZSCAN") else 1
        return [*reply[:2], sorted(items[at : at + width] for at in range(0, len(items), width))]
    if name == b"XINFO" and b"radix-tree-keys" in reply:
        at = reply.index(b"radix-tree-keys")
        reply = reply[:at] + reply[at + 4 :]
    if name == b"XPENDING" and len(reply) > 1 and isinstance(reply[1], list):
        return [[*row[:3], int(row[3][1:]) > HOUR_MS, row[4]] for row in reply[1:]]
    return without_times(reply) if name == b"XINFO" else reply


def without_times(reply: Any) -> Any:
    """Removes the idle times and the recent Unix times from a reply of XINFO, and the lag, which
    Redis 7.0 gets wrong after deletions.
    """
    if not isinstance(reply, list):
        return "a time" if re.fullmatch(r":\d{13}", str(reply)) else reply
    return [
        reply[0],
        *(
            None if last in (b"idle", b"lag") else without_times(each)
            for last, each in pairwise(reply)
        ),
    ]


def of_step(step: list[Words], replies: list[Any], *, is_expected: bool) -> list[Any]:
    """Pairs the replies with their requests, also those inside the reply to EXEC."""
    pairs = list(zip(step, replies, strict=True))
    if step[-1] == [b"EXEC"] and isinstance(replies[-1], list):
        pairs[-1:] = zip(step[step.index([b"MULTI"]) + 1 : -1], replies[-1][1:], strict=True)
    return [(words, comparable(words, each, is_expected=is_expected)) for words, each in pairs]


async def compare(
    redis_port: int, connect: ClientFactory, seed: int, steps: int, topic: str = ""
) -> None:
    random, protocol = Random(seed), 2 + seed % 2
    async with (
        gateway_port(connect) as port,
        connected(port, protocol) as ours,
        connected(redis_port, protocol) as theirs,
    ):
        for _ in range(steps):
            step = list(requests(random, topic))
            found = of_step(step, [await ours(*each) for each in step], is_expected=False)
            assert found == of_step(step, [await theirs(*each) for each in step], is_expected=True)


@pytest.mark.parametrize("topic", TOPICS)
@pytest.mark.parametrize("seed", range(SEEDS))
async def test_random_requests_get_the_same_replies_as_from_redis(
    redis_port: int, seed: int, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    if seed % 4 >= 2:  # small collections become deep trees
        monkeypatch.setattr(node, "PAGE_BYTES", 256)
        monkeypatch.setattr(tree, "PAGE_BYTES", 256)
        monkeypatch.setattr(tree, "ROOT_BYTES", 300)
        monkeypatch.setattr(pages, "COMMIT_PAGES_MAX", 6)
    await compare(redis_port, in_memory(), seed, 1000, TOPICS[topic])


async def test_random_requests_on_real_nodes_get_the_same_replies_as_from_redis(
    redis_port: int, cluster: LocalCluster
) -> None:
    def connect(_token: str | None) -> AsyncClient:
        return AsyncClient(cluster.endpoints, timeout_s=60)

    await compare(redis_port, connect, SEEDS, 75 * SEEDS)


@pytest.mark.parametrize("protocol", [2, 3])
async def test_scripts_return_the_same_replies_as_in_redis(redis_port: int, protocol: int) -> None:
    lines = Path(__file__).with_name("scripts.txt").read_text(encoding="utf-8").splitlines()
    scripts = [line.replace("¶", "\n").encode() for line in lines if line and line[:2] != "--"]
    async with (
        gateway_port(in_memory()) as port,
        connected(port, protocol) as ours,
        connected(redis_port, protocol) as theirs,
    ):
        for script in scripts:
            words = b"EVAL", script, b"1", b"k", b"a", b"2"
            assert await ours(*words) == await theirs(*words), script


async def test_a_hyperloglog_has_the_bytes_and_the_count_of_redis_at_every_size(
    redis_port: int,
) -> None:
    random = Random(0)
    async with (
        gateway_port(in_memory()) as port,
        connected(port, 2) as ours,
        connected(redis_port, 2) as theirs,
    ):
        for count in (0, 1, 10, 300, 700, 500, 200, 200, 5000, 40_000):
            elements = [random.randbytes(random.randrange(30)) for _ in range(count)]
            for words in (
                [b"PFADD", b"seen", *elements],
                [b"PFMERGE", b"merged", b"seen"],
                [b"MGET", b"seen", b"merged"],
                [b"PFCOUNT", b"seen", b"merged"],
            ):
                assert await ours(*words) == await theirs(*words), (count, words[0])
        count = await theirs(b"PFCOUNT", b"seen")
        await ours(b"SET", b"copied", await theirs(b"GET", b"seen"))
        assert await ours(b"PFCOUNT", b"copied") == count
