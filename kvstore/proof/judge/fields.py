"""Typed readers for the fields of JSON objects. Each raises ValueError naming a bad field."""

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from enum import Enum
from itertools import count
from typing import IO, AnyStr, Final

from kvstore.errors import ConfigurationError

JsonObject = Mapping[str, object]
_SHOWN_MAX: Final = 60
LINE_BYTES_MAX: Final = 64 << 20


def bounded_lines[AnyStr: (bytes, str)](file: IO[AnyStr], name: str) -> Iterator[AnyStr]:
    """Yields the lines of the file `name`. Raises ConfigurationError for one that is too long."""
    for number in count(1):
        line = file.readline(LINE_BYTES_MAX + 1)
        if len(line) > LINE_BYTES_MAX:
            raise ConfigurationError(
                f"{name}, line {number}: longer than {LINE_BYTES_MAX >> 20} MiB; name a file with"
                " one JSON object on each line"
            )
        if not line:
            return
        yield line


def integer(record: JsonObject, name: str) -> int:
    """Returns the field as a non-negative integer."""
    value = record.get(name)
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        raise field_error(record, name, "a whole number of 0 or more")
    return value


def signed_integer(record: JsonObject, name: str) -> int:
    """Returns the field as an integer, which may be negative."""
    value = record.get(name)
    if not isinstance(value, int) or isinstance(value, bool):
        raise field_error(record, name, "a whole number")
    return value


def optional[T](read: Callable[[JsonObject, str], T], record: JsonObject, name: str) -> T | None:
    """Parses the field `name` with `read`, or returns None if the field is null or missing."""
    return None if record.get(name) is None else read(record, name)


def number(record: JsonObject, name: str) -> float:
    """Returns the field as a finite, non-negative number."""
    value = record.get(name)
    if not isinstance(value, int | float) or isinstance(value, bool) or not 0 <= value < 1e18:
        raise field_error(record, name, "a number of 0 or more")
    return float(value)


def text(record: JsonObject, name: str) -> str:
    """Returns the field as a string."""
    value = record.get(name)
    if not isinstance(value, str):
        raise field_error(record, name, "a string")
    return value


def texts(record: JsonObject, name: str) -> tuple[str, ...]:
    """Returns the field, a list of strings, as a tuple."""
    value = record.get(name)
    if not isinstance(value, list) or not all(isinstance(each, str) for each in value):
        raise field_error(record, name, "a list of strings")
    return tuple(value)


def boolean(record: JsonObject, name: str) -> bool:
    """Returns the field as a boolean."""
    value = record.get(name)
    if not isinstance(value, bool):
        raise field_error(record, name, "true or false")
    return value


def one_of(record: JsonObject, name: str, known: Sequence[str]) -> str:
    """Returns the field, which must be one of the strings in `known`."""
    value = record.get(name)
    if not isinstance(value, str) or value not in known:
        raise field_error(record, name, f"one of {', '.join(known)}")
    return value


def enum_member[E: Enum](record: JsonObject, name: str, kind: type[E]) -> E:
    """Returns the member of the enum `kind` whose value is in the field."""
    try:
        return kind(record.get(name))
    except ValueError:
        known = ", ".join(str(each.value) for each in kind)
        raise field_error(record, name, f"one of {known}") from None


def counts(record: JsonObject, name: str) -> dict[str, int]:
    """Returns the field as a JSON object of non-negative integers."""
    value = record.get(name)
    if not isinstance(value, dict):
        raise field_error(record, name, "an object of whole numbers")
    return {key: integer(value, key) for key in value}


class NotJson(ValueError):
    """A line is not valid JSON, perhaps because it is truncated."""


def parse_object(line: str | bytes) -> dict[str, object]:
    """Parses `line` as a JSON object. Raises ValueError if it is not one."""
    try:
        record = json.loads(line)
    except RecursionError as problem:
        raise ValueError("not JSON: nested too deeply") from problem
    except UnicodeDecodeError as problem:
        raise NotJson("not UTF-8; save the file as UTF-8") from problem
    except ValueError as problem:
        raise NotJson(f"not JSON: {problem}") from problem
    if not isinstance(record, dict):
        raise ValueError("not an object")
    return record


def field_error(record: JsonObject, name: str, kind: str) -> ValueError:
    """Returns the error for a field that is missing or invalid.

    `kind` describes the expected value, such as "a list".
    """
    if name not in record:
        return ValueError(f"field {name} is missing; it has to be {kind}")
    return ValueError(f"{name} is {format_value(record[name])}, not {kind}")


def format_value(value: object) -> str:
    """Returns `value` as JSON, truncated if it is long."""
    text = json.dumps(value, ensure_ascii=False)
    return text if len(text) <= _SHOWN_MAX else text[: _SHOWN_MAX - 1] + "…"
