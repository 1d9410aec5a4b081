"""Backups from a real host: which revision they capture, and cleanup when they end early."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from itertools import islice
from random import Random
from typing import Any

import pytest

from kvstore.cluster.ids import GroupId, NodeId, PartitionId, ReplicaId, group_of
from kvstore.cluster.levels import LEVEL
from kvstore.codec.backup import SectionVerifier, decode_rows
from kvstore.codec.change import Action, Mutation, encode_change
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.record import decode_record
from kvstore.errors import CorruptionError
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import CallFailed, Code
from kvstore.security import caller as identity
from kvstore.security.access import NO_RIGHTS
from kvstore.server.replica.log.times import TickTimes
from kvstore.server.replica.requests import SectionStatus
from kvstore.server.service.admin import backup_service
from kvstore.server.service.admin.backup_service import (
    BACKUPS_PER_NODE_MAX,
    BACKUPS_PER_USER_MAX,
    BackupService,
)
from kvstore.server.service.auth.caller_context import CALLER_CONTEXT, CallerContext
from kvstore.server.service.load import LoadTracker
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.overload import OverloadControl
from kvstore.server.service.rpc.handlers import with_error_status
from tests.replica.world import World

TICK_MS = 50
State = dict[bytes, bytes]


class Caller:
    """A fake gRPC context that starts a backup call and accepts chunks while `may_read` is set."""

    def __init__(self, service: BackupService, partition: int, cluster_id: str = "") -> None:
        self.chunks: list[pb.BackupChunk] = []
        self.may_read = asyncio.Event()
        self.may_read.set()
        request = pb.BackupRequest(cluster_id=cluster_id, partition_id=partition)
        self.call = asyncio.create_task(with_error_status(service.backup)(request, self))

    async def write(self, chunk: pb.BackupChunk) -> None:
        await self.may_read.wait()
        await asyncio.sleep(0)  # let other tasks run
        self.chunks.append(pb.BackupChunk.FromString(chunk.SerializeToString()))

    def unsent_bytes(self) -> int:
        return 0

    @property
    def position(self) -> pb.BackupPosition:
        return self.chunks[0].position

    def data(self, partition: int, partitions: int) -> State:
        """Returns the keys and values in the chunks, after verifying their sequence and totals."""
        tally = SectionVerifier(PartitionId(partition), partitions)
        found = {}
        for number, chunk in enumerate(self.chunks):
            assert chunk.sequence == number
            assert chunk.HasField("position") == (number == 0)
            assert chunk.HasField("totals") == (number == len(self.chunks) - 1)
            for key, record in zip(*tally.add(chunk.rows), strict=True):
                found[key] = decode_record(record).value
        end = tally.end()
        totals = self.chunks[-1].totals
        assert (totals.records, totals.rows_hash) == (end.records, end.rows_hash)
        return found


class BackupCluster:
    """A simulated cluster, with a backup service on the leader of partition 0."""

    def __init__(self, **service: Any) -> None:
        self.world = World(size=3)
        self.world.until(self.world.serves)
        self.group = group_of(PartitionId(0))
        leader = self.world.leader_of(self.group)
        assert leader is not None
        self.leader: ReplicaId = leader
        self.service = self.service_of(leader, **service)
        numbers = (b"%05d" % number for number in range(100_000))
        self.keys = list(islice((n for n in numbers if self.world.partition_of(n) == 0), 400))

    def service_of(self, me: ReplicaId, **more: Any) -> BackupService:
        host = self.world.members[me].host
        this_node = NodeContext(
            host=host,
            node_id=NodeId(f"n{me}"),
            me=me,
            version="1",
            level=LEVEL,
            uptime_s=lambda: 0.0,
            log_bytes=lambda: 0,
            tick_ms=TICK_MS,
            loop_lag=TickTimes(1),
            round_times=TickTimes(1),
            slowest_log_write_s=lambda: 0.0,
            unfit_reason=lambda: "",
            rebuilds=lambda: 0,
            overload=OverloadControl(host, LoadTracker(), lambda _delay_ms: None),
        )
        return BackupService(this_node, **more)

    def put(self, key: bytes, value: bytes) -> int:
        """Writes a key and returns the revision of the write."""
        written = self.world.put(key, value)
        self.world.until(lambda: written.response is not None)
        assert written.status is SectionStatus.OK
        return self.revision

    @property
    def revision(self) -> int:
        state = self.world.members[self.leader].host.replicas[self.group].state
        assert state is not None
        return state.revision

    async def until(self, condition: Callable[[], bool], turns: int = 2000) -> None:
        for _ in range(turns):
            if condition():
                return
            await self.turn()
        raise AssertionError(f"not within {turns} turns")

    async def turn(self) -> None:
        self.world.run()
        await asyncio.sleep(0)

    async def run_to_end(self, caller: Caller) -> None:
        """Runs the cluster until the call ends, and raises the call's error, if any."""
        for _ in range(2000):
            if caller.call.done():
                break
            self.world.tick()
            await asyncio.sleep(0)
        await caller.call

    async def refused(self, caller: Caller) -> Code:
        with pytest.raises(CallFailed) as refusal:
            await self.run_to_end(caller)
        return refusal.value.code


