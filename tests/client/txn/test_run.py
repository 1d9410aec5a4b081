"""`run` and `begin`: when a transaction is retried, and how it ends."""

import contextlib
from collections.abc import Iterator
from typing import Any

import pytest

from kvstore import (
    AsyncClient,
    AsyncTransaction,
    Client,
    ConditionFailed,
    DeadlineExceeded,
    InvalidArgument,
    NotANumber,
    OutcomeUnknown,
    TransactionConflict,
)
from kvstore.client.txn import state
from tests.client.background import BackgroundCluster
from tests.client.fake_cluster import FakeCluster
from tests.client.memory_world import World
from tests.support.usage import another_client

Txn = AsyncTransaction[bytes]


async def test_a_transaction_reads_its_own_writes(kv: AsyncClient, cluster: FakeCluster) -> None:
    await kv.put("{t}n", "5")

    async def work(txn: Txn) -> list[bytes | None]:
        txn.increment("{t}n", 2)
        txn.put("{t}new", "a")
        txn.append("{t}new", "b")
        found = [await txn.get("{t}n"), await txn.get("{t}new")]
        txn.delete("{t}n")
        assert "{t}n" not in await txn.get_many(["{t}n", "{t}new"])
        return found

    assert await kv.run(work) == [b"7", b"ab"]
    assert cluster.data == {b"{t}new": b"ab"}


async def test_run_retries_the_function_after_a_conflict(kv: AsyncClient) -> None:
    await kv.put("{t}n", "1")
    attempts = 0

    async def work(txn: Txn) -> None:
        nonlocal attempts
        attempts += 1
        number = int(await txn.get("{t}n") or 0)
        if attempts < 3:
            await another_client(kv).increment("{t}n")
        txn.put("{t}n", str(10 * number))

    await kv.run(work)
    assert attempts == 3
    assert await kv.get("{t}n") == b"30"


async def test_an_exception_in_the_function_aborts_the_transaction(kv: AsyncClient) -> None:
    async def work(txn: Txn) -> None:
        txn.put("{t}a", "1")
        raise ValueError("no")

    with pytest.raises(ValueError, match="no"):
        await kv.run(work)
    assert await kv.get("{t}a") is None


async def test_an_exception_caused_by_a_stale_read_leads_to_a_retry(kv: AsyncClient) -> None:
    await kv.put_many({"{t}a": "1", "{t}b": "1"})
    attempts = 0

    async def work(txn: Txn) -> None:
        nonlocal attempts
        attempts += 1
        first = await txn.get("{t}a")
        if attempts == 1:
            await another_client(kv).put_many({"{t}a": "2", "{t}b": "2"})
        if first != await txn.get("{t}b"):
            raise ValueError("the two always agree")

    await kv.run(work)
    assert attempts == 2


@pytest.mark.parametrize(
    ("operate", "error"),
    [
        (lambda txn: txn.put("{t}a", "x", if_absent=True), ConditionFailed),
        (lambda txn: txn.increment("{t}a"), NotANumber),
    ],
)
async def test_a_rejected_operation_aborts_the_transaction(
    kv: AsyncClient, operate: Any, error: type[Exception]
) -> None:
    await kv.put("{t}a", "text")

    async def work(txn: Txn) -> None:
        txn.put("{t}b", "1")
        operate(txn)

    with pytest.raises(error, match=r"\{t\}a"):
        await kv.run(work)
    assert await kv.get("{t}b") is None


