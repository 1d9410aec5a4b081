"""What transactions over several partitions report: errors, records and limits, on real nodes."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

import pytest

from kvstore import (
    AsyncClient,
    ClientClosed,
    Delete,
    Get,
    LocalCluster,
    OutcomeUnknown,
    Put,
    Receipt,
    Record,
    ResourceExhausted,
    TransactionResult,
)
from kvstore.client.txn import state
from kvstore.client.txn.commit.two_phase import TwoPhaseCommit
from tests.support.usage import another_client

pytestmark = pytest.mark.process


@pytest.fixture
async def kv(cluster: LocalCluster, request: pytest.FixtureRequest) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(cluster.endpoints, timeout_s=30) as client:
        yield client.prefixed(f"{request.node.name}/")
        await client.delete_range(prefix=f"{request.node.name}/")


@pytest.fixture
async def tags(kv: AsyncClient) -> tuple[str, str]:
    """Hash tags of a partition that prepares, and of the primary partition."""
    partitions = {f"{{{n}}}": (await kv.locate(f"{{{n}}}")).partition for n in range(8)}
    return min(partitions, key=partitions.__getitem__), max(partitions, key=partitions.__getitem__)


async def test_a_transaction_that_raises_after_inconsistent_reads_is_retried(
    kv: AsyncClient, tags: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """A job is always under one of two keys, but moves between the two reads."""
    here, there = tags
    await kv.put(there, "job")
    attempts = 0

    async def find(txn: Any) -> None:
        nonlocal attempts
        attempts += 1
        first = await txn.get(here)
        if attempts == 1:
            await another_client(kv).transaction(
                then=[Delete(there), Put(here, "job")], receipts=[]
            )
        if first is None and await txn.get(there) is None:
            raise LookupError("there is no such job")

    async def misses_it(*arguments: Any) -> None:
        arguments[-1].extend(Receipt("n1", each, 1, 1, 1, "linearizable") for each in (0, 1))

    monkeypatch.setattr(state, "find_changed_key", misses_it)
    await kv.run(find)
    assert attempts > 1


async def test_an_error_after_consistent_reads_of_absent_keys_is_raised(
    kv: AsyncClient, tags: tuple[str, str]
) -> None:
    async def find(txn: Any) -> None:
        txn.put(tags[0], "not to be written")
        await txn.get_many([f"{tag}job" for tag in tags])
        raise LookupError("there is no such job")

    with pytest.raises(LookupError):
        await kv.run(find)
    assert await kv.get(tags[0]) is None


async def test_a_get_after_a_put_returns_the_stored_revisions(
    kv: AsyncClient, tags: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    prepared, primary = tags
    old, new, untouched = (f"{prepared}{name}" for name in ("old", "new", "untouched"))
    await kv.put_many({old: "0", untouched: "0"})
    decide = TwoPhaseCommit._decide

    async def after_another_write(*arguments: Any) -> None:
        await kv.put(f"{prepared}other", "1")
        await decide(*arguments)

    monkeypatch.setattr(TwoPhaseCommit, "_decide", after_another_write)
    keys = [old, new, primary, untouched]
    done = await kv.transaction(then=[*(Put(key, "1") for key in keys[:3]), *map(Get, keys)])
    assert done.results[3:] == [await kv.get_record(key) for key in keys]


@pytest.mark.parametrize("is_new", [True, False])
async def test_revisions_are_found_when_a_node_resolves_the_intents_first(
    kv: AsyncClient, tags: tuple[str, str], monkeypatch: pytest.MonkeyPatch, is_new: bool
) -> None:
    prepared, primary = tags
    decide, resolve_intents = TwoPhaseCommit._decide, TwoPhaseCommit._resolve_intents

    async def after_another_write(*arguments: Any) -> None:
        await kv.put(f"{prepared}other", "1")
        await decide(*arguments)

    async def after_a_reader(*arguments: Any) -> None:
        await kv.get(prepared)  # makes the node resolve the intent
        await resolve_intents(*arguments)

    if not is_new:
        await kv.put(prepared, "0")
        monkeypatch.setattr(TwoPhaseCommit, "_decide", after_another_write)
    monkeypatch.setattr(TwoPhaseCommit, "_resolve_intents", after_a_reader)
    done = await kv.transaction(then=[Put(prepared, "1"), Put(primary, "1"), Get(prepared)])
    assert done.results[2] == await kv.get_record(prepared)


@pytest.mark.parametrize("later", ["put", "touch", "recreate"])
async def test_a_revision_that_the_client_cannot_learn_is_zero(
    kv: AsyncClient, tags: tuple[str, str], monkeypatch: pytest.MonkeyPatch, later: str
) -> None:
    prepared, primary = tags
    resolve_intents = TwoPhaseCommit._resolve_intents

    async def after_a_reader(*arguments: Any) -> None:
        await kv.get(prepared)  # makes the node resolve the intent
        if later == "recreate":
            await kv.delete(prepared)
        await (kv.touch(prepared, 60) if later == "touch" else kv.put(prepared, "1"))
        await resolve_intents(*arguments)

    monkeypatch.setattr(TwoPhaseCommit, "_resolve_intents", after_a_reader)
    done = await kv.transaction(then=[Put(prepared, "1"), Put(primary, "1"), Get(prepared)])
    assert done.results[2] == Record(b"1", version=1, create_revision=0, mod_revision=0)


@pytest.mark.parametrize("turns", range(12))
async def test_closing_during_a_commit_reports_the_outcome_and_leaks_no_task(
    cluster: LocalCluster, kv: AsyncClient, tags: tuple[str, str], turns: int
) -> None:
    client = AsyncClient(cluster.endpoints, timeout_s=30)
    closing = client.prefixed(kv._prefix)
    await closing.put_many(dict.fromkeys(tags, "0"))
    commit = asyncio.create_task(closing.transaction(then=[Put(tag, "1") for tag in tags]))
    for _ in range(turns):
        await asyncio.sleep(0)
    await client.aclose()
    (outcome,) = await asyncio.gather(commit, return_exceptions=True)
    assert not client._core.cleanups
    if isinstance(outcome, ClientClosed):
        assert await kv.get(tags[1]) == b"0"
    else:
        assert isinstance(outcome, OutcomeUnknown | TransactionResult)


async def test_a_watched_change_raises_the_seen_index_while_a_transaction_is_open(
    cluster: LocalCluster, kv: AsyncClient, tags: tuple[str, str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The open transaction keeps the stream's own index behind the change."""
    prepared, _primary = tags
    key, decide = f"{prepared}watched", TwoPhaseCommit._decide
    indexes: list[int] = []

    async def after_a_change(*arguments: Any) -> None:
        await kv.put(key, "1")
        await anext(changes)
        indexes.extend(each._core.dispatcher.routing.seen_indexes[partition] for each in clients)
        await decide(*arguments)

    partition = (await kv.locate(key)).partition
    monkeypatch.setattr(TwoPhaseCommit, "_decide", after_a_change)
    async with AsyncClient(cluster.endpoints) as other, other.watch(kv._full_key(key)) as changes:
        clients: list[Any] = [kv, other]
        await kv.transaction(then=[Put(tag, "1") for tag in tags])
    written, seen = indexes
    assert seen >= written


async def test_a_branch_without_operations_succeeds(kv: AsyncClient, tags: tuple[str, str]) -> None:
    done = await kv.transaction(otherwise=[Put(tag, "1") for tag in tags])
    assert (done.succeeded, done.results) == (True, [])


async def test_gets_with_oversized_results_fail_only_their_own_transaction(
    kv: AsyncClient, tags: tuple[str, str]
) -> None:
    prepared, primary = tags
    await kv.put(prepared, bytes(1 << 20))
    large, small = await asyncio.gather(
        kv.transaction(then=[*[Get(prepared)] * 33, Get(primary)]),
        kv.transaction(then=[Get(prepared), Get(primary)]),
        return_exceptions=True,
    )
    assert isinstance(large, ResourceExhausted)
    assert not isinstance(small, BaseException)
