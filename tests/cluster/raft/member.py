"""A replica with its host: what it holds in memory, and what survives a crash."""

from collections import deque
from dataclasses import dataclass, field

from kvstore.cluster.ids import Index, ReplicaId, Term
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.core import Raft
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.cluster.raft.ready import HardState, Ready
from tests.cluster.raft.memory_log import MemoryLogStorage


@dataclass(slots=True)
class Disk:
    """The state of a replica that survives a crash."""

    hard_state: HardState = field(default_factory=HardState)
    synced_hard_state: HardState = field(default_factory=HardState)
    log: MemoryLogStorage = field(default_factory=MemoryLogStorage)
    applied: int = 0

    def write(self, bundle: Ready) -> None:
        """Persists a bundle atomically."""
        if bundle.snapshot is not None:
            self.log.install(bundle.snapshot.index, bundle.snapshot.term)
            self.applied = bundle.snapshot.index
        self.log.append(bundle.entries)
        if bundle.hard_state is not None:
            self.hard_state = bundle.hard_state
            if bundle.must_sync:
                self.synced_hard_state = bundle.hard_state

    @property
    def terms(self) -> list[Term]:
        """The terms of the entries in the log."""
        log = self.log
        return [log.term(Index(i)) for i in range(log.first_index(), log.last_index() + 1)]

    def holds(self, index: int, term: Term) -> bool:
        """Whether the entry is in the log or was compacted."""
        if index < self.log.first_index() - 1:
            return True
        return index <= self.log.last_index() and self.log.term(Index(index)) == term


class Member:
    """One replica of a `Cluster`. `base` is the configuration that it was created with."""

    def __init__(self, replica: ReplicaId, base: Configuration, *, drift_ppm: int = 0) -> None:
        self.replica = replica
        self.base = base
        self.raft: Raft | None = None
        self.disk = Disk()
        self.incarnation = 0
        self.storage = MemoryLogStorage()
        self.pending: deque[Ready] = deque()
        self.last_seen: Entry | None = None
        self.hard_state = HardState()
        self.handed_out = 0
        self.led_term = Term(0)
        self.in_force = base
        self.persist_due = 0
        self.apply_due = 0
        self.paused_until = 0
        self._drift_ppm = drift_ppm
        self._ticks_ppm = 0

    def is_running(self, now: int) -> bool:
        """Whether it is neither down nor paused."""
        return self.raft is not None and self.paused_until <= now

    def ticks_due(self) -> int:
        """How often its host ticks while one true tick passes."""
        ticks, self._ticks_ppm = divmod(self._ticks_ppm + 1_000_000 + self._drift_ppm, 1_000_000)
        return ticks

    def clock_us(self, now: int) -> int:
        """Converts `now`, in milliseconds of true time, to the member's drifting clock."""
        return now * (1_000_000 + self._drift_ppm) // 1000

    def reset_from_disk(self, hard_state: HardState) -> None:
        """Resets the volatile state from the disk, as a restart does."""
        disk = self.disk
        disk.hard_state = disk.synced_hard_state = hard_state
        self.storage = _copied(disk.log)
        self.pending.clear()
        self.last_seen = None
        self.hard_state = hard_state
        self.handed_out = disk.applied
        self.led_term = Term(0)
        self.persist_due = self.apply_due = 0
        self.incarnation += 1

    def take(self, bundle: Ready) -> None:
        """Makes the bundle's snapshot and entries visible in the log, without persisting them."""
        if bundle.snapshot is not None:
            self.storage.install(bundle.snapshot.index, bundle.snapshot.term)
        self.storage.append(bundle.entries)

    def compact(self, through: int) -> None:
        """Drops the beginning of the log, which the persisted state covers, up to `through`."""
        for log in (self.storage, self.disk.log):
            if log.first_index() <= through <= log.last_index():
                log.compact(Index(through))

    def term_before(self, entry: Entry) -> Term:
        """Returns the term of the entry before `entry`, which may not be in the log yet."""
        last = self.last_seen
        if last is not None and last.index == entry.index - 1:
            return last.term
        return self.storage.term(Index(entry.index - 1))

    def record_snapshot(self, bundle: Ready) -> None:
        """Records that the next entries must follow the last entry of the bundle's snapshot."""
        if bundle.snapshot is not None:
            index, term = bundle.snapshot.index, bundle.snapshot.term
            self.last_seen = Entry(index, term, EntryKind.NORMAL, b"")
            self.handed_out = index


def _copied(log: MemoryLogStorage) -> MemoryLogStorage:
    copy = MemoryLogStorage()
    first, last = log.first_index(), log.last_index()
    copy.install(Index(first - 1), log.term(Index(first - 1)))
    if first <= last:
        copy.append(log.entries(first, Index(last + 1), 1 << 60))
    return copy
