"""The configuration of a run, drawn from its seed: cluster, settings, network and load."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto, unique
from itertools import permutations
from pathlib import Path
from random import Random
from typing import Final

from kvstore.cluster.partition.planner_state import SILENT_AFTER_S
from kvstore.proof.simulation.runtime.network import LinkKey, NetworkConditions
from kvstore.proof.simulation.runtime.slow_reads import SlowReads
from kvstore.server.node.settings.settings import NodeSettings

PORT: Final = 7001
DRIFT_PPM: Final = 250_000
"""The maximum clock drift, in ppm."""
_FAULT_PHASE_S: Final = (15.0, 30.0)
"""The range from which the duration of the fault phase is drawn."""
_OPERATIONS_PER_S: Final = (1, 2, 4, 8)
"""The operation rate of all clients together. Operations cost far more real time than ticks."""
_BUSY_FAULT_PHASE_S: Final = (6.0, 10.0)
_BUSY_OPERATIONS_PER_S: Final = (60.0, 250.0)
_ELASTIC_FAULT_PHASE_S: Final = (30.0, 60.0)
_SHARED_FAULT_PHASE_S: Final = (5.0, 6.0)
_OVERLOAD_TIMEOUT_S: Final = 4.0
_CONTENTION_DEFAULTS: Final = ("pending_requests_max", "inflight_messages_max")
"""The settings that keep their default values in the contention workload."""
_THIN_LINKS_DEFAULTS: Final = (
    *_CONTENTION_DEFAULTS,
    *("heartbeat_ms", "election_timeout_ms_min", "election_timeout_ms_max"),
    *("commit_log_kept_segments", "commit_log_lagging_segments", "snapshot_chunk_bytes"),
)
"""The settings that keep their default values on thin links."""
_THIN_BYTES_PER_S: Final = (1_250_000, 1_250_000, 6_250_000)
"""10 and 50 Mbit/s."""
_SLOW_SNAPSHOTS: Final = {
    "snapshot_chunk_bytes": 256,
    "snapshot_bytes_per_s": 20_000,
    "commit_log_segment_bytes": 1 << 10,
    "commit_log_kept_segments": 0,
}
"""Settings with which most new replicas need a snapshot, of many chunks and several ticks."""
_AUTH_EXTRA_S: Final = 15.0
"""The extra time in the fault phase for creating and changing users."""
_ZONES: Final = (("",), ("",), ("a", "b"), ("a", "b", "c"), ("", "a"))
_WEIGHTS: Final = (1, 1, 1, 2)
_WRITE_ONLY_SHARE: Final = 0.5
"""Share of busy seeds whose clients only write."""


@unique
class WorkerWorkloads(Enum):
    """The workloads that a seed's short-lived clients (workers) run."""

    SEPARATE = auto()
    """Some of the workloads, each on its own keys."""
    MIXED = auto()
    """The mixed workload."""
    CONTENTION = auto()
    """The contention workload, which checks that no caller starves."""
    COORDINATION = auto()
    """Elections and registrations."""


