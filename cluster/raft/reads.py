"""ReadIndex (dissertation 6.4): linearizable reads without a log entry.

A read waits until the leader has confirmed that it was still the leader after the read arrived.
All reads that are waiting when a `Ready` is assembled share one *round*: the leader sends a
heartbeat with the round's number to each peer, and the response repeats that number. Round
numbers are never reused within a term, so even a very late response confirms only rounds that
started before it was sent. Responses are matched by round number alone, not by the ids
(contexts) that the host gives to its reads.

A host with many groups confirms leadership without heartbeats: it sends each peer one request
for all its groups (`Raft.begin_read_round`). If that request is lost, the next heartbeat
carries the round's number instead.
"""

from __future__ import annotations

from collections import deque

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import Index
from kvstore.cluster.raft.ready import ReadState


class TooManyReads(ProposalRefused):
    """The number of reads awaiting confirmation has reached its limit."""


class ReadIndexQueue:
    """The pending ReadIndex requests of one leader in one term."""

    __slots__ = ("_count", "_count_max", "_rounds", "confirmed", "round", "waiting")

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._count = 0
        self.waiting: list[int] = []
        """The contexts of the reads that are not yet in a round."""
        self._rounds: deque[tuple[int, Index, list[int]]] = deque()
        """Unconfirmed rounds, as (round, commit index at its start, contexts)."""
        self.confirmed: list[ReadState] = []
        """Confirmed reads that have not been passed to the host yet."""
        self.round = 0
        """The number of the latest round."""

    def __len__(self) -> int:
        """Returns the number of unconfirmed reads."""
        return self._count

    @property
    def open_round(self) -> int:
        """The number of the leadership check (ReadIndex round) that heartbeats should carry.

        It is 0 if all checks are confirmed.
        """
        return self.round if self._rounds else 0

    def is_open(self, number: int) -> bool:
        """Returns whether any round up to `number` is unconfirmed."""
        return bool(self._rounds) and self._rounds[0][0] <= number

    def add(self, context: int) -> None:
        """Queues a read for the next leadership check (ReadIndex round). Raises TooManyReads."""
        if self._count >= self._count_max:
            raise TooManyReads(f"{self._count} reads wait; the limit is {self._count_max}")
        self._count += 1
        self.waiting.append(context)

    def add_confirmed(self, context: int, commit: Index) -> None:
        """Adds a read that is already confirmed, as by a lease, with `commit` as its read index.
        Raises TooManyReads."""
        if len(self.confirmed) >= self._count_max:
            raise TooManyReads(f"{self._count_max} reads wait to be handed out; that is the limit")
        self.confirmed.append(ReadState(context, commit))

    def next_round(self) -> int:
        """Starts a heartbeat round that no read waits for, and returns its number.

        Confirming this round also confirms earlier rounds.
        """
        self.round += 1
        return self.round

    def begin_round(self, commit: Index) -> None:
        """Starts one leadership check (round) for all waiting reads, with `commit` as their read
        index.

        `commit` must cover every acknowledged write.
        """
        self.round += 1
        self._rounds.append((self.round, commit, self.waiting))
        self.waiting = []

    def confirm(self, confirmed: int) -> None:
        """Confirms the reads of every ReadIndex round up to number `confirmed`."""
        rounds = self._rounds
        while rounds and rounds[0][0] <= confirmed:
            _number, index, contexts = rounds.popleft()
            self._count -= len(contexts)
            for context in contexts:
                self.confirmed.append(ReadState(context, index))

    def take(self) -> tuple[ReadState, ...]:
        """Returns and clears the confirmed reads."""
        if not self.confirmed:
            return ()
        states = tuple(self.confirmed)
        self.confirmed.clear()
        return states
