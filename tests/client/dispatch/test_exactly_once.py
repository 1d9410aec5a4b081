"""Exactly-once writes: how the client retries after each kind of failure, and what it reports."""

import asyncio
from collections.abc import Awaitable, Callable
from itertools import chain, cycle
from random import SystemRandom

import pytest

from kvstore import AsyncClient
from kvstore.codec.command import decode_command
from kvstore.codec.tokens import encode_session_token
from kvstore.errors import (
    InvalidArgument,
    KVStoreError,
    Outcome,
    OutcomeUnknown,
    SessionExpired,
    Unavailable,
)
from tests.client import fake_cluster as fake
from tests.client.fake_cluster import CLUSTER_ID, FakeCluster, dispatcher_of
from tests.client.memory_world import CallFault, World
from tests.support.waiting import until

KEY = b"key"


def attempt(
    world: World, do: Callable[[AsyncClient], Awaitable[object]]
) -> tuple[KVStoreError | None, float]:
    """Runs `do`, and returns its error, if any, and its duration in virtual seconds."""
    ended: list[tuple[KVStoreError | None, float]] = []

    async def main() -> None:
        async with world.client() as kv:
            await kv.cluster_map()
            began_s = world.loop.time()
            problem: KVStoreError | None = None
            try:
                await do(kv)
            except KVStoreError as error:
                problem = error
            ended.append((problem, world.loop.time() - began_s))

    world.run(main)
    return ended[0]


def put(timeout_s: float = 5.0) -> Callable[[AsyncClient], Awaitable[object]]:
    return lambda kv: kv.put(KEY, "value", timeout_s=timeout_s)


# --- outcomes by sequence of faults


@pytest.mark.parametrize(
    "fates",
    [
        [CallFault.REFUSED],
        [CallFault.UNKNOWN],
        [CallFault.NOT_RECEIVED],
        [CallFault.LOST],
        [CallFault.LATE],
        [CallFault.TWICE],
        [CallFault.SLOW],
        [CallFault.HANGS],
        [CallFault.MOVED],
        [CallFault.FULL],
        [CallFault.FORGOTTEN],
        [CallFault.LOST, CallFault.MOVED],
        [CallFault.LOST, CallFault.REFUSED, CallFault.LOST],
        [CallFault.LOST, CallFault.FULL],
        [CallFault.REFUSED, CallFault.FORGOTTEN],
        [CallFault.NOT_RECEIVED, CallFault.LATE, CallFault.TWICE],
    ],
    ids=str,
)
def test_transient_failures_are_hidden_and_the_write_is_applied_once(
    fates: list[CallFault],
) -> None:
    world = World(iter(fates))
    assert attempt(world, put())[0] is None
    assert world.cluster.partitions[world.cluster.partition_of(KEY)].revision == 1


@pytest.mark.parametrize(
    ("first", "then", "error"),
    [
        ([], [CallFault.REFUSED], Unavailable),
        ([], [CallFault.FULL], Unavailable),
        ([], [CallFault.LOST], OutcomeUnknown),
        ([], [CallFault.UNKNOWN], OutcomeUnknown),
        ([], [CallFault.HANGS], OutcomeUnknown),
        ([CallFault.LOST], [CallFault.REFUSED], OutcomeUnknown),
        ([CallFault.NOT_RECEIVED], [CallFault.REFUSED], OutcomeUnknown),
        ([CallFault.LOST], [CallFault.FULL], OutcomeUnknown),
        ([CallFault.REFUSED], [CallFault.NOT_RECEIVED, CallFault.REFUSED], OutcomeUnknown),
    ],
)
def test_a_failure_lasting_until_the_deadline_is_definite_unless_an_attempt_is_in_doubt(
    first: list[CallFault], then: list[CallFault], error: type[KVStoreError]
) -> None:
    world = World(chain(first, cycle(then)))
    problem, took_s = attempt(world, put(5.0))
    assert type(problem) is error
    assert 4.4 < took_s < 5.1
    assert 2 < len(world.sent) < 100


