"""Leadership transfer (dissertation 3.10).

```
          begin                match = last index: TimeoutNow
   NONE ─────────▶ CATCHING UP ───────────────────────────────▶ SENT
    ▲                   │                                         │
    └───────────────────┴─────────── given up ────────────────────┘
```
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from kvstore.cluster.errors import TransferInProgress
from kvstore.cluster.ids import MemberId
from kvstore.cluster.raft.messages import TimeoutNow
from kvstore.cluster.raft.progress import Progress
from kvstore.cluster.raft.state import ReplicaState


class Transfer:
    """Runs the leadership transfers of one leader in one term, one at a time."""

    __slots__ = ("_elapsed", "_is_told", "_progress", "_state", "to", "was_told")

    def __init__(self, state: ReplicaState, progress: Mapping[MemberId, Progress]) -> None:
        self._state = state
        self._progress = progress
        self._elapsed = 0
        self._is_told = False
        self.to: MemberId | None = None
        """The target of the transfer in progress, if any."""
        self.was_told = False
        """Whether TimeoutNow was sent in this term. The message may be delayed indefinitely."""

    def require_none(self) -> None:
        """Raises TransferInProgress if a transfer is in progress."""
        if self.to is not None:
            raise TransferInProgress(f"leadership is being handed to replica {self.to}")

    def begin(self, to: MemberId) -> None:
        """Starts a transfer to `to`, which is told to campaign once it has the whole log.

        Raises ValueError if `to` is not a voter, or TransferInProgress if there is another target.
        """
        if to in (self._state.replica, self.to):
            return
        if to not in self._state.configuration.voters:
            raise ValueError(f"replica {to} is not a voter of this group")
        self.require_none()
        self.to = to
        self._elapsed = 0
        self._is_told = False
        self.advance()

    def advance(self) -> None:
        """Sends TimeoutNow, at most once per transfer, if the target has caught up."""
        to = self.to
        if to is None or self._is_told:
            return
        if self._progress[to].match == self._state.log.last_index:
            self._is_told = True
            self._tell(to)

    def tick(self) -> bool:
        """Advances by one tick. Returns whether the transfer was just abandoned, which happens
        after the minimum election timeout."""
        if self.to is None:
            return False
        self._elapsed += 1
        if self._elapsed < self._state.config.election_ticks_min:
            return False
        self.to = None
        return True

    def appoint_heir(self, is_active: Callable[[MemberId], bool]) -> None:
        """Asks the most up-to-date active voter to campaign immediately, so that the group need not
        wait for an election timeout after this leader steps down (4.2.2)."""
        me = self._state.replica
        peers = sorted(self._state.configuration.voters - {me})
        voters = [peer for peer in peers if is_active(peer)]
        if voters:
            self._tell(max(voters, key=lambda voter: self._progress[voter].match))

    def _tell(self, to: MemberId) -> None:
        state = self._state
        self.was_told = True
        state.send(TimeoutNow(state.replica, to, state.term))
