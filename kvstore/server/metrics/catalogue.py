"""All metrics of a node. After adding a row, run `make docs` to update docs/reference/metrics.md.

Names follow https://prometheus.io/docs/practices/naming/: they end in a base unit, and counters in
`_total`. Each row has a function that reads its values, and that runs only on a scrape.
"""

import time
from collections.abc import Callable
from typing import Final

from kvstore.cluster.ids import META_GROUP, replica_of
from kvstore.cluster.links import LinkStatus
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.security import expiry
from kvstore.server.metrics import process, survival
from kvstore.server.metrics.families import MetricFamily, counter, gauge, histogram
from kvstore.server.metrics.sources import MetricSources
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import SectionStatus
from kvstore.server.service.rpc.listener import files_max
from kvstore.system.exposition import Labels, MetricValue
from kvstore.system.memory import resident_bytes

_KINDS: Final[dict[int, Labels]] = {
    pb.SECTION_KIND_WRITE: ("write", "linearizable"),
    pb.SECTION_KIND_READ: ("read", "linearizable"),
    pb.SECTION_KIND_READ_SESSION: ("read", "session"),
    pb.SECTION_KIND_READ_STALE: ("read", "stale"),
    pb.SECTION_KIND_SCAN: ("scan", "linearizable"),
    pb.SECTION_KIND_SCAN_SESSION: ("scan", "session"),
    pb.SECTION_KIND_SCAN_STALE: ("scan", "stale"),
    pb.SECTION_KIND_LIFETIMES: ("ttl", "linearizable"),
}
"""The `operation` and `level` labels for each kind of section."""


def _refusals(sources: MetricSources) -> dict[Labels, MetricValue]:
    load = sources.this_node.load
    found: dict[Labels, MetricValue] = {
        (status.name.lower(),): count
        for status, count in load.refused.items()
        if status not in (SectionStatus.OK, SectionStatus.ASK_LEADERS)
    }
    return {**found, ("queue_full",): load.rejected_calls}


def _merged_scans(sources: MetricSources) -> dict[Labels, MetricValue]:
    scans = sources.this_node.host.parts.merged_scans
    refused: dict[Labels, MetricValue] = {
        (reason.name.lower(),): count for reason, count in scans.fallbacks.items()
    }
    return {("served",): scans.served, **refused}


def _operations_by_partition(sources: MetricSources) -> dict[Labels, MetricValue]:
    load = sources.this_node.load
    return {
        (str(partition), operation): counts[partition]
        for operation, counts in (("read", load.reads), ("write", load.writes))
        for partition in range(sources.this_node.partitions)
        if counts[partition]
    }


def _partition_replicas(sources: MetricSources) -> list[Replica]:
    """Returns this node's replicas, without that of the meta group."""
    replicas = sources.this_node.host.replicas
    return [replica for group, replica in replicas.items() if group != META_GROUP]


def _count_silent_nodes(sources: MetricSources) -> int:
    admission = sources.this_node.host.admission
    return sum(map(admission.is_silent, sources.this_node.host.contacts.peers))


def _lags(sources: MetricSources) -> dict[Labels, MetricValue]:
    """Returns each follower's largest lag, in entries, over the groups that this node leads.

    A new replica counts once it has its snapshot. Until then, it seems to lack the whole log.
    """
    this_node = sources.this_node
    cluster_map = this_node.host.meta.map
    lags: dict[Labels, MetricValue] = {}
    for replica in this_node.host.replicas.values():
        if not replica.is_leader or cluster_map is None:
            continue
        for peer in replica.core.status().peers:
            node = cluster_map.replica(replica_of(peer.replica))
            if node is not None and (peer.match or peer.replica in replica.voters):
                name = (node.node_id,)
                lags[name] = max(lags.get(name, 0), peer.lag)  # type: ignore[type-var]
    return lags


def _link_figure(
    read: Callable[[LinkStatus], float],
) -> Callable[[MetricSources], dict[Labels, MetricValue]]:
    return lambda sources: {
        (link.sender, link.receiver): read(link)
        for link in sources.this_node.links()
        if link.receiver == sources.this_node.node_id
    }


def _count_nodes(sources: MetricSources) -> int:
    cluster_map = sources.this_node.host.meta.map
    return 0 if cluster_map is None else len(cluster_map.nodes)


