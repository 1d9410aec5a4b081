"""What the sweeper costs while nothing happens, and how soon it finds unused pages."""

import asyncio
from collections.abc import Iterable
from typing import Any
from unittest import mock

import pytest

from kvstore import OutcomeUnknown, Unavailable
from kvstore.gateways.redis.collections import sweeper
from kvstore.gateways.redis.core import sweep_plan
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.gateways.redis.tree import layout, pages
from kvstore.gateways.redis.tree.ahead import LEASE_S
from tests.redis.conftest import Commands
from tests.redis.memory import MemoryClient, MemoryTransaction
from tests.redis.server.conftest import Peer

LARGE = " ".join(["x" * 3000] * 4)
COLLECTIONS = 60
CHECKS = 4
ROUND_S = sweeper.PAUSE_S + 1
VISIT_S = ROUND_S * sweeper.ROUNDS_PER_VISIT


@pytest.fixture(autouse=True)
def short_walks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sweeper, "CHECKS_PER_VISIT", CHECKS)


@pytest.fixture
async def filled(peer: Peer) -> Peer:
    """A connection to a gateway that has stored the large lists l00, l01, and so on."""
    await peer("PING")
    await asyncio.sleep(1)  # for the walk at the gateway's start
    for number in range(COLLECTIONS):
        await peer(f"RPUSH l{number:02} {LARGE}")
    await asyncio.sleep(ROUND_S)
    return peer


def unused(kv: MemoryClient) -> int:
    """Returns the number of collections that have a registry entry, but no root."""
    entries = {key: each.value for key, each in kv.records.items() if layout.REGISTRY in key}
    roots = {key: kv.records.get(b"redis/0/" + name) for key, name in entries.items()}
    return sum(not root or key[-24:] not in root.value for key, root in roots.items())


def count_reads(kv: Any) -> list[bytes]:
    """Returns a list to which the lists' roots are added whenever they are read."""
    read, get_many_records = [], kv.get_many_records

    async def counting(keys: Iterable[bytes], **options: Any) -> Any:
        read.extend(key for key in keys if key.startswith(b"redis/0/l"))
        return await get_many_records(keys, **options)

    kv.get_many_records = counting
    return read


@pytest.mark.parametrize("has_ttls", [False, True])
async def test_an_idle_gateway_reads_a_fixed_number_of_collections_and_gets_round_to_all(
    filled: Peer, kv: MemoryClient, has_ttls: bool
) -> None:
    if has_ttls:
        await filled.pipeline(*(f"EXPIRE l{number:02} 86400" for number in range(COLLECTIONS)))
    read, visits = count_reads(kv), COLLECTIONS // CHECKS
    await asyncio.sleep(visits * sweeper.PAUSE_S * sweeper.ROUNDS_PER_VISIT + ROUND_S)
    assert len(read) == len(set(read)) == COLLECTIONS


@pytest.mark.parametrize(
    "requests",
    [
        ["DEL l40"],
        ["RENAME l41 l40"],
        ["SADD s 1", "SUNIONSTORE l40 s"],
        ["SADD s 1", "SORT s STORE l40"],
        ["FLUSHDB"],
        ["MULTI", "FLUSHDB", "EXEC"],
        ["MULTI", f"RPUSH new {LARGE}", "DEL new", "EXEC"],
        ["SET l40 1"],
        ["MSET a 1 l40 1"],
        ["SETEX l40 100 1"],
        ["MULTI", "SET l40 1", "EXEC"],
        ["RENAME l40 new", "SET new 1"],
    ],
    ids=lambda requests: requests[-1][:12],
)
async def test_what_a_command_removes_is_swept_within_seconds(
    filled: Peer, kv: MemoryClient, requests: list[str]
) -> None:
    for request in requests:
        assert not str(await filled(request)).startswith("-")
    await asyncio.sleep(ROUND_S)
    assert not unused(kv)


@pytest.mark.parametrize(
    "requests",
    [
        ["EXPIRE l40 20"],
        ["EXPIRE l40 9000", "EXPIRE l40 20"],
        ["EXPIRE l40 20", "RENAME l40 new"],
        ["RPUSH new small", "EXPIRE new 20", f"RPUSH new {LARGE}"],
    ],
    ids=lambda requests: requests[-1][:14],
)
@pytest.mark.parametrize("outage_s", [0, 10])
async def test_an_expired_collection_is_swept_within_seconds(
    filled: Peer, kv: MemoryClient, requests: list[str], outage_s: int
) -> None:
    for request in requests:
        await filled(request)
    await asyncio.sleep(outage_s)  # the cluster's clock stands still
    for _ in range(20):
        await asyncio.sleep(1)
        kv.advance(1)
    assert unused(kv) == 1
    await asyncio.sleep(2 * ROUND_S)
    assert not unused(kv)