@dataclass(frozen=True, slots=True)
class FaultProfile:
    """A named selection of faults, conditions and workloads, as in `kvstore simulate --profile`."""

    name: str
    fault_kinds: tuple[str, ...]
    required_kinds: tuple[str, ...] = ()
    """The kinds of fault, out of `fault_kinds`, that every seed includes."""
    noisy_network: bool = False
    """Messages are constantly lost, duplicated and reordered."""
    drifting_clocks: bool = False
    """The clocks of the nodes run at different rates."""
    busy_share: float = 0.0
    """Share of seeds whose clients send a realistic load to one or two partitions."""
    elastic_share: float = 0.0
    """Share of seeds in which nodes join and leave, and dead nodes are replaced."""
    auth_share: float = 0.0
    """Share of seeds with auth on, in which users and their permissions change."""
    elastic_kinds: tuple[str, ...] = ()
    """The additional kinds of fault for seeds in which nodes join and leave."""
    workers: WorkerWorkloads = WorkerWorkloads.SEPARATE
    snapshots: bool = False
    """Whether the mixed workload constantly takes snapshots and backups, including of a bank."""
    interrupts_snapshots: bool = False
    """Whether Raft snapshots are slow, and are interrupted (faults/snapshot_cuts.py)."""
    slow_reads_share: float = 0.0
    """Share of seeds in which reads miss the caches (runtime/slow_reads.py)."""
    upgrade_share: float = 0.3
    """Share of seeds that begin with nodes of the previous release."""
    cluster_sizes: tuple[int, ...] = (1, 2, 3, 3, 3, 3, 3, 4, 5, 5, 5, 6, 7)
    """The numbers of initial nodes to draw from. Most profiles with shared keys have their own."""
    has_thin_links: bool = False
    """Whether all links are thin, and each seed begins with a lasting fault (lasting.py)."""
    is_overloaded: bool = False
    """Whether the nodes get more calls than they can serve, beside the faults (overload.py)."""
    is_disaster: bool = False
    """Whether each seed loses a majority and is recovered (recovery/run.py)."""


@dataclass(frozen=True, slots=True)
class ClientLoad:
    """The load that the simulated clients generate. Times are in seconds."""

    clients: int
    workers: int
    """Workers per client, which is the number of operations that it may run concurrently."""
    keys: int
    think_s_mean: float
    """The mean time between two operations of a worker."""
    timeout_s: float
    """The timeout of each operation."""
    burst_max: int
    """The most operations that a client starts in a burst around a fault."""
    plain_call_share: float
    """Share of operations that are sent to a random node as plain calls."""
    scan_share: float
    """Share of operations that are scans."""
    value_bytes_max: int
    is_open_loop: bool = False
    """Open-loop load: workers start operations on schedule, without waiting for earlier ones."""
    only_writes: bool = False
    """Whether clients only write, as in a bulk load.

    A leader then hears from its peers only through append responses.
    """


@dataclass(frozen=True, slots=True)
class RunConfig:
    """The cluster, settings, network conditions and load of one run."""

    nodes: int
    settings: dict[str, NodeSettings]
    """The settings of each node, by name."""
    network: NetworkConditions
    disk_latency_s_mean: float
    load: ClientLoad
    fault_phase_s: float
    """How long the phase with faults lasts."""
    clock_rates: dict[str, float] = field(default_factory=dict)
    """The clock rate of each node whose rate is not 1."""
    distances_s: dict[LinkKey, float] = field(default_factory=dict)
    """The permanent extra delay of some links between nodes."""
    is_elastic: bool = False
    """Nodes join and leave, and dead nodes are replaced."""
    slow_reads: SlowReads | None = None
    """How reads from the engines wait for the disk; None if they never do."""

    @property
    def has_auth(self) -> bool:
        """Whether auth is on."""
        return self.any_settings.auth == "on"

    @property
    def any_settings(self) -> NodeSettings:
        """The settings of one node, for reading the values that all nodes share."""
        return next(iter(self.settings.values()))

    @property
    def has_noisy_network(self) -> bool:
        """Whether messages are constantly lost, duplicated or reordered."""
        return bool(self.network.loss or self.network.duplication or self.network.reordering)

    @property
    def election_timeout_s(self) -> float:
        """The maximum election timeout."""
        return self.any_settings.election_timeout_ms_max / 1000

    def __str__(self) -> str:
        shared, load = self.any_settings, self.load
        return (
            f"{self.nodes} nodes, {shared.partitions} partitions of {shared.replicas} replicas,"
            f" {load.clients} clients of {load.workers} workers on {load.keys} keys,"
            f" {self.fault_phase_s:.0f} s of faults"
            + (f", {8 * rate / 1e6:g} Mbit/s" if (rate := self.network.bytes_per_s) else "")
        )


