"""Turns the value that a script returns into plain data for `conversions.from_script`."""

from collections.abc import Callable
from itertools import count
from typing import Any, Final

from kvstore.gateways.redis.scripting.limits import REPLY_DEPTH_MAX
from kvstore.gateways.redis.scripting.worker.values import is_number, type_name

_INT_MIN: Final = -(1 << 63)


class ResultConverter:
    """Converts the Lua value that a script returns to plain Python data for the gateway.

    Tables are read with `rawget`, so no code of the script runs after it has returned.
    """

    def __init__(self, rawget: Callable[[Any, Any], Any], protocol: int) -> None:
        self._rawget = rawget
        self._protocol = protocol

    def convert(self, value: Any, depth: int = 0) -> Any:
        """Converts a Lua value as Redis does: numbers are truncated, and arrays end at their first
        nil.
        """
        if depth > REPLY_DEPTH_MAX:
            return b"err", b"ERR reached lua stack limit"
        if isinstance(value, bytes):
            return value
        if isinstance(value, bool):
            return value if self._protocol == 3 else 1 if value else None
        if is_number(value):
            return int(value) if _INT_MIN <= value < -_INT_MIN else _INT_MIN
        if type_name(value) != "table":
            return None
        typed = self._convert_typed(value, depth + 1)
        return self._convert_array(value, depth + 1) if typed is None else typed

    def _convert_typed(self, table: Any, depth: int) -> Any:
        """Returns the reply that a table such as `{ok = "OK"}` stands for, or None."""
        for name in (b"err", b"ok"):
            if isinstance(line := self._rawget(table, name), bytes):
                return name, line
        if is_number(double := self._rawget(table, b"double")):
            return float(double)
        if isinstance(digits := self._rawget(table, b"big_number"), bytes):
            return digits.replace(b"\r", b" ").replace(b"\n", b" ")
        if type_name(verbatim := self._rawget(table, b"verbatim_string")) == "table":
            content = self._rawget(verbatim, b"string")
            return (b"verbatim_string", content) if isinstance(content, bytes) else None
        return self._convert_map_or_set(table, depth)

    def _convert_map_or_set(self, table: Any, depth: int) -> Any:
        if type_name(fields := self._rawget(table, b"map")) == "table":
            items = list(fields.items())
            if any(type_name(key) == "table" for key, _ in items):
                return b"err", b"ERR the keys of a map cannot be tables"
            return b"map", [[self.convert(each, depth) for each in item] for item in items]
        if type_name(members := self._rawget(table, b"set")) == "table":
            return b"set", [self.convert(member, depth) for member, _ in members.items()]
        return None

    def _convert_array(self, table: Any, depth: int) -> list[Any]:
        members = []
        for index in count(1):
            if (member := self._rawget(table, index)) is None:
                break
            members.append(self.convert(member, depth))
        return members
