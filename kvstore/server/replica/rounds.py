"""The host's main loop. Each iteration, a *round*, processes all that has arrived for all groups.

```
 core.ready() ─┬─▶ peers                                     (PeerOutbox)
               ├─▶ commit log ──▶ peers, core.on_persisted   (LogPipeline)
               ├─▶ engine ──▶ core.on_applied                (ApplyQueue)
               └─▶ snapshot ──▶ engine and commit log        (SnapshotInstaller)
```

A round runs once per turn of the event loop in which anything happened, so its cost grows with the
amount of work, not with the number of groups. Applying and reading each have a budget per turn
(byte_budget.py).
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Final

from kvstore.cluster.ids import META_GROUP, GroupId
from kvstore.cluster.raft.messages import Entry, Message, SnapshotRequest, VoteResponse
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.log.log_pipeline import PendingReady
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.parts import HostParts, LoopCallbacks
from kvstore.server.replica.replica import Replica
from kvstore.system.histogram import Histogram

_SERVING_S_MAX: Final = 0.02


class Rounds(HostPart):
    """Runs the host's main loop for all its Raft groups."""

    def __init__(
        self,
        shared: HostContext,
        lease_us: Callable[[], int] | None,
        build_parts: Callable[[LoopCallbacks], HostParts],
    ) -> None:
        """`lease_us` is the clock for leader leases, or None if leases are off."""
        self._shared = shared
        self._scheduler = shared.scheduler
        self._outbox = shared.outbox
        self._traces = shared.traces
        self._lease_us = lease_us
        self._monotonic_s = shared.monotonic_s
        self._longest_s = 0.0
        self.times: Final = Histogram()
        self.count = 0
        callbacks = LoopCallbacks(
            self, self._on_persisted, self._on_applied, self._on_snapshot_installed, self._serve
        )
        parts = self.parts = build_parts(callbacks)
        self.pipeline: Final = parts.pipeline
        self.proposer: Final = parts.proposer
        self.applies: Final = parts.applies
        self._merged_scans = parts.merged_scans
        self._checks = parts.checks
        self._read_budget = parts.read_budget
        self._range_reads = parts.range_reads
        self._watched = parts.feeds.parked
        self._incoming_snapshots = parts.receiver.streams

    def run(self) -> None:
        """Runs and times one main loop iteration: proposes, persists, sends, applies, reads."""
        began_s = self._monotonic_s()
        self.count += 1
        pipeline, applies, scans = self.pipeline, self.applies, self._merged_scans
        # New entries could not be written during a log write, so proposals wait and share the next
        # sync. They also wait while the engine refuses entries, because they could not be applied.
        if self.proposer.writers and not pipeline.is_busy and not applies.is_refused:
            self.proposer.propose()
            if self._traces is not None:
                for group, entry in self._traces.on_proposed(began_s, self._shared.replicas):
                    self._outbox.add(group, entry)
        now_us = None if self._lease_us is None else self._lease_us()
        dirty, awake = self._scheduler.take_dirty(), self._scheduler.awake
        for group, replica in dirty.items():
            # Reads come first, so that this `Ready` has any heartbeats that their check needs.
            if replica.waiting_reads:
                self.proposer.request_read_index(replica, now_us)
            self._process_ready(replica, now_us)
            if group not in awake and not replica.core.is_quiet:
                awake[group] = replica  # the group has woken, and needs ticks again
        # Write and send before applying, so that the disk and the peers work in the meantime.
        pipeline.flush()
        if self._checks.unsent:
            self._checks.send()
        if scans.arrived:
            scans.request_reports()
        self._outbox.send()
        was_behind = applies.is_behind
        applies.run(pipeline.write_in_flight)
        self._read_budget.renew()
        if readers := [each for each in dirty.values() if each.confirmed_reads]:
            self._serve_all(readers)
        if scans.unapplied:
            scans.serve_applied()
        # Range reads come last, because they may use up their time and would delay other reads.
        self._range_reads.run_deferred()
        if was_behind:
            # Entries left over from earlier rounds may belong to groups that are not in `dirty`.
            self._schedule_ready_reads()
        took_s = self._monotonic_s() - began_s
        if took_s > self._longest_s:  # noqa: PLR1730 - `max` takes three times as long
            self._longest_s = took_s
        self.times.observe(took_s)

    def send_heartbeats(self) -> None:
        """Sends the heartbeats of all active groups at once, and leaves other work to a round."""
        now_us = None if self._lease_us is None else self._lease_us()
        for replica in list(self._scheduler.awake.values()):
            if replica.is_leader:
                replica.core.request_heartbeats()
                # The `Ready` may also bring entries to write or apply, so a round must follow.
                self._scheduler.mark_dirty(replica)
                self._process_ready(replica, now_us)
        self._outbox.send_to_all()

    def _process_ready(self, replica: Replica, now_us: int | None) -> None:
        """Does the pending work of the Raft core of `replica`, if any."""
        group, core, applies = replica.group, replica.core, self.applies
        if core.needs_bundle:
            committed = self._process_bundle(replica, now_us, not applies.has_backlog(group))
            has_more = core.has_ready
        elif core.has_committed:
            committed = core.take_committed(not applies.has_backlog(group))
            has_more = core.has_committed
        else:
            return
        if committed:
            applies.add(group, committed)
            if self._traces is not None:
                self._traces.on_committed(group, committed)
        # Committed entries may be left for later. But while the group's backlog waits for the disk,
        # no round could take them, and the loop would spin.
        if has_more and not applies.has_backlog_at_disk(group):
            self._scheduler.mark_dirty(replica)

    def _process_bundle(
        self, replica: Replica, now_us: int | None, may_apply: bool
    ) -> tuple[Entry, ...]:
        """Takes a `Ready` from the core of `replica`, and queues its entries to be persisted and
        its messages to be sent. Returns its committed entries.

        Enforces invariant L1 of docs/internals/protocols.md.
        """
        group = replica.group
        if replica.is_newly_elected:
            self.parts.expirer.on_elected(replica)
        ready = replica.core.ready(now_us, may_apply)
        in_doubt = replica.on_ready(ready)
        if in_doubt:
            self.proposer.await_outcome(in_doubt)
        if group in self._watched:
            self.parts.feeds.on_leader(replica)
        if ready.snapshot is not None:
            generation = self.parts.receiver.take(group, ready.snapshot)
            self.parts.installer.begin(replica, ready.snapshot, ready.hard_state, generation)
        elif self._incoming_snapshots:
            # The core was offered a received snapshot and did not need it.
            self.parts.receiver.discard_unneeded(group)
        if ready.entries:
            replica.log.append(ready.entries)
            self.parts.downtimes.on_appended(group, ready.entries)
        if ready.messages:
            self._send(replica, ready.messages)
        settled = self.pipeline.add(group, ready)
        if settled is not None:  # there is nothing to write, and no earlier write to wait for
            self._complete_ready(replica, settled)
        return ready.committed

    def _send(self, replica: Replica, messages: Sequence[Message]) -> None:
        for message in messages:
            if isinstance(message, SnapshotRequest):
                self.parts.sender.begin(replica, message)
            elif isinstance(message, VoteResponse):
                estimate_ms = self.parts.downtimes.estimate_ms(replica.group)
                self._outbox.add(replica.group, replace(message, estimate_ms=estimate_ms))
            else:
                self._outbox.add(replica.group, message)

    def _serve_all(self, replicas: Iterable[Replica]) -> None:
        """Serves the confirmed reads of `replicas`, for at most _SERVING_S_MAX.

        Replicas that were not reached go first in the next iteration of the host's main loop.
        """
        until_s = 0.0
        unfinished: list[Replica] = []
        for replica in replicas:
            now_s = self._monotonic_s()
            until_s = until_s or now_s + _SERVING_S_MAX
            if now_s >= until_s:
                self._scheduler.mark_dirty(replica)
                continue
            self._serve(replica)
            if replica.has_ready_reads:  # a long scan, which lets others have their turn
                unfinished.append(replica)
        # These replicas are marked last, so that they queue behind those that were not reached.
        for replica in unfinished:
            self._scheduler.mark_dirty(replica)

    def _serve(self, replica: Replica) -> None:
        if not replica.has_ready_reads:
            self.applies.catch_up(replica.group)  # the reads may only be waiting for queued entries
        if not replica.has_ready_reads:
            return
        if self._read_budget.left > 0:
            self.parts.reads.serve(replica)
            if replica.is_paused:
                self.parts.pauses.end_finished()
        else:
            self._scheduler.mark_dirty(replica)

    # Persisted, applied, switched

    def _on_persisted(self, persisted: Sequence[PendingReady]) -> None:
        if self._shared.guard.is_stopped:
            return
        with self._shared.guard:
            for pending in persisted:
                replica = self._shared.replicas.get(pending.group)
                if replica is None:
                    continue  # closed meanwhile
                self._complete_ready(replica, pending)
                if replica.core.has_ready:
                    self._scheduler.mark_dirty(replica)
            if self._traces is not None:
                self._traces.on_persisted(persisted)
            if self.proposer.writers or self.applies.has_surplus:
                self._scheduler.schedule()  # this work waited for the log write to finish
            elif not self._scheduler.is_scheduled:
                # A scheduled round starts the next write itself. If it found the log busy again,
                # other leaders' entries could keep this node from ever proposing its own.
                self.pipeline.flush()
                self._outbox.send()

    def _complete_ready(self, replica: Replica, pending: PendingReady) -> None:
        """Completes a `Ready` that is now on disk, or needed no write: records where its entries
        are, sends the messages that waited for it, and tells the Raft core."""
        if pending.runs:
            positions = pending.positions
            for position, run in enumerate(pending.runs):
                if run is not None:  # a hard state or compaction point has no entries
                    replica.log.on_persisted(run, positions[position])
        if pending.messages:
            self._send(replica, pending.messages)
        replica.core.on_persisted(pending.number)

    def _on_applied(self, replica: Replica, last: Entry) -> None:
        replica.core.on_applied(last.index)
        replica.log.trim(last.index)
        self.parts.scrubber.on_applied(replica, last)
        self.parts.follower_reads.on_applied(replica)
        if replica.group in self._watched:
            self.parts.feeds.on_applied(replica)
        # Committed entries may have stayed in the log while the group had a backlog.
        if replica.core.has_ready:
            self._scheduler.mark_dirty(replica)
        if replica.waiting_writes and not self.pipeline.is_busy:
            self._scheduler.schedule()  # a new leader holds writes until it has caught up

    def _on_snapshot_installed(self, replica: Replica) -> None:
        """Discards the queued entries that an installed snapshot supersedes, and notifies waiting
        reads and watchers. In the meta group, also reloads the cluster map."""
        self.applies.drop(replica.group)
        if replica.state is not None and (clock_ms := replica.state.clock_ms):
            self.parts.downtimes.note(replica.group, clock_ms, resumed_ms=clock_ms)
        self.parts.follower_reads.on_applied(replica)
        if replica.group in self._watched:
            self.parts.feeds.on_applied(replica)
        if replica.group == META_GROUP:
            meta = self._shared.stores.meta
            before = meta.map
            meta.reload()
            if meta.map != before:
                self._shared.on_map()

    # Ticks and reports

    def take_longest_s(self) -> float:
        """Returns the duration of the longest main loop iteration since the last call."""
        longest_s, self._longest_s = self._longest_s, 0.0
        return longest_s

    def tick(self) -> None:
        """Applies the entries that the engine refused, or whose delay is over."""
        was_refused = self.applies.is_refused
        self.applies.tick()
        if was_refused:
            self._schedule_ready_reads()

    def drop(self, group: GroupId) -> None:
        """Stops scheduling `group` and applying its entries."""
        self._scheduler.drop(group)
        self.applies.drop(group)

    def _schedule_ready_reads(self) -> None:
        """Schedules a main loop iteration to serve the reads that waited for a delayed apply.

        In a group without peers, nothing else would trigger that iteration.
        """
        for replica in self._shared.replicas.values():
            if replica.has_ready_reads:
                self._scheduler.mark_dirty(replica)
