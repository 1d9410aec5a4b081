"""The options of CLIENT TRACKING."""

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

from kvstore.gateways.redis.core.numbers import parse_int
from kvstore.gateways.redis.core.replies import RedisError, decode_text, syntax_error
from kvstore.gateways.redis.core.store import check_key_length

INVALIDATIONS: Final = b"__redis__:invalidate"
"""The channel on which RESP2 gets invalidations. It exists only inside the gateway."""
PREFIXES_MAX: Final = 256
"""The most prefixes that one connection may track with BCAST."""
FLAGS: Final = (b"bcast", b"optin", b"optout", b"noloop")
_SWITCH: Final = (
    "ERR You can't switch {} before disabling tracking for this client, and then re-enabling it "
    "with a different mode."
)


@dataclass(slots=True)
class TrackingOptions:
    """What a connection tracks, and which connection gets its invalidations."""

    flags: set[bytes] = field(default_factory=set)
    prefixes: list[bytes] = field(default_factory=list)
    redirect: int | None = None


def parse_options(words: list[bytes]) -> TrackingOptions:
    """Parses the arguments that follow ON or OFF. Raises RedisError."""
    options = TrackingOptions()
    rest = iter(words)
    for word in map(bytes.lower, rest):
        if word in FLAGS:
            options.flags.add(word)
        elif word == b"prefix":
            options.prefixes.append(check_key_length(_next_value(rest)))
        elif word == b"redirect":
            value = _next_value(rest)
            if options.redirect is not None:
                raise RedisError("ERR A client can only redirect to a single other client")
            options.redirect = parse_int(value)
        else:
            raise syntax_error()
    return options


def _next_value(words: Iterator[bytes]) -> bytes:
    value = next(words, None)
    if value is None:
        raise syntax_error()
    return value


def combine_options(old: TrackingOptions | None, new: TrackingOptions) -> TrackingOptions:
    """Returns a connection's options after CLIENT TRACKING ON, or raises RedisError.

    `old` is None if tracking was off.
    """
    _check_modes(old, new)
    existing = [] if old is None else old.prefixes
    if len(existing) + len(new.prefixes) > PREFIXES_MAX:
        raise RedisError(f"ERR a connection may track {PREFIXES_MAX} prefixes")
    for count, prefix in enumerate(new.prefixes, 1):
        _refuse_overlap(prefix, existing, "an existing")
        _refuse_overlap(prefix, new.prefixes[count:], "another provided")
    prefixes = {*existing, *new.prefixes}
    if b"bcast" in new.flags and not new.prefixes:
        prefixes.add(b"")
    return TrackingOptions(new.flags, sorted(prefixes), new.redirect)


def _check_modes(old: TrackingOptions | None, new: TrackingOptions) -> None:
    is_broadcast = b"bcast" in new.flags
    modes = {b"optin", b"optout"}
    if new.prefixes and not is_broadcast:
        raise RedisError("ERR PREFIX option requires BCAST mode to be enabled")
    if old is not None and is_broadcast != (b"bcast" in old.flags):
        raise RedisError(_SWITCH.format("BCAST mode on/off"))
    if is_broadcast and modes & new.flags:
        raise RedisError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if modes <= new.flags:
        raise RedisError("ERR You can't use both OPTIN and OPTOUT")
    if old is not None and modes <= new.flags | old.flags:
        raise RedisError(_SWITCH.format("OPTIN/OPTOUT mode"))


def _refuse_overlap(prefix: bytes, others: list[bytes], kind: str) -> None:
    for other in others:
        if prefix.startswith(other) or other.startswith(prefix):
            raise RedisError(
                f"ERR Prefix '{decode_text(prefix)}' overlaps with {kind} prefix "
                f"'{decode_text(other)}'. Prefixes for a single client must not overlap."
            )
