"""ReadIndex (dissertation 6.4): linearizable reads without a log entry.

A read waits until the leader has confirmed that it was still the leader after the read arrived. All
reads that are waiting when a `Ready` is assembled share one *leadership check*: the leader sends a
heartbeat with the check's number to each peer, and the response repeats that number. Responses are
matched by this number alone, not by the ids (contexts) that the host gives to its reads
(docs/internals/protocols.md, invariant R1).

A host with many groups confirms leadership without heartbeats: it sends each peer one request
for all its groups (`Raft.begin_leadership_check`). If that request is lost, the next heartbeat
carries the check's number instead.
"""

from collections import deque

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import Index
from kvstore.cluster.raft.ready import ReadState


class TooManyReads(ProposalRefused):
    """The number of reads awaiting confirmation has reached its limit."""


class ReadIndexQueue:
    """The pending ReadIndex requests of one leader in one term."""

    __slots__ = ("_checks", "_count", "_count_max", "confirmed", "latest_check", "waiting")

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._count = 0
        self.waiting: list[int] = []
        """The contexts of the reads that are not yet in a check."""
        self._checks: deque[tuple[int, Index, list[int]]] = deque()
        """Unconfirmed checks, as (check, commit index at its start, contexts)."""
        self.confirmed: list[ReadState] = []
        """Confirmed reads that have not been passed to the host yet."""
        self.latest_check = 0
        """The number of the latest check."""

    def __len__(self) -> int:
        """Returns the number of unconfirmed reads."""
        return self._count

    @property
    def open_check(self) -> int:
        """The number of the leadership check that heartbeats should carry.

        It is 0 if all checks are confirmed.
        """
        return self.latest_check if self._checks else 0

    def is_open(self, number: int) -> bool:
        """Returns whether any check up to `number` is unconfirmed."""
        return bool(self._checks) and self._checks[0][0] <= number

    def add(self, context: int) -> None:
        """Queues a read for the next leadership check. Raises TooManyReads."""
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

    def next_check(self) -> int:
        """Starts a leadership check that no read waits for, and returns its number.

        Confirming this check also confirms earlier checks.
        """
        self.latest_check += 1
        return self.latest_check

    def begin_check(self, commit: Index) -> None:
        """Starts one leadership check for all waiting reads, with `commit` as their read
        index.

        `commit` must cover every acknowledged write.
        """
        self.latest_check += 1
        self._checks.append((self.latest_check, commit, self.waiting))
        self.waiting = []

    def confirm(self, confirmed: int) -> None:
        """Confirms the reads of every leadership check up to number `confirmed`."""
        checks = self._checks
        while checks and checks[0][0] <= confirmed:
            _number, index, contexts = checks.popleft()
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
