"""Leaders drop the large results that clients have left behind, by entries of the log.

A partition keeps a client's last results in case the client asks again (storage/state/sessions.py).
Such a result may hold values that were deleted long ago. A client that has crashed never releases
it.
"""

from __future__ import annotations

import contextlib
from typing import Final

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import GroupId, Index
from kvstore.cluster.levels import VERSIONED_RULES
from kvstore.codec.command import OperationKind, encode_command, with_rules
from kvstore.replica.context import Shared
from kvstore.replica.replica import Replica

IDLE_S: Final = 300.0
"""Large results go when their session has been idle for between one and two times as long."""


class OldResults:
    """Looks at every partition once in IDLE_S, and at one partition in a tick."""

    def __init__(self, shared: Shared) -> None:
        self._shared = shared
        self._marked_s = shared.monotonic_s()
        self._marks: dict[GroupId, Index] = {}
        """How far each replica had applied its log at `_marked_s`."""
        self._due: dict[GroupId, Index] = {}
        """The marks before those, of the partitions that have not had their turn yet."""

    def tick(self, *, may_propose: bool) -> None:
        """Time passes."""
        replicas, now_s = self._shared.replicas, self._shared.monotonic_s()
        if now_s - self._marked_s >= IDLE_S:
            self._due, self._marked_s = self._marks, now_s
            self._marks = {group: replica.core.applied for group, replica in replicas.items()}
        if self._due and may_propose:
            group, through = self._due.popitem()
            if group in replicas:
                self._drop(replicas[group], through)

    def _drop(self, replica: Replica, through: Index) -> None:
        shared, state, cluster_map = self._shared, replica.state, self._shared.stores.meta.map
        if (
            state is None
            or cluster_map is None
            or cluster_map.level < VERSIONED_RULES
            or not replica.is_leader
            or not state.sessions.has_large_results(through)
        ):
            return
        kinds = bytes((OperationKind.DROP_RESULTS,))
        command = encode_command(kinds, [b""], [through.to_bytes(8, "little")])
        with contextlib.suppress(ProposalRefused):
            replica.core.propose(with_rules(command))
            shared.scheduler.touch(replica)
