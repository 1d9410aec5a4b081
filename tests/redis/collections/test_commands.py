"""The commands of each type, as transcripts of requests and the replies that Redis 7.0 gives."""

from math import inf
from typing import Any

import pytest

from kvstore.gateways.redis.core.replies import NULL_ARRAY
from kvstore.gateways.redis.core.transaction import CommandBlocked
from tests.redis.conftest import Commands

WRONG_TYPE = "-WRONGTYPE Operation against a key holding the wrong kind of value"

TRANSCRIPTS: dict[str, list[tuple[str, Any]]] = {
    "a hash lists its fields in insertion order": [
        ("HSET h z 1 m 2 a 3 z 4", 3),
        ("HSETNX h m 5", 0),
        ("HINCRBY h z 6", 10),
        ("HINCRBYFLOAT h a 0.1", b"3.1"),
        ("HINCRBY h a 1", "-ERR hash value is not an integer"),
        ("HKEYS h", [b"z", b"m", b"a"]),
        ("HMGET h m absent m", [b"2", None, b"2"]),
        ("HDEL h z a absent", 2),
        ("HGETALL h", {b"m": b"2"}),
        ("HDEL h m", 1),
        ("EXISTS h", 0),
    ],
    "a list is edited by position and by value": [
        ("RPUSH l a b a", 3),
        ("LPUSH l a c", 5),
        ("LPOS l a RANK -1 COUNT 2", [4, 2]),
        ("LREM l -2 a", 2),
        ("LINSERT l AFTER a d", 4),
        ("LSET l -1 e", "OK"),
        ("LSET l 4 e", "-ERR index out of range"),
        ("LRANGE l -100 100", [b"c", b"a", b"d", b"e"]),
        ("LTRIM l 1 -1", "OK"),
        ("RPOP l 2", [b"e", b"d"]),
        ("BLMPOP 0 2 absent l LEFT COUNT 5", [b"l", [b"a"]]),
        ("LPOP l 1", NULL_ARRAY),
    ],
    "a move to a key of another type loses nothing": [
        ("RPUSH l a", 1),
        ("SADD s a", 1),
        ("LMOVE l s LEFT LEFT", WRONG_TYPE),
        ("SMOVE s l a", WRONG_TYPE),
        ("EXISTS l s", 2),
    ],
    "sets are combined": [
        ("SADD a 10 9 -1 9", 3),
        ("SADD b 9 x", 2),
        ("SMEMBERS a", [b"-1", b"9", b"10"]),
        ("SDIFF a b", [b"-1", b"10"]),
        ("SUNIONSTORE c a b", 4),
        ("SINTERCARD 2 a c LIMIT 2", 2),
        ("SINTERSTORE c a absent", 0),
        ("EXISTS c", 0),
        ("SRANDMEMBER b -1000001", "-ERR value is out of range, the count is at least -1000000"),
    ],
    "a sorted set orders by score, then by member": [
        ("ZADD z 1 b 1 a -inf low 2.5 c -2 d", 5),
        ("ZADD z GT CH 0 a 3 c", 1),
        ("ZINCRBY z inf low", "-ERR resulting score is not a number (NaN)"),
        ("ZRANGE z 0 -1", [b"low", b"d", b"a", b"b", b"c"]),
        ("ZRANGE z (3 -inf BYSCORE REV LIMIT 1 2 WITHSCORES", [(b"a", 1.0), (b"d", -2.0)]),
        ("ZCOUNT z (-2 3", 3),
        ("ZREVRANK z b", 1),
        ("ZPOPMIN z", [b"low", -inf]),
        ("ZREMRANGEBYSCORE z -inf (1", 1),
        ("SADD s a q", 2),
        ("ZUNION 2 z s WEIGHTS 2 5 WITHSCORES", [(b"b", 2), (b"q", 5), (b"c", 6), (b"a", 7)]),
        ("ZRANGEBYLEX z (a [c", [b"b", b"c"]),
        ("ZREM z c", 1),
        ("ZRANGEBYLEX z (a +", [b"b"]),
    ],
    "a stream remembers its last id when it is empty": [
        ("XADD x 5-* f 1", b"5-0"),
        ("XADD x MAXLEN 2 5-* f 2", b"5-1"),
        ("XADD x MAXLEN 2 7 f 3", b"7-0"),
        ("XREVRANGE x + (5-1", [[b"7-0", [b"f", b"3"]]]),
        ("XREAD COUNT 1 STREAMS x 0", [[b"x", [[b"5-1", [b"f", b"2"]]]]]),
        ("XDEL x 7 8", 1),
        ("XTRIM x MINID 6", 1),
        ("XLEN x", 0),
        ("XADD x 7-* f 4", b"7-1"),
        (
            "XSETID x 7-0",
            "-ERR The ID specified in XSETID is smaller than the target stream top item",
        ),
    ],
    "SORT looks up weights and values": [
        ("RPUSH l 1 2 3", 3),
        ("MSET w1 30 w2 10 w3 20", "OK"),
        ("HSET h2 name two", 1),
        ("SORT l BY w* LIMIT 0 2 GET # GET h*->name", [b"2", b"two", b"3", None]),
        ("SORT l DESC STORE l", 3),
        ("LINDEX l 0", b"3"),
        ("SADD s c a d b", 4),
        ("SORT s BY constant", [b"a", b"b", b"c", b"d"]),
    ],
    "edits keep a TTL, and replacements drop it": [
        ("RPUSH l a", 1),
        ("EXPIRE l 100", 1),
        ("RPOPLPUSH l l", b"a"),
        ("RENAME l m", "OK"),
        ("COPY m n", 1),
        ("TTL n", 100),
        ("SORT m ALPHA STORE n", 1),
        ("TTL n", -1),
    ],
}


