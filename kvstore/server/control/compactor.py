"""Log compaction: keeps the commit log from growing forever.

```
 engine.flush ──▶ logs compacted in memory, their bounds appended ──▶ release of segments
 flush worker     event loop, then in order with all else that is     log worker
                  persisted
```

Each step starts when the previous one has finished. After the flush, everything that was applied
before it is durable. The new compaction points (bounds) are persisted before any segment is
released, so a crash in between only leaves more log than is needed.

```
 segment      released │    kept_segments    │ active
              ─────────┼─────────────────────┼──────────
 one group    ▓▓▓▓▓▓▓▓▓│▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓│▓▓▓▓
                       └ begins here, if the engine has all before it on stable storage, and
                         the followers of a group that is led here have it, too
```

Retention is counted in segments, because only whole segments are released: a group keeps all its
entries in the last few segments, whatever their number. An idle group drops its last entry once
other groups have advanced the log. A follower does not know what its peers have, but keeps the same
few segments in case it becomes leader (Raft dissertation, 5.1, 5.3).

A follower that receives a snapshot needs the entries after it. The leader keeps them for as many
segments as for any lagging follower, and for more in proportion to the snapshot's size. Beyond
that, the log is compacted anyway, and a newer snapshot resumes the transfer.

A restart after a crash replays every entry that the engine had not flushed. A segment may hold
over 100,000 small entries, so the compactor also starts early to keep that replay short.

The compactor flushes early after 10,000 entries, as soon as writes pause for a second. Under
continuous writes it does so at most once a minute, because each small table file has to be
compacted later.

A quiet log would keep deleted values forever. So once a day, the compactor retires the log's files,
and ends a segment that has lasted since the day before. No follower holds the log for longer than
HELD_DAYS_MAX.

With a fixed bound on the log that is kept for a snapshot, a large partition under steady writes
would never catch up. Without a bound, a slow receiver could fill the leader's disk.
"""

from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import partial
from typing import Final

from kvstore.cluster.ids import GroupId, Index
from kvstore.cluster.raft.status import PeerStatus
from kvstore.errors import ResourceExhausted
from kvstore.server.commitlog.commit_log import CommitLog
from kvstore.server.replica.host import Host
from kvstore.server.replica.log.log_records import Bounds
from kvstore.server.replica.replica import Replica
from kvstore.system.environment import Worker

_LOG_PER_SNAPSHOT_BYTE: Final = 2
"""The bytes of log that are kept per byte of snapshot read. A snapshot can thus finish while the
log grows up to this many times as fast as the snapshot is read."""
DAY_S: Final = 86_400.0
FIRST_RETIREMENT_S: Final = 600.0
"""A node does not know how old its files are at a start, and may never run for a whole day."""
HELD_DAYS_MAX: Final = 14


