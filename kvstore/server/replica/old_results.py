"""Drops the detailed results of idle client sessions, through log entries that leaders propose.

A partition keeps a client's last results in case the client retries (storage/state/sessions.py).
Such a result may contain values that were deleted long ago, and a client that has left never
releases it.

So results of 1 KiB or more are dropped after five to ten idle minutes, and smaller ones that may
contain a value after one to two idle hours. A later retry then gets OutcomeUnknown. The sessions
themselves stay, because dropping them would cost every new client a round trip.
"""

import contextlib
from collections.abc import Callable
from typing import Final

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import GroupId, Index
from kvstore.codec.command import OperationKind, encode_command
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.space import Space

IDLE_S: Final = 300.0
"""Large results are dropped once their session has been idle for one to two times this long."""
ERASE_S: Final = 3600.0
"""The same for smaller results with extras. Their clients may be waiting out an outage."""


class IdleResultCleaner(HostPart):
    """Drops the large results of idle client sessions, or detailed results of `any_size`.

    Each partition is checked once in each period, and at most one partition per tick.
    """

    def __init__(
        self, shared: HostContext, propose: Callable[[Replica, bytes], Index], *, any_size: bool
    ) -> None:
        self._any_size = any_size
        self._propose = propose
        self._shared = shared
        self._marked_s = shared.monotonic_s()
        self._marks: dict[GroupId, Index] = {}
        """The applied index that each replica had at the time `_marked_s`."""
        self._due: dict[GroupId, Index] = {}
        """The previously recorded applied index of each partition that has not been checked yet."""

    def tick(self) -> None:
        """Checks one partition for write results that are stored for idle sessions.

        To tell which sessions are idle, this method records each partition's applied index
        once in each period. If a session has not written after that index by the next pass, it
        counts as idle.
        """
        replicas, now_s = self._shared.replicas, self._shared.monotonic_s()
        if now_s - self._marked_s >= (ERASE_S if self._any_size else IDLE_S):
            self._due, self._marked_s = self._marks, now_s
            self._marks = {group: replica.core.applied for group, replica in replicas.items()}
        if self._due and self._shared.space.space is not Space.NONE:
            group, through = self._due.popitem()
            if group in replicas:
                self._drop(replicas[group], through)

    def _drop(self, replica: Replica, through: Index) -> None:
        state = replica.state
        if state is None or not replica.is_leader:
            return
        if not state.sessions.has_results_to_drop(through, any_size=self._any_size):
            return
        kind = OperationKind.DROP_EXTRAS if self._any_size else OperationKind.DROP_RESULTS
        command = encode_command(bytes((kind,)), [b""], [through.to_bytes(8, "little")])
        with contextlib.suppress(ProposalRefused):
            self._propose(replica, command)
