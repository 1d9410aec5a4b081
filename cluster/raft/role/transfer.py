"""Leadership transfer (dissertation 3.10).

```
          begin                match = last index: TimeoutNow
   NONE ─────────▶ CATCHING UP ───────────────────────────────▶ SENT
    ▲                   │                                         │
    └───────────────────┴─────────── given up ────────────────────┘
```
"""

from collections.abc import Callable, Mapping

from kvstore.cluster.errors import TransferInProgress
from kvstore.cluster.ids import MemberId
from kvstore.cluster.raft.messages import TimeoutNow
from kvstore.cluster.raft.progress import Progress
from kvstore.cluster.raft.state import ReplicaState


class LeaderTransfer:
    """Runs the leadership transfers of one leader in one term, one at a time."""

    __slots__ = (
        "_elapsed",
        "_is_target_notified",
        "_progress",
        "_state",
        "has_sent_timeout_now",
        "to",
    )

    def __init__(self, state: ReplicaState, progress: Mapping[MemberId, Progress]) -> None:
        self._state = state
        self._progress = progress
        self._elapsed = 0
        self._is_target_notified = False
        self.to: MemberId | None = None
        """The target of the transfer in progress, if any."""
        self.has_sent_timeout_now = False
        """Whether TimeoutNow was sent in this term. The message may be delayed indefinitely."""

    def check_not_running(self) -> None:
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
        self.check_not_running()
        self.to = to
        self._elapsed = 0
        self._is_target_notified = False
        self.advance()

    def advance(self) -> None:
        """Sends TimeoutNow, at most once per transfer, if the target has caught up."""
        to = self.to
        if to is None or self._is_target_notified:
            return
        if self._progress[to].match == self._state.log.last_index:
            self._is_target_notified = True
            self._send_timeout_now(to)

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

    def appoint_successor(self, is_active: Callable[[MemberId], bool]) -> None:
        """Asks the most up-to-date active voter to campaign immediately, so that the group need not
        wait for an election timeout after this leader steps down (4.2.2)."""
        me = self._state.replica
        peers = sorted(self._state.configuration.voters - {me})
        voters = [peer for peer in peers if is_active(peer)]
        if voters:
            self._send_timeout_now(max(voters, key=lambda voter: self._progress[voter].match))

    def _send_timeout_now(self, to: MemberId) -> None:
        state = self._state
        self.has_sent_timeout_now = True
        state.send(TimeoutNow(state.replica, to, state.term))