@pytest.fixture
def stage(monkeypatch: pytest.MonkeyPatch) -> BackupCluster:
    """A backup service whose chunks hold only a few rows."""
    monkeypatch.setattr(backup_service, "CHUNK_BYTES", 400)
    return BackupCluster()


@pytest.mark.parametrize("seed", range(8))
async def test_a_backup_is_the_state_at_its_revision_despite_concurrent_writes(
    stage: BackupCluster, seed: int
) -> None:
    random = Random(seed)
    state: State = {}
    states: dict[int, State] = {0: {}}
    for key in stage.keys[:150]:
        state[key] = b"before"
        states[stage.put(key, b"before")] = state.copy()
    acknowledged = stage.revision
    caller = Caller(stage.service, 0)
    while not caller.call.done():
        key = random.choice(stage.keys)
        state[key] = b"%d" % random.randrange(1000)
        states[stage.put(key, state[key])] = state.copy()
        await stage.turn()
    await caller.call
    assert caller.position.revision >= acknowledged
    assert stage.revision > caller.position.revision, "writes continued during the backup"
    assert len(caller.chunks) > 10
    assert caller.data(0, stage.world.partitions) == states[caller.position.revision]


async def test_a_key_with_a_ttl_is_backed_up_with_its_remaining_ttl(stage: BackupCluster) -> None:
    change = encode_change(Mutation(Action.PUT, b"value", ttl_ms=60_000))
    kinds = bytes([OperationKind.CHANGE])
    command = encode_command(kinds, stage.keys[:1], [change], timed=True)
    written = stage.world.write(stage.group, command, stage.leader)
    stage.world.until(lambda: written.response is not None)
    caller = Caller(stage.service, 0)
    while not caller.call.done():
        await stage.turn()
    await caller.call
    _, (record,) = decode_rows(caller.chunks[0].rows)
    assert 59_000 < decode_record(record).expiry_ms <= 60_000


async def test_a_backup_continues_after_a_long_run_of_expired_keys(
    stage: BackupCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup_service, "EXPIRED_SKIPPED_MAX", 1)
    *brief, last = stage.keys
    stage.put(last, b"stays")
    change = encode_change(Mutation(Action.PUT, b"value", ttl_ms=1000))
    kinds = bytes([OperationKind.CHANGE]) * len(brief)
    command = encode_command(kinds, brief, [change] * len(brief), timed=True)
    stage.world.write(stage.group, command, stage.leader)
    state = stage.world.members[stage.leader].host.replicas[stage.group].state
    stage.world.until(lambda: state.expiries.may_be_due(state.clock_ms))
    caller = Caller(stage.service, 0)
    await stage.until(caller.call.done)
    assert state.get_many(brief[-1:]) != [None], "not removed yet"
    assert caller.data(0, stage.world.partitions) == {last: b"stays"}