def draw_config(random: Random, busy_random: Random, profile: FaultProfile) -> RunConfig:
    """Draws the cluster, settings, network conditions and load of one run.

    `busy_random` is a separate random source, which decides on heavy load and membership changes.
    """
    is_shared = profile.workers is not WorkerWorkloads.SEPARATE
    has_own_sizes = profile.has_thin_links or not is_shared
    nodes = random.choice(profile.cluster_sizes if has_own_sizes else (1, 3, 3, 3, 4))
    config = draw_base_config(random, profile, nodes, {})
    in_background = {
        "scrub_bytes_per_s": random.choice((0, 4096, 1 << 20)),
        "scrub_interval_s": random.choice((3, 10)),
        "history_s": random.choice((2, 8, 900)),
        "history_bytes": random.choice((1 << 10, 1 << 14, 1 << 28)),
    }
    config = _with_settings(config, in_background)
    if profile.interrupts_snapshots:
        config = _with_settings(config, _SLOW_SNAPSHOTS)
    if is_shared:
        config = _for_shared_keys(random, config)
        if profile.has_thin_links:
            return _for_thin_links(random, config)
        if profile.upgrade_share == 1 or profile.is_overloaded:
            config = replace(config, fault_phase_s=2 * config.fault_phase_s)
        if profile.is_overloaded:
            config = replace(config, load=replace(config.load, timeout_s=_OVERLOAD_TIMEOUT_S))
        return _for_contention(config) if profile.workers is WorkerWorkloads.CONTENTION else config
    if busy_random.random() < profile.busy_share:
        return _make_busy(busy_random, config)
    return (
        _make_elastic(busy_random, config)
        if busy_random.random() < profile.elastic_share
        else config
    )


def draw_base_config(
    random: Random, profile: FaultProfile, nodes: int, changes: Mapping[str, float]
) -> RunConfig:
    """Draws a basic configuration with `nodes` nodes, and applies `changes` to their settings."""
    config = RunConfig(
        nodes=nodes,
        settings=_draw_settings(random, nodes),
        network=_draw_conditions(random, profile),
        disk_latency_s_mean=random.choice((0.0002, 0.001, 0.004)),
        load=_draw_load(random),
        fault_phase_s=random.uniform(*_FAULT_PHASE_S),
        clock_rates=_draw_clock_rates(random, nodes, profile),
    )
    return _with_settings(config, changes)


def with_auth(config: RunConfig) -> RunConfig:
    """Returns `config` with auth on, and with extra time to create and change users."""
    return _with_settings(
        replace(config, fault_phase_s=config.fault_phase_s + _AUTH_EXTRA_S), {"auth": "on"}
    )


def with_slow_reads(config: RunConfig, random: Random, profile: FaultProfile) -> RunConfig:
    """Returns `config` with slow reads, in the profile's share of seeds."""
    if random.random() >= profile.slow_reads_share:
        return config
    return replace(config, slow_reads=SlowReads.draw(random))


def with_lease_reads(config: RunConfig, random: Random) -> RunConfig:
    """Returns `config` with lease reads enabled on all, some or none of the nodes."""
    share = random.choice((0.0, 0.0, 0.7, 1.0))
    own = {
        name: each.model_copy(update={"lease_reads": DRIFT_PPM * (random.random() < share)})
        for name, each in config.settings.items()
    }
    return replace(config, settings=own)


