"""Runs a frozen node: it reports its logs, waits for a plan, and carries the plan out."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import ExitStack
from dataclasses import dataclass, replace
from importlib.metadata import version
from typing import Any, Final

import structlog

from kvstore.cluster.ids import META_GROUP, GroupId, ReplicaId, member_of, partition_of
from kvstore.codec.limits import Limits
from kvstore.control.replica_gc import delete_state
from kvstore.errors import CorruptionError, Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2, recovery_pb2
from kvstore.net.wire.map import map_to_wire
from kvstore.node.datadir.recovery_mark import RecoveryMark, is_frozen, read_mark, remove_mark
from kvstore.node.local_member import LocalMember, find_local_member
from kvstore.node.policies import raft_config
from kvstore.node.recovery.logged_meta import LoggedMeta, entries_after
from kvstore.node.recovery.rewrite import Rewrite
from kvstore.node.recovery.service import RecoveryService
from kvstore.node.seams import Seams, Server
from kvstore.node.settings.settings import NodeSettings
from kvstore.node.storage import Storage
from kvstore.replica.replica import Replica
from kvstore.security.requirements import Requirements
from kvstore.service.rpc.handlers import ADMIN, KV, PEER, Context, Methods, service
from kvstore.storage.apply.applier import apply_round
from kvstore.storage.apply.meta_machine import MetaMachine

_FROZEN: Final = (
    "this node is frozen until `kvstore recover` has finished; if the command was interrupted,"
    " run it again"
)
_CALLS_GRACE_S: Final = 0.5

_log: Final = structlog.get_logger("kvstore.node")


async def finish_recovery(settings: NodeSettings, seams: Seams, required: Requirements) -> None:
    """Completes this node's part in `kvstore recover`: waits for the recovery plan, and rewrites
    the data. Returns at once if no recovery has frozen the node.

    Raises the errors of `Node.start`.
    """
    path = str(settings.data_dir)
    if not is_frozen(seams.files, path):
        return
    server = seams.bind(settings.listen)
    try:
        frozen = _FrozenNode(settings, seams, required, server)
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
    seams: Seams
    required: Requirements
    server: Server

    async def with_storage(self, step: Callable[[Storage, RecoveryMark], Awaitable[None]]) -> None:
        """Opens the data directory, and calls `step` with it and the content of the RECOVERY file.

        Skips the step if the data are damaged: such data are replaced, not recovered.
        """
        files = self.seams.files
        with ExitStack() as cleanup:
            storage = Storage(self.settings, self.seams, cleanup)
            directory = storage.directory
            if directory.damage is None:
                try:
                    await step(storage, read_mark(files, directory.path))
                except CorruptionError as problem:
                    directory.mark_damaged(str(problem))
                    raise
            elif is_frozen(files, directory.path):
                remove_mark(files, directory.path)

    async def wait_for_plan(self, storage: Storage, mark: RecoveryMark) -> None:
        """Applies all logs durably, and serves the Recovery service until a plan is recorded."""
        if mark.plan:
            return
        settings, seams = self.settings, self.seams
        local_member = await find_local_member(settings, storage.directory, seams)
        storage.open(raft_config(settings), must_exist=True)
        meta = MetaMachine(storage.engine)
        replicas = _apply_logs(storage, local_member, meta)
        storage.engine.flush()
        planned = asyncio.Event()

        def on_mark(new: RecoveryMark) -> None:
            recovery.mark = new
            if new.plan:
                planned.set()

        address, logged = settings.advertised_address, LoggedMeta(meta, replicas[META_GROUP].log)
        recovery = RecoveryService(
            storage.directory, seams.files, address, logged, replicas, on_mark, mark
        )
        _log.warning(_FROZEN)
        await self.server.start(self._methods(recovery))
        await planned.wait()
        await self.server.stop(_CALLS_GRACE_S)

    async def carry_out_plan(self, storage: Storage, mark: RecoveryMark) -> None:
        """Rewrites the state of each group, and replaces the commit log, whose entries are all
        applied."""
        files, directory = self.seams.files, storage.directory
        rewrite = Rewrite.of(recovery_pb2.ThawRequest.FromString(mark.plan))
        me = ReplicaId(directory.replica_id or 0)
        if files.exists(directory.log_folder):
            files.remove_folder(directory.log_folder)
            files.sync_folder(directory.path)
        storage.open(raft_config(self.settings), must_exist=False)
        rewrite.write_states(storage.engine, me)
        storage.log.append(list(rewrite.log_records(me)))
        remove_mark(files, directory.path)
        nodes = [node.node_id for node in rewrite.map.nodes]
        _log.warning("the cluster is recovered", nodes=nodes, index=rewrite.map.recovery_index)

    def _methods(self, recovery: RecoveryService) -> list[Methods]:
        """Returns the handlers of all services, with their permission checks."""
        is_on = self.required.auth == "on"
        interceptor = recovery.interceptor(self.seams.clock.monotonic_s, is_on=is_on)
        calls = _FrozenCalls(recovery, self.required, self.seams.level)
        return [
            {
                path: replace(handler, node_id=self.settings.node_id)
                for path, handler in interceptor.guarded(methods).items()
            }
            for methods in (
                recovery.handler(),
                *(service(each, calls) for each in (ADMIN, KV, PEER)),
            )
        ]


@dataclass(slots=True)
class _FrozenCalls:
    """The RPC handlers of a node that `kvstore recover` has frozen. They serve the cluster map and
    the node's status, and refuse all other calls.
    """

    recovery: RecoveryService
    required: Requirements
    level: int

    def __getattr__(self, _method: str) -> Callable[[Any, Context], Awaitable[None]]:
        return self._refuse

    async def _refuse(self, _request: object, _context: Context) -> None:
        raise Unavailable(_FROZEN)

    async def get_map(self, _request: object, _context: Context) -> admin_pb2.GetMapResponse:
        """Returns the cluster map from before the recovery."""
        cluster_map = self.recovery.meta.map
        if cluster_map is None:
            raise Unavailable(_FROZEN)
        limits = Limits(cluster_map.settings.value_bytes_max, cluster_map.settings.key_bytes_max)
        return admin_pb2.GetMapResponse(map=map_to_wire(cluster_map, limits, {}))

    async def status(self, _request: object, _context: Context) -> admin_pb2.StatusResponse:
        """Returns the node's identity, and a warning that the node is frozen."""
        directory, cluster_map = self.recovery.directory, self.recovery.meta.map
        return admin_pb2.StatusResponse(
            node_id=directory.node_id,
            replica_id=directory.replica_id,
            cluster_id=directory.cluster_id,
            version=version("kvstore"),
            level=self.level,
            cluster_level=cluster_map.level if cluster_map else 0,
            tls=self.required.tls,
            auth=self.required.auth,
            warnings=[_FROZEN],
        )


def _apply_logs(storage: Storage, own: LocalMember, meta: MetaMachine) -> dict[GroupId, Replica]:
    """Opens all replicas, applies their whole logs, and returns them. Even an entry that is not
    known to be committed may have been acknowledged to a client.
    """
    maker, engine = storage.maker, storage.engine
    voters = own.begins_with(own.founders)
    replicas = {META_GROUP: maker.make(META_GROUP, member_of(own.me, 0), voters)}
    for entries in entries_after(replicas[META_GROUP].log, meta.applied_index):
        meta.apply(entries)
    for group in maker.recovered.groups:
        last = maker.recovered.member_epoch(group, own.me)
        if last is None or last.has_left:
            delete_state(engine, group)  # its deletion may have been interrupted
            continue
        founders = () if meta.map is None else meta.map.partitions[partition_of(group)].founders
        replica = maker.make(group, last.member, own.begins_with(founders, last.member))
        replicas[group] = replica
        for entries in entries_after(replica.log, replica.core.applied):
            if replica.state is not None:
                apply_round(engine, [(replica.state, entries)])
    return replicas
