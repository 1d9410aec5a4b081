"""Takes a node with outdated data out of its groups, and decides what becomes of the node.

The node neither sends nor accepts Raft messages, also after a restart. It keeps running, and leaves
its data alone, because all volumes may have been rolled back, and `kvstore recover` then needs it.
Once a second, the node looks at the cluster:

| the node finds that | it then |
| --- | --- |
| the cluster has replaced or removed it | exits, as any such node does |
| another process runs as this node | exits |
| it has no cluster map | exits |
| one of its groups has no leader | waits |
| the cluster knows it at another address | exits |
| the cluster reaches this process | sets its data aside, and rebuilds them |

A node is *left behind* if the cluster has gone on with outdated copies. It leaves its groups too,
but only waits for the recovery, because it may have the only copy of a write. After a restart, it
judges its peers anew.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import suppress
from typing import Final

import structlog

from kvstore.client.admin.status_fetch import leaders_in
from kvstore.client.transport.channel import STATUS, try_call_nodes
from kvstore.cluster.errors import LEFT_BEHIND, OUTDATED_COPY, CommittedEntriesDiffer
from kvstore.cluster.partition.map import ClusterMap, InvalidMap, NodeInfo
from kvstore.errors import ConfigurationError, CorruptionError
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.wire.map import map_from_wire
from kvstore.server.node.datadir.data_directory import DataDirectory
from kvstore.server.node.dependencies import NodeDependencies
from kvstore.server.node.joining.arrival import newest_map
from kvstore.server.node.outdated.files import (
    read_outdated,
    take_left_behind,
    write_left_behind,
    write_outdated,
)
from kvstore.server.node.peers import Peers
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.replica.host import Host
from kvstore.server.service.admin.rejoin import why_groups_need
from kvstore.server.service.peer.handshake import reject_removed
from kvstore.server.service.peer.rejection import HandshakeRejection

_INTERVAL_MS: Final = 1000
_ADVICE: Final = (
    "Start any node that is down: once the others serve without the copy, it rebuilds its data or"
    " exits. If most or all volumes were rolled back, or the others are lost, run `kvstore recover"
    " --rolled-back`"
)

_log: Final = structlog.get_logger("kvstore.node")


class OutdatedGuard:
    """Keeps the node out of its groups from the moment when its data are known to be outdated."""

    def __init__(
        self,
        host: Host,
        peers: Peers,
        directory: DataDirectory,
        settings: NodeSettings,
        dependencies: NodeDependencies,
        uptime_s: Callable[[], float],
        on_removed: Callable[[HandshakeRejection], None],
    ) -> None:
        """Call this before any link to a peer opens. `on_removed` is called if the cluster
        has replaced or removed the node."""
        self._host = host
        self._peers = peers
        self._directory = directory
        self._settings = settings
        self._dependencies = dependencies
        self._uptime_s = uptime_s
        self._on_removed = on_removed
        self._interval_ticks = max(1, _INTERVAL_MS // settings.tick_ms)
        self._task: asyncio.Task[None] | None = None
        self._reason = read_outdated(dependencies.files, directory.log_folder)
        self._is_marked = bool(self._reason)
        self.refusal = ""
        """Why this node refuses peers and calls on keys; empty while it takes part."""
        if self._reason:
            self._leave_groups()
        elif reason := take_left_behind(dependencies.files, directory.log_folder):
            self.on_left_behind(reason)

    @property
    def is_outdated(self) -> bool:
        """Whether the node's own data are known to be outdated."""
        return bool(self._reason)

    def on_outdated(self, reason: str) -> None:
        """Takes the node out of its groups for good. `reason` names the evidence."""
        if not self.refusal:
            self._reason = reason
            self._leave_groups()
            self._mark()

    def on_left_behind(self, reason: str) -> None:
        """Takes the node out of its groups, because it may have writes that the cluster has lost
        in a rollback. `reason` names the evidence."""
        if self.refusal:
            return
        self.refusal = (
            f"node {self._settings.node_id} {LEFT_BEHIND} ({reason}), and takes no part. Keep it"
            " running, start all other nodes, and run `kvstore recover --rolled-back`"
        )
        self._peers.disconnect(self.refusal)
        _log.critical("the cluster has gone on without this node's data", reason=self.refusal)
        with suppress(OSError):
            write_left_behind(self._dependencies.files, self._directory.log_folder)

    def on_entries_differ(self, problem: CommittedEntriesDiffer) -> None:
        """Has the node's next run left behind, because `problem` has ended this one."""
        reason = f"a leader {OUTDATED_COPY}: {problem}"
        write_left_behind(self._dependencies.files, self._directory.log_folder, reason)

    def warnings(self) -> list[str]:
        """Returns the warnings for the status: of this node, and of outdated copies that run
        instead of a peer."""
        if self.refusal:
            return [self.refusal]
        self._forget_harmless_copies()
        refused = self._peers.watermarks.refused.values()
        return [f"{reason}, and is refused. {_ADVICE}" for reason in refused]

    def tick(self) -> None:
        """Starts a look at the cluster if one is due. Call this after the host's tick."""
        self._forget_harmless_copies()
        own = self._host.meta.map
        if not self._reason or self._host.ticks % self._interval_ticks:
            return
        self._mark()
        if own is None:
            self._exit("that copy is from before the cluster was created")
        elif self._task is None or self._task.done():
            self._task = asyncio.create_task(self._look_at_cluster(own))

    def close(self) -> None:
        """Cancels the look at the cluster that is in progress."""
        if self._task is not None:
            self._task.cancel()

    def _forget_harmless_copies(self) -> None:
        """Forgets the copies of peers that are running, because such a copy exits by itself."""
        refused = self._peers.watermarks.refused
        for peer in [each for each in refused if self._host.contacts.is_alive(each)]:
            del refused[peer]

    def _leave_groups(self) -> None:
        # Peers log this refusal too, so it names the node.
        finding = f"node {self._settings.node_id} {OUTDATED_COPY}"
        self.refusal = f"{finding} ({self._reason}), and takes no part. {_ADVICE}"
        self._peers.disconnect(self.refusal)
        _log.critical("the node's data are outdated", reason=self.refusal)

    def _mark(self) -> None:
        """Keeps the node out of its groups after a restart too. If the disk is full, a later tick
        tries again."""
        if not self._is_marked:
            with suppress(OSError):
                write_outdated(self._dependencies.files, self._directory.log_folder, self._reason)
                self._is_marked = True

    async def _look_at_cluster(self, own: ClusterMap) -> None:
        newest = await self._fetch_newest_map(own)
        if newest is None:
            return
        node = newest.replica(self._peers.me)
        if node is not None:
            await self._give_way(newest, node)
        elif newest.has_replaced(self._peers.me):
            self._on_removed(reject_removed(newest, self._peers.me))

    async def _fetch_newest_map(self, own: ClusterMap) -> ClusterMap | None:
        """Returns the newest map that a peer has, unless that map has missed a recovery."""
        peers = *self._peers.candidate_addresses(), *self._peers.refused_callers.values()
        known = dict.fromkeys((*peers, *self._settings.other_addresses))
        message = await newest_map(known, self._dependencies.open_channel, own.cluster_id)
        if message is None or message.recovery_index < own.recovery_index:
            return None
        try:
            return map_from_wire(message)
        except InvalidMap:
            return None

    async def _give_way(self, newest: ClusterMap, node: NodeInfo) -> None:
        """Stops the node if the cluster, whose `newest` map lists it as `node`, can do without."""
        addresses, request = [each.address for each in newest.nodes], admin_pb2.StatusRequest()
        earliest_s = self._uptime_s()
        responses = await try_call_nodes(
            self._dependencies.open_channel, addresses, STATUS, request
        )
        statuses = [each for each in responses if each and each.cluster_id == newest.cluster_id]
        holder = next((each for each in statuses if each.replica_id == node.replica), None)
        if holder is not None and not self._is_own(holder, earliest_s):
            self._exit(f"node {node.node_id} is already running at {node.address}")
            return
        others = [each for each in statuses if each is not holder]
        if why_groups_need(newest, node.replica, leaders_in(others)):
            return
        is_own_address = node.address == self._settings.advertised_address
        # Behind NAT, only the calls of other nodes may show that the address leads here.
        if holder is not None or (is_own_address and self._peers.refused_callers):
            self._rebuild([each.address for each in newest.nodes if each is not node])
        elif not is_own_address:
            self._exit(f"the cluster knows node {node.node_id} at {node.address}")

    def _rebuild(self, peers: list[str]) -> None:
        """Has the node treat its data as damaged, and ask `peers` for a new replica id."""
        with self._host.guard:
            self._directory.record_cluster(self._directory.level, peers)
        self._host.fail(CorruptionError(f"this node {OUTDATED_COPY}: {self._reason}"))

    def _is_own(self, status: admin_pb2.StatusResponse, earliest_s: float) -> bool:
        """Returns whether `status` is this process's. Machines that boot together have similar
        uptimes, but only an outdated copy reports the refusal."""
        is_as_old = earliest_s <= status.uptime_s <= self._uptime_s()
        # The whole refusal is compared, because another outdated copy may have other evidence.
        return is_as_old and self.refusal in status.warnings

    def _exit(self, finding: str) -> None:
        self._host.fail(
            ConfigurationError(
                f"this node {OUTDATED_COPY} in {self._settings.data_dir}, and {finding}. If this"
                " machine is retired, disable its service. If all volumes were rolled back,"
                f" run `kvstore recover --rolled-back --lost {self._settings.node_id}` with every"
                " node that has exited, and then add those nodes again on empty directories. If"
                " only this node's newer data are lost, move these away, and start the node with"
                " --rejoin"
            )
        )
