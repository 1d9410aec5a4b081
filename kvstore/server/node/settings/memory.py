"""Divides a node's memory (`--memory-bytes`) among its large buffers (docs/operate/sizing.md).

All shares together fit in the setting, with any number of peers and partitions, unless a raised
`--value-bytes-max` or `--pending-bytes-max` needs more. The caches, memtables and pending writes
get less than two thirds. The other shares are for data in transit, and fill only while callers or
peers are slow. What they leave unused is for the interpreter, connections, client sessions (about
100 KiB per partition, plus `unpacked_sessions`), the memtables that open engine snapshots pin,
and the allocator's fragmentation.

The block cache gets the largest share, because reads are several times slower once indexes and
filters no longer fit. The default does not grow with a cgroup's limit, which processes may share.
"""

from dataclasses import dataclass
from typing import Final

import structlog

from kvstore.codec.limits import MESSAGE_BYTES_MAX, Limits
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_fields import MEMORY_BYTES_DEFAULT, MEMORY_BYTES_MIN

_MIB: Final = 1 << 20
_MEMTABLES_BYTES_MAX: Final = 96 * _MIB
"""Larger memtables would lengthen the replay after a crash, and outgrow the disk's reserve."""
LOG_CACHE_BYTES_MAX = 1 * _MIB
"""Not Final, because the simulation changes it."""
_GROUPS_PLANNED: Final = 1024
_PEERS_BYTES_MAX: Final = 320 * _MIB
_FEEDS_BYTES_MAX: Final = 32 * _MIB

_log = structlog.get_logger("kvstore.node")


@dataclass(frozen=True, slots=True)
class MemoryPlan:
    """The size limit of each large buffer of a node."""

    block_cache_bytes: int
    """RocksDB's cache of data, index and filter blocks."""
    memtables_bytes: int
    header_cache_bytes: int
    log_cache_bytes: int
    """For each Raft group. A node may have a thousand groups."""
    pending_bytes: int
    """The writes that the node has admitted and not yet completed."""
    requests_bytes: int
    """The large requests that the node is reading or serving."""
    responses_bytes: int
    """The large responses that the client library has not read yet. The responses to other gRPC
    callers get half as much again, and so do the messages of `Watch` streams."""
    peers_bytes: int
    """The unsent messages to all other nodes."""
    read_ahead_bytes: int
    """The changes that `Watch` streams have fetched and cannot send yet."""
    feeds_bytes: int
    """The index of recently changed keys, and the events collected for waiting long polls."""
    unpacked_sessions: int
    """How many sessions of active clients stay in their fast form, at about 300 bytes each."""

    @property
    def logs_bytes(self) -> int:
        """The log entries of all Raft groups, with those that wait to be applied."""
        return _GROUPS_PLANNED * self.log_cache_bytes


def memory_plan(settings: NodeSettings, limits: Limits | None = None) -> MemoryPlan:
    """Returns the buffer sizes for `settings`, and for the cluster's `limits` if they differ from
    those of the settings. An explicit `pending_bytes_max` takes precedence."""
    total = settings.memory_bytes or MEMORY_BYTES_DEFAULT
    pending, limits = settings.pending_bytes_max, limits or settings.limits
    if "pending_bytes_max" not in settings.model_fields_set:
        pending = max(min(pending, total // 16), 2 * limits.batch_bytes_max)
    return MemoryPlan(
        block_cache_bytes=total * 3 // 8 - 80 * _MIB,
        memtables_bytes=min(total * 3 // 32, _MEMTABLES_BYTES_MAX),
        header_cache_bytes=total // 16,
        log_cache_bytes=min(total // 8 // _GROUPS_PLANNED, LOG_CACHE_BYTES_MAX),
        pending_bytes=pending,
        requests_bytes=min(max(total // 8, 4 * limits.request_bytes_max), 4 * MESSAGE_BYTES_MAX),
        responses_bytes=min(max(total // 16, 4 * limits.batch_bytes_max), MESSAGE_BYTES_MAX),
        peers_bytes=min(max(total * 5 // 64, 5 * limits.batch_bytes_max), _PEERS_BYTES_MAX),
        read_ahead_bytes=min(max(total // 64, 4 * limits.batch_bytes_max), MESSAGE_BYTES_MAX),
        feeds_bytes=min(total // 64, _FEEDS_BYTES_MAX),
        unpacked_sessions=total // 4096,
    )


def fit_memory(settings: NodeSettings, limit_bytes: int | None) -> NodeSettings:
    """Returns `settings` with `memory_bytes` set, given the cgroup's memory limit.

    If the user has not set `memory_bytes`, the default is lowered where necessary to leave
    a quarter of `limit_bytes` to the page cache. A high limit does not raise the default,
    because other processes may share the cgroup. Logs a warning if `memory_bytes` exceeds
    the limit.
    """
    total = settings.memory_bytes
    if total is None:
        total = MEMORY_BYTES_DEFAULT
        if limit_bytes is not None:
            total = max(MEMORY_BYTES_MIN, min(total, limit_bytes * 3 // 4))
    if limit_bytes is not None and total > limit_bytes:
        _log.warning(
            "memory-bytes exceeds the cgroup's memory limit, so the kernel may throttle or kill"
            " this node: raise the limit, or lower --memory-bytes",
            memory_bytes=total,
            limit_bytes=limit_bytes,
        )
    return settings.model_copy(update={"memory_bytes": total})
