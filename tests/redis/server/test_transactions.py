"""MULTI and WATCH, shared transactions, and what failures mean."""

import asyncio
import gc
from typing import Any

import pytest

from kvstore import (
    DiskFull,
    InvalidArgument,
    OutcomeUnknown,
    PermissionDenied,
    ReadOnly,
    ResourceExhausted,
    SessionExpired,
    TransactionConflict,
)
from kvstore.gateways.redis.server.attempt import Attempt
from kvstore.gateways.redis.server.gateway import RedisGateway
from tests.redis.server.conftest import Peer
from tests.support.garbage import VALUE, holders_of_values_in_garbage


async def test_multi_commits_once_and_an_error_affects_no_other_command(
    peer: Peer, kv: Any
) -> None:
    own_id = await peer("CLIENT ID")
    responses = await peer.pipeline("MULTI", "SET a x", "INCR a", "CLIENT ID", "INCR b", "EXEC")
    assert responses[-1] == ["OK", "-ERR value is not an integer or out of range", own_id, 1]
    assert kv.commits == 1


@pytest.mark.parametrize(
    ("request_", "reply"),
    [
        ("LLEN jobs", 1),
        ("EXISTS jobs", 1),
        ("TTL jobs", -1),
        ("LPOP jobs", b"a"),
        ("DEL jobs", 1),
        ("EXPIRE jobs 10", 1),
        ("BLPOP jobs 1", [b"jobs", b"a"]),
    ],
)
async def test_no_reply_is_based_on_a_stale_read_from_a_deposed_leader(
    peer: Peer, kv: Any, request_: str, reply: Any
) -> None:
    await peer("RPUSH jobs a")
    kv.outdated = {}
    assert await peer(request_) == reply


async def test_reading_one_key_takes_one_round_trip(peer: Peer, kv: Any) -> None:
    await peer("RPUSH jobs a")
    clock = asyncio.get_running_loop().time
    began_s = clock()
    assert await peer("LLEN jobs") == 1
    assert clock() - began_s == pytest.approx(kv.latency_s)


async def test_the_first_read_is_confirmed_together_with_later_ones(peer: Peer, kv: Any) -> None:
    await peer.pipeline("RPUSH ids 1", "SET name:1 old")
    peer.send("SORT_RO ids GET name:*")
    await asyncio.sleep(1.5 * kv.latency_s)
    kv.write(b"redis/0/ids", None)
    kv.write(b"redis/0/name:1", b"written after the list was deleted")
    assert await peer.reply() == []


async def test_pages_that_change_during_a_read_are_not_reported_as_corrupt(
    peer: Peer, other_gateway: RedisGateway, kv: Any
) -> None:
    await Peer(other_gateway)("RPUSH jobs", *[b"x" * 1000] * 20)
    peer.send("LRANGE jobs 0 -1")
    await asyncio.sleep(1.5 * kv.latency_s)
    for key in list(kv.records):
        kv.write(key, None)
    assert await peer.reply() == []


async def test_a_refused_command_aborts_multi(peer: Peer) -> None:
    *_, aborted, value = await peer.pipeline("MULTI", "SET a 1", "GET", "EXEC", "GET a")
    assert (aborted[:10], value) == ("-EXECABORT", None)


async def test_select_in_multi_stays_in_effect_after_exec(peer: Peer, kv: Any) -> None:
    await peer.pipeline("MULTI", "SELECT 2", "SET a 1", "EXEC", "SET b 1")
    assert sorted(kv.records) == [b"redis/2/a", b"redis/2/b"]


@pytest.mark.parametrize("change", ["SET a 1", "DEL a", "EXPIRE a 10", "SET absent 1"])
async def test_exec_fails_after_a_watched_key_has_changed(
    peer: Peer, other_gateway: RedisGateway, change: str
) -> None:
    await peer.pipeline("SET a 1", "WATCH a absent")
    await Peer(other_gateway)(change)
    assert (await peer.pipeline("MULTI", "INCR b", "EXEC"))[-1] is None
    assert (await peer.pipeline("MULTI", "INCR b", "EXEC"))[-1] == [1]


