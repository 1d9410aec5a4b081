"""Measures how long a partition's clock has stood still, so that a new leader can skip that time.

When a time enters its log, a replica notes how far its node's boot clock is ahead of that time. The
boot clock less this *offset* is the replica's *estimate* of the partition's clock. The boot clock
counts suspensions, and nobody can set it.

Only the wall clock outlasts a reboot, so the saved offsets refer to that. A node thus compares its
wall clock only with itself, and the nodes' clocks need not agree.

Offsets are constant while a leader serves and nobody sets the wall clock, so they are saved only if
they have moved. They reach the disk before the entries that have moved them.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple

from kvstore.cluster.ids import GroupId, Term
from kvstore.cluster.raft.messages import Entry, EntryKind, VoteResponse
from kvstore.codec.command import clock_of, is_timed, kinds_of
from kvstore.server.replica.part import HostPart
from kvstore.system.environment import Worker

GRACE_MS: Final = 60_000
"""The part of each downtime that is not skipped, so that a failover shortens no TTL."""
_UNSAVED_MS_MAX: Final = 10_000
"""How far an offset may move before it is saved again. The grace covers this error."""
_STEP_MS_MIN: Final = 1000
"""How far the wall clock must move against the boot clock before the saved offsets are checked."""


class ClockReading(NamedTuple):
    """What a replica knows about its partition's clock."""

    offset_ms: int
    """A clock of the node less the partition's clock. In a ClockStore, that is the wall clock."""
    resumed_ms: int
    """A time on the partition's clock since which the clock has skipped nothing."""


Readings = dict[GroupId, ClockReading]


@dataclass(frozen=True, slots=True)
class ClockStore:
    """A node's clocks, and the readings that outlast its process."""

    wall_ms: Callable[[], int] = lambda: 0
    saved: Readings = field(default_factory=dict)
    save: Callable[[Readings], bool] = lambda _readings: True
    """Replaces the saved readings, and returns whether that has succeeded. Blocks."""
    boot_us: Callable[[], int] = lambda: 0


def is_skip(entries: Sequence[Entry], position: int) -> bool:
    """Returns whether the entry at `position` only sets the clock, and follows the empty entry
    with which a leader begins its term."""
    data = entries[position].data
    return position > 0 and not entries[position - 1].data and is_timed(data) and not kinds_of(data)


