"""The replies of commands as Python values, and their encoding in RESP2 and RESP3.

| value | RESP2 | RESP3 |
| --- | --- | --- |
| `None`, `NULL_ARRAY` | null bulk string, null array | null |
| `bytes`, `int`, `list` | bulk string, integer, array | the same |
| `str`, `RedisError` | simple string, error | the same |
| `float`, `FixedPoint` | bulk string | double |
| `bool` | integer | boolean |
| `dict` | flat array | map |
| `SetReply` | array | set |
| `PairsReply` | flat array | array of two-element arrays |
| `PushMessage` | array | push |
| `VerbatimString` | bulk string | verbatim string |
"""

from collections.abc import Mapping, Sequence
from enum import Enum
from typing import Any, Final


class RedisError(Exception):
    """An error reply. The message begins with its code, as in "ERR syntax error".

    A command that raises this error has no effect. A command that returns the error keeps its
    writes.
    """


class WrongArity(RedisError):
    """A command has too few or too many arguments."""


class UnsupportedCommand(RedisError):
    """Redis has the command `name`, which belongs to a `topic` that kvstore does not support."""

    def __init__(self, name: str, topic: str) -> None:
        super().__init__(f"ERR unknown command '{name}': kvstore does not support {topic}")
        self.topic = topic


class LimitExceeded(RedisError):
    """A command has exceeded a limit that Redis does not have.

    Programs do not expect such a command to fail, so the enclosing MULTI or script is undone too.
    """


class NullArray(Enum):
    """The type of `NULL_ARRAY`."""

    NULL_ARRAY = None


class FixedPoint(float):
    """A double that is written with 17 decimal places and no exponent, such as a coordinate."""


class SetReply(list[Any]):
    """A reply of distinct items in no particular order: a set in RESP3, an array in RESP2."""


class PairsReply(list[tuple[Any, Any]]):
    """Pairs of replies, such as members with their scores."""


class PushMessage(list[Any]):
    """A RESP3 push message, which is not the reply to a request."""


class VerbatimString(bytes):
    """A RESP3 verbatim string: text that clients display unchanged."""


type Reply = (
    bytes
    | str
    | int
    | float
    | NullArray
    | RedisError
    | Sequence[Reply]
    | Mapping[Any, Reply]
    | None
)

REPLY_BYTES_MAX: Final = 256 << 20

OK: Final = "OK"
NULL_ARRAY: Final = NullArray.NULL_ARRAY


def syntax_error() -> RedisError:
    """Returns the error for unknown or contradictory options."""
    return RedisError("ERR syntax error")


def wrong_type() -> RedisError:
    """Returns the error for a key that holds another type than the command needs."""
    return RedisError("WRONGTYPE Operation against a key holding the wrong kind of value")


def wrong_arity(name: str) -> RedisError:
    """Returns the error for too few or too many arguments of the command `name`."""
    display_name = name.lower().replace(" ", "|")
    return WrongArity(f"ERR wrong number of arguments for '{display_name}' command")


def decode_text(data: bytes) -> str:
    """Decodes a client's bytes for use in a status or error reply. Invalid UTF-8 is escaped, so
    that encoding the reply restores the bytes.
    """
    return data.decode(errors="surrogateescape")


def format_double(number: float) -> bytes:
    """Formats a score or a coordinate as Redis 7.0 does."""
    if isinstance(number, FixedPoint):
        return (b"%.17f" % number).rstrip(b"0").removesuffix(b".")
    return b"%.17g" % number


def encode(reply: Reply, protocol: int) -> bytes:
    """Returns `reply` in RESP2 or RESP3. Raises RedisError if it is too large."""
    if type(reply) is bytes:
        return b"$%d\r\n%b\r\n" % (len(reply), reply)
    if type(reply) is int:
        return b":%d\r\n" % reply
    if isinstance(reply, str):
        return b"+OK\r\n" if reply == OK else _encode_line(b"+", reply)
    if isinstance(reply, RedisError):
        return _encode_line(b"-", str(reply))
    return _encode_resp3(reply) if protocol == 3 else _encode_resp2(reply)


def check_reply_size(reply: Reply, protocol: int) -> None:
    """Raises LimitExceeded if `reply` is too large to send. Call it before the commit."""
    try:
        encode(reply, protocol)
    except RedisError:
        raise LimitExceeded(
            f"ERR the reply would exceed {REPLY_BYTES_MAX >> 20} MiB; nothing was applied"
        ) from None


def _encode_line(kind: bytes, line: str) -> bytes:
    data = line.encode(errors="surrogateescape")
    return kind + data.replace(b"\r", b" ").replace(b"\n", b" ") + b"\r\n"


def _encode_aggregate(kind: bytes, count: int, items: Sequence[Reply], protocol: int) -> bytes:
    encoded = bytearray(b"%b%d\r\n" % (kind, count))
    for item in items:
        encoded += encode(item, protocol)
        if len(encoded) > REPLY_BYTES_MAX:
            raise RedisError(
                f"ERR the command has run, but its reply exceeds {REPLY_BYTES_MAX >> 20} MiB"
            )
    return bytes(encoded)


def _encode_resp2(reply: Any) -> bytes:
    if reply is None:
        return b"$-1\r\n"
    if reply is NULL_ARRAY:
        return b"*-1\r\n"
    if isinstance(reply, bool):
        return b":%d\r\n" % reply
    if isinstance(reply, float):
        return encode(format_double(reply), 2)
    if isinstance(reply, bytes):
        return encode(bytes(reply), 2)
    if isinstance(reply, Mapping | PairsReply):
        pairs = reply.items() if isinstance(reply, Mapping) else reply
        reply = [each for pair in pairs for each in pair]
    return _encode_aggregate(b"*", len(reply), reply, 2)


def _encode_resp3(reply: Any) -> bytes:
    if reply is None or reply is NULL_ARRAY:
        return b"_\r\n"
    if isinstance(reply, bool):
        return b"#t\r\n" if reply else b"#f\r\n"
    if isinstance(reply, float):
        return b",%b\r\n" % format_double(reply)
    if isinstance(reply, VerbatimString):
        return b"=%d\r\ntxt:%b\r\n" % (len(reply) + 4, reply)
    if isinstance(reply, Mapping):
        return _encode_aggregate(
            b"%", len(reply), [each for pair in reply.items() for each in pair], 3
        )
    kind = b"~" if isinstance(reply, SetReply) else b">" if isinstance(reply, PushMessage) else b"*"
    return _encode_aggregate(kind, len(reply), reply, 3)