async def test_watching_a_key_again_does_not_forget_its_change(
    peer: Peer, other_gateway: RedisGateway
) -> None:
    await peer.pipeline("SET a 0", "WATCH a")
    await Peer(other_gateway)("SET a 1")
    assert (await peer.pipeline("WATCH a b", "MULTI", "INCR b", "EXEC"))[-1] is None


@pytest.mark.parametrize(
    ("foreign", "own"),
    [
        ("ZADD a 1 job", "ZRANGE a 0 0"),
        ("ZADD a 1 job", "GET a"),
        ("SET a 1", "GET a"),
        ("SET a 1", "GET b, EXISTS a"),
        ("SET a 1", "DEL a"),
        ("PING", "SET a 1"),
        ("PING", "INCR a, DEL a"),
    ],
)
async def test_exec_fails_if_a_watched_key_was_seen_before_it_became_absent_again(
    peer: Peer, other_gateway: RedisGateway, kv: Any, foreign: str, own: str
) -> None:
    kv.history = None  # which would show the change as well
    other = Peer(other_gateway)
    await peer("WATCH a")
    await other(foreign)
    await peer.pipeline(*own.split(", "))
    await other("DEL a")
    assert (await peer.pipeline("MULTI", "INCR b", "EXEC"))[-1] is None


async def test_exec_fails_after_a_blocked_pop_from_the_watched_key(
    peer: Peer, other_gateway: RedisGateway
) -> None:
    await peer("WATCH a")
    peer.send("BLPOP a 0")
    assert await peer.received() == []
    await Peer(other_gateway)("RPUSH a job")
    assert await peer.reply() == [b"a", b"job"]
    assert (await peer.pipeline("MULTI", "INCR b", "EXEC"))[-1] is None


async def test_commands_that_leave_a_watched_key_absent_do_not_fail_exec(peer: Peer) -> None:
    await peer("WATCH a")
    for command in "GET a", "DEL a", "LPOP a", "SET a 1 XX", "SUNIONSTORE a c", "EXPIRE a 0":
        await peer(command)
    assert (await peer.pipeline("MULTI", "INCR b", "EXEC"))[-1] == [1]


async def test_of_watchers_that_share_a_transaction_only_the_first_wins(
    gateway: RedisGateway,
) -> None:
    peers = [Peer(gateway) for _ in range(4)]
    for each in peers:
        await each.pipeline("WATCH a", "MULTI", "INCR a")
    Peer(gateway).send("STRLEN a")
    await asyncio.sleep(0.0001)
    assert await asyncio.gather(*(each("EXEC") for each in peers)) == [[1], None, None, None]


async def test_commands_that_wait_for_a_key_share_a_transaction(
    gateway: RedisGateway, kv: Any
) -> None:
    responses = await asyncio.gather(*(Peer(gateway)("INCR a") for _ in range(50)))
    assert sorted(responses) == list(range(1, 51))
    assert (kv.commits, gateway.shared.statistics.conflicts) == (1, 0)


async def test_a_command_joins_a_transaction_until_its_keys_are_read(
    gateway: RedisGateway, kv: Any
) -> None:
    peers = [Peer(gateway) for _ in range(3)]
    for each in peers:
        await each("PING")
    for each in peers:
        each.send("INCR a")
        await asyncio.sleep(0.7 * kv.latency_s)
    assert [await each.reply() for each in peers] == [1, 2, 3]
    assert kv.commits == 2


async def test_a_command_that_joins_overtakes_no_other(gateway: RedisGateway, peer: Peer) -> None:
    await peer("PING")  # logins that run side by side may end in any order
    requests = ["APPEND a 1", "RENAME a b", "APPEND a 2"]
    assert await asyncio.gather(*(Peer(gateway)(each) for each in requests)) == [1, "OK", 1]


