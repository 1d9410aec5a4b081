"""The name, type, default and help text of each setting of a node.

Every setting has one name: `heartbeat_ms` in Python and in TOML, `KVSTORE_HEARTBEAT_MS` in the
environment, `--heartbeat-ms` as a flag.
"""

import os
import re
from pathlib import Path
from typing import Annotated, Any, Final, Literal

from pydantic import (
    BaseModel,
    BeforeValidator,
    ConfigDict,
    Field,
    ValidationInfo,
    field_validator,
    model_validator,
)

from kvstore.cluster.partition.map import NAME_LENGTH_MAX, WEIGHT_MAX
from kvstore.cluster.partition.planner_state import SILENT_AFTER_S
from kvstore.cluster.partition.printable import is_printable
from kvstore.cluster.partition.ranges import DEFAULT_PARTITIONS_MIN
from kvstore.codec.limits import VALUE_BYTES_MAX_CEILING, VALUE_BYTES_MAX_DEFAULT, Limits
from kvstore.parsing.values import checked_address, parse_duration, parse_size, split_list
from kvstore.security.tls import Tls
from kvstore.system.machine import expand_home

_NODE_ID: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
_SPACED_EQUALS: Final = re.compile(r"\s*=\s*")
ANY_HOST: Final = frozenset({"0.0.0.0", "::"})  # noqa: S104 - compared with, never bound
_MIB: Final = 1 << 20
INITIAL_NODES_MAX: Final = 64
MEMORY_BYTES_MIN: Final = 256 * _MIB
MEMORY_BYTES_DEFAULT: Final = 1024 * _MIB

Size = Annotated[
    int, BeforeValidator(lambda value: parse_size(value) if isinstance(value, str) else value)
]
"""A size in bytes, which may be written as 64MiB."""


Duration = Annotated[
    float,
    BeforeValidator(lambda value: parse_duration(value) if isinstance(value, str) else value),
]
"""A duration in seconds, which may be written as 30m."""

_SYNONYMS: Final = {
    **dict.fromkeys(("true", "yes", "1"), "on"),
    **dict.fromkeys(("false", "no", "0"), "off"),
    "warn": "warning",
    "tlsv1.2": "1.2",
    "tlsv1.3": "1.3",
}
"""Other spellings of the words from which a setting takes one."""


