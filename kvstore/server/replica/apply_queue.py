"""Queues committed entries, and decides when they are applied to the engine.

If a request is waiting for an entry, the entry is applied in the same round that commits it. A
follower delays other entries until enough have accumulated or some ticks have passed. The entries
of many rounds then share one engine write, which stores each partition's applied position and each
session's last results only once. The oldest entries are applied first, a few partitions at a time.
A follower avoids applying entries while it writes to its log, because the leader and its clients
are waiting for that log write.

One turn of the event loop applies about TURN_BYTES_MAX in total. If more is due, the queue is
*behind*. The following rounds then keep applying, oldest group first, until the queue is empty.

Entries whose records are on a slow disk wait until these are cached. Meanwhile other partitions
apply theirs.

If the engine is full or stalled, the entries stay queued in order, and are retried on every
tick. They are committed, so they can be neither dropped nor overtaken by later entries.

A follower that cannot keep up asks for a pause. Entries stay in memory until they are applied. Once
they fill half of that memory, the follower names their groups in its link probes, and the leaders
send those groups no entries. The other half takes the entries that are on their way. Only beyond
that does the follower drop entries, which would otherwise cost it a whole window each time.

Unapplied entries share one budget. A replica takes no more entries once it exceeds its share and
all logs together exceed the budget. So one busy partition among a thousand can use all of it. A
replica's backlog is measured in seconds, because entries differ a millionfold in size.
"""

from collections import deque
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final

from kvstore.cluster.ids import META_GROUP, GroupId
from kvstore.cluster.raft.messages import Entry
from kvstore.codec.peer.scrub import is_mark, split_after_marks
from kvstore.errors import ResourceExhausted
from kvstore.server.replica.byte_budget import ByteBudget
from kvstore.server.replica.disk.read_ahead import ReadAhead
from kvstore.server.replica.replica import Replica
from kvstore.server.storage.apply.applier import BatchWork
from kvstore.server.storage.apply.cold_reads import ColdReads, NotCached
from kvstore.server.storage.apply.meta_machine import MetaStateMachine
from kvstore.server.storage.engine.engine import WriteStall

BUNDLE_BYTES_TARGET: Final = 64 << 10
"""The target size of a bundle: the commands of one group that are applied together."""
DELAYED_BYTES_MAX: Final = 256 << 10
"""The limit on delayed command bytes, over all groups."""
DELAY_TICKS: Final = 4
"""How long entries are delayed, unless they exceed DELAYED_BYTES_MAX."""
TURN_BYTES_MAX: Final = 256 << 10
"""After this many command bytes, no further bundle is applied in the same turn."""
_BUNDLES_AT_DISK_MAX: Final = 4
"""If a group that waits for the disk has this many bundles, further entries stay in the log."""


class _Bundle:
    """Entries of one group that are applied together."""

    __slots__ = ("entries", "is_closed", "size", "tick")

    def __init__(self, entries: list[Entry], size: int, tick: int) -> None:
        self.entries = entries
        self.size = size
        """The total size of the commands."""
        self.tick = tick
        """The tick at which the first entry arrived."""
        self.is_closed = False
        """Whether no entry may be added, because the records are being read ahead."""