async def test_an_mget_never_sees_half_of_the_keys_that_come_and_go_together(
    peer: Peer, kv: Any
) -> None:
    first, second, usual = b"redis/0/a", b"redis/0/b", kv.get_many_records

    def write_both(value: bytes | None) -> None:
        kv.write(first, value)
        kv.write(second, value)

    async def read_before_the_creation(keys: Any, **_options: Any) -> Any:
        write_both(b"1")
        kv.get_many_records = read_after_the_deletion
        return await usual(set(keys) - {first})

    async def read_after_the_deletion(keys: Any, **_options: Any) -> Any:
        found = await usual(set(keys) - {first})
        write_both(None)
        kv.get_many_records = usual
        return found

    await peer("PING")
    kv.get_many_records = read_before_the_creation
    assert await peer("MGET a b") == [None, None]
    assert kv.get_many_records is usual


async def test_a_late_command_gets_no_read_from_before_its_arrival(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    async def slow_response(key: bytes, **_options: Any) -> Any:
        record = kv.records.get(key)
        await asyncio.sleep(1)
        return record

    kv.get_record = slow_response
    peer.send("STRLEN a")
    await asyncio.sleep(0.5)
    kv.write(b"redis/0/a", b"new")
    assert (await Peer(gateway)("STRLEN a"), await peer.reply()) == (3, 0)


async def test_a_command_may_take_longer_than_the_timeout(peer: Peer, kv: Any) -> None:
    await peer("PING")
    kv.latency_s = 4
    assert [await peer("INCR a"), await peer("RENAME a b")] == [1, "OK"]


async def test_a_command_that_the_cluster_refuses_fails_alone(
    gateway: RedisGateway, kv: Any
) -> None:
    def begin(**_options: Any) -> Any:
        txn = type(kv).begin(kv)
        put = txn.put
        txn.put = lambda key, *rest, **options: (
            _raise(InvalidArgument("refused")) if b"bad" in key else put(key, *rest, **options)
        )
        return txn

    kv.begin = begin
    await Peer(gateway)("PING")  # so that no connection waits for the first login
    requests = ["INCR a", "INCR a", "MSET a 0 bad 1", "INCR a"]
    responses = await asyncio.gather(*(Peer(gateway)(each) for each in requests))
    assert responses == [1, 2, "-ERR refused", 3]
    assert await Peer(gateway).pipeline("INCR a", "MSET bad 1", "INCR a") == [4, "-ERR refused", 5]


async def test_slow_commands_do_not_use_up_the_time_of_a_shared_transaction(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    async def slow_ttl(_key: bytes, **_options: Any) -> None:
        await asyncio.sleep(3)

    kv.ttl = slow_ttl
    await peer("SET a 0 EX 100")
    assert await peer.pipeline("INCR a", "TTL a", "INCR a") == [1, -1, 2]
    assert kv.commits == 2
    requests = ["INCR a", "INCR a", "TTL a", "INCR a"]
    assert await asyncio.gather(*(Peer(gateway)(each) for each in requests)) == [3, 4, -1, 5]
    assert kv.commits == 5


async def test_a_large_command_may_take_longer_than_the_timeout(peer: Peer, kv: Any) -> None:
    await peer("RPUSH a", *[b"%04d" % number * 1000 for number in range(1200)])
    kv.latency_s = 0.01
    began_s = asyncio.get_running_loop().time()
    assert await peer("COPY a b") == 1
    assert asyncio.get_running_loop().time() - began_s > 5


def _raise(problem: Exception) -> None:
    raise problem


async def test_gateways_take_turns_on_a_busy_key(
    gateway: RedisGateway, other_gateway: RedisGateway
) -> None:
    clock = asyncio.get_running_loop().time

    async def longest_wait_s(peer: Peer) -> float:
        longest_s = 0.0
        for _ in range(100):
            began_s = clock()
            await peer("INCR a")
            longest_s = max(longest_s, clock() - began_s)
        return longest_s

    peers = [Peer(each) for each in (gateway, other_gateway) for _ in range(3)]
    assert max(await asyncio.gather(*map(longest_wait_s, peers))) < 0.15
    assert await peers[0]("GET a") == b"600"


FULL_DISK = "n1 is short of space: 0 bytes are free"


@pytest.mark.parametrize("request_", ["SET a 1", "INCR a"])
@pytest.mark.parametrize(
    ("failure", "reply", "is_last"),
    [
        (DiskFull(FULL_DISK), f"-TRYAGAIN {FULL_DISK}", False),
        (ReadOnly("restoring"), "-READONLY restoring", False),
        (PermissionDenied("no role"), "-NOPERM no role", False),
        (
            SessionExpired("late"),
            "-UNKNOWN the command may or may not have taken effect: late",
            True,
        ),
    ],
)
async def test_an_error_that_waiting_cannot_cure_says_whether_the_write_may_have_happened(
    peer: Peer, kv: Any, request_: str, failure: Exception, reply: str, is_last: bool
) -> None:
    kv.failures = [failure]
    assert await peer(request_) == reply
    peer.send("GET a")
    assert (await peer.received(), peer.is_closed) == ([] if is_last else [None], is_last)


async def test_writes_with_an_unknown_outcome_are_never_repeated(
    gateway: RedisGateway, peer: Peer, kv: Any
) -> None:
    kv.failures = [OutcomeUnknown("late")]
    assert [each[:8] for each in await peer.pipeline("INCR a", "INCR b")] == ["-UNKNOWN"] * 2
    kv.failures = [OutcomeUnknown("late")]
    requests = ["STRLEN a", "INCR a", "STRLEN a", "INCR a"]
    _, *shared = await asyncio.gather(*(Peer(gateway)(each) for each in requests))
    assert [str(each).split()[0] for each in shared] == ["-UNKNOWN", "0", "-UNKNOWN"]
    assert not kv.records


@pytest.mark.parametrize("failure", [TransactionConflict("held"), ResourceExhausted("full queue")])
async def test_a_command_outlasts_conflicts_and_full_queues(
    peer: Peer, kv: Any, failure: Exception
) -> None:
    kv.failures = [failure] * 10_000
    peer.send("INCR a")
    await asyncio.sleep(11)
    assert await peer.received() == []
    kv.failures.clear()
    assert await peer.reply() == 1


@pytest.mark.usefixtures("without_collections")
async def test_failed_attempts_are_freed_without_a_collection(peer: Peer, kv: Any) -> None:
    kv.failures = [TransactionConflict("held") for _ in range(5)]
    assert await peer("INCR a") == 1
    await asyncio.sleep(1)
    assert not [each for each in gc.get_objects() if type(each) is Attempt]


@pytest.mark.usefixtures("without_collections")
async def test_values_are_freed_without_a_collection(gateway: RedisGateway, peer: Peer) -> None:
    await peer("PING")
    Peer(gateway).send("BRPOP list 0")
    for command in ("SET a", "SETNX a", "GETSET a", "LPUSH list", "HSET h f", "PUBLISH news"):
        assert not str(await peer(command, VALUE)).startswith("-")
    await peer("MULTI")
    await peer("SET a", bytes(2 << 20))
    assert (await peer("EXEC")).startswith("-ERR")
    await peer("PING")
    await asyncio.sleep(1)
    assert holders_of_values_in_garbage() == set()


async def test_a_read_of_several_keys_is_atomic(peer: Peer, kv: Any) -> None:
    await peer("MSET a 1 b 1")
    read = kv.get_many_records

    async def read_torn(keys: Any, **_options: Any) -> Any:
        kv.get_many_records = read
        torn = await read([b"redis/0/a"])
        await kv.put_many({b"redis/0/a": b"2", b"redis/0/b": b"2"})
        return torn | await read([b"redis/0/b"])

    kv.get_many_records = read_torn
    assert await peer("MGET a b") == [b"2", b"2"]
