"""Lua's values as the libraries see them: None, bool, int, float, bytes, and lupa's objects."""

from typing import Any

from lupa.lua51 import lua_type


class ScriptError(Exception):
    """Becomes a Lua error in the script, with the same message."""


def type_name(value: Any) -> str:
    """Returns what Lua's `type` returns."""
    if value is None:
        return "nil"
    names = {bool: "boolean", int: "number", float: "number", bytes: "string"}
    return names.get(type(value)) or str(lua_type(value))


def is_number(value: Any) -> bool:
    """Returns whether `value` is a number. Booleans do not count."""
    return type(value) in (int, float)


def is_index(key: Any) -> bool:
    """Returns whether `key` can be an array index."""
    return type(key) is int and key > 0


def to_number(value: Any) -> float:
    """Converts an argument, which must be a number or a numeric string, to a number."""
    if is_number(value):
        return value  # type: ignore[no-any-return]
    if isinstance(value, bytes):
        try:
            return int(value, 16) if value.lower().startswith(b"0x") else float(value)
        except ValueError:
            pass
    raise ScriptError(f"bad argument (number expected, got {type_name(value)})")


def to_string(value: Any) -> bytes:
    """Converts an argument, which must be a string or a number, to a string."""
    if isinstance(value, bytes):
        return value
    if is_number(value):
        return b"%.14g" % value
    raise ScriptError(f"bad argument (string expected, got {type_name(value)})")