@pytest.mark.parametrize(
    ("fates", "error", "words"),
    [
        ([CallFault.INVALID], InvalidArgument, "as told"),
        ([CallFault.REFUSED, CallFault.INVALID], InvalidArgument, "as told"),
        ([CallFault.LOST, CallFault.INVALID], OutcomeUnknown, "connection lost.*as told"),
        ([CallFault.NOT_RECEIVED, CallFault.INVALID], OutcomeUnknown, "may have been applied"),
        ([CallFault.LOST, CallFault.REFUSED, CallFault.INVALID], OutcomeUnknown, "connection lost"),
        ([CallFault.GIVEN_UP], OutcomeUnknown, "abandoned the write"),
        ([CallFault.LOST_AND_FORGOTTEN], SessionExpired, "session of this client in partition"),
        ([CallFault.LOST, CallFault.FORGOTTEN], SessionExpired, "connection lost"),
        (
            [CallFault.HANGS, CallFault.REFUSED, CallFault.FORGOTTEN],
            SessionExpired,
            "may have been applied",
        ),
    ],
    ids=str,
)
def test_a_permanent_failure_ends_a_write_before_its_deadline(
    fates: list[CallFault], error: type[KVStoreError], words: str
) -> None:
    world = World(iter(fates), nodes=1)
    problem, took_s = attempt(world, put(60.0))
    assert type(problem) is error
    assert took_s < 10
    with pytest.raises(error, match=words):
        raise problem
    is_unknown = issubclass(error, OutcomeUnknown)
    assert problem.outcome is (Outcome.UNKNOWN if is_unknown else Outcome.DEFINITE)
    assert len(world.sent) <= len(fates) + 1


# --- how long it takes


def test_a_new_leader_costs_a_second_although_the_old_one_hangs() -> None:
    world = World(iter([CallFault.HANGS]))
    partition = world.cluster.partitions[world.cluster.partition_of(KEY)]

    async def write(kv: AsyncClient) -> None:
        world.loop.call_later(0.6, setattr, partition, "leader", partition.leader % 3 + 1)
        assert await kv.put(KEY, "value", timeout_s=60) == 1

    problem, took_s = attempt(world, write)
    assert problem is None
    assert took_s < 1.3
    assert partition.revision == 1


def test_writes_to_a_partition_continue_while_an_earlier_write_hangs() -> None:
    """Only the response to the first section is delayed."""
    world = World(iter([CallFault.HANGS]))

    async def write(kv: AsyncClient) -> None:
        first = asyncio.ensure_future(kv.put("{t}first", "", timeout_s=60))
        await asyncio.sleep(0.1)
        for number in range(400):
            await kv.put("{t}other", f"{number}", timeout_s=60)
        assert world.loop.time() < began_s + 1.5
        await first

    began_s = world.loop.time()
    assert attempt(world, write)[0] is None
    assert world.cluster.partitions[world.cluster.partition_of(b"{t}first")].revision == 401


# --- callers


def test_a_write_in_doubt_is_not_retried_after_its_caller_cancels() -> None:
    world = World(iter([CallFault.UNKNOWN] * 3))

    async def write(kv: AsyncClient) -> None:
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(0.001):
                await kv.put(KEY, "gone", timeout_s=60)
        await asyncio.sleep(10)
        assert len(world.sent) == 1
        world.faults = iter([])
        await kv.put(KEY, "new", timeout_s=60)

    assert attempt(world, write)[0] is None
    request_id = decode_command(world.sent[1].bodies[0]).request_id
    assert request_id is not None
    assert (request_id.sequence, request_id.lowest) == (2, 2)


def test_an_expired_session_is_replaced_by_one_that_carries_its_opening_index() -> None:
    world = World(iter([CallFault.ANSWERED, CallFault.ANSWERED, CallFault.FORGOTTEN]))
    partition = world.cluster.partitions[world.cluster.partition_of(KEY)]

    async def write(kv: AsyncClient) -> None:
        for number in range(4):
            await kv.put(KEY, f"{number}", timeout_s=5)
            if not number:
                async with world.client() as other:
                    await other.put(KEY, "newer")

    assert attempt(world, write)[0] is None
    request_ids = [decode_command(request.bodies[0]).request_id for request in world.sent]
    del request_ids[1]  # the other client's
    assert [request_id and request_id.sequence for request_id in request_ids] == [1, 2, 1, 2, 3]
    assert [request_id and request_id.opened_after for request_id in request_ids] == [0, 2, 4, 4, 5]
    assert len({request_id.client for request_id in request_ids if request_id}) == 2
    assert partition.revision == 5