def _for_shared_keys(random: Random, config: RunConfig) -> RunConfig:
    """Adapts `config` to workloads in which all clients use the same keys.

    The run becomes shorter. The cluster retains its whole change stream, because the
    history checker needs all of it. Partitions are replicated so that any majority of the
    nodes can serve all of them.
    """
    settings = {
        "partitions": random.choice((1, 2, 3, 3, 4, 4)),
        "replicas": min(3, config.nodes),
        "pending_requests_max": random.choice((16, 4096, 4096)),
        "commit_log_segment_bytes": random.choice((1 << 13, 1 << 16)),
        "tick_ms": 50,
        "heartbeat_ms": 150,
        "election_timeout_ms_min": 500,
        "election_timeout_ms_max": 1000,
        "history_s": 86_400,
        "history_bytes": 1 << 28,
    }
    load = replace(
        config.load,
        clients=1,
        workers=1,
        think_s_mean=1.0,
        timeout_s=random.choice((0.5, 2.0)),
        burst_max=0,
    )
    # On a lopsided network, a client's calls can overtake what one node tells another.
    links = list(permutations(config.settings, 2))
    far = random.sample(links, min(len(links), random.choice((0, 1, 2, 2))))
    short = replace(
        config,
        load=load,
        fault_phase_s=random.uniform(*_SHARED_FAULT_PHASE_S),
        network=replace(config.network, loss=min(config.network.loss, 0.01)),
        distances_s={link: random.uniform(0.02, 0.08) for link in far},
    )
    return _with_settings(short, settings)


def _for_contention(config: RunConfig) -> RunConfig:
    """Adapts `config` to the contention workload: default limits and a slow network.

    On a slow network, a few concurrent calls are enough to keep a key busy.
    """
    defaults = {name: NodeSettings.model_fields[name].default for name in _CONTENTION_DEFAULTS}
    slow = replace(
        config,
        network=NetworkConditions(delay_s_min=0.002, delay_s_mean=0.004),
        distances_s={},
        disk_latency_s_mean=0.002,
        load=replace(config.load, timeout_s=2.0),
    )
    return _with_settings(slow, {**defaults, "partitions": 4})


def _for_thin_links(random: Random, config: RunConfig) -> RunConfig:
    """Limits the bandwidth of all machines, and adapts the settings to large values."""
    settings = {name: NodeSettings.model_fields[name].default for name in _THIN_LINKS_DEFAULTS}
    # With the smaller segments, a node that a fault holds back needs a snapshot.
    settings["commit_log_segment_bytes"] = random.choice((1 << 19, 1 << 26))
    network = replace(config.network, bytes_per_s=random.choice(_THIN_BYTES_PER_S))
    return _with_settings(replace(config, network=network), settings)


def _make_elastic(random: Random, config: RunConfig) -> RunConfig:
    """Returns `config` with enough time to replace a node, and few partitions to move."""
    settings = {
        "partitions": random.choice((1, 2, 3, 4, 8)),
        "replicas": random.choice((1, 2, 3, 3, 3, 3)),
        "replace_after": SILENT_AFTER_S,
    }
    elastic = replace(
        config, fault_phase_s=random.uniform(*_ELASTIC_FAULT_PHASE_S), is_elastic=True
    )
    elastic = _with_settings(elastic, settings)
    zones = random.choice(_ZONES)
    own = {
        name: each.model_copy(
            update={"zone": random.choice(zones), "weight": random.choice(_WEIGHTS)}
        )
        for name, each in elastic.settings.items()
    }
    return replace(elastic, settings=own)


def _with_settings(config: RunConfig, changes: Mapping[str, float | str]) -> RunConfig:
    settings = {name: each.model_copy(update=changes) for name, each in config.settings.items()}
    return replace(config, settings=settings)