async def test_a_new_gateway_checks_all_collections_and_learns_their_ttls(kv: Any) -> None:
    writer = Commands(client=kv)
    for number in range(COLLECTIONS):
        await writer(f"RPUSH l{number:02} {LARGE}")
    await writer.multi("DEL l58", "EXPIRE l59 10")
    async with RedisGateway(lambda _token: kv, GatewaySettings()) as gateway:
        await Peer(gateway)("PING")
        await asyncio.sleep(1)
        assert not unused(kv)
        kv.advance(10)
        await asyncio.sleep(10 + ROUND_S)
        assert not unused(kv)


async def test_a_further_login_starts_no_walk_over_all_collections(
    filled: Peer, gateway: RedisGateway, kv: MemoryClient
) -> None:
    read = count_reads(kv)
    assert await Peer(gateway)("AUTH kvstore_token") == "OK"
    await asyncio.sleep(ROUND_S)
    assert len(read) == CHECKS


async def test_many_deletes_by_others_are_swept_at_the_next_visit(
    filled: Peer, kv: MemoryClient
) -> None:
    for number in range(COLLECTIONS):
        if number % 10:
            kv.write(b"redis/0/l%02d" % number, None)
    await asyncio.sleep(VISIT_S)
    assert not unused(kv)


@pytest.mark.parametrize("command", ["DEL l{}", "SET l{} 1"])
async def test_suspects_and_blind_writes_are_bounded_and_the_walk_finds_the_others(
    filled: Peer, gateway: RedisGateway, kv: Any, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr(sweep_plan, "SUSPECTS_MAX", 4)
    await filled.pipeline(*map(command.format, range(30, COLLECTIONS)))
    (user,) = gateway.shared.users
    plan = user.store.sweep_plans[b"redis/0/"]
    assert len(plan.suspects) + len(plan.blind_writes) <= 4
    await asyncio.sleep(ROUND_S)
    assert not unused(kv)


async def test_long_ttls_do_not_crowd_out_a_short_one(
    filled: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sweep_plan, "SUSPECTS_MAX", 8)
    await filled.pipeline(*(f"EXPIRE l{number:02} 86400" for number in range(30)))
    await filled("EXPIRE l40 20")
    await asyncio.sleep(19)
    kv.advance(20)
    await asyncio.sleep(ROUND_S)
    assert not unused(kv)


async def test_a_delete_whose_reply_is_lost_is_swept_within_seconds(
    filled: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def lose_reply(txn: MemoryTransaction, **options: Any) -> None:
        monkeypatch.setattr(MemoryTransaction, "commit", commit)
        await commit(txn, **options)
        raise OutcomeUnknown("the leader has failed")

    commit = MemoryTransaction.commit
    monkeypatch.setattr(MemoryTransaction, "commit", lose_reply)
    assert (await filled("DEL l40")).startswith("-UNKNOWN")
    await asyncio.sleep(ROUND_S)
    assert not unused(kv)


async def test_a_set_over_the_collection_of_another_gateway_is_swept_within_seconds(
    peer: Peer, kv: Any
) -> None:
    await peer("PING")
    await asyncio.sleep(1)
    await Commands(client=kv)(f"RPUSH l {LARGE}")
    await peer("SET l 1")
    await asyncio.sleep(ROUND_S)
    assert list(kv.records) == [b"redis/0/l"]


@pytest.mark.parametrize(("searched_per_s", "scans"), [(COLLECTIONS, 4), (COLLECTIONS // 20, 1)])
async def test_sets_read_no_collection_and_search_the_registry_at_a_limited_rate(
    filled: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch, searched_per_s: int, scans: int
) -> None:
    monkeypatch.setattr(sweeper, "SEARCHED_PER_S", searched_per_s)
    read = count_reads(kv)
    with mock.patch.object(kv, "_keys", wraps=kv._keys) as scan:
        for _ in range(4):
            await filled("SET a 1")
            await asyncio.sleep(sweeper.PAUSE_S)
    searches = [
        each for each in scan.call_args_list if b"{channels}" not in each.kwargs.get("prefix", b"")
    ]
    assert (len(searches), read) == (scans, [])


@pytest.mark.parametrize("command", ["DEL l40", "SET l40 1"])
async def test_a_suspect_outlasts_an_outage(filled: Peer, kv: MemoryClient, command: str) -> None:
    await filled(command)
    kv.failures = [Unavailable("no leader")] * 2
    await asyncio.sleep(3 * ROUND_S)
    assert not unused(kv)


async def test_the_pages_of_a_write_that_never_commits_go_when_their_lease_ends(
    peer: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def die(_txn: Any, **_options: Any) -> None:
        raise InterruptedError

    await peer("PING")
    with monkeypatch.context() as patch, pytest.raises(InterruptedError):  # noqa: PT012
        patch.setattr(pages, "COMMIT_PAGES_MAX", 2)
        patch.setattr("tests.redis.memory.MemoryTransaction.commit", die)
        await Commands(client=kv)(f"RPUSH l {LARGE}")
    written = set(kv.records)
    kv.advance(LEASE_S - 1)
    await asyncio.sleep(VISIT_S)
    assert set(kv.records) == written != set()
    kv.advance(1)
    await asyncio.sleep(VISIT_S)
    assert not kv.records
