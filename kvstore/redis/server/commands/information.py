"""INFO, CONFIG and COMMAND: what clients ask about the server."""

from __future__ import annotations

import os
import time
from importlib.metadata import version
from typing import Final

from kvstore.redis.core.command import NO_KEYS, CommandFlag, CommandGroup, RedisCommand
from kvstore.redis.core.glob import compile_glob
from kvstore.redis.core.layout import DATABASES
from kvstore.redis.core.numbers import parse_int
from kvstore.redis.core.replies import (
    OK,
    RedisError,
    Reply,
    SetReply,
    VerbatimString,
    decode_text,
    wrong_arity,
)
from kvstore.redis.server.session import RedisSession

group: Final = CommandGroup[RedisSession]("server", CommandFlag.CONNECTION | CommandFlag.NOSCRIPT)

REDIS_VERSION: Final = "7.0.15"
"""The Redis release that the gateway emulates. Clients use it to choose their commands."""

_KVSTORE_VERSION: Final = version("kvstore")
_FIXED_SETTINGS: Final = {
    b"appendfsync": b"always",
    b"appendonly": b"yes",
    b"cluster-enabled": b"no",
    b"databases": b"%d" % DATABASES,
    b"maxmemory": b"0",
    b"maxmemory-policy": b"noeviction",
    b"notify-keyspace-events": b"",
    b"save": b"",
    b"timeout": b"0",
}
_IGNORED_SETTINGS: Final = {
    b"busy-reply-threshold": b"5000",
    b"hash-max-listpack-entries": b"128",
    b"hash-max-listpack-value": b"64",
    b"list-compress-depth": b"0",
    b"list-max-listpack-size": b"-2",
    b"lua-time-limit": b"5000",
    b"set-max-intset-entries": b"512",
    b"stream-node-max-bytes": b"4096",
    b"stream-node-max-entries": b"100",
    b"zset-max-listpack-entries": b"128",
    b"zset-max-listpack-value": b"64",
}
"""Redis settings that have no effect here. Most tune how Redis stores small collections."""
_REPORTED_FLAGS: Final = (
    CommandFlag.WRITE,
    CommandFlag.READONLY,
    CommandFlag.NOSCRIPT,
    CommandFlag.BLOCKING,
)


def _info_sections(session: RedisSession) -> dict[str, dict[str, object]]:
    shared, statistics = session.shared, session.shared.statistics
    uptime_s = int(time.monotonic() - statistics.started_s)
    return {
        "Server": {
            "redis_version": REDIS_VERSION,
            "kvstore_version": _KVSTORE_VERSION,
            "redis_mode": "standalone",
            "arch_bits": 64,
            "process_id": os.getpid(),
            "tcp_port": session.local_address.rpartition(":")[2],
            "uptime_in_seconds": uptime_s,
            "uptime_in_days": uptime_s // 86_400,
        },
        "Clients": {
            "connected_clients": len(shared.sessions),
            "maxclients": shared.connections_max,
            "blocked_clients": shared.blocked_connections,
        },
        "Memory": {
            "used_memory": 0,
            "used_memory_human": "0B",
            "used_memory_lua": 0,
            "maxmemory": 0,
            "maxmemory_policy": "noeviction",
        },
        "Persistence": {"loading": 0, "rdb_bgsave_in_progress": 0, "aof_rewrite_in_progress": 0},
        "Stats": {
            "total_connections_received": statistics.connections,
            "total_commands_processed": statistics.calls.total(),
            "rejected_connections": statistics.rejected_connections,
            "evicted_keys": 0,
            "total_error_replies": statistics.errors.total(),
        },
        "Replication": {"role": "master", "connected_slaves": 0},
        "Errorstats": {f"errorstat_{code}": f"count={n}" for code, n in statistics.errors.items()},
        "Cluster": {"cluster_enabled": 0},
    }


async def _keyspace(session: RedisSession) -> dict[str, object]:
    store, fields = session.user.store, dict[str, object]()
    for database in range(DATABASES):
        start, end = store.layout.key_range(database)
        if count := await store.client.count(start=start, end=end):
            fields[f"db{database}"] = f"keys={count}"
    return fields


@group.command(
    "INFO",
    -1,
    keys=NO_KEYS,
    difference="Has fewer fields, which describe this gateway. Memory is given as 0. The section "
    "`keyspace` counts all keys, so it appears only if you name it or `all`.",
)
async def _info(session: RedisSession, arguments: list[bytes]) -> Reply:
    requested = {decode_text(each).lower() for each in arguments} or {"default"}
    sections = _info_sections(session)
    if requested & {"keyspace", "all", "everything"}:
        sections["Keyspace"] = await _keyspace(session)
    formatted = [
        "".join([f"# {title}\r\n", *(f"{name}:{value}\r\n" for name, value in fields.items())])
        for title, fields in sections.items()
        if requested & {title.lower(), "default", "all", "everything"}
    ]
    return VerbatimString("\r\n".join(formatted).encode())


