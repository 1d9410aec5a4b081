"""Keeps the commit log from growing for ever.

```
 engine.flush ──▶ logs compacted in memory, their bounds appended ──▶ release of segments
 flush worker     event loop, then in order with all else that is     log worker
                  persisted
```

Each step begins when the one before is done. When the flush ends, all that was applied at its
beginning is on stable storage. The bounds that say so are there before the segments go. A crash in
between leaves more than is needed.

```
 segment      released │    kept_segments    │ active
              ─────────┼─────────────────────┼──────────
 one group    ▓▓▓▓▓▓▓▓▓│▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓▓│▓▓▓▓
                       └ begins here, if the engine has all before it on stable storage, and
                         the followers of a group that is led here have it, too
```

Whole segments go, so they are the unit: a group keeps what stands in the last few, however much or
little it is. A group without work lets go of its last entry when the others have moved on. A
replica that does not lead does not know what the others have. It keeps the same few segments, in
case it comes to lead (dissertation 5.1, 5.3).

A start after a crash applies every entry again that the engine had not flushed. A segment may hold
over 100,000 small entries, so the compactor also begins early to keep that replay short.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import dataclass

from kvstore.cluster.ids import GroupId, Index
from kvstore.cluster.raft.status import PeerStatus
from kvstore.commitlog.commit_log import CommitLog
from kvstore.errors import ResourceExhausted
from kvstore.replica.host import Host
from kvstore.replica.log.log_records import Bounds
from kvstore.replica.replica import Replica
from kvstore.replica.space import Space
from kvstore.system.environment import Worker


@dataclass(frozen=True, slots=True)
class CompactionPolicy:
    """See the module. Raises ValueError where a value is too low."""

    kept_segments: int = 1
    """So many segments before the active one are kept. There are at most two more, unless a group
    needs older ones, or a segment fills before the engine's flush ends."""
    lagging_segments: int = 8
    """A leader keeps so many segments for followers that lag; on a disk that is short of space,
    `kept_segments`. A follower that lacks older entries gets a snapshot."""
    retry_ticks: int = 200
    """If something holds segments back, the compactor looks again after so many ticks. It looks at
    once when there is a new segment."""
    replay_entries: int = 10_000
    """So many entries since the last flush are worth an early one."""
    pause_ticks: int = 20
    """An early flush begins when the node has applied nothing for so long."""
    busy_ticks: int = 1200
    """Without such a pause, it begins so long after the last flush. Each flush leaves a table that
    the engine has to merge with older ones, so a busy node must not make many small ones."""

    def __post_init__(self) -> None:
        if self.kept_segments < 0 or self.retry_ticks < 1:
            raise ValueError(f"{self} keeps less than nothing or never waits")

    def lowest_kept(self, active: int) -> int:
        """The lowest segment that is kept for followers that are a little behind."""
        return active - self.kept_segments

    def lowest_waited_for(self, active: int, *, is_short: bool = False) -> int:
        """The lowest segment kept for followers that are far behind, or when space `is_short`."""
        if is_short:
            return self.lowest_kept(active)
        return active - max(self.lagging_segments, self.kept_segments)

    def is_due(self, *, active: int, released: int, last_active: int, waited_ticks: int) -> bool:
        """Whether to begin. The segments before `released` are let go already. The last compaction
        began `waited_ticks` ago, when the active segment was `last_active`."""
        if self.lowest_kept(active) <= released:
            return False
        return active > last_active or waited_ticks >= self.retry_ticks

    def is_replay_long(self, *, entries: int, idle_ticks: int, waited_ticks: int) -> bool:
        """Whether to begin early. The last compaction began `waited_ticks` ago. The node has
        applied `entries` since then, and the last of them `idle_ticks` ago."""
        is_cheap = idle_ticks >= self.pause_ticks or waited_ticks >= self.busy_ticks
        return is_cheap and entries >= self.replay_entries


def compact_through(
    durable: Index, last_old: Index, last_lost: Index, peers: Iterable[PeerStatus]
) -> Index:
    """The last entry that one group's log need not hold any more.

    The state is on stable storage up to `durable`. `last_old` is the last entry before the segments
    that are kept, `last_lost` the last before those that a leader keeps for followers that lag.
    `peers` are those of a leader: each gets the entries it lacks, or those after a snapshot.
    """
    through = min(durable, last_old)
    for peer in peers:
        if peer.snapshot_index is not None:
            through = min(through, peer.snapshot_index)
        elif peer.match >= last_lost:
            through = min(through, peer.match)
    return through


