"""Runs a node that `kvstore recover` has frozen (taken out of service).

The node reports the state of its Raft logs, waits for the recovery plan, and carries out that
plan.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import ExitStack, closing
from dataclasses import dataclass, replace
from functools import partial
from typing import Any, Final

import structlog

from kvstore.cluster.errors import FROZEN, FROZEN_ADVICE
from kvstore.cluster.ids import META_GROUP, GroupId, ReplicaId, member_of, partition_of
from kvstore.cluster.levels import RELEASE
from kvstore.codec.limits import Limits
from kvstore.errors import CorruptionError, Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2, recovery_pb2
from kvstore.net.wire.map import map_to_wire
from kvstore.net.wire.peer import PeerHandshake
from kvstore.security.requirements import SecurityRequirements
from kvstore.server.control.replica_gc import delete_state
from kvstore.server.node.clocks_file import load_clocks, save_clocks
from kvstore.server.node.datadir.recovery_mark import (
    RecoveryMark,
    is_frozen,
    read_recovery_mark,
    remove_recovery_mark,
)
from kvstore.server.node.dependencies import NodeDependencies, Server
from kvstore.server.node.joining.callers import CallerLog, keep_calling
from kvstore.server.node.local_member import (
    LocalMember,
    find_local_member,
    incarnation_ended_error,
    stored_map,
)
from kvstore.server.node.outdated.files import read_watermarks, write_watermarks
from kvstore.server.node.outdated.written import WrittenRuns
from kvstore.server.node.policies import raft_config
from kvstore.server.node.recovery.copies import CopyReader
from kvstore.server.node.recovery.logged_meta import LoggedMetaState
from kvstore.server.node.recovery.rewrite import RecoveryRewrite
from kvstore.server.node.recovery.service import RecoveryService
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.storage import NodeStorage
from kvstore.server.replica.log.log_store import entries_after
from kvstore.server.replica.replica import Replica
from kvstore.server.service.peer.rejection import rejection_from_peer
from kvstore.server.service.rpc.handlers import ADMIN, KV, PEER, Context, Methods, service_methods
from kvstore.server.storage.apply.applier import apply_batch
from kvstore.server.storage.apply.meta_machine import MetaStateMachine

_FROZEN_MESSAGE: Final = f"{FROZEN}; {FROZEN_ADVICE}"
_CALLS_GRACE_S: Final = 0.5

_log: Final = structlog.get_logger("kvstore.node")


async def finish_recovery(
    settings: NodeSettings, dependencies: NodeDependencies, requirements: SecurityRequirements
) -> None:
    """Completes this node's part in `kvstore recover`: waits for the recovery plan, and rewrites
    the data. Returns at once if no recovery has frozen the node.

    Raises the errors of `Node.start`.
    """
    path = str(settings.data_dir)
    if not is_frozen(dependencies.files, path):
        return
    server = dependencies.bind(settings.listen)
    try:
        frozen = _FrozenNode(settings, dependencies, requirements, server)
        await frozen.with_storage(frozen.wait_for_plan)
        await frozen.with_storage(frozen.carry_out_plan)
    finally:
        await server.stop(None)


@dataclass(slots=True)
class _FrozenNode:
    """A node's two steps in a disaster recovery: report its logs, then rewrite its data.

    Each step reopens the data, and can be repeated.
    """

    settings: NodeSettings
    dependencies: NodeDependencies
    requirements: SecurityRequirements
    server: Server

    async def with_storage(
        self, step: Callable[[NodeStorage, RecoveryMark], Awaitable[None]]
    ) -> None:
        """Opens the data directory, and calls `step` with it and the content of the RECOVERY file.

        Skips the step if the data are damaged: such data are replaced, not recovered.
        """
        files = self.dependencies.files
        with ExitStack() as cleanup:
            storage = NodeStorage(self.settings, self.dependencies, cleanup)
            directory = storage.directory
            if directory.damage is None:
                try:
                    await step(storage, read_recovery_mark(files, directory.path))
                except CorruptionError as problem:
                    directory.mark_damaged(str(problem))
                    raise
            elif is_frozen(files, directory.path):
                remove_recovery_mark(files, directory.path)

    async def wait_for_plan(self, storage: NodeStorage, mark: RecoveryMark) -> None:
        """Applies all logs durably, and serves the Recovery service until a plan is recorded."""
        if mark.plan:
            return
        settings, dependencies = self.settings, self.dependencies
        storage.open(raft_config(settings), must_exist=True)
        local_member = find_local_member(settings, storage.directory, stored_map(storage))
        meta = MetaStateMachine(storage.engine)
        files, log_folder = dependencies.files, storage.directory.log_folder
        saved = read_watermarks(files, log_folder)
        written = WrittenRuns(saved, storage.replica_factory.replayed)
        replicas = _apply_logs(storage, local_member, meta, written)
        # After the flush, a restart would not apply these writes again.
        starts = written.starts.by_group
        saved = replace(saved, logs=written.by_group, starts=starts, writes=written.writes)
        write_watermarks(files, log_folder, saved)
        storage.engine.flush()
        planned = asyncio.Event()

        def on_mark(new: RecoveryMark) -> None:
            recovery.mark = new
            if new.plan:
                planned.set()

        address, logged = (
            settings.advertised_address,
            LoggedMetaState(meta, replicas[META_GROUP].log),
        )
        callers = CallerLog(
            lambda: _FROZEN_MESSAGE,
            requires_certificate=self.requirements.tls == "required",
            cluster_id=storage.directory.cluster_id,
        )
        recovery = RecoveryService(
            storage.directory,
            dependencies,
            address,
            logged,
            replicas,
            on_mark,
            peers=lambda: callers.calls.addresses,
            age_s=lambda _group: None,
            mark=mark,
        )
        _log.warning(_FROZEN_MESSAGE)
        with closing(recovery.frozen_copies()) as copies:
            await self.server.start(callers.recording(self._methods(recovery, copies)))
            await self._call_peers_until(planned, recovery, local_member)
            await self.server.stop(_CALLS_GRACE_S)

    async def _call_peers_until(
        self, planned: asyncio.Event, recovery: RecoveryService, local_member: LocalMember
    ) -> None:
        """Waits for the plan, and meanwhile keeps emptied nodes from founding another cluster.

        Raises IncarnationEnded if the cluster has gone on without this node, so no plan will come.
        """
        directory, cluster_map = recovery.directory, recovery.meta.map
        me, own = local_member.me, self.settings.advertised_address
        handshake = PeerHandshake(
            directory.cluster_id or "",
            directory.incarnation,
            0,
            own,
            recovery_index=cluster_map.recovery_index if cluster_map else 0,
        )
        others = [at for replica, at in local_member.addresses.items() if replica != me]
        refusals: list[str] = []

        def on_removed(reason: str) -> None:
            refusals.append(reason)
            planned.set()

        calls = asyncio.create_task(
            keep_calling(me, handshake, others, self.dependencies, on_removed)
        )
        try:
            await planned.wait()
        finally:
            calls.cancel()
        if not (recovery.mark and recovery.mark.plan):
            rejection = rejection_from_peer(refusals[0])
            raise incarnation_ended_error(rejection, directory, self.settings.data_dir)

    async def carry_out_plan(self, storage: NodeStorage, mark: RecoveryMark) -> None:
        """Rewrites the state of each group according to the recovery plan in `mark`.

        It also replaces the commit log with a new one. All old entries are already applied.
        """
        files, directory = self.dependencies.files, storage.directory
        rewrite = RecoveryRewrite.from_plan(recovery_pb2.ThawRequest.FromString(mark.plan))
        me = ReplicaId(directory.replica_id or 0)
        if not files.exists(directory.engine_folder):
            # Rewriting an empty engine would give a replica without keys, but with the newest log.
            raise CorruptionError(f"{directory.engine_folder} is gone")
        clocks = load_clocks(files, directory.log_folder)  # so that TTLs count the downtime
        if files.exists(directory.log_folder):
            files.remove_folder(directory.log_folder)
            files.sync_folder(directory.path)
        storage.open(raft_config(self.settings), must_exist=False)
        save_clocks(files, directory.log_folder, clocks)
        rewrite.write_states(storage.engine, me)
        storage.log.append(list(rewrite.log_records(me)))
        remove_recovery_mark(files, directory.path)
        nodes = [node.node_id for node in rewrite.map.nodes]
        _log.warning("the cluster is recovered", nodes=nodes, index=rewrite.map.recovery_index)

    def _methods(self, recovery: RecoveryService, copies: CopyReader) -> list[Methods]:
        """Returns the handlers of all services, with their permission checks."""
        is_on = self.requirements.auth == "on"
        interceptor = recovery.interceptor(self.dependencies.clock.monotonic_s, is_on=is_on)
        calls = _FrozenService(recovery, self.requirements, self.dependencies.level)
        return [
            {
                path: replace(handler, node_id=self.settings.node_id)
                for path, handler in interceptor.wrap_methods(methods).items()
            }
            for methods in (
                recovery.handler(copies),
                *(service_methods(each, calls) for each in (ADMIN, KV, PEER)),
            )
        ]


@dataclass(slots=True)
class _FrozenService:
    """The RPC handlers of a node that `kvstore recover` has frozen. They serve the cluster map and
    the node's status, and refuse all other calls.
    """

    recovery: RecoveryService
    requirements: SecurityRequirements
    level: int

    def __getattr__(self, _method: str) -> Callable[[Any, Context], Awaitable[None]]:
        return self._refuse

    async def _refuse(self, _request: object, _context: Context) -> None:
        raise Unavailable(_FROZEN_MESSAGE)

    async def get_map(self, _request: object, _context: Context) -> admin_pb2.GetMapResponse:
        """Returns the cluster map from before the recovery."""
        cluster_map = self.recovery.meta.map
        if cluster_map is None:
            raise Unavailable(_FROZEN_MESSAGE)
        limits = Limits(cluster_map.settings.value_bytes_max, cluster_map.settings.key_bytes_max)
        return admin_pb2.GetMapResponse(map=map_to_wire(cluster_map, limits, {}))

    async def status(self, _request: object, _context: Context) -> admin_pb2.StatusResponse:
        """Returns the node's identity, and a warning that the node is frozen."""
        directory, cluster_map = self.recovery.directory, self.recovery.meta.map
        return admin_pb2.StatusResponse(
            node_id=directory.node_id,
            replica_id=directory.replica_id,
            cluster_id=directory.cluster_id,
            version=RELEASE,
            level=self.level,
            cluster_level=cluster_map.level if cluster_map else 0,
            tls=self.requirements.tls,
            auth=self.requirements.auth,
            warnings=[_FROZEN_MESSAGE],
        )


def _apply_logs(
    storage: NodeStorage, local_member: LocalMember, meta: MetaStateMachine, written: WrittenRuns
) -> dict[GroupId, Replica]:
    """Opens all replicas, applies their whole logs, and returns the replicas.

    Entries that are not known to be committed are applied too, because they may have been
    acknowledged to a client.
    """
    factory, engine = storage.replica_factory, storage.engine
    apply = written.watching(partial(apply_batch, engine))
    voters = local_member.initial_voters(local_member.founders)
    replicas = {META_GROUP: factory.create(META_GROUP, member_of(local_member.me, 0), voters)}
    for entries in entries_after(replicas[META_GROUP].log, meta.applied_index):
        meta.apply(entries)
    for group in factory.replayed.groups:
        last = factory.replayed.member_epoch(group, local_member.me)
        if last is None or last.has_left:
            delete_state(engine, group)  # its deletion may have been interrupted
            continue
        founders = () if meta.map is None else meta.map.partitions[partition_of(group)].founders
        replica = factory.create(
            group, last.member, local_member.initial_voters(founders, last.member)
        )
        replicas[group] = replica
        for entries in entries_after(replica.log, replica.core.applied):
            if replica.state is not None:
                apply([(replica.state, entries)])
    return replicas
