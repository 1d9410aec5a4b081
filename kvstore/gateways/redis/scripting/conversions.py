"""Converts between Redis replies and Lua-shaped Python values, by the rules of Redis."""

from collections.abc import Mapping
from typing import Any

from kvstore.gateways.redis.core.replies import (
    NULL_ARRAY,
    PairsReply,
    RedisError,
    Reply,
    SetReply,
    VerbatimString,
    decode_text,
    format_double,
)


def to_script(reply: Any, protocol: int) -> Any:
    """Converts a reply to the result of `redis.call`, for the `protocol` set by `redis.setresp`."""
    if type(reply) in (bytes, int):
        return reply
    if isinstance(reply, str | RedisError):
        field = b"ok" if isinstance(reply, str) else b"err"
        return {field: str(reply).encode(errors="surrogateescape")}
    if reply is None or reply is NULL_ARRAY:
        return None if protocol == 3 else False
    return _from_resp3(reply) if protocol == 3 else _from_resp2(reply)


def _from_resp2(reply: Any) -> Any:
    if isinstance(reply, bool):
        return int(reply)
    if isinstance(reply, float):
        return format_double(reply)
    if isinstance(reply, bytes):
        return bytes(reply)
    if isinstance(reply, Mapping | PairsReply):
        pairs = reply.items() if isinstance(reply, Mapping) else reply
        reply = [each for pair in pairs for each in pair]
    return [to_script(each, 2) for each in reply]


def _from_resp3(reply: Any) -> Any:
    if isinstance(reply, bool):
        return reply
    if isinstance(reply, float):
        return {b"double": float(reply)}
    if isinstance(reply, VerbatimString):
        return {b"verbatim_string": {b"format": b"txt", b"string": bytes(reply)}}
    if isinstance(reply, Mapping):
        return {b"map": {key: to_script(value, 3) for key, value in reply.items()}}
    if isinstance(reply, SetReply):
        return {b"set": dict.fromkeys(reply, True)}
    return [to_script(each, 3) for each in reply]


def from_script(result: Any) -> Reply:
    """Converts the result that a script's worker sent to a Redis reply. A tuple in the result is a
    pair of a reply type, such as b"map", and its content.
    """
    if isinstance(result, list):
        return [from_script(each) for each in result]
    if not isinstance(result, tuple):
        scalar: Reply = result
        return scalar
    kind, content = result
    if kind == b"map":
        return {from_script(key): from_script(value) for key, value in content}
    if kind == b"set":
        return SetReply(map(from_script, content))
    if kind == b"verbatim_string":
        return VerbatimString(content)
    return decode_text(content) if kind == b"ok" else RedisError(decode_text(content))
