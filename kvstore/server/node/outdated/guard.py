"""Takes a node with outdated data out of its groups.

The node neither sends nor accepts Raft messages, also after a restart. It keeps running, and leaves
its data alone, until `cluster/serving.py` decides what becomes of it.

A node is *left behind* if the cluster has gone on with outdated copies. It leaves its groups too,
but only waits for the recovery, because it may have the only copy of a write. After a restart, it
judges its peers anew.
"""

from contextlib import suppress
from typing import Final

import structlog

from kvstore.cluster.errors import LEFT_BEHIND, OUTDATED_COPY, CommittedEntriesDiffer
from kvstore.errors import CorruptionError
from kvstore.server.node.datadir.data_directory import DataDirectory
from kvstore.server.node.outdated.files import (
    read_outdated,
    take_left_behind,
    write_left_behind,
    write_outdated,
)
from kvstore.server.node.peers import Peers
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.replica.host import Host
from kvstore.system.environment import FileSystem

_MARK_RETRY_MS: Final = 1000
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
        files: FileSystem,
    ) -> None:
        """Call this before any link to a peer opens."""
        self._host = host
        self._peers = peers
        self._directory = directory
        self._settings = settings
        self._files = files
        self._retry_ticks = max(1, _MARK_RETRY_MS // settings.tick_ms)
        self._reason = read_outdated(files, directory.log_folder)
        self._is_marked = bool(self._reason)
        self.refusal = ""
        """Why this node refuses peers and calls on keys; empty while it takes part."""
        if self._reason:
            self._leave_groups()
        elif reason := take_left_behind(files, directory.log_folder):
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
            write_left_behind(self._files, self._directory.log_folder)

    def on_entries_differ(self, problem: CommittedEntriesDiffer) -> None:
        """Has the node's next run left behind, because `problem` has ended this one."""
        reason = f"a leader {OUTDATED_COPY}: {problem}"
        write_left_behind(self._files, self._directory.log_folder, reason)

    def warnings(self) -> list[str]:
        """Returns the warnings for the status: of this node, and of outdated copies that run
        instead of a peer."""
        if self.refusal:
            return [self.refusal]
        self._forget_harmless_copies()
        refused = self._peers.watermarks.refused.values()
        return [f"{reason}, and is refused. {_ADVICE}" for reason in refused]

    def tick(self) -> None:
        """Retries a failed write of the mark. Call this after the host's tick."""
        self._forget_harmless_copies()
        if self._reason and self._host.ticks % self._retry_ticks == 0:
            self._mark()

    def rebuild(self, peers: list[str]) -> None:
        """Has the node treat its data as damaged, and ask `peers` for a new replica id."""
        with self._host.guard:
            self._directory.record_cluster(self._directory.level, peers)
        self._host.fail(CorruptionError(f"this node {OUTDATED_COPY}: {self._reason}"))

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
                write_outdated(self._files, self._directory.log_folder, self._reason)
                self._is_marked = True