class SettingsFields(BaseModel):
    """The settings of a node, each validated individually. Sizes are in bytes, times in
    milliseconds."""

    model_config = ConfigDict(
        extra="forbid", frozen=True, str_strip_whitespace=True, validate_default=True
    )

    node_id: str = Field(description="The node's name: 1 to 63 letters, digits, '.', '_' and '-'.")
    listen: str = Field(description="Address to listen on; 0.0.0.0 for all interfaces.")
    data_dir: Path = Field(description="The node's own directory. ~ is the home directory.")
    initial_nodes: dict[str, str] = Field(
        description="The cluster's first nodes, this one included, by the addresses that nodes "
        "and clients use; the same on every node. Not needed with --join."
    )
    join: tuple[str, ...] = Field(
        (),
        description="Join the running cluster of these nodes.",
    )
    advertise: str = Field(
        "",
        description="Address at which others reach a node that joins. By default --listen or, if "
        "that is 0.0.0.0, the address from which the node connects to --join.",
    )
    zone: str = Field(
        "",
        max_length=NAME_LENGTH_MAX,
        description="The node's failure domain, such as a rack.",
    )
    weight: int = Field(
        1,
        ge=1,
        le=WEIGHT_MAX,
        description="The node's share of the data, relative to other nodes.",
    )
    peer_via: dict[str, str] = Field(
        {},
        description="Proxies or tunnels for this node's own connections to other nodes. Clients "
        "and other nodes do not use them. Only for connections between initial nodes.",
    )
    relay: Literal["on", "off"] = Field(
        "on", description="Whether to relay for clients whose route to another node is blocked."
    )
    rejoin: bool = Field(
        False,
        description="Replace this node's lost data with copies from the others. The node then "
        "never creates a cluster, and stays out once it has been removed.",
    )
    auto_join: bool = Field(
        False,
        description="Create, join or rejoin the cluster as needed.",
    )
    join_again: bool = Field(
        False,
        description="With --auto-join, join again after a removal, even with --rejoin. For nodes "
        "that scaling starts and stops, such as pods.",
    )

    tls_cert: Path | None = Field(
        None,
        description="The node's certificate, in PEM format.",
    )
    tls_key: Path | None = Field(None, description="The key of that certificate.")
    tls_ca: Path | None = Field(
        None,
        description="Certificates of the CAs that sign node and user certificates.",
    )
    tls: Literal["off", "optional", "required"] | None = Field(
        None,
        description="With optional, the node also accepts plaintext, and uses it to nodes without "
        "TLS. By default required with --tls-cert, else off. Once the cluster "
        "requires TLS, starting without certificates needs off.",
    )
    tls_version_min: Literal["1.2", "1.3"] = Field(
        "1.3", description="Oldest version of TLS that the node accepts."
    )
    auth: Literal["off", "on"] = Field(
        "off",
        description="Whether callers must authenticate, and may do only what their roles allow. "
        "Needs --tls required. If omitted, on is inherited from the last start or other nodes.",
    )
    allow_anonymous: bool = Field(
        False,
        description="Listen outside loopback even if the node requires no login, so that whoever "
        "reaches it may read and delete all data. --auth off implies this.",
    )

    partitions: int = Field(
        DEFAULT_PARTITIONS_MIN,
        ge=1,
        le=1024,
        description="Number of partitions, up to 1,024. Fixed at the first start. If omitted, more "
        "than three initial nodes get two each.",
    )
    replicas: int = Field(
        3,
        ge=1,
        le=7,
        description="Copies of each partition: up to 7, at most one per node. After the first "
        "start, use `kvstore configure`.",
    )
    value_bytes_max: Size = Field(
        VALUE_BYTES_MAX_DEFAULT,
        ge=1,
        le=VALUE_BYTES_MAX_CEILING,
        description="Largest value, up to 16MiB. After the first start, use `kvstore configure`.",
    )

    tick_ms: int = Field(
        50,
        ge=5,
        le=1000,
        description="Resolution of the timers. Also scales the many times that a node counts in "
        "ticks, such as how long a consistent scan may pause, so keep the default.",
    )
    heartbeat_ms: int = Field(
        100, ge=5, le=60_000, description="Interval of a leader's heartbeats; at least a tick."
    )
    election_timeout_ms_min: int = Field(
        600, ge=20, le=600_000, description="Shortest election timeout."
    )
    election_timeout_ms_max: int = Field(
        1200, ge=20, le=600_000, description="Longest election timeout."
    )
    lease_reads: int = Field(
        0,
        ge=0,
        le=500_000,
        description="Serve linearizable reads from a leader lease, if no clock drifts by more "
        "than N ppm; 1000 suits most machines. 0: off.",
    )
    replace_after: Duration = Field(
        1800,
        ge=SILENT_AFTER_S,
        le=1e9,
        description="Time after which an unreachable node is replaced; at least 20s.",
    )

    memory_bytes: Size | None = Field(
        None,
        le=1 << 40,
        description="Memory that the node may use, at least 256MiB. It sizes the caches and "
        "buffers. By default 1GiB, or three quarters of the cgroup's limit if that is less.",
    )

    commit_log_segment_bytes: Size = Field(
        64 * _MIB,
        ge=4 * _MIB,
        le=1024 * _MIB,
        description="Size of one file (segment) of the commit log; usually at least 8MiB.",
    )
    commit_log_bytes_max: Size = Field(
        0,
        ge=0,
        le=1 << 50,
        description="With a larger commit log, the node refuses writes. 0: no limit; otherwise at "
        "least three segments and 256MiB.",
    )
    disk_reserve_bytes: Size = Field(
        128 * _MIB,
        ge=0,
        le=1 << 50,
        description="With less free disk space, the node accepts only writes that shrink the "
        "data; with less than half of this, none.",
    )
    commit_log_kept_segments: int = Field(
        1,
        ge=1,
        le=1 << 20,
        description="Full segments to keep for nodes that are slightly behind.",
    )
    commit_log_lagging_segments: int = Field(
        8,
        ge=1,
        le=1 << 20,
        description="Full segments to keep for a node that is far behind. Beyond that it gets a "
        "snapshot, for which more may stay.",
    )
    snapshot_chunk_bytes: Size = Field(
        256 << 10,
        ge=16 << 10,
        le=1 * _MIB,
        description="Chunk size of outgoing snapshots.",
    )
    snapshot_bytes_per_s: Size = Field(
        32 * _MIB,
        ge=64 << 10,
        le=4096 * _MIB,
        description="Maximum total rate of outgoing snapshots; a busy node sends less.",
    )
    rebuilds_max: int = Field(
        3,
        ge=0,
        le=1 << 20,
        description="How many times in a row the node may rebuild damaged data.",
    )
    scrub_bytes_per_s: Size = Field(
        1 * _MIB,
        ge=0,
        le=1024 * _MIB,
        description="Read rate of scrubs, which compare a partition's replicas. It doubles every "
        "half hour of a scrub, up to 8MiB. 0: only `kvstore scrub` compares.",
    )
    scrub_interval_s: int = Field(
        21_600,
        ge=1,
        le=1 << 31,
        description="Time between scrubs of a partition.",
    )
    history_s: int = Field(
        900,
        ge=0,
        le=1 << 31,
        description="How long partitions keep changes for watchers that resume. 0 disables "
        "watches.",
    )
    history_bytes: Size = Field(
        256 * _MIB,
        ge=1 * _MIB,
        le=1 << 50,
        description="Size of the changes that all partitions keep together, each an equal share; "
        "the oldest go first.",
    )
    pending_bytes_max: Size = Field(
        64 * _MIB,
        ge=16 * _MIB,
        le=4096 * _MIB,
        description="Size of uncompleted writes at which the node refuses more. Each connection "
        "and partition gets only a part. The default is at most a sixteenth of --memory-bytes.",
    )
    pending_requests_max: int = Field(
        4096,
        ge=16,
        le=1_000_000,
        description="Number of uncompleted calls at which the node refuses more.",
    )
    inflight_bytes_max: Size = Field(
        8 * _MIB,
        ge=1 * _MIB,
        le=1024 * _MIB,
        description="Size of unacknowledged entries to one follower of one partition.",
    )
    inflight_messages_max: int = Field(
        128,
        ge=1,
        le=100_000,
        description="Number of unacknowledged messages to one follower of one partition.",
    )

    metrics_listen: str = Field(
        "",
        description="Serve metrics and health checks over HTTP, without authentication.",
    )
    traces: Literal["off", "on"] = Field(
        "off",
        description="Add the node's part to the traces of callers. The OTEL_… variables name the "
        "collector.",
    )
    log_level: Literal["debug", "info", "warning", "error"] = Field(
        "info",
        description="Lowest severity to log, on standard error. The audit log is always written.",
    )
    log_json: bool = Field(False, description="Log one JSON object per line.")
    clock_file: Path | None = Field(
        None,
        description="File that moves this node's clocks; for nodes that `kvstore chaos` starts.",
    )

    @model_validator(mode="before")
    @classmethod
    def _default_initial_nodes(cls, given: dict[str, Any]) -> dict[str, Any]:
        """Makes `initial_nodes` optional for a node that joins a cluster."""
        return {"initial_nodes": {}, **given} if given.get("join") else given

    @field_validator("auth", "traces", "tls", "tls_version_min", "log_level", mode="before")
    @classmethod
    def _normalize_choice(cls, value: object, info: ValidationInfo) -> object:
        """Accepts a choice in any case, and as a boolean or a number of TOML."""
        word = str(value).strip().lower()
        word = _SYNONYMS.get(word, word)
        if info.field_name == "tls" and word == "on":
            return "required"
        return None if value is None else word

    @field_validator("node_id", "zone", mode="before")
    @classmethod
    def _number_as_name(cls, value: object) -> object:
        return str(value) if type(value) is int else value

    @field_validator("initial_nodes", "peer_via", mode="before")
    @classmethod
    def _split_nodes(cls, value: object) -> object:
        if isinstance(value, list) and all(isinstance(each, str) for each in value):
            value = ",".join(value)
        return parse_nodes(value) if isinstance(value, str) else value

    @field_validator("advertise")
    @classmethod
    def _check_advertise(cls, value: str) -> str:
        if value and parse_address(value)[0] in ANY_HOST:
            raise ValueError(f"is {value}, which is not an address to connect to")
        return value

    @field_validator("join", mode="before")
    @classmethod
    def _split_addresses(cls, value: object) -> object:
        return tuple(split_list(value)) if isinstance(value, str) else value

    @field_validator("join")
    @classmethod
    def _check_join(cls, addresses: tuple[str, ...]) -> tuple[str, ...]:
        for address in addresses:
            parse_address(address)
        return addresses

    @field_validator("data_dir", "clock_file", "tls_cert", "tls_key", "tls_ca", mode="before")
    @classmethod
    def _normalize_path(cls, value: object) -> object:
        """Strips whitespace from a path that does not exist. Windows leaves a carriage return in
        .env files, which would become part of a new directory's name.
        """
        if not isinstance(value, str | Path) or os.path.exists(value):
            return value
        return expand_home(Path(str(value).strip()))

    @field_validator("memory_bytes")
    @classmethod
    def _check_memory(cls, value: int | None) -> int | None:
        if value is not None and value < MEMORY_BYTES_MIN:
            raise ValueError(
                f"is {value} bytes; a node needs at least {MEMORY_BYTES_MIN // _MIB}MiB: give a"
                " size with its unit, such as 512MiB or 4GiB"
            )
        return value

    @field_validator("zone")
    @classmethod
    def _check_zone(cls, value: str) -> str:
        if not is_printable(value):
            raise ValueError(f"is {value!r}, which has characters that cannot be printed")
        return value

    @field_validator("node_id")
    @classmethod
    def _check_node_id(cls, value: str) -> str:
        return _validate_node_id(value)

    @field_validator("listen")
    @classmethod
    def _check_listen(cls, value: str) -> str:
        parse_address(value)
        return value

    @field_validator("metrics_listen")
    @classmethod
    def _check_metrics_listen(cls, value: str) -> str:
        if value:
            parse_address(value)
        return value

    @field_validator("initial_nodes")
    @classmethod
    def _check_nodes(cls, nodes: dict[str, str]) -> dict[str, str]:
        if len(nodes) > INITIAL_NODES_MAX:
            raise ValueError(f"names {len(nodes)} nodes; the limit is 1 to {INITIAL_NODES_MAX}")
        holders: dict[str, str] = {}
        for node, address in nodes.items():
            _validate_node_id(node)
            try:
                host, _port = parse_address(address)
            except ValueError as problem:
                raise ValueError(f"of {node} {problem}") from problem
            if host in ANY_HOST:
                raise ValueError(
                    f"of {node} {address!r} is not an address to connect to: {host} is for --listen"
                )
            if holders.setdefault(address, node) != node:
                raise ValueError(f"gives {address} to both {holders[address]} and {node}")
        return nodes

    @field_validator("peer_via")
    @classmethod
    def _check_peer_via(cls, routes: dict[str, str]) -> dict[str, str]:
        for node, address in routes.items():
            try:
                parse_address(address)
            except ValueError as problem:
                raise ValueError(f"of {node} {problem}") from problem
        return routes

    @property
    def advertised_address(self) -> str:
        """The address at which other nodes and clients reach this node."""
        return self.initial_nodes.get(self.node_id) or self.advertise or self.listen

    @property
    def other_addresses(self) -> list[str]:
        """The addresses of the other nodes that the settings name."""
        named = (*self.initial_nodes.values(), *self.join)
        return [address for address in named if address != self.advertised_address]

    @property
    def peer_routes(self) -> dict[str, str]:
        """Maps a node's address to the address that this node dials instead."""
        return {self.initial_nodes[node]: address for node, address in self.peer_via.items()}

    @property
    def tls_files(self) -> Tls | None:
        """The TLS files; None if connections are not encrypted."""
        if self.tls == "off" or self.tls_ca is None:
            return None
        return Tls(self.tls_ca, self.tls_cert, self.tls_key, self.tls == "optional")

    @property
    def limits(self) -> Limits:
        """The limits of keys, values and batches that follow from the settings."""
        return Limits(value_bytes_max=self.value_bytes_max)

    @property
    def heartbeat_ticks(self) -> int:
        """`heartbeat_ms` in whole ticks, rounded up."""
        return -(-self.heartbeat_ms // self.tick_ms)

    @property
    def election_ticks_min(self) -> int:
        """`election_timeout_ms_min` in whole ticks, rounded up, and longer than two heartbeats,
        which are rounded up too."""
        return max(-(-self.election_timeout_ms_min // self.tick_ms), 2 * self.heartbeat_ticks + 1)

    @property
    def election_ticks_max(self) -> int:
        """`election_timeout_ms_max` in whole ticks, rounded up."""
        return -(-self.election_timeout_ms_max // self.tick_ms)


def parse_address(address: str) -> tuple[str, int]:
    """Splits "host:port" or "[ipv6]:port" into host and port. Raises ValueError with the reason."""
    host, _, port = checked_address(address).rpartition(":")
    return host.strip("[]"), int(port)


def parse_nodes(text: str) -> dict[str, str]:
    """Parses "n1=host:port,n2=host:port", keeping the order. Raises ValueError."""
    nodes: dict[str, str] = {}
    for part in split_list(_SPACED_EQUALS.sub("=", text)):
        node, separator, address = part.partition("=")
        if not separator:
            raise ValueError(f"has {part!r}, which is not ID=HOST:PORT")
        if node in nodes:
            raise ValueError(f"names {node} twice")
        nodes[node] = address
    return nodes


def too_many_replicas_warning(replicas: int, nodes: int) -> str:
    """Returns a warning if there are fewer `nodes` than `replicas`, or else an empty string."""
    if replicas <= nodes:
        return ""
    return f"replicas is {replicas}, but a partition cannot have more replicas than nodes: {nodes}"


def _validate_node_id(value: str) -> str:
    if not _NODE_ID.fullmatch(value):
        raise ValueError(
            f"{value!r} is not a node's name: 1 to 63 letters, digits, '.', '_' and '-', the "
            "first a letter or digit"
        )
    return value
