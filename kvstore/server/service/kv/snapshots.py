"""Serves `KV.Snapshot`: the steps by which a client takes a snapshot of the whole cluster.

kv.proto describes each step, and docs/internals/protocols.md says why the result shows a single
point in time.
"""

import asyncio
import math
from collections.abc import Callable, Sequence
from random import Random

from kvstore import AsyncClient
from kvstore.cluster.ids import GroupId, Index, group_of
from kvstore.errors import InvalidArgument, PermissionDenied, Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.server.control.intent_resolver import APPLYING_PIECES, IntentResolver
from kvstore.server.replica.reads.cluster_snapshots import LocalSnapshot
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import ReadRequest, SectionResult, SectionStatus
from kvstore.server.service.auth.caller_context import current_restricted_rights, current_user
from kvstore.server.service.kv.batch import BatchReply, validate_partition
from kvstore.server.service.kv.snapshot_coordinator import SnapshotCoordinator
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import Context, require_cluster, time_left_s


class SnapshotCalls:
    """Serves the steps by which a client takes a cluster-wide snapshot (pause writes, open views,
    resume), for the partitions that this node leads."""

    def __init__(
        self,
        this_node: NodeContext,
        resolver: IntentResolver,
        random: Random,
        caller_client: Callable[[], AsyncClient],
    ) -> None:
        """`caller_client` returns the client that acts for the current caller."""
        self._this_node = this_node
        self._coordinator = SnapshotCoordinator(caller_client)
        self._snapshots = this_node.host.parts.cluster_snapshots
        self._resolver = resolver
        self._random = random

    async def snapshot(self, request: pb.SnapshotRequest, context: Context) -> pb.SnapshotResponse:
        """Performs one step of a cluster snapshot, such as pausing or resuming writes."""
        require_cluster(self._this_node.cluster_id, request.cluster_id)
        user, left_s = current_user(), time_left_s(context)
        match request.step:
            case pb.SNAPSHOT_STEP_TAKE:
                _require_readable_keys()
                return await self._coordinator.take(user, left_s, has_waited=request.has_waited)
            case pb.SNAPSHOT_STEP_CHECK:
                return await self._check(user, self._groups(request), left_s)
            case pb.SNAPSHOT_STEP_PAUSE:
                return await self._pause(user, request)
            case pb.SNAPSHOT_STEP_OPEN:
                return await self._open(user, request)
            case pb.SNAPSHOT_STEP_RESUME:
                await self._resume(user, request, left_s)
            case pb.SNAPSHOT_STEP_KEEP:
                self._snapshots.keep_alive(user, request.snapshot_id)
            case pb.SNAPSHOT_STEP_CLOSE:
                self._snapshots.release(user, request.snapshot_id)
                if replicas := set(request.forward_to):
                    await self._coordinator.forward_close(request.snapshot_id, replicas, left_s)
            case _:
                raise InvalidArgument(f"step is {request.step}; it must be a SnapshotStep")
        return pb.SnapshotResponse()

    def _groups(self, request: pb.SnapshotRequest) -> list[GroupId]:
        """Returns the groups to pause. Raises PermissionDenied and InvalidArgument."""
        _require_readable_keys()
        numbers, partitions = request.partition_ids, self._this_node.partitions
        if not numbers or len(set(numbers)) < len(numbers):
            raise InvalidArgument("partition_ids must name one partition or more, each once")
        return [group_of(validate_partition(number, partitions)) for number in numbers]

    async def _check(self, user: str, groups: list[GroupId], left_s: float) -> pb.SnapshotResponse:
        """Reports whatever would make the snapshot fail on this node, before the client pauses any
        writes. Waits for the writes in progress, so that a hung or full disk causes no pause."""
        self._snapshots.require_capacity(user)
        me, replicas = self._this_node.me, self._this_node.host.replicas
        led = [replicas[group] for group in groups if group in replicas]
        proposed = [replica.core.last_index for replica in led]
        results = await self._confirm_leaderships(groups, left_s)
        problem = _first_problem(results) or await self._await_applied(led, proposed, left_s)
        if not problem and not await self._resolver.wait_for_pieces(led):
            problem = APPLYING_PIECES
        return pb.SnapshotResponse(
            leaders=[
                me if each.status is SectionStatus.OK else each.leader or 0 for each in results
            ],
            problem=problem,
            wait_ms=math.ceil(self._snapshots.cooldown_s(user) * 1000),
        )

    async def _pause(self, user: str, request: pb.SnapshotRequest) -> pb.SnapshotResponse:
        """Pauses writes to the requested partitions, and waits until everything proposed so far is
        applied. The response has a random id that identifies this pause in later steps.

        Without prepared transactions, nothing can change here until writes resume. So the views
        are opened at once, which shortens the pause by a round trip.
        """
        pause_id = self._random.getrandbits(64)
        pause = (user, request.snapshot_id, pause_id)
        snapshot = self._snapshots.pause(*pause, self._groups(request))
        await self._wait_until_applied(
            snapshot, [replica.core.last_index for replica in snapshot.replicas]
        )
        if _has_transactions(snapshot):
            return pb.SnapshotResponse(ticket=pause_id)
        return self._open_views(self._snapshots.require_paused(*pause))

    async def _open(self, user: str, request: pb.SnapshotRequest) -> pb.SnapshotResponse:
        """Applies the multi-partition transactions that have committed, and then opens a
        point-in-time view of each paused partition.

        Enforces invariant S2 of docs/internals/protocols.md.
        """
        pause = (user, request.snapshot_id, request.ticket)
        snapshot = self._snapshots.require_paused(*pause)
        resolved_at = await self._resolver.resolve_committed(snapshot.replicas, snapshot.pause_s)
        await self._wait_until_applied(snapshot, resolved_at)
        return self._open_views(self._snapshots.require_paused(*pause))

    def _open_views(self, snapshot: LocalSnapshot) -> pb.SnapshotResponse:
        self._snapshots.open_views(snapshot)
        views = [snapshot.views[replica.group] for replica in snapshot.replicas]
        return pb.SnapshotResponse(
            ticket=snapshot.pause_id,
            indexes=[view.applied_index for view in views],
            revisions=[view.revision for view in views],
            clocks_ms=[self._this_node.host.clock_ms(replica) for replica in snapshot.replicas],
        )

    async def _resume(self, user: str, request: pb.SnapshotRequest, left_s: float) -> None:
        """Resumes writes, and confirms that no other leader can have written during the pause.

        Enforces invariant S3 of docs/internals/protocols.md.
        """
        snapshot = self._snapshots.require_paused(user, request.snapshot_id, request.ticket)
        self._snapshots.resume(snapshot)
        groups = [replica.group for replica in snapshot.replicas]
        _require_ok(await self._confirm_leaderships(groups, left_s))
        if not snapshot.has_same_terms:
            raise Unavailable("a leader changed while the snapshot was taken")

    async def _confirm_leaderships(
        self, groups: Sequence[GroupId], timeout_s: float
    ) -> list[SectionResult]:
        """Confirms with a majority that this node leads each of `groups` (ReadIndex), and returns
        one result per group."""
        read, ticks = self._this_node.host.read, self._ticks(timeout_s)
        return await _run_empty_reads(
            len(groups), lambda each: read(groups[each.slot], each, ticks)
        )

    async def _wait_until_applied(self, snapshot: LocalSnapshot, indexes: Sequence[Index]) -> None:
        """Waits until each replica of `snapshot` has applied the log up to its entry in `indexes`.
        Raises Unavailable."""
        if problem := await self._await_applied(snapshot.replicas, indexes, snapshot.pause_s):
            raise Unavailable(problem)

    async def _await_applied(
        self, replicas: Sequence[Replica], indexes: Sequence[Index], timeout_s: float
    ) -> str:
        """Waits until each of `replicas` has applied the log up to its entry in `indexes`. Returns
        why one has not, or an empty string."""

        def submit(request: ReadRequest) -> None:
            replica, index = replicas[request.slot], indexes[request.slot]
            self._snapshots.await_applied(replica, index, request, self._ticks(timeout_s))

        return _first_problem(await _run_empty_reads(len(indexes), submit))

    def _ticks(self, seconds: float) -> int:
        return math.ceil(seconds * 1000 / self._this_node.tick_ms)


def _has_transactions(snapshot: LocalSnapshot) -> bool:
    """Returns whether a transaction may be prepared in a partition of `snapshot`."""
    return any(
        each.state is None or each.state.intents.transactions_on_keys()
        for each in snapshot.replicas
    )


def _require_readable_keys() -> None:
    rights = current_restricted_rights()
    if rights is not None and rights.reads.is_empty:
        raise PermissionDenied(
            f"user {current_user()} may read no keys, so may not take a snapshot"
        )


async def _run_empty_reads(
    count: int, submit: Callable[[ReadRequest], None]
) -> list[SectionResult]:
    """Creates `count` reads without keys, passes each to `submit`, and waits for their results."""
    reply = BatchReply(asyncio.get_running_loop().create_future(), count)
    for slot in range(count):
        submit(ReadRequest(reply, slot, []))
    await reply.done
    return [answer for answer in reply.results if answer is not None]


def _first_problem(results: Sequence[SectionResult]) -> str:
    refusals = (each for each in results if each.status is not SectionStatus.OK)
    return next((each.detail or "a partition has another leader now" for each in refusals), "")


def _require_ok(results: Sequence[SectionResult]) -> None:
    if problem := _first_problem(results):
        raise Unavailable(problem)