class ApplyQueue:
    """Applies committed entries in batches: one engine write covers several groups' bundles."""

    def __init__(
        self,
        replicas: Mapping[GroupId, Replica],
        apply_batch: Callable[[BatchWork], list[list[bytes]]],
        meta: MetaStateMachine,
        on_applied: Callable[[Replica, Entry], None],
        on_map: Callable[[], None],
        schedule_round: Callable[[], None],
        read_ahead: ReadAhead,
        logs_bytes: int,
    ) -> None:
        """`on_applied` is called with a replica's last applied entry. `on_map` is called after the
        cluster map has changed. `logs_bytes` is the memory that the logs of `replicas` share."""
        self._replicas = replicas
        self._apply_batch = apply_batch
        self._meta = meta
        self._on_applied = on_applied
        self._on_map = on_map
        self._read_ahead = read_ahead
        self._logs_bytes = logs_bytes
        self._budget = ByteBudget(TURN_BYTES_MAX, schedule_round)
        self.is_behind = False
        """Whether entries that were due had to wait for a later turn."""
        # Each group's bundles in log order. The group that has waited longest comes first.
        self._waiting: dict[GroupId, deque[_Bundle]] = {}
        # The bundles of the groups that wait for the disk. These groups are not in `_waiting`.
        self._at_disk: dict[GroupId, deque[_Bundle]] = {}
        # The groups that have returned from `_at_disk` since the last run.
        self._cached: dict[GroupId, None] = {}
        self._bytes = 0
        # The groups that received entries since the last run.
        self._new: dict[GroupId, None] = {}
        # The log write that was in progress when the delay limit was exceeded, if any.
        self._awaited_write: int | None = None
        self._ticks = 0
        self.refused_ticks = 0
        """The number of ticks for which the engine has refused entries; 0 if it accepts them."""
        self._was_stall = False
        self.entries_applied = 0
        """The total over all partitions since the node started."""

    @property
    def is_refused(self) -> bool:
        """Whether entries that the engine has refused are waiting."""
        return self.refused_ticks > 0

    @property
    def is_stalled(self) -> bool:
        """Whether the engine has refused the waiting entries because of a write stall."""
        return self.is_refused and self._was_stall

    @property
    def has_surplus(self) -> bool:
        """Whether so many committed entries wait (DELAYED_BYTES_MAX) that they must be applied even
        though no request needs them."""
        return self._bytes >= DELAYED_BYTES_MAX

    def has_backlog(self, group: GroupId) -> bool:
        """Whether `group` has entries waiting for a later turn of the event loop. If so, newly
        committed entries stay in the log."""
        if group in self._at_disk:
            return self.has_backlog_at_disk(group)
        return self.is_behind and group in self._waiting

    def has_backlog_at_disk(self, group: GroupId) -> bool:
        """Whether so many entries of `group` wait for the disk that it takes no more for now."""
        return group in self._at_disk and len(self._at_disk[group]) >= _BUNDLES_AT_DISK_MAX

    def is_overloaded(self, replica: Replica) -> bool:
        """Whether `replica` must take no new entries until it has applied those that it has.

        Entries stay in memory until they are applied, and a slow disk or CPU writes the log faster
        than it applies entries. A log may exceed its share of the memory while others leave theirs
        unused. Uncommitted entries alone never overload a replica: they may need a later entry.
        """
        share, core = self._logs_bytes // len(self._replicas), replica.core
        if replica.log.cached_bytes <= share or core.applied >= core.commit:
            return False
        if replica.log.excess_bytes(core.applied) <= share:
            return False
        sizes = [each.log.excess_bytes(each.core.applied) for each in self._replicas.values()]
        return sum(sizes) > self._logs_bytes

    def groups_to_pause(self) -> tuple[GroupId, ...]:
        """Returns the groups whose leaders should stop sending entries, because these fill half of
        the memory. The other half takes the entries that are already on their way."""
        if not self._bytes:
            return ()
        behind = [self._replicas[group] for group in (*self._waiting, *self._at_disk)]
        sizes = {each.group: each.log.excess_bytes(each.core.applied) for each in behind}
        half = self._logs_bytes // 2
        if sum(sizes.values()) <= half:
            return ()
        return tuple([group for group, size in sizes.items() if size > half // len(self._replicas)])

    def add(self, group: GroupId, entries: Sequence[Entry]) -> None:
        """Queues one or more committed entries, which must follow the entries already queued.

        An entry that starts a scrub (a mark) is never applied together with later entries, so that
        the scrubber can hash the state at exactly that index.
        """
        self._new[group] = None
        bundles = self._waiting.get(group) or self._at_disk.get(group)
        if bundles is None:
            bundles = self._waiting[group] = deque()
        for part in split_after_marks(entries):
            size = 0
            for entry in part:
                size += len(entry.data)
            self._bytes += size
            last = bundles[-1] if bundles else None
            if (
                last is None
                or last.is_closed
                or last.size + size > BUNDLE_BYTES_TARGET
                or is_mark(last.entries[-1])
            ):
                bundles.append(_Bundle(list(part), size, self._ticks))
            else:
                last.entries.extend(part)
                last.size += size

    def drop(self, group: GroupId) -> None:
        """Discards the queued entries of `group`, after a snapshot or when this node leaves the
        group."""
        self._new.pop(group, None)
        for bundle in (*self._waiting.pop(group, ()), *self._at_disk.pop(group, ())):
            self._bytes -= bundle.size

    def tick(self) -> None:
        """Retries the entries that the engine refused, or applies the entries whose
        delay is over."""
        self._ticks += 1
        if self.refused_ticks:
            self.refused_ticks += 1
            self._run(self._all_groups)
        else:
            self._run(self._overdue_groups)

    def run(self, write_in_flight: int | None = None) -> None:
        """Applies the committed entries that requests are waiting for.

        A follower postpones its other committed entries. Once too many have accumulated, this call
        also applies some of them. Call it once per round. After
        the engine has refused a write, it does nothing until a retry succeeds. `write_in_flight` is
        the sequence number of the log write in progress, if any.
        """
        self._budget.renew()
        if self.refused_ticks:
            return
        if self.is_behind:
            self.is_behind = False
            self._run(self._all_groups)
        if self._cached:
            self._run(self._cached_groups)
            self._cached.clear()
        if self._new:
            self._run(self._awaited_groups)
            self._new.clear()
        if not self.has_surplus:
            self._awaited_write = None
        elif self._may_apply_surplus(write_in_flight):
            self._run(self._surplus_groups)

    def catch_up(self, group: GroupId) -> None:
        """Applies the committed entries of `group` without further delay, for a read.

        Stops when the apply budget for this turn of the event loop is spent.
        """
        if group in self._waiting and not self.refused_ticks:
            self._run(lambda: [group] if group in self._waiting else [])

    def catch_up_all(self, groups: list[GroupId]) -> None:
        """Works like `catch_up` on each of `groups`, with one engine write for all."""
        if not self.refused_ticks:
            self._run(lambda: [group for group in groups if group in self._waiting])

    # Which groups are applied next

    def _all_groups(self) -> list[GroupId]:
        return list(self._waiting)

    def _cached_groups(self) -> list[GroupId]:
        return [each for each in self._cached if each in self._waiting]

    def _awaited_groups(self) -> list[GroupId]:
        waiting, replicas = self._waiting, self._replicas
        return [each for each in self._new if each in waiting and replicas[each].is_awaited]

    def _overdue_groups(self) -> list[GroupId]:
        before = self._ticks - DELAY_TICKS
        return [group for group, bundles in self._waiting.items() if bundles[0].tick <= before]

    def _surplus_groups(self) -> list[GroupId]:
        groups: list[GroupId] = []
        left = self._bytes
        for group, bundles in self._waiting.items():
            if left <= DELAYED_BYTES_MAX - BUNDLE_BYTES_TARGET:
                break
            groups.append(group)
            left -= bundles[0].size
        return groups

    def _may_apply_surplus(self, write_in_flight: int | None) -> bool:
        """Returns whether a follower may now apply its backlog, which has exceeded the limit.

        Applying entries would slow down a concurrent log write. So the backlog waits for the
        write that was in progress when the limit was exceeded, but not for later writes.
        """
        if self._awaited_write is None:
            self._awaited_write = write_in_flight
        return write_in_flight is None or write_in_flight != self._awaited_write

    # Applying

    def _run(self, next_groups: Callable[[], list[GroupId]]) -> None:
        try:
            while self._waiting:
                while META_GROUP in self._waiting:
                    self._apply_meta()
                groups = next_groups()
                if not groups:
                    break
                if self._budget.left <= 0:
                    self.is_behind = True
                    break
                self._apply_partitions(groups)
            self.refused_ticks = 0
        except EngineRefused as refusal:
            self._was_stall = isinstance(refusal.__cause__, WriteStall)
            self.refused_ticks = max(1, self.refused_ticks)
            self.is_behind = False  # ticks retry, not rounds

    def _apply_partitions(self, groups: list[GroupId]) -> None:
        """Applies the oldest batch of entries of each of `groups`, with one engine write.

        Leaves out the later groups once the apply budget for this turn of the event loop is spent.
        """
        work: list[tuple[Replica, list[Entry]]] = []
        size = 0
        for group in groups:
            bundle = self._waiting[group][0]
            work.append((self._replicas[group], bundle.entries))
            size += bundle.size
            if size >= self._budget.left:
                break
        try:
            results = self._apply_batch(
                [(replica.state, entries) for replica, entries in work if replica.state is not None]
            )
        except ResourceExhausted as problem:
            raise EngineRefused from problem
        except NotCached as missing:
            self._budget.spend(sum([self._waiting[each][0].size for each in missing.reads]))
            for group, reads in missing.reads.items():
                self._wait_for_disk(group, reads)
            return
        # Fewer results than entries: the first entries cost more than their commands' size.
        is_complete = len(results) == len(work) and len(results[-1]) == len(work[-1][1])
        self._budget.spend(size if is_complete else TURN_BYTES_MAX)
        for offset, (replica, entries) in enumerate(work[: len(results)]):
            replica_results = results[offset]
            self.entries_applied += len(replica_results)
            for position, result in enumerate(replica_results):
                replica.settle_applied(entries[position], result)
            self._remove_applied(replica, len(replica_results))

    def _wait_for_disk(self, group: GroupId, reads: ColdReads) -> None:
        """Sets the entries of `group` aside until `reads`, which the first ones need, are done."""
        bundles = self._at_disk[group] = self._waiting.pop(group)
        bundles[0].is_closed = True
        self._read_ahead.start(
            self._replicas[group],
            reads,
            lambda: self._at_disk.get(group) is bundles,
            partial(self._return_from_disk, group),
        )

    def _return_from_disk(self, group: GroupId) -> None:
        self._waiting[group] = self._at_disk.pop(group)
        self._cached[group] = None

    def _apply_meta(self) -> None:
        entries = self._waiting[META_GROUP][0].entries
        try:
            changed = self._meta.apply(entries)
        except ResourceExhausted as problem:
            raise EngineRefused from problem
        self._remove_applied(self._replicas[META_GROUP], len(entries))
        if changed:
            self._on_map()

    def _remove_applied(self, replica: Replica, count: int) -> None:
        """Removes the replica's first `count` entries, which were just applied, from the queue."""
        bundles = self._waiting[replica.group]
        bundle = bundles.popleft()
        last, rest = bundle.entries[count - 1], bundle.entries[count:]
        self._bytes -= bundle.size
        if rest:
            bundles.appendleft(_Bundle(rest, sum([len(entry.data) for entry in rest]), bundle.tick))
            self._bytes += bundles[0].size
        if not bundles:
            del self._waiting[replica.group]
        self._on_applied(replica, last)


class EngineRefused(Exception):
    """Raised when committed entries cannot be applied because the engine is full or stalled."""