@dataclass(frozen=True, slots=True)
class CompactionPolicy:
    """When to compact, and how much log to keep. Raises ValueError if a value is too low."""

    kept_segments: int = 1
    """The number of segments kept before the active segment. At most two further segments exist,
    unless a group needs older segments, or a segment fills before the engine's flush ends."""
    lagging_segments: int = 8
    """The number of segments that a leader keeps for lagging followers, unless disk space is short.
    A follower that needs older entries gets a snapshot.
    """
    retry_ticks: int = 200
    """Ticks between retries while old segments cannot be released. A new segment triggers a retry
    at once."""
    replay_entries: int = 10_000
    """This many entries since the last flush justify an early flush."""
    pause_ticks: int = 20
    """An early flush starts once the node has applied nothing for this many ticks."""
    busy_ticks: int = 1200
    """On a node that is never idle for `pause_ticks`, an early flush starts this long after the
    last flush. Each flush leaves a table that the engine must merge, so a busy node must not write
    many small tables."""
    segment_bytes: int = 64 << 20

    def __post_init__(self) -> None:
        if self.kept_segments < 0 or self.retry_ticks < 1:
            raise ValueError(f"{self} needs kept_segments >= 0 and retry_ticks >= 1")

    def lowest_kept(self, active: int) -> int:
        """Returns the number of the oldest log segment that compaction always keeps.

        The most recent segments are kept for followers that lag slightly. `active` is the
        number of the segment that is being written.
        """
        return active - self.kept_segments

    def lowest_kept_for_lagging(
        self, active: int, snapshot_bytes: int = 0, *, is_space_low: bool = False
    ) -> int:
        """Returns the lowest segment that a leader keeps for followers that are far behind.

        `active` is the segment being written. If such a follower is catching up from a
        snapshot, `snapshot_bytes` is the size of that snapshot, and a larger snapshot keeps
        more segments. If `is_space_low` is set, no extra segments are kept.
        """
        if is_space_low:
            return self.lowest_kept(active)
        for_snapshot = _LOG_PER_SNAPSHOT_BYTE * snapshot_bytes // self.segment_bytes
        return active - max(self.lagging_segments, self.kept_segments) - for_snapshot

    def lowest_kept_while_throttled(self, active: int) -> int:
        """Returns the oldest log segment that is kept for a throttled snapshot transfer.

        Transfers are normally throttled in favor of client traffic. If a transfer needs an
        older segment, its throttling is lifted.
        """
        return active - max(self.lagging_segments // 2, self.kept_segments)

    def is_due(self, *, active: int, released: int, last_active: int, waited_ticks: int) -> bool:
        """Returns whether a regular compaction of the commit log is due.

        `active` is the segment being written, and all segments before `released` are already
        released. The last compaction began `waited_ticks` ago, when `last_active` was the
        segment being written.
        """
        if self.lowest_kept(active) <= released:
            return False
        return active > last_active or waited_ticks >= self.retry_ticks

    def is_replay_long(self, *, entries: int, idle_ticks: int, waited_ticks: int) -> bool:
        """Whether to compact early, to keep the replay after a crash short.

        The last compaction began `waited_ticks` ago. Since then the node has applied `entries`, the
        last of them `idle_ticks` ago.
        """
        is_cheap = idle_ticks >= self.pause_ticks or waited_ticks >= self.busy_ticks
        return is_cheap and entries >= self.replay_entries


def compact_through(
    durable: Index, before_kept: Index, before_lagging: Index, peers: Iterable[PeerStatus]
) -> Index:
    """Returns the index through which one group's log can be compacted.

    The result is at most `durable`, the index up to which the state is durable. It is also
    at most `before_kept`, the last index before the log segments that are always kept.

    A leader also keeps the entries that each of `peers` still needs: those after the peer's
    match index, or after the snapshot that the peer is being sent. A peer is ignored if
    that position is below `before_lagging`, the last index before the segments that a
    leader keeps for lagging followers.
    """
    through = min(durable, before_kept)
    for peer in peers:
        held = peer.match if peer.snapshot_index is None else peer.snapshot_index
        if held >= before_lagging:
            through = min(through, held)
    return through


def lowest_needed(active: int, firsts: Iterable[int | None]) -> int:
    """Returns the lowest segment still needed, given the first segment of each log.

    None stands for a log with nothing on disk yet, which will go to the active segment or a later
    one.
    """
    return min((first for first in firsts if first is not None), default=active)


class Compactor:
    """Flushes the engine, compacts the Raft logs, and releases old commit log segments."""

    def __init__(
        self,
        host: Host,
        *,
        policy: CompactionPolicy,
        log: CommitLog,
        log_worker: Worker,
        flush: Callable[[], None],
        flush_worker: Worker,
        unclaimed: Callable[[], int | None],
    ) -> None:
        """Creates a compactor for the groups of `host`.

        `flush` flushes the engine. `unclaimed` returns the first segment with entries of groups
        that the host does not run, or None if there are none.
        """
        self._host = host
        self._policy = policy
        self._log = log
        self._log_worker = log_worker
        self._flush = flush
        self._flush_worker = flush_worker
        self._unclaimed = unclaimed
        self._is_busy = False
        self._is_expedited = False
        self._durable: dict[GroupId, tuple[Replica, Index]] = {}
        self._released = log.oldest_segment
        self._last_active = 0
        self._waited_ticks = 0
        self._idle_ticks = 0
        # Counts of applied entries: at the last tick, and when the last compaction began.
        self._entries_seen = 0
        self._entries_flushed = 0
        self._retire_at_s = host.monotonic_s() + FIRST_RETIREMENT_S
        self._daily_active = deque([log.active_segment], maxlen=HELD_DAYS_MAX)
        """The segment that was being written on each of the last days."""

    def tick(self) -> None:
        """Starts a compaction if one is due. Call this after the host's tick."""
        if self._is_busy or self._host.is_stopped or not self._host.space.has_space_to_flush:
            # On a full disk a flush fails, and the engine then refuses writes until space is freed.
            return
        self._waited_ticks += 1
        applied = self._host.parts.applies.entries_applied
        self._idle_ticks = self._idle_ticks + 1 if applied == self._entries_seen else 0
        self._entries_seen = applied
        active = self._log.active_segment
        if self._is_expedited or self._is_due(active):
            self._begin(active)
        elif self._host.monotonic_s() >= self._retire_at_s:
            self._retire_files(active)

    def _retire_files(self, active: int) -> None:
        self._is_busy, self._retire_at_s = True, self._host.monotonic_s() + DAY_S
        is_old = active == self._daily_active[-1]
        self._daily_active.append(active + is_old)
        retire = partial(self._log.retire_files, ends_segment=is_old)
        self._log_worker.submit(retire, self._on_released)

    def _is_due(self, active: int) -> bool:
        return self._policy.is_due(
            active=active,
            released=self._released,
            last_active=self._last_active,
            waited_ticks=self._waited_ticks,
        ) or self._policy.is_replay_long(
            entries=self._entries_seen - self._entries_flushed,
            idle_ticks=self._idle_ticks,
            waited_ticks=self._waited_ticks,
        )

    def expedite(self) -> None:
        """Requests a compaction as soon as possible, because disk space is running out.

        Released segments free space, and data that is flushed now needs no space after a restart.
        """
        self._is_expedited = True

    def _begin(self, active: int) -> None:
        self._is_busy = True
        self._is_expedited = False
        self._last_active = active
        self._waited_ticks = 0
        self._entries_flushed = self._entries_seen
        self._durable = {
            group: (replica, replica.core.applied) for group, replica in self._host.replicas.items()
        }
        self._flush_worker.submit(self._flush, self._on_flushed)

    def _on_flushed(self, outcome: BaseException | None) -> None:
        if isinstance(outcome, ResourceExhausted):
            # The disk is full, so the log is still needed. Try again later.
            self._is_busy = False
        elif self._check_outcome(outcome):
            with self._host.guard:
                self._compact()

    def _compact(self) -> None:
        """Enforces invariant L3 of docs/internals/protocols.md."""
        bounds: list[tuple[GroupId, Bounds]] = []
        for group, (replica, durable) in self._durable.items():
            if self._host.replicas.get(group) is not replica:
                continue  # closed meanwhile
            log = replica.log
            through = self._choose_compaction_index(replica, durable)
            if through > log.bounds.index:
                log.compact(through)
                bounds.append((group, log.bounds))
        pipeline = self._host.parts.pipeline
        pipeline.add_bounds(bounds, self._release)
        pipeline.flush()

    def _choose_compaction_index(self, replica: Replica, durable: Index) -> Index:
        """Returns the index through which the log of `replica` should be compacted.

        `durable` is the index up to which the replica's state is flushed. Also speeds up any
        snapshot transfer that prevents too much of the log from being compacted.
        """
        policy, active, sender = self._policy, self._last_active, self._host.parts.sender
        group, log, peers = replica.group, replica.log, replica.core.status().peers
        before_kept = log.last_index_before(policy.lowest_kept(active))
        if all(peer.match >= before_kept for peer in peers):
            sender.state_bytes.pop(group, None)
        expedite_below = log.last_index_before(policy.lowest_kept_while_throttled(active))
        for peer in peers:
            if peer.snapshot_index is not None and peer.snapshot_index < expedite_below:
                sender.expedite(group, peer.replica)
        snapshot_bytes = sender.state_bytes.get(group, 0)
        lowest = policy.lowest_kept_for_lagging(
            active, snapshot_bytes, is_space_low=self._is_space_low
        )
        if len(self._daily_active) == HELD_DAYS_MAX:
            lowest = max(lowest, self._daily_active[0])
        return compact_through(durable, before_kept, log.last_index_before(lowest), peers)

    def _release(self) -> None:
        """Releases the segments that no log needs, now that the new compaction points are
        persisted."""
        if self._host.is_stopped:
            return
        if self._host.parts.installer.installing:
            # The logs of those groups are empty in memory, but not yet on disk.
            self._is_busy = False
            return
        firsts = [replica.log.first_segment for replica in self._host.replicas.values()]
        active = self._log.active_segment
        self._released = lowest_needed(active, [*firsts, self._unclaimed()])
        before = self._released
        at_once = self._is_space_low

        def release() -> None:
            self._log.release(before)
            if at_once:
                self._log.reclaim_space()

        self._log_worker.submit(release, self._on_released)

    def _on_released(self, outcome: BaseException | None) -> None:
        self._is_busy = False
        self._check_outcome(outcome)

    @property
    def _is_space_low(self) -> bool:
        """Whether disk space is short.

        In that case the compactor removes old segments at once. Normally they are removed when
        a new segment starts, but no new segment may ever start while puts are being refused for
        lack of space.
        """
        return self._host.space.lacks_space

    def _check_outcome(self, outcome: BaseException | None) -> bool:
        """Stops the node if `outcome` is a failure; returns whether the host is still running."""
        if isinstance(outcome, BaseException):
            self._host.fail(outcome)
        return not self._host.is_stopped
