"""The Recovery service, which both a running and a frozen node offer."""

import asyncio
import posixpath
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from kvstore.cluster.ids import GroupId, PartitionId, ReplicaId
from kvstore.cluster.levels import BASE_LEVEL
from kvstore.cluster.recovery import set_aside_path
from kvstore.cluster.survivor_reports import SurvivingReplica, TransactionPart
from kvstore.codec.limits import MESSAGE_BYTES_MAX
from kvstore.codec.meta import encode_map
from kvstore.codec.routing import partition_for
from kvstore.codec.watch.events import public_txn_name
from kvstore.errors import InvalidArgument, KVStoreError, Unavailable
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.generated.kvstore.v1 import recovery_pb2 as pb
from kvstore.net.status import Code
from kvstore.net.wire.map import lineage_to_wire
from kvstore.net.wire.recovery import copy_to_wire
from kvstore.security.access import hash_token
from kvstore.security.access_format import encode_access
from kvstore.security.login import TOKEN_HEADER, parse_bearer_token
from kvstore.server.node.clocks_file import load_clocks
from kvstore.server.node.datadir.data_directory import DataDirectory
from kvstore.server.node.datadir.recovery_mark import RecoveryMark, write_recovery_mark
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.node.outdated.files import SavedWatermarks, is_left_behind, read_watermarks
from kvstore.server.node.outdated.last_writes import last_write
from kvstore.server.node.recovery.copies import CopyReader
from kvstore.server.node.recovery.logged_meta import LoggedMetaState
from kvstore.server.node.recovery.rewrite import RECOVERY_NUMBER_MAX, RecoveryRewrite
from kvstore.server.node.recovery.set_aside import set_aside
from kvstore.server.replica.replica import Replica
from kvstore.server.service.auth.caller_context import current_restricted_rights
from kvstore.server.service.auth.interceptor import AuthInterceptor
from kvstore.server.service.rpc.handlers import (
    RECOVERY,
    CallRefused,
    Context,
    Methods,
    service_methods,
)
from kvstore.server.storage.state.partition_state import PartitionState

_SUPERSEDED: Final = "another run of `kvstore recover` has taken over"


class NodeFrozen(KVStoreError):
    """A recovery has frozen the node, which must restart to report its logs."""