@group.command("ROLE", 1, keys=NO_KEYS, difference="Every gateway is a master without replicas.")
async def _role(_session: RedisSession, _arguments: list[bytes]) -> Reply:
    return [b"master", 0, []]


@group.command("CONFIG GET", -3, keys=NO_KEYS, difference="Has only what clients commonly ask for.")
async def _config_get(session: RedisSession, patterns: list[bytes]) -> Reply:
    ignored = _IGNORED_SETTINGS | session.shared.ignored_settings
    settings = {
        **_FIXED_SETTINGS,
        **ignored,
        **{name.replace(b"listpack", b"ziplist"): value for name, value in ignored.items()},
        b"maxclients": b"%d" % session.shared.connections_max,
        b"proto-max-bulk-len": b"%d" % session.user.store.value_bytes_max,
    }
    matchers = [compile_glob(pattern.lower()) for pattern in patterns]
    return {name: value for name, value in settings.items() if any(m(name) for m in matchers)}


@group.command(
    "CONFIG SET",
    -4,
    keys=NO_KEYS,
    difference="Has no effect. Accepts the limits of encodings, such as "
    "`hash-max-listpack-entries`, `busy-reply-threshold`, and values that a setting already has.",
)
async def _config_set(session: RedisSession, arguments: list[bytes]) -> Reply:
    if len(arguments) % 2:
        raise wrong_arity("config set")
    changed = {}
    for given, value in zip(arguments[::2], arguments[1::2], strict=True):
        name = given.lower().replace(b"ziplist", b"listpack")
        if name in _IGNORED_SETTINGS:
            changed[name] = b"%d" % parse_int(value)
        elif _FIXED_SETTINGS.get(name) != value:
            raise RedisError(
                "ERR CONFIG SET failed (possibly related to argument"
                f" '{decode_text(given[:128])}') - kvstore does not support changing this setting"
            )
    session.shared.ignored_settings.update(changed)
    return OK


@group.command("CONFIG RESETSTAT", 2, keys=NO_KEYS, difference="Resets the counts of errors.")
async def _config_resetstat(session: RedisSession, _arguments: list[bytes]) -> Reply:
    session.shared.statistics.errors.clear()
    return OK


def _listed_name(command: RedisCommand) -> bytes:
    return command.name.lower().replace(" ", "|").encode()


def _describe(command: RedisCommand) -> list[Reply]:
    flags = [str(flag.name).lower() for flag in _REPORTED_FLAGS if flag in command.flags]
    keys, positions = command.keys, [0, 0, 0]
    if not isinstance(keys, slice):
        flags.append("movablekeys")
    elif keys != NO_KEYS:
        words = len(command.name.split())
        last = (keys.stop or 0) - 1 + (words if keys.stop and keys.stop > 0 else 0)
        positions = [(keys.start or 0) + words, last, keys.step or 1]
    return [_listed_name(command), command.arity, SetReply(flags), *positions, [], [], [], []]


def _descriptions(session: RedisSession) -> dict[bytes, list[Reply]]:
    """Returns the reply of COMMAND for each command. Subcommands are nested in their parent."""
    described: dict[bytes, list[Reply]] = {}
    subcommands: dict[bytes, list[Reply]] = {}
    for command in session.shared.table:
        name, _, subcommand = _listed_name(command).partition(b"|")
        if subcommand:
            subcommands.setdefault(name, []).append(_describe(command))
        else:
            described[name] = _describe(command)
    for name, nested in subcommands.items():
        described.setdefault(name, [name, -2, SetReply(), 0, 0, 0, [], [], [], []])[-1] = nested
    return described


@group.command("COMMAND INFO", -2, keys=NO_KEYS)
@group.command("COMMAND", -1, keys=NO_KEYS, difference="Has no ACL categories, tips or key specs.")
async def _command(session: RedisSession, names: list[bytes]) -> Reply:
    described = _descriptions(session)
    return [described.get(name.lower()) for name in names or described]


@group.command("COMMAND COUNT", 2, keys=NO_KEYS)
async def _command_count(session: RedisSession, _arguments: list[bytes]) -> Reply:
    return len(_descriptions(session))


@group.command("COMMAND LIST", 2, keys=NO_KEYS, difference="Has no FILTERBY.")
async def _command_list(session: RedisSession, _arguments: list[bytes]) -> Reply:
    return [_listed_name(command) for command in session.shared.table]


@group.command("COMMAND DOCS", -2, keys=NO_KEYS, difference="Has only the group of each command.")
async def _command_docs(session: RedisSession, names: list[bytes]) -> Reply:
    groups = {each.name.split()[0].lower().encode(): each.group for each in session.shared.table}
    requested = [name.lower() for name in names] or groups
    return {name: {b"group": groups[name].encode()} for name in requested if name in groups}


@group.command("COMMAND GETKEYS", -3, keys=NO_KEYS)
async def _command_getkeys(session: RedisSession, words: list[bytes]) -> Reply:
    try:
        keys = session.shared.table.parse(words).keys
    except RedisError:
        raise RedisError("ERR Invalid command specified") from None
    return list(keys) or RedisError("ERR The command has no key arguments")