def lowest_needed(active: int, firsts: Iterable[int | None]) -> int:
    """The lowest segment that is needed, given the first segment of each log. None: nothing of that
    log is on disk yet, and it will come to the active segment or a later one."""
    return min((first for first in firsts if first is not None), default=active)


class Compactor:
    """See the module. Works by ticks."""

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
        """`flush` is the engine's. `unclaimed` returns the first segment with entries of groups
        that the host does not have yet; None: there are none."""
        self._host = host
        self._policy = policy
        self._log = log
        self._log_worker = log_worker
        self._flush = flush
        self._flush_worker = flush_worker
        self._unclaimed = unclaimed
        self._is_busy = False
        self._is_hastened = False
        self._durable: dict[GroupId, tuple[Replica, Index]] = {}
        self._released = log.oldest_segment
        self._last_active = 0
        self._waited_ticks = 0
        self._idle_ticks = 0
        # Counts of applied entries: at the last tick, and when the last compaction began.
        self._entries_seen = 0
        self._entries_flushed = 0

    def tick(self) -> None:
        """To be called after the host's own tick."""
        if self._is_busy or self._host.is_stopped or not self._host.space.has_room_to_flush:
            # On a full disk a flush fails, and the engine takes nothing more until there is room.
            return
        self._waited_ticks += 1
        applied = self._host.applies.entries_applied
        self._idle_ticks = self._idle_ticks + 1 if applied == self._entries_seen else 0
        self._entries_seen = applied
        active = self._log.active_segment
        if self._is_hastened or self._is_due(active):
            self._begin(active)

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

    def hasten(self) -> None:
        """Begins as soon as it can, since room runs short. Released segments give room back, and
        what the engine writes to its tables now needs none after a restart."""
        self._is_hastened = True

    def _begin(self, active: int) -> None:
        self._is_busy = True
        self._is_hastened = False
        self._last_active = active
        self._waited_ticks = 0
        self._entries_flushed = self._entries_seen
        self._durable = {
            group: (replica, replica.core.applied) for group, replica in self._host.replicas.items()
        }
        self._flush_worker.submit(self._flush, self._on_flushed)

    def _on_flushed(self, outcome: BaseException | None) -> None:
        if isinstance(outcome, ResourceExhausted):
            # A full disk: the log is not needed less for it. There may be room later.
            self._is_busy = False
        elif self._check(outcome):
            with self._host.guard:
                self._compact()

    def _compact(self) -> None:
        kept = self._policy.lowest_kept(self._last_active)
        waited_for = self._policy.lowest_waited_for(self._last_active, is_short=self._is_short)
        bounds: list[tuple[GroupId, Bounds]] = []
        for group, (replica, durable) in self._durable.items():
            if self._host.replicas.get(group) is not replica:
                continue  # closed meanwhile
            log = replica.log
            peers = replica.core.status().peers
            last_lost = log.last_before(waited_for)
            through = compact_through(durable, log.last_before(kept), last_lost, peers)
            if through > log.bounds.index:
                log.compact(through)
                bounds.append((group, log.bounds))
        pipeline = self._host.pipeline
        pipeline.add_bounds(bounds, self._release)
        pipeline.flush()

    def _release(self) -> None:
        """The bounds are persisted."""
        if self._host.is_stopped:
            return
        if self._host.installer.installing:
            # Their logs are empty in memory, and on disk they are not.
            self._is_busy = False
            return
        firsts = [replica.log.first_segment for replica in self._host.replicas.values()]
        active = self._log.active_segment
        self._released = lowest_needed(active, [*firsts, self._unclaimed()])
        before = self._released
        at_once = self._is_short

        def release() -> None:
            self._log.release(before)
            if at_once:
                self._log.let_go()

        self._log_worker.submit(release, self._on_released)

    def _on_released(self, outcome: BaseException | None) -> None:
        self._is_busy = False
        self._check(outcome)

    @property
    def _is_short(self) -> bool:
        """Puts are refused then. So a new segment, which would remove old ones, may never come."""
        return self._host.space.space is not Space.ENOUGH

    def _check(self, outcome: BaseException | None) -> bool:
        """Whether to go on; a failure stops the node."""
        if isinstance(outcome, BaseException):
            self._host.fail(outcome)
        return not self._host.is_stopped