@dataclass(slots=True)
class RecoveryService:
    """Serves the RPCs of `kvstore recover`: reports the node's replicas, and records each step of
    the recovery in the data directory.
    """

    directory: DataDirectory
    dependencies: NodeDependencies
    address: str
    meta: LoggedMetaState
    replicas: Mapping[GroupId, Replica]
    on_mark: Callable[[RecoveryMark], None]
    """Called once a new RECOVERY file is durable."""
    peers: Callable[[], Mapping[ReplicaId, str]]
    """Returns the addresses of the nodes that this one knows, or that have called it."""
    age_s: Callable[[GroupId], float | None]
    """Returns the time since a replica's last contact with a leader, if known."""
    mark: RecoveryMark | None = None
    """The content of the RECOVERY file; None while the node is running normally."""
    _started_s: float = field(init=False)
    _saving: asyncio.Lock = field(init=False, default_factory=asyncio.Lock)
    """Keeps two runs of the command from writing one file at the same time."""

    def __post_init__(self) -> None:
        self._started_s = self.dependencies.clock.monotonic_s()

    def interceptor(self, now_s: Callable[[], float], *, is_on: bool) -> AuthInterceptor:
        """Returns the permission check for the recovery RPCs.

        It trusts this node's copy of the users, since there may be no leader to confirm it.
        """
        interceptor = AuthInterceptor(self.meta, now_s, lambda _since_s: True, is_on=is_on)
        interceptor.tick()  # there is no leader to catch up with
        return interceptor

    def handler(self, copies: CopyReader) -> Methods:
        """Returns the service's RPC handlers.

        If the node is frozen (out of its Raft groups for a recovery), the handlers get a higher
        request size limit, so that a recovery plan fits.
        """
        methods = service_methods(RECOVERY, self, copies)
        if self.mark is None:
            return methods
        return {
            path: replace(handler, request_bytes_max=lambda: MESSAGE_BYTES_MAX)
            for path, handler in methods.items()
        }

    def frozen_copies(self, commits: Iterable[pb.TransactionPart] = ()) -> CopyReader:
        """Returns a new reader of a frozen node's copies, in which the parts of transactions that
        `commits` names are applied. Raises OSError."""
        dependencies = self.dependencies
        clocks = load_clocks(dependencies.files, self.directory.log_folder)

        def estimate_ms(group: GroupId) -> int:
            return dependencies.clock.wall_ms() - clocks[group].offset_ms if group in clocks else 0

        return CopyReader(self.replicas, dependencies.random, estimate_ms, commits)

    async def survey(self, _request: pb.SurveyRequest, context: Context) -> pb.SurveyResponse:
        """Returns the node's identity, cluster map and users, and the end of each of its logs."""
        directory, cluster_map = self.directory, self.meta.map
        token = hash_token(parse_bearer_token(context.headers.get(TOKEN_HEADER, "")))
        saved = read_watermarks(self.dependencies.files, directory.log_folder)
        return pb.SurveyResponse(
            node_id=directory.node_id,
            cluster_id=directory.cluster_id,
            replica_id=directory.replica_id,
            incarnation=directory.incarnation,
            address=self.address,
            attempt=self.mark.attempt if self.mark else 0,
            first_attempt=self._first_attempt,
            commits=[
                pb.TransactionPart(name=name, partition_id=partition, index=index)
                for name, partition, index in sorted(self._noted_commits)
            ],
            rolled_back=self.mark is not None and self.mark.is_rolled_back,
            # The plan is built from this map, and the leaders may be gathered on a lost node.
            map=encode_map(replace(cluster_map, gathered_on="")) if cluster_map else b"",
            recoveries=lineage_to_wire(cluster_map.recoveries if cluster_map else ()),
            level=self.dependencies.level,
            peers=[
                map_pb2.Node(replica_id=replica, address=address)
                for replica, address in self.peers().items()
                if replica != directory.replica_id
            ],
            uptime_s=self.dependencies.clock.monotonic_s() - self._started_s,
            access=encode_access(self.meta.access),
            caller_token_id=token.id if token else "",
            runs=[pb.RunAndBatch(run=each.id, batch=each.first_batch) for each in saved.runs],
            watermarks={
                peer: pb.RunAndBatch(run=each.run, batch=each.batch)
                for peer, each in saved.peers.items()
            },
            left_behind=is_left_behind(self.dependencies.files, directory.log_folder),
            copies=[
                copy_to_wire(group, self._describe(each, saved), self.age_s(group))
                for group, each in self.replicas.items()
            ],
        )

    async def freeze(self, request: pb.FreezeRequest, _context: Context) -> pb.FreezeResponse:
        """Takes the node out of service (freezes it) for a recovery attempt.

        Refuses if a later attempt has already frozen or recovered the node.
        """
        directory, cluster_map, mark = self.directory, self.meta.map, self.mark
        if not 0 < request.attempt <= RECOVERY_NUMBER_MAX:
            raise InvalidArgument(
                f"attempt is {request.attempt}; it must be 1 to {RECOVERY_NUMBER_MAX}"
            )
        if (request.cluster_id, request.replica_id) != (directory.cluster_id, directory.replica_id):
            raise InvalidArgument(f"node {directory.node_id} is not the replica that was surveyed")
        if cluster_map is not None and request.attempt <= cluster_map.recovery_index:
            raise CallRefused(Code.FAILED_PRECONDITION, _SUPERSEDED)
        if mark is not None and request.attempt < mark.attempt:
            raise CallRefused(Code.FAILED_PRECONDITION, _SUPERSEDED)
        if mark is not None and mark.plan:
            raise Unavailable("this node is still carrying out an earlier plan")
        # Earlier releases would overlook the mark, so they must refuse the directory.
        directory.record_cluster(BASE_LEVEL, directory.peers)
        commits = self._noted_commits | {(e.name, e.partition_id, e.index) for e in request.commits}
        self._write_mark(
            RecoveryMark(request.attempt, b"", request.rolled_back, self._first_attempt, commits)
        )
        return pb.FreezeResponse()

    async def set_aside(self, request: pb.SetAsideRequest, context: Context) -> pb.SetAsideResponse:
        """Saves the frozen node's copies of some partitions, before the plan replaces them."""
        cluster_map, dependencies = self.meta.map, self.dependencies
        if self.mark is None or request.attempt != self.mark.attempt or cluster_map is None:
            raise CallRefused(Code.FAILED_PRECONDITION, _SUPERSEDED)
        path = posixpath.join(self.directory.path, set_aside_path(request.number))
        meta, now_ms = (cluster_map, self.meta.access), dependencies.clock.wall_ms()
        files, partitions = dependencies.files, request.partition_ids
        try:
            async with self._saving:
                with closing(self.frozen_copies(request.commits)) as copies:
                    read = partial(copies.read_copy, _context=context)
                    await set_aside(files, path, meta, partitions, read, now_ms)
        except OSError as problem:
            raise Unavailable(f"{path} cannot be written: {problem}") from problem
        return pb.SetAsideResponse()

    async def thaw(self, request: pb.ThawRequest, _context: Context) -> pb.ThawResponse:
        """Accepts the plan of the recovery attempt that has frozen the node."""
        if self.mark is None or request.attempt != self.mark.attempt:
            raise CallRefused(Code.FAILED_PRECONDITION, _SUPERSEDED)
        if not self.mark.plan:
            rewrite = RecoveryRewrite.from_plan(request)
            rewrite.check(self.directory, self.meta.map, self.replicas.values())
            # From here on, neither an older release nor an older map may replace the data.
            self.directory.record_cluster(
                rewrite.map.level, self.directory.peers, rewrite.map.recoveries
            )
            self._write_mark(RecoveryMark(request.attempt, request.SerializeToString()))
        return pb.ThawResponse()

    @property
    def _first_attempt(self) -> int:
        return 0 if self.mark is None else self.mark.first_attempt or self.mark.attempt

    @property
    def _noted_commits(self) -> frozenset[tuple[bytes, int, int]]:
        return frozenset() if self.mark is None else self.mark.commits

    def _write_mark(self, mark: RecoveryMark) -> None:
        try:
            write_recovery_mark(self.dependencies.files, self.directory.path, mark)
        except OSError as problem:
            raise Unavailable(f"the data directory cannot be written: {problem}") from problem
        self.on_mark(mark)

    def _describe(self, replica: Replica, saved: SavedWatermarks) -> SurvivingReplica:
        """Returns the log position and membership of `replica`, and, on a frozen node, its prepared
        and committed transactions.
        """
        index, term = replica.log.last_index_and_term()
        state = replica.state
        revision = 0 if state is None else state.revision
        copy = SurvivingReplica(replica.me, term, index, replica.core.configuration, revision)
        runs, note = (saved.logs or {}).get(replica.group), saved.writes.get(replica.group)
        copy = replace(
            copy,
            written_run=runs.written_run if runs else 0,
            starts=saved.starts.get(replica.group, ()),
            last_write=None if state is None else last_write(replica.log, state, note),
        )
        if state is None or self.mark is None:
            return copy
        return replace(copy, intents=(*self._intents(state),), commits=(*self._commits(state),))

    def _intents(self, state: PartitionState) -> Iterator[TransactionPart]:
        for intent in state.intents.transactions_on_keys():
            key = next(iter((*intent.claims.written, *intent.claims.read)), b"")
            primary = self._partition(intent.step.primary)
            yield TransactionPart(
                public_txn_name(intent.step.id), primary, intent.index, _key_if_readable(key)
            )

    def _commits(self, state: PartitionState) -> Iterator[TransactionPart]:
        for name, status in state.txn_statuses.transactions():
            for key, index in zip(status.keys, status.intents, strict=True):  # none for an abort
                partition, shown = self._partition(key), _key_if_readable(key)
                yield TransactionPart(public_txn_name(name), partition, index, shown, status.index)

    def _partition(self, key: bytes) -> PartitionId:
        partitions = 1 if self.meta.map is None else len(self.meta.map.partitions)
        return partition_for(key, partitions)


def _key_if_readable(key: bytes) -> bytes:
    """Returns `key` for a report if the user may read all keys, or else empty bytes to hide it.

    Admin rights do not suffice.
    """
    rights = current_restricted_rights()
    return key if rights is None or rights.reads.has_all_keys else b""