def _count_moving(sources: MetricSources) -> int:
    cluster_map = sources.this_node.host.meta.map
    return 0 if cluster_map is None else sum(info.is_moving for info in cluster_map.partitions)


def _engine_property(name: str) -> Callable[[MetricSources], int]:
    return lambda sources: sources.engine.int_property(name)


def _dropped_traces(sources: MetricSources) -> int:
    traces = sources.this_node.host.traces
    return 0 if traces is None else traces.dropped


def _info(sources: MetricSources) -> dict[Labels, MetricValue]:
    this_node = sources.this_node
    return {(this_node.node_id, this_node.cluster_id, this_node.version, this_node.zone or ""): 1}


FAMILIES: Final[dict[str, tuple[MetricFamily, ...]]] = {
    "Requests": (
        histogram(
            "kvstore_operation_duration_seconds",
            "Time from when the node has an operation until its answer is ready.",
            lambda sources: {
                labels: sources.this_node.load.latencies[kind] for kind, labels in _KINDS.items()
            },
            ("operation", "level"),
            "The 99th percentile is several times higher than on other days.",
        ),
        counter(
            "kvstore_refusals_total",
            "Groups of operations that were refused, by reason.",
            _refusals,
            ("reason",),
            "`overloaded`, `queue_full` or `unavailable` rise for minutes. `not_leader` is normal "
            "when leaders change.",
        ),
        counter(
            "kvstore_merged_scans_total",
            "Listings and counts that this node was asked to read from all partitions: `served`, or"
            " the reason why it left them to the leaders. After a refusal, a client sends about 32"
            " listings straight to the leaders.",
            _merged_scans,
            ("outcome",),
        ),
        counter(
            "kvstore_partition_operations_total",
            "Operations done on each partition.",
            _operations_by_partition,
            ("partition", "operation"),
            "One partition has many times the rate of the others: see `kvstore hot`.",
        ),
        gauge(
            "kvstore_pending_requests",
            "Groups of operations that wait for their answers.",
            lambda sources: sources.this_node.host.admission.requests,
            alert_when="It stays near `kvstore_pending_requests_max`.",
        ),
        gauge(
            "kvstore_pending_requests_max",
            "The number at which the node refuses more (`--pending-requests-max`).",
            lambda sources: sources.this_node.host.admission.limits.requests_max,
        ),
        gauge(
            "kvstore_pending_bytes",
            "The size of the calls that wait for their answers.",
            lambda sources: sources.this_node.host.admission.bytes,
        ),
        counter(
            "kvstore_traces_dropped_total",
            "Traced requests without this node's part, since too many were under way.",
            _dropped_traces,
            alert_when="It rises: programs sample too many of their requests.",
        ),
        gauge(
            "kvstore_connections",
            "Open connections of clients and other nodes.",
            lambda sources: sources.connections(),
            alert_when="It grows for days: a program opens clients and never closes them.",
        ),
        gauge(
            "kvstore_waiting_watchers",
            "Calls that wait for the next change.",
            lambda sources: len(sources.this_node.host.parts.feeds),
        ),
        gauge(
            "kvstore_open_views",
            "Views that consistent scans read from.",
            lambda sources: len(sources.this_node.host.parts.scan_views),
        ),
        gauge(
            "kvstore_open_snapshots",
            "Snapshots of the cluster, including those of backups, that have views on this node.",
            lambda sources: len(sources.this_node.host.parts.cluster_snapshots),
        ),
    ),
    "Cluster": (
        gauge(
            "kvstore_ready",
            "1 if the node knows a leader for each of its partitions.",
            lambda sources: int(sources.this_node.is_serving()),
            alert_when="0 for longer than a minute.",
        ),
        gauge(
            "kvstore_info",
            "Always 1. The labels describe the node.",
            _info,
            ("node", "cluster", "version", "zone"),
        ),
        gauge(
            expiry.METRIC,
            "When a certificate expires: the node's, its CA's, and those of the 16 users that"
            " expire first. Gateways, mirrors and backups report their own.",
            lambda sources: {(k,): each.at_s for k, each in sources.certificate_expiries().items()},
            ("certificate",),
            alert_when="Within 30 days and a quarter of the lifetime, except for users.",
        ),
        gauge(
            expiry.LIFETIME_METRIC,
            "The length of the validity period of each of those certificates.",
            lambda sources: {
                (kind,): each.lifetime_s for kind, each in sources.certificate_expiries().items()
            },
            ("certificate",),
        ),
        gauge(
            "kvstore_nodes",
            "Nodes of the cluster, including those that are down.",
            _count_nodes,
            alert_when="Prometheus has fewer targets: a node has vanished.",
        ),
        gauge(
            "kvstore_silent_nodes",
            "Neighbors that are unreachable from this node. Voters of the meta group monitor all"
            " nodes.",
            _count_silent_nodes,
            alert_when="More than 0 for longer than a minute.",
        ),
        gauge(
            "kvstore_partitions",
            "Partitions that the node holds.",
            lambda sources: len(_partition_replicas(sources)),
        ),
        gauge(
            "kvstore_partitions_led",
            "Partitions that the node leads.",
            lambda sources: sum(replica.is_leader for replica in _partition_replicas(sources)),
            alert_when="One node leads far more than the others: see `kvstore leaders spread`.",
        ),
        gauge(
            "kvstore_partitions_leaderless",
            "Partitions that the node holds and for which it knows no leader.",
            lambda sources: sum(replica.leader is None for replica in _partition_replicas(sources)),
            alert_when="More than 0 for longer than a minute: these partitions take no writes.",
        ),
        gauge(
            "kvstore_partitions_short_of_replicas",
            "Partitions that the node leads and that have a replica which is unreachable, out of"
            " space or far behind.",
            survival.count_short_of_replicas,
            alert_when="More than 0 for longer than it takes to restart a node.",
        ),
        gauge(
            "kvstore_groups_at_risk",
            "Raft groups that the node leads and that would stop after the `loss` of one `node`, or"
            " of one `zone`. `avoidable` is `false` if the cluster has too few replicas, nodes or"
            " zones to survive that.",
            survival.count_at_risk,
            ("loss", "avoidable"),
            alert_when="More than 0 for half an hour, although avoidable: see `kvstore status`.",
        ),
        gauge(
            "kvstore_partitions_moving",
            "Moves of partitions under way in the whole cluster.",
            _count_moving,
            alert_when="It does not reach 0 within hours: `kvstore nodes` says what waits.",
        ),
        gauge(
            "kvstore_map_epoch",
            "The version of the cluster map that the node has.",
            lambda sources: sources.this_node.epoch,
            alert_when="Nodes differ for longer than a minute.",
        ),
        gauge(
            "kvstore_feature_level",
            "The feature level of the cluster.",
            lambda sources: sources.this_node.cluster_level,
        ),
    ),
    "Raft": (
        counter(
            "kvstore_raft_elections_total",
            "Elections in the groups of this node, counted from the first time that it was asked.",
            lambda sources: sources.elections.count(sources.this_node.host.replicas),
            alert_when="It rises while no node stops or starts: the network or a disk is slow.",
        ),
        gauge(
            "kvstore_raft_lag_entries",
            "The most log entries that a follower lacks in any group led here.",
            _lags,
            ("follower",),
            "It grows for minutes: the follower cannot keep up.",
        ),
        gauge(
            "kvstore_link_faulty",
            "1 for each link of the node that is cut, lossy, flapping, slow or stuck.",
            lambda sources: {
                (link.sender, link.receiver, link.fault): 1
                for link in sources.this_node.links()
                if link.fault
            },
            ("sender", "receiver", "fault"),
            "Any link while its sender runs: the cluster is degraded.",
        ),
        gauge(
            "kvstore_link_round_trip_seconds",
            "The shortest round trip to a peer in the last ten seconds.",
            _link_figure(lambda link: link.round_trip_ms / 1000),
            ("sender", "receiver"),
        ),
        gauge(
            "kvstore_link_stalled_ratio",
            "The share of the last twenty seconds in which a peer's messages were held up.",
            _link_figure(lambda link: link.stalled_share),
            ("sender", "receiver"),
        ),
        counter(
            "kvstore_raft_messages_sent_total",
            "Messages to other nodes. One message carries the traffic of all groups.",
            lambda sources: sources.this_node.host.messages_sent,
        ),
        gauge(
            "kvstore_raft_unapplied_entries",
            "Committed log entries that the engine does not have yet.",
            lambda sources: sum(
                replica.core.commit - replica.core.applied
                for replica in sources.this_node.host.replicas.values()
            ),
            alert_when="It grows for minutes: the engine cannot keep up.",
        ),
        histogram(
            "kvstore_round_duration_seconds",
            "Duration of rounds. A round handles all that has arrived, for all groups.",
            lambda sources: sources.this_node.host.round_times,
            alert_when="`rate(…_sum)` comes near 1: the node's core is busy all the time.",
        ),
        counter(
            "kvstore_event_loop_cpu_seconds_total",
            "Processor time of the event loop, without compactions and other threads.",
            lambda _sources: time.thread_time(),
            alert_when="Its rate comes near 1: the node is at its limit.",
        ),
        histogram(
            "kvstore_event_loop_lag_seconds",
            "How late the event loop ran what was due.",
            lambda sources: sources.this_node.loop_lag.all,
            alert_when="The 99th percentile is above 0.1: heartbeats are late.",
        ),
    ),
    "Commit log": (
        histogram(
            "kvstore_log_write_duration_seconds",
            "Duration of writes to the commit log, sync included.",
            lambda sources: sources.log_times.all,
            alert_when="The 99th percentile is above 0.1: the disk is slow, and so is every write.",
        ),
        gauge(
            "kvstore_log_slowest_write_seconds",
            "The slowest of the last minute. A write under way counts as long as it lasts.",
            lambda sources: sources.log_times.slowest_s,
            alert_when="Above 1. If it rises with time, the disk does not answer.",
        ),
        counter(
            "kvstore_log_written_bytes_total",
            "Bytes written to the commit log.",
            lambda sources: sources.log.bytes_written,
        ),
        gauge(
            "kvstore_log_size_bytes",
            "The size of the commit log on disk.",
            lambda sources: sources.log.bytes_on_disk,
        ),
        gauge(
            "kvstore_log_waiting_writes",
            "Bundles of entries on their way to the commit log.",
            lambda sources: sources.this_node.host.parts.pipeline.waiting,
        ),
    ),
    "Disk and engine": (
        gauge(
            "kvstore_disk_free_bytes",
            "Free space on the disk of the data directory.",
            lambda sources: sources.this_node.host.space.free_bytes or 0,
            alert_when="It comes near `kvstore_disk_reserve_bytes`.",
        ),
        gauge(
            "kvstore_disk_reserve_bytes",
            "With less free space the node refuses writes (`--disk-reserve-bytes`).",
            lambda sources: sources.reserve_bytes,
        ),
        gauge(
            "kvstore_disk_full",
            "1 while the node refuses writes for lack of space.",
            lambda sources: int(sources.this_node.host.space.lacks_space),
            alert_when="1.",
        ),
        gauge(
            "kvstore_unfit_to_lead",
            "1 while the node should not lead, because of its disk, its CPU or its links.",
            lambda sources: int(bool(sources.this_node.unfit_reason())),
            alert_when="1: `kvstore status` gives the reason.",
        ),
        gauge(
            "kvstore_short_of_cpu",
            "1 while the node should not lead, because it gets less CPU time than it needs.",
            lambda sources: int(sources.this_node.is_short_of_cpu()),
            alert_when="1 for most of ten minutes.",
        ),
        gauge(
            "kvstore_overloaded",
            "1 while the node gets more calls than it can serve, and holds new work back.",
            lambda sources: int(sources.this_node.overload.is_overloaded),
            alert_when="1 for most of two minutes.",
        ),
        histogram(
            "kvstore_engine_write_duration_seconds",
            "Duration of writes to the engine.",
            lambda sources: sources.applies.all,
            alert_when="The 99th percentile is above 0.05: nothing else runs meanwhile.",
        ),
        histogram(
            "kvstore_engine_read_wait_seconds",
            "How long requests and log entries waited for threads to read from a slow disk.",
            lambda sources: sources.this_node.host.parts.prefetcher.waits,
            alert_when="The 99th percentile is above 0.1: add memory, or use a faster disk.",
        ),
        counter(
            "kvstore_engine_prefetched_keys_total",
            "Keys that threads have read from a slow disk.",
            lambda sources: sources.this_node.host.parts.prefetcher.keys_read,
        ),
        counter(
            "kvstore_engine_read_seconds_total",
            "Time that the event loop has spent reading, in scans above all.",
            lambda sources: sources.engine.read_s,
        ),
        counter(
            "kvstore_engine_applied_entries_total",
            "Log entries of partitions that were applied.",
            lambda sources: sources.this_node.host.parts.applies.entries_applied,
        ),
        gauge(
            "kvstore_engine_refusing",
            "1 while the engine takes no writes, because it has no space or cannot keep up.",
            lambda sources: int(sources.this_node.host.parts.applies.is_refused),
            alert_when="1 for longer than a few seconds.",
        ),
        gauge(
            "kvstore_engine_size_bytes",
            "About how much the engine holds, in memory and on disk.",
            lambda sources: sources.engine.approximate_bytes(),
        ),
        gauge(
            "kvstore_engine_keys",
            "About how many keys the engine holds, its own included.",
            _engine_property("estimate-num-keys"),
        ),
        gauge(
            "kvstore_engine_level0_files",
            "Files that were flushed and not yet merged with older ones.",
            _engine_property("num-files-at-level0"),
            alert_when="It stays above 20: compaction does not keep up.",
        ),
        gauge(
            "kvstore_engine_compaction_pending_bytes",
            "About how much compaction has to rewrite.",
            _engine_property("estimate-pending-compaction-bytes"),
        ),
        gauge(
            "kvstore_engine_memtable_bytes",
            "The memory of the memtables.",
            _engine_property("size-all-mem-tables"),
        ),
        gauge(
            "kvstore_engine_block_cache_bytes",
            "The memory of the block cache.",
            _engine_property("block-cache-usage"),
        ),
    ),
    "Scrubs, moves and streams": (
        counter(
            "kvstore_scrubs_total",
            "Completed scrubs. Stands still while a replica here has missed its last scrub.",
            lambda sources: sources.this_node.host.parts.scrubber.finished,
            alert_when="It does not change for days, unless `--scrub-bytes-per-s` is 0.",
        ),
        counter(
            "kvstore_scrub_mismatches_total",
            "Scrubs in which replicas differed.",
            lambda sources: sources.this_node.host.parts.scrubber.mismatches,
            alert_when="It rises: a disk or memory is damaged.",
        ),
        gauge(
            "kvstore_lock_records",
            "Records of [hand-made fences](../use/locks.md#hand-made-fences) on this node,"
            " as counted by the scrubs since its start.",
            lambda sources: sum(sources.this_node.host.parts.scrubber.lock_records.values()),
            alert_when="It keeps growing: a program makes up new names for such fences.",
        ),
        gauge(
            "kvstore_rebuilds",
            "How often in a row the node has replaced damaged data.",
            lambda sources: sources.this_node.rebuilds(),
            alert_when="More than 0: the disk may be failing.",
        ),
        gauge(
            "kvstore_state_streams",
            "Snapshots in transfer from and to this node.",
            lambda sources: {
                ("out",): sources.this_node.host.parts.sender.streams,
                ("in",): len(sources.this_node.host.parts.receiver.streams),
            },
            ("direction",),
        ),
        counter(
            "kvstore_state_sent_bytes_total",
            "Bytes of snapshots sent to other nodes.",
            lambda sources: sources.this_node.host.parts.sender.sent_bytes,
        ),
        counter(
            "kvstore_state_reused_bytes_total",
            "Bytes of snapshots not sent, because the receiver had kept them from an interrupted"
            " transfer.",
            lambda sources: sources.this_node.host.parts.sender.reused_bytes,
        ),
        counter(
            "kvstore_state_resumed_total",
            "Incoming snapshots that resumed an interrupted transfer.",
            lambda sources: sources.this_node.host.parts.receiver.resumed,
        ),
    ),
    "Process": (
        counter(
            "process_cpu_seconds_total",
            "Processor time of the process.",
            lambda _sources: time.process_time(),
        ),
        gauge(
            "process_resident_memory_bytes",
            "Memory of the process.",
            lambda _sources: resident_bytes(),
            alert_when="It grows for days while the load stays the same.",
        ),
        gauge(
            "process_open_fds",
            "Open files and connections.",
            lambda _sources: process.open_files(),
            alert_when="It comes near three quarters of `process_max_fds`: clients are refused"
            " from there.",
        ),
        gauge(
            "process_max_fds",
            "The most files and connections that the node may have open, at most 65,536.",
            lambda _sources: files_max(),
        ),
        gauge(
            "process_start_time_seconds",
            "When the node started, in seconds since 1970.",
            lambda sources: time.time() - sources.this_node.uptime_s(),
            alert_when="It changes: the node has restarted.",
        ),
    ),
}
"""The metrics by topic, in the order of docs/reference/metrics.md."""