def _make_busy(random: Random, config: RunConfig) -> RunConfig:
    """Returns `config` with so much load that every fault hits requests in flight."""
    clients = random.choice((3, 40, 40))
    election_ms = random.choice((500, 600, 600, 800))
    load = replace(
        config.load,
        clients=clients,
        workers=1,
        keys=random.choice((8, 16, 32)),
        think_s_mean=clients / random.uniform(*_BUSY_OPERATIONS_PER_S),
        scan_share=0.0,
        burst_max=min(config.load.burst_max, 24 // clients),
        is_open_loop=True,
        only_writes=random.random() < _WRITE_ONLY_SHARE,
    )
    settings = {
        "partitions": random.choice((1, 1, 2)),
        "replicas": random.choice((2, 3, 3, 3, 5)) if config.nodes > 1 else 1,
        "pending_requests_max": random.choice((64, 4096)),
        "inflight_messages_max": random.choice((4, 128, 128, 128)),
        "tick_ms": 50,
        "heartbeat_ms": 100,
        "election_timeout_ms_min": election_ms,
        "election_timeout_ms_max": 2 * election_ms,
    }
    busy = replace(config, load=load, fault_phase_s=random.uniform(*_BUSY_FAULT_PHASE_S))
    return _with_settings(busy, settings)


def node_names(nodes: int) -> list[str]:
    """Returns the names n1, n2, and so on."""
    return [f"n{number}" for number in range(1, nodes + 1)]


def _draw_settings(random: Random, nodes: int) -> dict[str, NodeSettings]:
    names = node_names(nodes)
    tick_ms = random.choice((50, 100, 100))
    election_ms = tick_ms * random.choice((10, 12, 16))
    # Constructed without validation: segments and queues are far smaller than a user may ask for,
    # so that a short run fills them.
    fields: dict[str, object] = {
        name: entry.default for name, entry in NodeSettings.model_fields.items()
    } | {
        "initial_nodes": {name: f"{name}:{PORT}" for name in names},
        "data_dir": Path("/data"),
        "partitions": random.choice((1, 2, 3, 4, 8, 16)),
        "replicas": random.choice((1, 2, 3, 3, 3, 5)) if nodes > 1 else 1,
        "tick_ms": tick_ms,
        "heartbeat_ms": 2 * tick_ms,
        "election_timeout_ms_min": election_ms,
        "election_timeout_ms_max": 2 * election_ms,
        "commit_log_segment_bytes": random.choice((1 << 10, 1 << 10, 1 << 11, 1 << 13, 1 << 16)),
        "pending_requests_max": random.choice((4, 64, 4096)),
        "inflight_messages_max": random.choice((1, 4, 128)),
        "commit_log_kept_segments": random.choice((0, 1, 4)),
        "commit_log_lagging_segments": random.choice((0, 1, 8)),
        "snapshot_chunk_bytes": random.choice((512, 4096, 1 << 18)),
        # Simulated disks rot far more often than the default limit allows.
        "rebuilds_max": 1000,
    }
    return {
        name: NodeSettings.model_construct(
            None,
            **fields
            | {
                "node_id": name,
                "listen": f"{name}:{PORT}",
                # Every second node has no reserve, so its log runs into a full disk.
                "disk_reserve_bytes": 4096 * (position % 2),
            },
        )
        for position, name in enumerate(names)
    }


def _draw_conditions(random: Random, profile: FaultProfile) -> NetworkConditions:
    delay_s = random.choice((0.0001, 0.0005, 0.002, 0.01))
    conditions = NetworkConditions(delay_s_min=delay_s / 2, delay_s_mean=delay_s)
    if profile.noisy_network:
        conditions.loss = random.choice((0.0, 0.001, 0.01, 0.05))
        conditions.duplication = random.choice((0.0, 0.01, 0.05))
        conditions.reordering = random.choice((0.0, 0.02, 0.2))
    return conditions


def _draw_load(random: Random) -> ClientLoad:
    clients, workers = random.randint(1, 4), random.randint(1, 4)
    operations_per_s = random.choice(_OPERATIONS_PER_S)
    return ClientLoad(
        clients=clients,
        workers=workers,
        keys=random.choice((1, 2, 4, 8, 16)),
        think_s_mean=clients * workers / operations_per_s,
        timeout_s=random.choice((0.5, 2.0, 5.0)),
        burst_max=random.choice((0, 2, 6, 12)) * 2 // clients,
        plain_call_share=random.choice((0.0, 0.2)),
        scan_share=random.choice((0.0, 0.05)),
        value_bytes_max=random.choice((16, 64, 512)),
    )


def _draw_clock_rates(random: Random, nodes: int, profile: FaultProfile) -> dict[str, float]:
    if not profile.drifting_clocks:
        return {}
    drift = DRIFT_PPM / 1e6
    return {name: random.uniform(0.8, 1 + drift) for name in node_names(nodes)}
