"""INFO and SLOWLOG. INFO leaves out the figures that the gateway does not have."""

import os
import platform
import resource
import sys
import time
from collections.abc import Callable
from importlib.metadata import version
from pathlib import Path
from typing import Final

from kvstore.gateways.redis.core.command import NO_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.numbers import parse_int
from kvstore.gateways.redis.core.replies import OK, RedisError, Reply, VerbatimString, decode_text
from kvstore.gateways.redis.monitoring.key_counts import SMALL_KEYS_MAX, DatabaseCount
from kvstore.gateways.redis.server.commands.context import UserContext
from kvstore.gateways.redis.server.commands.information import REDIS_VERSION
from kvstore.gateways.redis.server.statistics import GatewayStatistics

group: Final = CommandGroup[UserContext]("server", CommandFlag.CONNECTION)

_KVSTORE_VERSION: Final = version("kvstore")
_EVERYTHING: Final = frozenset({"all", "everything"})
_SLOW_ENTRIES_DEFAULT: Final = 10
_OWN_LOG: Final = "Each token has its own log on each gateway. Times include waiting for the nodes."

_Fields = dict[str, object]


def _server(context: UserContext) -> _Fields:
    statistics = context.shared.statistics
    uptime_s = int(time.monotonic() - statistics.started_s)
    return {
        "redis_version": REDIS_VERSION,
        "kvstore_version": _KVSTORE_VERSION,
        "redis_mode": "standalone",
        "os": f"{platform.system()} {platform.release()} {platform.machine()}",
        "arch_bits": 64,
        "process_id": os.getpid(),
        "run_id": statistics.run_id,
        "tcp_port": context.local_address.rpartition(":")[2] or None,
        "server_time_usec": time.time_ns() // 1000,
        "uptime_in_seconds": uptime_s,
        "uptime_in_days": uptime_s // 86_400,
    }


def _clients(context: UserContext) -> _Fields:
    shared = context.shared
    return {
        "connected_clients": len(shared.sessions),
        "maxclients": shared.connections_max,
        "blocked_clients": shared.blocked_connections,
        "tracking_clients": len(context.user.tracking.table.trackers),
    }


def _memory(_context: UserContext) -> _Fields:
    """Describes the gateway's process. Without /proc, its peak stands in for its current size."""
    peak = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss
    peak *= 1 if sys.platform == "darwin" else 1024
    try:
        used = int(Path("/proc/self/statm").read_bytes().split()[1]) * resource.getpagesize()
    except OSError:
        used = peak
    fields: _Fields = {}
    for suffix, size in (("", used), ("_rss", used), ("_peak", max(peak, used))):
        fields[f"used_memory{suffix}"] = size
        fields[f"used_memory{suffix}_human"] = f"{size / (1 << 20):.2f}M"
    return fields | {"used_memory_lua": 0, "maxmemory": 0, "maxmemory_policy": "noeviction"}


def _totals(context: UserContext) -> tuple[GatewayStatistics, GatewayStatistics]:
    """Returns the totals now, and those at the last CONFIG RESETSTAT."""
    return context.shared.statistics, context.user.totals_at_reset


def _stats(context: UserContext) -> _Fields:
    now, then = _totals(context)
    subscriptions, tracked = context.user.subscriptions, context.user.tracking.table
    return {
        "total_connections_received": now.connections - then.connections,
        "total_commands_processed": now.calls.total() - then.calls.total(),
        "instantaneous_ops_per_sec": now.calls_per_second,
        "total_net_input_bytes": now.input_bytes - then.input_bytes,
        "total_net_output_bytes": now.output_bytes - then.output_bytes,
        "rejected_connections": now.rejected_connections - then.rejected_connections,
        "expired_keys": context.user.expired_keys.count,
        "evicted_keys": 0,
        "keyspace_hits": now.hits - then.hits,
        "keyspace_misses": now.misses - then.misses,
        "pubsub_channels": subscriptions.count_channels(is_shard=False),
        "pubsub_patterns": len(subscriptions.patterns),
        "pubsubshard_channels": subscriptions.count_channels(is_shard=True),
        "tracking_total_keys": len(tracked.readers),
        "tracking_total_items": sum(len(each.keys) for each in tracked.trackers),
        "tracking_total_prefixes": len(tracked.prefixes),
        "total_error_replies": now.errors.total() - then.errors.total(),
    }


