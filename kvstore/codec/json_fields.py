"""Strict JSON: a missing, unknown, duplicate or mistyped field raises an error that names it.

The encoding is canonical: sorted keys, no spaces, ASCII.
"""

import json
from typing import Final

from kvstore.codec.byteslist import CodecError

_INTEGERS: Final = frozenset({int})


def dump_json(fields: dict[str, object]) -> bytes:
    """Returns the canonical JSON encoding of `fields`."""
    return json.dumps(fields, sort_keys=True, separators=(",", ":"), allow_nan=False).encode()


def load_json(data: bytes) -> object:
    """Parses ASCII JSON. Raises CodecError if `data` is invalid or has duplicate fields."""
    try:
        # Decode explicitly, because json.loads would also accept UTF-16 and UTF-32.
        return json.loads(data.decode("ascii"), object_pairs_hook=_reject_duplicates)
    except CodecError:
        raise
    except (ValueError, RecursionError) as problem:
        raise CodecError(f"{len(data)} bytes are not JSON: {problem}") from problem


def _reject_duplicates(pairs: list[tuple[str, object]]) -> dict[str, object]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        names = [name for name, _ in pairs]
        twice = next(name for name in names if names.count(name) > 1)
        raise CodecError(f"field {twice!r} appears twice")
    return fields


class JsonFields:
    """Consumes a JSON object field by field. `end` checks that no field is left.

    The accessors raise CodecError if their field is missing or has another type.
    """

    __slots__ = ("_remaining", "path")

    def __init__(self, path: str, value: object) -> None:
        if not isinstance(value, dict):
            raise CodecError(f"{path} must be an object, not {_type_name(value)}")
        self.path = path
        self._remaining: dict[str, object] = dict(value)

    def has(self, name: str) -> bool:
        """Returns whether the field exists and has not been consumed yet."""
        return name in self._remaining

    def number(self, name: str) -> int:
        """Consumes an integer field."""
        return _number(f"{self.path}.{name}", self._take(name))

    def flag(self, name: str) -> bool:
        """Consumes a boolean field."""
        value = self._take(name)
        if not isinstance(value, bool):
            raise CodecError(f"{self.path}.{name} must be true or false, not {_type_name(value)}")
        return value

    def text(self, name: str) -> str:
        """Consumes a string field."""
        value = self._take(name)
        if not isinstance(value, str):
            raise CodecError(f"{self.path}.{name} must be text, not {_type_name(value)}")
        return value

    def nested(self, name: str) -> JsonFields:
        """Consumes a field that is a JSON object."""
        return JsonFields(f"{self.path}.{name}", self._take(name))

    def nested_list(self, name: str) -> list[JsonFields]:
        """Consumes a field that is a list of JSON objects."""
        return [JsonFields(path, value) for path, value in self._list(name)]

    def numbers(self, name: str) -> list[int]:
        """Consumes a field that is a list of integers."""
        value = self._remaining.get(name)
        if type(value) is list and _INTEGERS.issuperset(map(type, value)):
            del self._remaining[name]
            return value
        return [_number(path, item) for path, item in self._list(name)]

    def texts(self, name: str) -> list[str]:
        """Consumes a field that is a list of strings."""
        found: list[str] = []
        for path, item in self._list(name):
            if not isinstance(item, str):
                raise CodecError(f"{path} must be text, not {_type_name(item)}")
            found.append(item)
        return found

    def end(self) -> None:
        """Raises CodecError if any field has not been consumed."""
        for name in self._remaining:
            raise CodecError(f"{self.path}.{name} is not known here")

    def _list(self, name: str) -> list[tuple[str, object]]:
        value = self._take(name)
        if not isinstance(value, list):
            raise CodecError(f"{self.path}.{name} must be a list, not {_type_name(value)}")
        return [(f"{self.path}.{name}[{index}]", item) for index, item in enumerate(value)]

    def _take(self, name: str) -> object:
        if name not in self._remaining:
            raise CodecError(f"{self.path}.{name} is missing")
        return self._remaining.pop(name)


def _number(path: str, value: object) -> int:
    if not isinstance(value, int) or isinstance(value, bool):
        raise CodecError(f"{path} must be a whole number, not {_type_name(value)}")
    return value


def _type_name(value: object) -> str:
    return "null" if value is None else type(value).__name__