@pytest.mark.parametrize("name", TRANSCRIPTS)
async def test_each_command_of_a_transcript_gets_the_reply_of_redis(
    redis: Commands, name: str
) -> None:
    assert [(request, await redis(request)) for request, _ in TRANSCRIPTS[name]] == TRANSCRIPTS[
        name
    ]


async def test_blocking_commands_wait_only_outside_transactions(redis: Commands) -> None:
    with pytest.raises(CommandBlocked) as blocked:
        await redis("BLMOVE from to LEFT LEFT 1.5")
    assert (blocked.value.keys, blocked.value.timeout_s) == ([b"redis/0/from"], 1.5)
    assert await redis.multi("BLMOVE from to LEFT LEFT 0", "BZPOPMIN z 0") == [None, NULL_ARRAY]


async def test_xread_waits_for_entries_after_those_that_it_first_saw(redis: Commands) -> None:
    await redis("XADD x 5-1 f v")
    with pytest.raises(CommandBlocked) as blocked:
        await redis("XREAD BLOCK 0 STREAMS x absent $ $")
    assert blocked.value.arguments == b"BLOCK 0 STREAMS x absent 5-1 0-0".split()


async def test_generated_stream_ids_grow_even_if_the_clock_is_behind(redis: Commands) -> None:
    await redis("XADD x 99999999999999-18446744073709551615 f v")
    assert await redis("XADD x * f v") == b"100000000000000-0"


async def test_approximate_trimming_keeps_at_least_the_threshold(redis: Commands) -> None:
    await redis.multi(*["XADD x * f v"] * 350)
    assert await redis("XTRIM x MAXLEN ~ 10 LIMIT 150") == 100
    assert await redis("XTRIM x MAXLEN 220") == 30
    assert await redis("XTRIM x MAXLEN ~ 10") == 170


async def test_random_members_are_distinct_unless_the_count_is_negative(redis: Commands) -> None:
    members = {b"%d" % number for number in range(2000)}
    await redis("SADD s", *members)
    repeated = await redis("SRANDMEMBER s -5000")
    assert len(repeated) == 5000
    assert set(repeated) <= members
    popped = await redis("SPOP s 50") + await redis("SPOP s 1500")
    assert sorted(popped + await redis("SMEMBERS s")) == sorted(members)


async def test_xinfo_counts_blocks_of_entries(redis: Commands) -> None:
    await redis.multi(*["XADD s * field value"] * 201)
    assert (await redis("XINFO STREAM s"))[b"radix-tree-keys"] == 3
