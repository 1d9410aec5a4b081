"""The Lua library `cjson`, implemented with Python's json module."""

import json
import math
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from kvstore.gateways.redis.scripting.worker.values import (
    ScriptError,
    is_index,
    is_number,
    to_string,
    type_name,
)

_DEFAULTS: Final[dict[str, tuple[Any, ...]]] = {
    "encode_sparse_array": (False, 2, 10),
    "encode_max_depth": (1000,),
    "decode_max_depth": (1000,),
    "encode_number_precision": (14,),
    "encode_keep_buffer": (True,),
    "encode_invalid_numbers": (False,),
    "decode_invalid_numbers": (True,),
}
_SWITCHES: Final = {b"on": True, b"off": False}


class CJson:
    """The Lua library `cjson`, with one script's settings. `null` is the value of `cjson.null`."""

    def __init__(self, null: Any) -> None:
        self._null = null
        self._settings = dict(_DEFAULTS)

    def functions(self) -> dict[bytes, Callable[..., Any]]:
        """Returns the library's functions by name."""
        setters = {name.encode(): partial(self._configure, name) for name in _DEFAULTS}
        return {b"encode": self._encode, b"decode": self._decode, **setters}

    def _configure(self, name: str, *values: Any) -> tuple[Any, ...]:
        given = tuple(_SWITCHES.get(value, value) for value in values)
        self._settings[name] = (given + self._settings[name][len(given) :])[: len(_DEFAULTS[name])]
        return self._settings[name]

    def _setting(self, name: str) -> Any:
        return self._settings[name][0]

    def _encode(self, value: Any) -> bytes:
        return self._encode_value(value, 1)

    def _encode_value(self, value: Any, depth: int) -> bytes:
        kind = type_name(value)
        if kind == "string":
            quoted = json.dumps(value.decode("latin-1"), ensure_ascii=False).encode("latin-1")
            return quoted.replace(b"/", b"\\/").replace(b"\x7f", b"\\u007f")
        if kind == "number":
            return self._encode_number(value)
        if kind == "boolean":
            return b"true" if value else b"false"
        if kind in ("nil", "userdata"):
            return b"null"
        if kind != "table":
            raise ScriptError(f"Cannot serialise {kind}: type not supported")
        if depth > self._setting("encode_max_depth"):
            raise ScriptError(f"Cannot serialise, excessive nesting ({depth})")
        items = list(value.items())
        if length := self._array_length([key for key, _ in items]):
            members = dict(items)
            texts = [
                self._encode_value(members.get(index + 1), depth + 1) for index in range(length)
            ]
            return b"[%b]" % b",".join(texts)
        texts = [
            self._encode_key(key) + b":" + self._encode_value(each, depth + 1)
            for key, each in items
        ]
        return b"{%b}" % b",".join(texts)

    def _encode_number(self, value: float) -> bytes:
        if not math.isfinite(value):
            policy = self._setting("encode_invalid_numbers")
            if not policy:
                raise ScriptError("Cannot serialise number: must not be NaN or Inf")
            if policy == b"null":
                return b"null"
        return b"%.*g" % (self._setting("encode_number_precision"), value)

    def _encode_key(self, key: Any) -> bytes:
        if is_number(key):
            return b'"%b"' % self._encode_number(key)
        if not isinstance(key, bytes):
            kind = type_name(key)
            raise ScriptError(f"Cannot serialise {kind}: table key must be a number or string")
        return self._encode_value(key, 0)

    def _array_length(self, keys: list[Any]) -> int:
        """Returns the length of a table as a JSON array, or 0 if it becomes a JSON object."""
        if not all(map(is_index, keys)):
            return 0
        length: int = max(keys, default=0)
        converts, ratio, safe = self._settings["encode_sparse_array"]
        if ratio <= 0 or length <= max(len(keys) * ratio, safe):
            return length
        if not converts:
            raise ScriptError("Cannot serialise table: excessively sparse array")
        return 0

    def _decode(self, encoded: Any) -> Any:
        source = to_string(encoded).decode(errors="surrogateescape")
        try:
            return self._convert_decoded(json.loads(source, parse_int=float, strict=False), 1)
        except json.JSONDecodeError as error:
            found = "T_END" if error.pos == len(source) else "invalid token"
            problem = f"Expected value but found {found} at character {error.pos + 1}"
            raise ScriptError(problem) from None

    def _convert_decoded(self, value: Any, depth: int) -> Any:
        if isinstance(value, str):
            return value.encode(errors="surrogateescape")
        if isinstance(value, list | dict):
            if depth > self._setting("decode_max_depth"):
                raise ScriptError(f"Found too many nested data structures ({depth})")
            if isinstance(value, list):
                return [self._convert_decoded(each, depth + 1) for each in value]
            return {
                self._convert_decoded(k, 0): self._convert_decoded(v, depth + 1)
                for k, v in value.items()
            }
        if value is None:
            return self._null
        if not math.isfinite(value) and not self._setting("decode_invalid_numbers"):
            raise ScriptError("Expected value but found invalid number")
        return value
