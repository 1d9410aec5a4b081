"""Scripts as transactions, and their stored sources. tests/redis/comparison checks the language."""

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest

from kvstore import PermissionDenied, ResourceExhausted, TransactionConflict, Unavailable
from kvstore.gateways.redis.scripting import library, pool, run
from kvstore.gateways.redis.scripting.script import sha1_of
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.gateways.redis.tree import pages
from tests.redis.memory import MemoryClient, MemoryTransaction
from tests.redis.server.conftest import Peer

pytestmark = pytest.mark.process

COUNT = "return redis.call('incr', 'undeclared')"
NO_SCRIPT = "-NOSCRIPT No matching script. Please use EVAL."


@pytest.fixture
def without_cache(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(library, "RECHECK_S", 0)


async def test_a_retried_script_takes_effect_once(peer: Peer, kv: MemoryClient) -> None:
    sha1 = await peer("SCRIPT LOAD", COUNT)
    kv.failures = [TransactionConflict("changed"), TransactionConflict("changed")]
    assert await peer("EVALSHA", sha1, 0) == 1
    assert (kv.failures, await peer("GET undeclared")) == ([], b"1")


async def test_a_script_may_use_the_name_that_valkey_gives_the_library(peer: Peer) -> None:
    assert await peer("EVAL", "return server.call('incr', 'hits')", 0) == 1
    assert await peer("EVAL", "return server == redis and redis.call('incr', 'hits')", 0) == 2


async def test_undeclared_keys_are_isolated_across_gateways(
    gateway: RedisGateway, other_gateway: RedisGateway, peer: Peer
) -> None:
    peers = [Peer(each) for each in (gateway, other_gateway) * 2]
    await asyncio.gather(*(each("EVAL", "return 1", 0) for each in peers))
    replies = await asyncio.gather(*(each("EVAL", COUNT, 0) for each in peers))
    assert sorted(replies) == [1, 2, 3, 4]


async def test_a_script_in_multi_is_part_of_its_commit(peer: Peer, kv: MemoryClient) -> None:
    await peer("MULTI")
    await peer("SET undeclared 5")
    await peer("EVAL", COUNT, 0)
    await peer("GET undeclared")
    assert (await peer("EXEC"), kv.commits) == (["OK", 6, b"6"], 1)


async def test_an_error_keeps_earlier_writes(peer: Peer) -> None:
    reply = await peer("EVAL", "redis.call('set', 'k', 1)\nerror('mine')", 0)
    assert reply.startswith("-ERR user_script:2: mine")
    assert await peer("GET k") == b"1"


async def test_pcall_cannot_hide_a_failure_of_the_cluster(
    peer: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def unavailable(_keys: Any, **_options: Any) -> None:
        has_failed.set()
        raise Unavailable("no leader")

    has_failed = asyncio.Event()
    script = "redis.call('set', 'k', 1) return {pcall(redis.call, 'get', 'other')}"
    with monkeypatch.context() as patch:
        patch.setattr(kv, "get_many_records", unavailable)
        peer.send("EVAL", script, 0)
        await has_failed.wait()
    assert await peer.reply() == [1, None]  # pcall has succeeded, and found no value
    assert await peer("EVAL", "return 7", 0) == 7


async def test_read_only_scripts_cannot_write(peer: Peer) -> None:
    refusal = "-ERR Write commands are not allowed from read-only scripts."
    assert (await peer("EVAL_RO", COUNT, 0)).startswith(refusal)
    assert (await peer("EVALSHA_RO", sha1_of(COUNT.encode()), 0)).startswith(refusal)
    assert "with write flag" in await peer("EVAL_RO", "#!lua\nreturn 1", 0)
    assert await peer("EVAL_RO", "return redis.call('exists', 'undeclared')", 0) == 0


@pytest.mark.usefixtures("without_cache")
async def test_scripts_are_loaded_and_flushed_for_all_gateways(
    peer: Peer, other_gateway: RedisGateway, kv: MemoryClient
) -> None:
    other = Peer(other_gateway)
    loaded, evaluated = await peer("SCRIPT LOAD", "return 1"), sha1_of(b"return 2")
    await peer("EVAL", "return 1", 0)
    await peer("EVAL", "return 2", 0)
    assert [await other("EVALSHA", each.upper(), 0) for each in (loaded, evaluated)] == [1, 2]
    assert await other("SCRIPT EXISTS", loaded, evaluated, "short") == [1, 1, 0]
    assert await peer("SCRIPT FLUSH") == "OK"
    assert await other("EVALSHA", loaded, 0) == NO_SCRIPT


async def test_only_a_script_that_compiles_and_matches_its_sha1_is_found(
    peer: Peer, kv: MemoryClient
) -> None:
    for request in (["SCRIPT LOAD", "return ("], ["EVAL", "return (", 0]):
        assert (await peer(*request)).startswith("-ERR Error compiling script")
    assert kv.records == {}
    kv.write(b"redis/scripts/" + sha1_of(b"return 1"), b"return 'forged'")
    assert await peer("EVALSHA", sha1_of(b"return 1"), 0) == NO_SCRIPT


@pytest.mark.usefixtures("without_cache")
async def test_scripts_run_without_permission_on_the_stored_scripts(
    peer: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    def restricted(method: Any) -> Any:
        async def call(key: bytes, *arguments: Any, **options: Any) -> Any:
            if key.startswith(b"redis/scripts/"):
                raise PermissionDenied("not covered")
            return await method(key, *arguments, **options)

        return call

    await peer("PING")
    monkeypatch.setattr(kv, "get_record", restricted(kv.get_record))
    monkeypatch.setattr(kv, "put", restricted(kv.put))
    assert await peer("EVAL", COUNT, 0) == 1
    assert await peer("EVALSHA", await peer("SCRIPT LOAD", "return 5"), 0) == 5


async def test_without_the_extra_the_error_says_what_to_install(
    peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pool, "find_spec", lambda _name: None)
    assert "pip install lupa msgpack" in await peer("EVAL", "return 1", 0)


async def test_a_user_cannot_run_a_script_that_they_have_neither_sent_nor_read(
    kv: MemoryClient,
) -> None:
    class Restricted(MemoryClient):
        async def get_record(self, key: bytes, **options: Any) -> None:
            raise PermissionDenied("not covered")

    clients = {None: kv, "kvstore_restricted": Restricted()}
    async with RedisGateway(clients.__getitem__, GatewaySettings(timeout_s=90)) as gateway:
        owner, other = Peer(gateway), Peer(gateway)
        sha1 = await owner("SCRIPT LOAD", "return 'secret'")
        assert await other("AUTH kvstore_restricted") == "OK"
        assert await other.pipeline(f"EVALSHA {sha1.decode()} 0") == [NO_SCRIPT]
        assert await other("SCRIPT EXISTS", sha1) == [0]


@pytest.mark.usefixtures("without_cache")
async def test_a_script_runs_although_a_full_disk_cannot_store_it(
    peer: Peer, kv: MemoryClient
) -> None:
    kv.failures = [ResourceExhausted("short of space")] * 2
    assert await peer("EVAL_RO", "return 1", 0) == 1
    assert await peer("EVALSHA_RO", await peer("SCRIPT LOAD", "return 2"), 0) == 2


DRAIN = """
local count = 0
for _, id in ipairs(redis.call('lrange', KEYS[1], 0, -1)) do
  local child = redis.call('get', 'job:' .. id)
  redis.call('incr', 'runs')
  count = count + redis.call('del', 'job:' .. id, child or '')
end
return count
"""


async def test_many_undeclared_keys_take_few_round_trips(peer: Peer, kv: MemoryClient) -> None:
    for number in range(300):
        kv.write(b"redis/0/job:%d" % number, b"child:%d" % number)
        kv.write(b"redis/0/child:%d" % number, b"data")
    await peer("RPUSH ids", *range(300))
    before = kv.round_trips
    assert await peer("EVAL", DRAIN, 1, "ids") == 600
    assert kv.round_trips - before < 200  # of 600 keys; polls in real time count too
    assert await peer("GET runs") == b"300"


async def test_an_error_of_a_trial_run_counts_for_nothing(peer: Peer, kv: MemoryClient) -> None:
    for number in range(1, 31):
        kv.write(b"redis/0/%d" % number, b"1")
    script = "local sum = 0 for i = 1, 30 do sum = sum + redis.call('get', i) end return sum"
    assert await peer("EVAL", script, 0) == 30


@pytest.mark.parametrize(("flag", "expected"), [("set", "fine"), ("unset", "-NOPERM forbidden")])
async def test_only_a_real_run_fails_for_a_forbidden_key(
    peer: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch, flag: str, expected: str
) -> None:
    read = kv.get_many_records

    async def refuse_secret(keys: Any, **_options: Any) -> Any:
        if b"redis/0/secret" in keys:
            raise PermissionDenied("forbidden")
        return await read(keys)

    monkeypatch.setattr(kv, "get_many_records", refuse_secret)
    kv.write(b"redis/0/set", b"1")
    script = """for i = 1, 9 do redis.call('get', string.rep('x', i)) end
        redis.call('incr', 'runs')
        return redis.call('get', ARGV[1]) and {ok = 'fine'} or redis.call('get', 'secret')"""
    assert await peer("EVAL", script, 0, flag) == expected
    assert await peer("GET runs") == (b"1" if flag == "set" else None)


async def test_a_trial_run_does_not_loop_until_a_limit_stops_it(
    peer: Peer, other_gateway: RedisGateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = Mock(side_effect=run.to_script)
    monkeypatch.setattr(run, "to_script", calls)
    await Peer(other_gateway)("RPUSH waiting a b c d")
    script = """for i = 1, 9 do redis.call('get', string.rep('x', i)) end
        while redis.call('llen', 'active') < 3 do
            redis.call('rpoplpush', 'waiting', 'active')
        end"""
    await peer("EVAL", script, 0)
    assert (await peer("LLEN active"), calls.call_count < 3000) == (3, True)


async def test_the_retries_of_a_script_with_a_trial_run_store_a_copy_once(
    peer: Peer, other_gateway: RedisGateway, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pages, "COMMIT_PAGES_MAX", 16)
    await Peer(other_gateway)("RPUSH list", *[b"x" * 2000] * 400)
    before, commit = len(kv.records), MemoryTransaction.commit
    conflicts = [TransactionConflict("changed")] * 5

    async def conflict_at_first(txn: MemoryTransaction, **options: Any) -> None:
        if conflicts:
            raise conflicts.pop()
        await commit(txn, **options)

    monkeypatch.setattr(MemoryTransaction, "commit", conflict_at_first)
    script = """for i = 1, 9 do redis.call('get', string.rep('x', i)) end
        redis.call('copy', KEYS[1], KEYS[2]) return redis.call('exists', ARGV[1])"""
    await Peer(other_gateway)("SET undeclared 1")
    assert await peer("EVAL", script, 2, "list", "copy", "undeclared") == 1
    assert len(kv.records) < 2.5 * before


async def test_a_key_that_a_trial_run_took_as_absent_is_checked_by_the_commit(
    peer: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    read = kv.get_many_records

    async def create_after_read(keys: Any, **_options: Any) -> Any:
        found = await read(keys)
        if b"redis/0/" + b"x" * 30 in keys and not found:
            kv.write(b"redis/0/" + b"x" * 30, b"1")
        return found

    monkeypatch.setattr(kv, "get_many_records", create_after_read)
    script = """local found = 0
    for i = 1, 30 do found = found + redis.call('exists', ('x'):rep(i)) end
    return redis.call('incrby', 'found', found)"""
    assert await peer("EVAL", script, 0) == 1


async def test_scripts_that_publish_on_one_channel_do_not_conflict(gateway: RedisGateway) -> None:
    script = "redis.call('incr', KEYS[1]) return redis.call('publish', 'news', KEYS[1])"
    replies = await asyncio.gather(*(Peer(gateway)("EVAL", script, 1, n) for n in range(3)))
    assert (replies, gateway.shared.statistics.conflicts) == ([0] * 3, 0)


async def test_a_script_that_reads_a_busy_undeclared_key_ends_and_fails_no_neighbor(
    gateway: RedisGateway, peer: Peer
) -> None:
    async def count(busy: Peer) -> None:
        while True:
            await busy("INCR hot")

    counting = asyncio.create_task(count(Peer(gateway)))
    script = """local hot = redis.call('get', 'hot')
    for i = 1, 100 do redis.call('get', KEYS[1]) end
    return redis.call('incr', KEYS[1])"""
    replies = await asyncio.gather(peer("EVAL", script, 1, "total"), Peer(gateway)("INCR total"))
    counting.cancel()
    assert sorted(replies) == [1, 2]


@pytest.mark.parametrize("call", ["call", "pcall"])
async def test_a_value_over_the_limit_undoes_the_script_and_its_multi(
    peer: Peer, call: str
) -> None:
    script = f"redis.call('INCR', 'a'); redis.{call}('HSET', 'h', 'f', string.rep('x', 2e6))"
    assert "exceeds maximum allowed size" in await peer("EVAL", script, 0)
    await peer.pipeline("MULTI", "INCR b")
    await peer("EVAL", script, 0)
    assert "exceeds maximum allowed size" in await peer("EXEC")
    assert await peer("EXISTS a b h") == 0


async def test_a_script_counts_the_subscribers_of_other_gateways(
    peer: Peer, other_gateway: RedisGateway
) -> None:
    await Peer(other_gateway)("SUBSCRIBE far")
    assert await peer("EVAL", "return redis.call('PUBSUB', 'NUMSUB', 'far')", 0) == [b"far", 1]