class Downtimes(HostPart):
    """Estimates what the clocks of this node's partitions would show if they had never stopped."""

    def __init__(
        self, store: ClockStore, log_worker: Worker, fail: Callable[[BaseException], None]
    ) -> None:
        self._store = store
        self._log_worker = log_worker
        self._fail = fail
        self._lead_ms = self._wall_lead_ms()
        """The wall clock less the boot clock, when the saved offsets were last checked."""
        self._readings = {
            group: ClockReading(each.offset_ms - self._lead_ms, each.resumed_ms)
            for group, each in store.saved.items()
        }
        """The offsets from the boot clock."""
        self._inherited = dict(store.saved)
        """The readings of an earlier process that no logged time has replaced yet."""
        self._saved = dict(store.saved)
        self._must_save = False
        self._is_saving = False
        self._least_votes: dict[GroupId, tuple[Term, int]] = {}
        """The last term in which each replica got votes, and the least estimate in them."""

    def _wall_lead_ms(self) -> int:
        """Returns the wall clock less the boot clock, which changes only if the former is set."""
        return self._store.wall_ms() - self._store.boot_us() // 1000

    def add(self, group: GroupId, clock_ms: int) -> None:
        """Begins to measure from `clock_ms`, unless an earlier process has begun.

        The replica's vote then confirms a downtime even if it has missed the first logged time.
        """
        if group not in self._readings:
            self.note(group, clock_ms, resumed_ms=0)

    def on_appended(self, group: GroupId, entries: Sequence[Entry]) -> None:
        """Notes the times in `entries`, which are about to be written to the log."""
        for position, entry in enumerate(entries):
            if is_timed(entry.data) and entry.kind is EntryKind.NORMAL:
                clock_ms, resumed_ms = clock_of(entry.data), self.resumed_ms(group)
                if is_skip(entries, position):
                    # A skip starts no TTL. If its leader fails, the grace must not count twice.
                    clock_ms, resumed_ms = max(clock_ms, self.estimate_ms(group)), clock_ms
                self.note(group, clock_ms, resumed_ms)

    def note(self, group: GroupId, clock_ms: int, resumed_ms: int) -> None:
        """Notes that the partition's clock shows `clock_ms` now."""
        self._readings[group] = ClockReading(self._store.boot_us() // 1000 - clock_ms, resumed_ms)
        self._inherited.pop(group, None)
        self._compare_with_saved(group, self._store.wall_ms() - clock_ms, resumed_ms)

    def _compare_with_saved(self, group: GroupId, offset_ms: int, resumed_ms: int) -> None:
        """Asks for a save if the saved reading is outdated. `offset_ms` is from the wall clock."""
        saved = self._saved.get(group)
        if (
            saved is None
            or saved.resumed_ms != resumed_ms
            or abs(saved.offset_ms - offset_ms) > _UNSAVED_MS_MAX
        ):
            self._must_save = True

    def _wall_readings(self) -> Readings:
        """Returns the readings with their offsets from the wall clock as it is set now."""
        clocks_ms = {group: self._clock_ms(group) for group in self._readings}
        wall_ms = self._store.wall_ms()  # last, so that a pause here can only lengthen TTLs
        return {
            group: ClockReading(wall_ms - clocks_ms[group], each.resumed_ms)
            for group, each in self._readings.items()
        }

    def tick(self) -> None:
        """Looks for a step of the wall clock, unless the disk is busy with the last save."""
        if not self._is_saving:
            self.save_step()

    def save_step(self) -> None:
        """Saves the readings if the wall clock has been set, which the next process would
        otherwise take for a downtime.

        Enforces invariant X3 of docs/internals/protocols.md.
        """
        lead_ms = self._wall_lead_ms()
        if abs(lead_ms - self._lead_ms) >= _STEP_MS_MIN:
            self._lead_ms = lead_ms
            for group, each in self._wall_readings().items():
                self._compare_with_saved(group, each.offset_ms, each.resumed_ms)
            self.save_changes()

    def save_changes(self) -> None:
        """Saves the readings if they have moved. Call this before each write to the commit log."""
        if self._must_save:
            self._must_save, self._is_saving, self._saved = False, True, self._wall_readings()
            self._log_worker.submit(partial(self._store.save, self._saved), self._on_saved)

    def _on_saved(self, outcome: bool | BaseException) -> None:
        self._is_saving = False
        if isinstance(outcome, BaseException):
            self._fail(outcome)
        elif not outcome:
            self._saved = {}  # the next logged time tries again

    def drop(self, group: GroupId) -> None:
        """Forgets `group`, whose replica has closed."""
        self._readings.pop(group, None)
        self._inherited.pop(group, None)
        self._least_votes.pop(group, None)

    def resumed_ms(self, group: GroupId) -> int:
        """Returns a time on the partition's clock since which the clock has skipped nothing."""
        reading = self._readings.get(group)
        return 0 if reading is None else reading.resumed_ms

    def estimate_ms(self, group: GroupId) -> int:
        """Returns what the partition's clock would show if it had not stopped; 0 if unknown."""
        return max(0, self._clock_ms(group)) if group in self._readings else 0

    def _clock_ms(self, group: GroupId) -> int:
        clock_ms = self._store.boot_us() // 1000 - self._readings[group].offset_ms
        inherited = self._inherited.get(group)
        if inherited is None:
            return clock_ms
        # A wall clock that has been set back since the start may have overstated the downtime.
        return min(clock_ms, self._store.wall_ms() - inherited.offset_ms)

    def on_vote(self, group: GroupId, term: Term, vote: VoteResponse) -> None:
        """Notes the estimate in `vote`, if the vote counts in the replica's current `term`."""
        if vote.granted and not vote.pre_vote and vote.term == term:
            self._least_votes[group] = term, self._least_with(group, term, vote.estimate_ms)

    def first_time_ms(self, group: GroupId, term: Term) -> int:
        """Returns the time to which the clock may skip now that this node is elected in `term`.

        Enforces invariant X3 of docs/internals/protocols.md.
        """
        return self._least_with(group, term, self.estimate_ms(group)) - GRACE_MS

    def _least_with(self, group: GroupId, term: Term, estimate_ms: int) -> int:
        """Returns the least of `estimate_ms` and the estimates in the votes of `term`."""
        voted_in, least_ms = self._least_votes.get(group, (None, 0))
        return min(estimate_ms, least_ms) if voted_in == term else estimate_ms