async def test_an_empty_partition_is_one_chunk_without_rows(stage: BackupCluster) -> None:
    caller = Caller(stage.service, 0)
    await stage.run_to_end(caller)
    assert len(caller.chunks) == 1
    assert caller.data(0, stage.world.partitions) == {}


async def test_a_follower_refuses_a_backup(stage: BackupCluster) -> None:
    follower = next(me for me in stage.world.members_ids if me != stage.leader)
    caller = Caller(stage.service_of(follower), 0)
    assert await stage.refused(caller) is Code.UNAVAILABLE


async def test_a_deposed_leader_serves_no_stale_backup(stage: BackupCluster) -> None:
    """The node still believes that it leads, but others may have accepted writes since."""
    stage.put(stage.keys[0], b"old")
    stage.world.isolate(stage.leader)
    caller = Caller(stage.service, 0)
    assert await stage.refused(caller) is Code.UNAVAILABLE
    assert caller.chunks == []
    assert stage.service.views == 0


async def test_losing_leadership_does_not_affect_a_backup_in_progress(stage: BackupCluster) -> None:
    expected = {}
    for key in stage.keys[:60]:
        expected[key] = b"value"
        stage.put(key, b"value")
    caller = Caller(stage.service, 0)
    await stage.until(lambda: len(caller.chunks) == 2)
    caller.may_read.clear()
    stage.world.isolate(stage.leader)
    stage.world.until(lambda: stage.world.leader_of(stage.group) != stage.leader)
    for key in stage.keys[:60]:
        stage.put(key, b"newer")
    caller.may_read.set()
    await stage.run_to_end(caller)
    assert caller.data(0, stage.world.partitions) == expected


async def test_concurrent_backups_are_limited_and_an_ended_one_frees_its_slot(
    stage: BackupCluster,
) -> None:
    for key in stage.keys[:60]:
        stage.put(key, b"value")
    callers = [Caller(stage.service, 0) for _ in range(BACKUPS_PER_USER_MAX)]
    await stage.until(lambda: all(caller.chunks for caller in callers))
    for caller in callers:
        caller.may_read.clear()
    assert stage.service.views == BACKUPS_PER_USER_MAX
    assert await stage.refused(Caller(stage.service, 0)) is Code.RESOURCE_EXHAUSTED
    callers[0].call.cancel()
    with pytest.raises(asyncio.CancelledError):
        await callers[0].call
    assert stage.service.views == BACKUPS_PER_USER_MAX - 1
    await stage.run_to_end(Caller(stage.service, 0))
    callers[1].may_read.set()
    await stage.run_to_end(callers[1])
    assert stage.service.views == 0


async def test_backups_are_limited_per_user_and_for_all_users_together(
    stage: BackupCluster,
) -> None:
    def stalled(user: str) -> Caller:
        rights = replace(NO_RIGHTS, is_admin=user == "admin")
        known = CallerContext(identity.Caller(peer="", user=user), object(), None, rights)
        token = CALLER_CONTEXT.set(known)
        caller = Caller(stage.service, 0)
        CALLER_CONTEXT.reset(token)
        caller.may_read.clear()
        return caller

    callers = [stalled("u0") for _ in range(BACKUPS_PER_USER_MAX)]
    with pytest.raises(CallFailed, match="2 backups to user u0, which is the limit per user"):
        await stalled("u0").call
    callers += [
        stalled(f"u{n // BACKUPS_PER_USER_MAX}")
        for n in range(BACKUPS_PER_USER_MAX, BACKUPS_PER_NODE_MAX)
    ]
    await stage.until(lambda: stage.service.views == BACKUPS_PER_NODE_MAX)
    with pytest.raises(CallFailed, match="8 backups to user u0, user u1, user u2, user u3,"):
        await stalled("admin").call
    with pytest.raises(CallFailed, match="8 backups to several users"):  # only admins list users
        await stalled("other").call
    for caller in callers:
        caller.may_read.set()
        await stage.run_to_end(caller)
    assert stage.service.views == 0


