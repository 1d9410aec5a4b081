"""Builds the parts of a host, and connects them with each other and with its main loop."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from random import Random
from typing import Final

from kvstore.cluster.ids import Index
from kvstore.cluster.raft.messages import Entry
from kvstore.server.replica.apply_queue import ApplyQueue
from kvstore.server.replica.byte_budget import ByteBudget
from kvstore.server.replica.context import HostContext, HostHooks
from kvstore.server.replica.disk.prefetch import Prefetcher
from kvstore.server.replica.disk.range_reads import RangeReads
from kvstore.server.replica.disk.read_ahead import ReadAhead
from kvstore.server.replica.disk.waits import DiskWaits
from kvstore.server.replica.disk.write_gate import WriteGate
from kvstore.server.replica.expiry import KeyExpirer
from kvstore.server.replica.log.downtime import Downtimes
from kvstore.server.replica.log.log_pipeline import LogPipeline, PendingReady
from kvstore.server.replica.old_results import IdleResultCleaner
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.proposer import Proposer
from kvstore.server.replica.reads.cluster_snapshots import ClusterSnapshots
from kvstore.server.replica.reads.follower_reads import FollowerReads
from kvstore.server.replica.reads.intent_reads import IntentReads
from kvstore.server.replica.reads.leadership_checks import LeadershipChecks
from kvstore.server.replica.reads.merged_scans import MergedScans
from kvstore.server.replica.reads.read_gate import ReadGate
from kvstore.server.replica.reads.read_index import SubmitRead
from kvstore.server.replica.reads.read_server import TURN_READ_BYTES_MAX, ReadServer
from kvstore.server.replica.reads.scan_views import ScanViews
from kvstore.server.replica.reads.write_pauses import WritePauses
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.reservations import Reservations
from kvstore.server.replica.scrub.scrubber import Scrubber, ScrubPolicy
from kvstore.server.replica.snapshot.installer import SnapshotInstaller
from kvstore.server.replica.snapshot.receiver import SnapshotReceiver
from kvstore.server.replica.snapshot.sender import SnapshotSender
from kvstore.server.replica.watch.feeds import PartitionFeeds
from kvstore.server.replica.watch.history import HistoryLimits, HistoryRetention


@dataclass(frozen=True, slots=True)
class LoopCallbacks:
    """How the parts of a host report to its main loop (rounds.py)."""

    loop: HostPart
    """The main loop, which is ticked like a part."""
    on_persisted: Callable[[Sequence[PendingReady]], None]
    on_applied: Callable[[Replica, Entry], None]
    on_snapshot_installed: Callable[[Replica], None]
    on_reads_confirmed: Callable[[Replica], None]


class HostParts:
    """The parts of a host. Services, background jobs and metrics use them too."""

    def __init__(
        self,
        shared: HostContext,
        random: Random,
        scrub: ScrubPolicy,
        history: HistoryLimits,
        hooks: HostHooks,
        read: SubmitRead,
        propose: Callable[[Replica, bytes], Index],
        callbacks: LoopCallbacks,
    ) -> None:
        """`read` submits a linearizable read. `propose` proposes an internal command."""
        stores, keeps_up = shared.stores, self._keeps_up
        fail = shared.guard.fail
        downtimes = self.downtimes = Downtimes(stores.clocks, stores.log_worker, fail)
        self.pipeline: Final = LogPipeline(
            stores.log, stores.log_worker, callbacks.on_persisted, fail, downtimes.save_changes
        )
        self.prefetcher: Final = Prefetcher(shared)
        self.range_reads: Final = RangeReads(shared)
        self.gate: Final = ReadGate(shared, self.prefetcher, self.range_reads)
        self.disk_waits: Final = DiskWaits(shared, self.prefetcher)
        read_ahead = ReadAhead(shared, self.prefetcher, self.range_reads)
        self.applies: Final = _apply_queue(shared, callbacks, read_ahead)
        catch_up = self.applies.catch_up
        self.checks: Final = LeadershipChecks(shared, callbacks.on_reads_confirmed)
        reservations = Reservations(shared)
        self.pauses: Final = WritePauses(shared)
        self.expirer: Final = KeyExpirer(shared, reservations, downtimes, keeps_up)
        write_gate = WriteGate(shared, self.prefetcher, self.expirer.checks_ttls)
        self.proposer: Final = Proposer(
            shared, self.checks, self.expirer, reservations, write_gate, self.applies.is_overloaded
        )
        self.scan_views: Final = ScanViews(shared)
        self.intent_reads: Final = IntentReads(shared, self.pauses)
        self.read_budget: Final = ByteBudget(TURN_READ_BYTES_MAX, shared.scheduler.schedule)
        self.reads: Final = ReadServer(
            self.scan_views, self.expirer, self.intent_reads, self.read_budget
        )
        self.follower_reads: Final = FollowerReads(shared, random, read, catch_up, self.gate)
        histories = HistoryRetention(shared, self.expirer, downtimes, history, keeps_up)
        self.feeds: Final = PartitionFeeds(
            shared, hooks.call_soon, catch_up, histories, self.range_reads, keeps_up
        )
        self.scrubber: Final = Scrubber(shared, scrub)
        self.merged_scans: Final = MergedScans(
            shared, random, self.applies.catch_up_all, self.gate, self.scrubber.has_undecided
        )
        self.sender: Final = SnapshotSender(shared, random)
        self.receiver: Final = SnapshotReceiver(shared)
        self.installer: Final = SnapshotInstaller(
            shared, self.pipeline, callbacks.on_snapshot_installed
        )
        self.cluster_snapshots: Final = ClusterSnapshots(shared)
        self.in_order: Final[list[HostPart]] = [
            *(self.proposer, reservations, self.pauses),
            *(self.sender, self.receiver, self.installer),
            *(self.pipeline, callbacks.loop, self.scrubber, self.expirer, histories),
            *(IdleResultCleaner(shared, propose, any_size=each) for each in (False, True)),
            *(self.follower_reads, self.feeds, self.scan_views, self.cluster_snapshots),
            *(self.merged_scans, self.prefetcher, self.range_reads, self.disk_waits, downtimes),
        ]
        """The order in which the host ticks, drops and closes its parts."""

    def _keeps_up(self) -> bool:
        """Returns whether the log and the engine make progress, so that a tick may propose."""
        return not self.pipeline.is_stuck and not self.applies.is_refused


def _apply_queue(
    shared: HostContext, callbacks: LoopCallbacks, read_ahead: ReadAhead
) -> ApplyQueue:
    return ApplyQueue(
        shared.replicas,
        shared.stores.apply_batch,
        shared.stores.meta,
        callbacks.on_applied,
        shared.on_map,
        shared.scheduler.schedule,
        read_ahead,
        shared.stores.logs_bytes,
    )