def _cpu(_context: UserContext) -> _Fields:
    usage = resource.getrusage(resource.RUSAGE_SELF)
    return {"used_cpu_sys": f"{usage.ru_stime:.6f}", "used_cpu_user": f"{usage.ru_utime:.6f}"}


def _commandstats(context: UserContext) -> _Fields:
    now, then = _totals(context)
    fields: _Fields = {}
    for name, calls in (now.calls - then.calls).items():
        took_us = now.microseconds[name] - then.microseconds[name]
        fields[f"cmdstat_{name.lower().replace(' ', '|')}"] = (
            f"calls={calls},usec={took_us},usec_per_call={took_us / calls:.2f}"
        )
    return fields


def _errorstats(context: UserContext) -> _Fields:
    now, then = _totals(context)
    return {f"errorstat_{code}": f"count={n}" for code, n in (now.errors - then.errors).items()}


def _describe_database(count: DatabaseCount) -> str:
    keys, ttls = count
    if ttls is None:
        return f"keys={keys}"
    return f"keys={keys},expires={min(ttls.keys, keys)},avg_ttl={ttls.average_ms}"


_SECTIONS: Final[dict[str, Callable[[UserContext], _Fields]]] = {
    "Server": _server,
    "Clients": _clients,
    "Memory": _memory,
    "Persistence": lambda _: {
        "loading": 0,
        "rdb_bgsave_in_progress": 0,
        "aof_rewrite_in_progress": 0,
    },
    "Stats": _stats,
    "Replication": lambda _: {"role": "master", "connected_slaves": 0},
    "CPU": _cpu,
    "Commandstats": _commandstats,
    "Errorstats": _errorstats,
    "Cluster": lambda _: {"cluster_enabled": 0},
}
_ALL_SECTIONS: Final = frozenset({*map(str.lower, _SECTIONS), "keyspace"})


@group.command(
    "INFO",
    -1,
    keys=NO_KEYS,
    difference="Has fewer fields, which describe this gateway. The counts of a database with over "
    f"{SMALL_KEYS_MAX:,} keys lag behind.",
)
async def _info(context: UserContext, arguments: list[bytes]) -> Reply:
    named = {decode_text(each).lower() for each in arguments} or {"default"}
    if named & _EVERYTHING:
        named |= _ALL_SECTIONS
    requested = named | (_ALL_SECTIONS - {"commandstats"} if "default" in named else set())
    # Libraries send a plain INFO when they connect, so only a named section starts lasting work.
    if "stats" in named:
        await context.user.expired_keys.keep_counting()
    sections = {
        title: fields(context) for title, fields in _SECTIONS.items() if title.lower() in requested
    }
    if "keyspace" in requested:
        counts = await context.user.key_counts.get(scans_large="keyspace" in named)
        sections["Keyspace"] = {f"db{n}": _describe_database(each) for n, each in counts.items()}
    formatted = [
        f"# {title}\r\n"
        + "".join(f"{name}:{value}\r\n" for name, value in fields.items() if value is not None)
        for title, fields in sections.items()
    ]
    return VerbatimString("\r\n".join(formatted).encode())


@group.command("SLOWLOG GET", -2, keys=NO_KEYS, difference=_OWN_LOG)
async def _slowlog_get(context: UserContext, arguments: list[bytes]) -> Reply:
    if len(arguments) > 1:
        raise RedisError(
            "ERR unknown subcommand or wrong number of arguments for 'GET'. Try SLOWLOG HELP."
        )
    error = "ERR count should be greater than or equal to -1"
    count = parse_int(arguments[0], error) if arguments else _SLOW_ENTRIES_DEFAULT
    if count < -1:
        raise RedisError(error)
    return list(context.user.slow_log.entries)[: None if count == -1 else count]


@group.command("SLOWLOG LEN", 2, keys=NO_KEYS)
async def _slowlog_len(context: UserContext, _arguments: list[bytes]) -> Reply:
    return len(context.user.slow_log.entries)


@group.command("SLOWLOG RESET", 2, keys=NO_KEYS)
async def _slowlog_reset(context: UserContext, _arguments: list[bytes]) -> Reply:
    context.user.slow_log.entries.clear()
    return OK