async def test_a_backup_cancelled_while_leadership_is_confirmed_leaks_no_view(
    stage: BackupCluster,
) -> None:
    callers = [Caller(stage.service, 0) for _ in range(BACKUPS_PER_USER_MAX)]
    await asyncio.sleep(0)
    for caller in callers:
        caller.call.cancel()
        with pytest.raises(asyncio.CancelledError):
            await caller.call
    stage.world.run()
    await stage.run_to_end(Caller(stage.service, 0))
    assert stage.service.views == 0


async def test_a_backup_is_aborted_if_its_client_stops_reading(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    stage = BackupCluster(silence_s_max=0.01)
    caller = Caller(stage.service, 0)
    caller.may_read.clear()
    await stage.until(lambda: stage.service.views == 1)
    with pytest.raises(CallFailed, match=r"ABORTED: the client read no chunk for 0\.01 s"):
        await caller.call
    assert stage.service.views == 0


async def test_a_backup_goes_on_while_its_client_accepts_parts_of_a_chunk() -> None:
    stage = BackupCluster(silence_s_max=0.01)
    for key in stage.keys[:20]:
        stage.put(key, bytes(200_000))
    caller, unsent = Caller(stage.service, 0), [0, 50_000, 100_000, 150_000]

    def unsent_bytes() -> int:
        if len(unsent) == 1:
            caller.may_read.set()
        return unsent.pop()

    caller.unsent_bytes = unsent_bytes  # type: ignore[method-assign]
    caller.may_read.clear()
    await stage.until(lambda: stage.service.views == 1)
    await asyncio.wait_for(caller.may_read.wait(), 10)
    await stage.run_to_end(caller)
    assert caller.chunks[-1].HasField("totals")


async def test_a_stopping_node_releases_the_views_of_backups(stage: BackupCluster) -> None:
    for key in stage.keys[:60]:
        stage.put(key, b"value")
    caller = Caller(stage.service, 0)
    await stage.until(lambda: len(caller.chunks) == 2)
    stage.service.close()
    assert stage.service.views == 0
    assert await stage.refused(caller) is Code.UNAVAILABLE
    assert await stage.refused(Caller(stage.service, 0)) is Code.UNAVAILABLE


async def test_corruption_found_by_a_backup_stops_the_node(
    stage: BackupCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    def damaged(*_arguments: object, **_named: object) -> None:
        raise CorruptionError("a block does not match its checksum")

    monkeypatch.setattr("kvstore.proof.simulation.runtime.memory_engine.MemoryView.scan", damaged)
    assert await stage.refused(Caller(stage.service, 0)) is Code.UNAVAILABLE
    (problem,) = stage.world.problems()
    assert isinstance(problem, CorruptionError)
    assert stage.service.views == 0


@pytest.mark.parametrize(
    ("partition", "cluster_id", "code"),
    [
        (4, "", Code.INVALID_ARGUMENT),
        (0, "another", Code.FAILED_PRECONDITION),
    ],
)
async def test_a_backup_of_an_unknown_partition_or_another_cluster_is_refused(
    stage: BackupCluster, partition: int, cluster_id: str, code: Code
) -> None:
    assert await stage.refused(Caller(stage.service, partition, cluster_id)) is code


async def test_a_node_without_a_replica_of_the_partition_refuses_a_backup(
    stage: BackupCluster,
) -> None:
    del stage.world.members[stage.leader].host.replicas[GroupId(2)]
    assert await stage.refused(Caller(stage.service, 1)) is Code.UNAVAILABLE