async def test_a_commit_of_unknown_outcome_is_not_retried(
    kv: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    attempts = 0

    async def lost(_txn: Txn, **_options: Any) -> None:
        raise OutcomeUnknown("no answer")

    async def work(txn: Txn) -> None:
        nonlocal attempts
        attempts += 1
        txn.put("{t}a", "1")

    monkeypatch.setattr(state.TxnState, "commit", lost)
    with pytest.raises(OutcomeUnknown):
        await kv.run(work)
    assert attempts == 1


def test_run_raises_transaction_conflict_when_its_timeout_expires() -> None:
    world = World(iter(()))

    async def main() -> None:
        async with world.client() as kv:

            async def work(txn: Txn) -> None:
                await txn.get("{t}n")
                await another_client(kv).increment("{t}n")
                txn.put("{t}n", "0")

            with pytest.raises(TransactionConflict, match="attempts committed in time") as caught:
                await kv.run(work, timeout_s=1.0)
            assert caught.value.key == b"{t}n"

    world.run(main)


async def test_a_conflict_is_raised_even_if_the_changed_key_cannot_be_found(
    kv: AsyncClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def too_late(*_: object) -> None:
        raise DeadlineExceeded("the deadline passed")

    monkeypatch.setattr(state, "find_changed_key", too_late)
    txn = await kv.begin().__aenter__()
    await txn.get_many(["{t}a", "{t}b"])
    await kv.put("{t}b", "1")
    txn.put("{t}a", "1")
    with pytest.raises(TransactionConflict, match="a key has changed"):
        await txn.__aexit__(None)


async def test_a_conflict_in_a_begin_block_names_the_changed_key(kv: AsyncClient) -> None:
    txn = await kv.begin().__aenter__()
    await txn.get_many(["{t}a", "{t}b"])
    await kv.put("{t}b", "1")
    txn.put("{t}a", "1")
    with pytest.raises(TransactionConflict, match="has changed") as caught:
        await txn.__aexit__(None)
    assert caught.value.key == b"{t}b"


async def test_a_transaction_rejects_operations_outside_its_block(kv: AsyncClient) -> None:
    async with kv.begin() as txn:
        pass
    with pytest.raises(InvalidArgument, match="is over"):
        txn.put("{t}a", "1")
    with pytest.raises(InvalidArgument, match="is over"):
        await kv.begin().get("{t}a")


@pytest.fixture
def client(background: BackgroundCluster) -> Iterator[Client]:
    with Client(background.cluster.endpoints) as client:
        yield client


def test_the_sync_client_supports_run_and_begin(client: Client) -> None:
    client.put("{t}alice", "100")
    attempts = 0

    def move(txn: Any) -> int:
        nonlocal attempts
        attempts += 1
        alice = int(txn.get("{t}alice"))
        if attempts == 1:
            another_client(client).put("{t}alice", "50")
        txn.put("{t}alice", str(alice - 5))
        txn.increment("{t}bob", 5)
        return alice - 5

    assert client.run(move) == 45
    assert dict(client.get_many(["{t}alice", "{t}bob"])) == {b"{t}alice": b"45", b"{t}bob": b"5"}
    with client.begin() as txn:
        txn.delete("{t}bob")
        assert txn.get_many(["{t}bob"]) == {}
    assert client.get("{t}bob") is None


async def test_transaction_reads_move_away_from_a_former_leader_that_lags(
    kv: AsyncClient, cluster: FakeCluster
) -> None:
    former = cluster.lead_all(1)
    await kv.put("key", "value")
    cluster.lead_all(2)
    former.is_behind = True
    former.calls.clear()

    assert await kv.run(lambda txn: txn.get("key")) == b"value"
    assert len(former.calls) <= 1


@pytest.mark.parametrize("is_writer", [False, True])
@pytest.mark.parametrize("form", ["record", "value"])
@pytest.mark.parametrize("before", [None, b"", b"1"])
@pytest.mark.parametrize("after", [None, b"", b"1"])
async def test_a_transaction_commits_only_if_an_expected_key_is_as_it_was_seen(
    kv: AsyncClient, is_writer: bool, form: str, before: bytes | None, after: bytes | None
) -> None:
    if before is not None:
        await kv.put("{t}seen", before)
    seen = await kv.get_record("{t}seen") if form == "record" else before
    if after != before:
        await (kv.delete("{t}seen") if after is None else kv.put("{t}seen", after))

    with contextlib.nullcontext() if after == before else pytest.raises(TransactionConflict):
        async with kv.begin() as txn:
            txn.expect("{t}seen", seen)
            if is_writer:
                txn.put("{t}out", "done")
    assert await kv.exists("{t}out") == (is_writer and after == before)


async def test_an_expected_record_counts_even_if_the_key_was_read_first(kv: AsyncClient) -> None:
    await kv.put("{t}seen", "old")
    old = await kv.get_record("{t}seen")
    await kv.put("{t}seen", "new")
    txn = await kv.begin().__aenter__()
    assert await txn.get("{t}seen") == b"new"
    txn.expect("{t}seen", old)
    with pytest.raises(TransactionConflict):
        await txn.commit()