@pytest.mark.parametrize("seed", range(12))
def test_a_write_that_two_leaders_rejected_does_not_raise_session_expired(seed: int) -> None:
    """The old leader hangs until it has lost leadership. The new one has expired sessions, so it
    rejects the new session as unknown. The seed decides which of them responds first."""
    world = World(iter([CallFault.ANSWERED, CallFault.SLOW, CallFault.SLOW]), seed)
    partition = world.cluster.partitions[world.cluster.partition_of(KEY)]

    async def write(kv: AsyncClient) -> None:
        async with world.client() as other:
            await other.increment(KEY)
        partition.sessions.forget()
        world.loop.call_later(0.3, setattr, partition, "leader", partition.leader % 3 + 1)
        assert await kv.increment(KEY) == 2

    assert attempt(world, write)[0] is None
    assert partition.revision == 2


def test_two_clients_never_write_under_the_same_identity() -> None:
    world = World(iter([]))

    async def main() -> None:
        for _ in range(3):
            async with world.client() as kv:
                await kv.put(KEY, "value")

    world.run(main)
    assert len(world.cluster.partitions[world.cluster.partition_of(KEY)].sessions.by_client) == 3


def test_a_client_uses_system_randomness_by_default() -> None:
    """Otherwise forked processes would write under the same client id."""
    assert isinstance(AsyncClient()._core.random, SystemRandom)


def test_a_forged_token_cannot_cause_a_write_to_be_applied_twice() -> None:
    world = World(iter([CallFault.LOST_AND_FORGOTTEN]))
    partition = world.cluster.partition_of(KEY)

    async def write(kv: AsyncClient) -> None:
        with pytest.raises(InvalidArgument, match="forged"):
            await kv.merge_token(encode_session_token(CLUSTER_ID, {partition: 1 << 62}))
        await kv.increment(KEY)

    assert type(attempt(world, write)[0]) is SessionExpired
    assert world.cluster.partitions[partition].revision == 1


# --- over real connections


async def test_a_write_sent_to_a_hung_leader_goes_to_the_new_one_and_is_applied_once(
    cluster: FakeCluster,
) -> None:
    old = cluster.lead_all(1)
    async with AsyncClient(cluster.endpoints, timeout_s=20) as kv:
        await kv.put("key", "1")

        async def hang_after(*_: object) -> None:
            old.honest(old.calls[-1])
            await old.release.wait()

        old.always = hang_after  # type: ignore[assignment]  # it answers too late anyway
        stuck = asyncio.create_task(kv.put("key", "2"))
        await until(lambda: len(old.calls) == 2)
        cluster.lead_all(2)
        revision = await stuck
        record = await kv.get_record("key")
        assert record is not None
        assert (record.value, record.version, record.mod_revision) == (b"2", 2, revision)
        old.release.set()
    assert cluster.partitions[cluster.partition_of(b"key")].sessions.repeated == 1


async def test_close_says_that_a_write_in_doubt_may_have_been_applied(
    cluster: FakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvstore.client.dispatch.dispatcher.backoff_s", lambda *_: 3600.0)
    cluster.map_has_leaders = False
    kv = AsyncClient(cluster.lead_all(1).address)
    cluster.nodes[1].faults.append(fake.every_section(6, "leader changed"))
    writing = asyncio.create_task(kv.put("key", "value"))
    await until(lambda: len(cluster.nodes[1].calls) == 1)
    await until(lambda: dispatcher_of(kv).writes.queues[cluster.partition_of(b"key")].has_pending)
    await kv.aclose()
    with pytest.raises(OutcomeUnknown, match=r"leader changed.*the client was closed"):
        await writing
