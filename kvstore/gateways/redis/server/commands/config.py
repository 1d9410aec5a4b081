"""CONFIG, which reads and changes settings."""

from contextlib import suppress
from typing import Final

from kvstore import Unavailable
from kvstore.gateways.redis.core.command import NO_KEYS, CommandFlag, CommandGroup
from kvstore.gateways.redis.core.glob import compile_glob
from kvstore.gateways.redis.core.numbers import parse_count, parse_int
from kvstore.gateways.redis.core.replies import OK, RedisError, Reply, decode_text, wrong_arity
from kvstore.gateways.redis.hyperloglog.encoding import SPARSE_BYTES_MAX
from kvstore.gateways.redis.notifications.setting import parse_flags
from kvstore.gateways.redis.server.session import RedisSession

group: Final = CommandGroup[RedisSession]("server", CommandFlag.CONNECTION | CommandFlag.NOSCRIPT)

_NOTIFY: Final = b"notify-keyspace-events"
_SLOW_THRESHOLD: Final = b"slowlog-log-slower-than"
_SLOW_LENGTH: Final = b"slowlog-max-len"
_TRACKED_KEYS: Final = b"tracking-table-max-keys"
_FIXED_SETTINGS: Final = {
    b"appendfsync": b"always",
    b"appendonly": b"yes",
    b"cluster-enabled": b"no",
    b"hll-sparse-max-bytes": b"%d" % SPARSE_BYTES_MAX,
    b"maxmemory": b"0",
    b"maxmemory-policy": b"noeviction",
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


def _fixed_settings(session: RedisSession) -> dict[bytes, bytes]:
    return _FIXED_SETTINGS | {b"databases": b"%d" % len(session.user.store.layout.databases)}


@group.command("CONFIG GET", -3, keys=NO_KEYS, difference="Has only what clients commonly ask for.")
async def _config_get(session: RedisSession, patterns: list[bytes]) -> Reply:
    user, ignored = session.user, _IGNORED_SETTINGS | session.user.ignored_settings
    matchers = [compile_glob(pattern.lower()) for pattern in patterns]
    if any(matches(b"proto-max-bulk-len") for matches in matchers):
        with suppress(Unavailable):
            await user.store.refresh_value_limit()
    settings = {
        **_fixed_settings(session),
        **ignored,
        **{name.replace(b"listpack", b"ziplist"): value for name, value in ignored.items()},
        b"maxclients": b"%d" % session.shared.connections_max,
        b"proto-max-bulk-len": b"%d" % user.store.value_bytes_max,
        _NOTIFY: user.notifications.text(session.database),
        _SLOW_THRESHOLD: b"%d" % user.slow_log.threshold_us,
        _SLOW_LENGTH: b"%d" % (user.slow_log.entries.maxlen or 0),
        _TRACKED_KEYS: b"%d" % user.tracking.table.keys_max,
    }
    return {name: value for name, value in settings.items() if any(m(name) for m in matchers)}


@group.command(
    "CONFIG SET",
    -4,
    keys=NO_KEYS,
    difference="Changes `notify-keyspace-events` for all gateways. Changes the two settings of the "
    "slow log and `tracking-table-max-keys` for this gateway and token. Accepts and ignores the "
    "limits of encodings, such as `hash-max-listpack-entries`, "
    "`busy-reply-threshold`, and values that a setting already has.",
)
async def _config_set(session: RedisSession, arguments: list[bytes]) -> Reply:
    if len(arguments) % 2:
        raise wrong_arity("config set")
    user, flags, numbers = session.user, None, {}
    for given, value in zip(arguments[::2], arguments[1::2], strict=True):
        name = given.lower().replace(b"ziplist", b"listpack")
        if name == _NOTIFY:
            if (flags := parse_flags(value)) is None:
                raise _refusal(given, "Invalid event class character. Use 'Ag$lshzxeKEtmdn'.")
        elif name in (_SLOW_LENGTH, _TRACKED_KEYS):
            numbers[name] = parse_count(value)
        elif name in _IGNORED_SETTINGS or name == _SLOW_THRESHOLD:
            numbers[name] = parse_int(value)
        elif _fixed_settings(session).get(name) != value:
            raise _refusal(given, "kvstore does not support changing this setting")
    if flags is not None:
        await user.notifications.change(session.database, flags)
    user.slow_log.threshold_us = numbers.pop(_SLOW_THRESHOLD, user.slow_log.threshold_us)
    if _SLOW_LENGTH in numbers:
        user.slow_log.resize(numbers.pop(_SLOW_LENGTH))
    user.tracking.table.keys_max = numbers.pop(_TRACKED_KEYS, user.tracking.table.keys_max)
    user.tracking.table.make_room()
    user.ignored_settings.update({name: b"%d" % n for name, n in numbers.items()})
    return OK


def _refusal(name: bytes, reason: str) -> RedisError:
    shown = decode_text(name[:128])
    return RedisError(f"ERR CONFIG SET failed (possibly related to argument '{shown}') - {reason}")


@group.command(
    "CONFIG RESETSTAT", 2, keys=NO_KEYS, difference="Resets INFO for this token on this gateway."
)
async def _config_resetstat(session: RedisSession, _arguments: list[bytes]) -> Reply:
    session.user.totals_at_reset = session.shared.statistics.totals()
    session.user.expired_keys.reset()
    return OK
