"""Limits on the shape of a request, checked on its bytes before protobuf parses it.

Parsing costs time and memory for every field, and a few megabytes can hold millions of fields. So a
request is first skimmed: its fields are counted and measured, and skimming stops at the first limit
that it exceeds. docs/reference/limits.md lists all limits.
"""

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import cache
from typing import Any, Final

from google.protobuf.descriptor import (
    Descriptor,
    FieldDescriptor,
    MethodDescriptor,
    ServiceDescriptor,
)

from kvstore.cluster.partition.ranges import PARTITIONS_MAX
from kvstore.codec.transaction import OPERATIONS_MAX
from kvstore.errors import InvalidArgument
from kvstore.security.access import PREFIXES_MAX
from kvstore.server.service.kv.batch import SECTIONS_MAX
from kvstore.server.service.kv.events import RANGES_MAX
from kvstore.server.service.kv.plain_calls import KEYS_MAX
from kvstore.server.service.rpc.handlers import Methods, as_status

REQUEST_BYTES_MAX: Final = 2 << 20
"""The size limit of a request whose method sets none."""
FIELDS_MAX: Final = 24_576
"""The most fields of a request, counting nested fields and each item of a repeated field."""
TEXT_BYTES_MAX: Final = 4096
"""The size limit of every string or bytes field that is not in DATA_FIELDS."""
_UNSKIMMED_BYTES_MAX: Final = 4096
"""Requests up to this size are parsed without a pre-scan. Handlers check the limits that such
requests can exceed."""
_UNSKIMMED_BATCH_BYTES_MAX: Final = 64 << 10
"""The size up to which a `Batch` request, which carries most puts and gets, is parsed at once."""

DATA_FIELDS: Final = frozenset(
    {"key", "keys", "lock", "start", "end", "prefix", "cursor"}
    | {"value", "if_value", "suffix", "bodies"}
    | {"map", "access", "committed"}
)
"""Handlers check the size of these fields, before they use them."""
ENTRIES_MAX: Final = {
    **dict.fromkeys(("compare", "then", "otherwise"), OPERATIONS_MAX),
    **dict.fromkeys(("partition_ids", "kinds", "bodies"), SECTIONS_MAX),
    **dict.fromkeys(("min_indexes", "after_revisions"), PARTITIONS_MAX),
    **dict.fromkeys(("read_prefixes", "write_prefixes"), PREFIXES_MAX),
    "group_ids": PARTITIONS_MAX + 1,
    "keys": KEYS_MAX,
    "ranges": RANGES_MAX,
}
"""The most entries of a repeated field, by name. Other repeated fields are bounded by
FIELDS_MAX."""

_VARINT: Final = 0
_DELIMITED: Final = 2
_FIXED_BYTES: Final = {1: 8, 5: 4}
"""The payload size by wire type. The remaining types mark groups, and have no payload."""
_VARINT_BYTES_MAX: Final = 10
_CONTINUED: Final = bytes(range(0x80, 0x100))
"""The byte values that continue a varint rather than end it."""


def with_request_limits(methods: Methods, *services: ServiceDescriptor) -> Methods:
    """Returns the handlers in `methods` that belong to `services`, wrapped so that the size and the
    field counts of a request are checked before protobuf parses it."""
    result = {}
    for service in services:
        for method in service.methods:
            path = f"/{service.full_name}/{method.name}"
            if (handler := methods.get(path)) is not None:
                result[path] = replace(
                    handler,
                    decode=_decoder(method, handler.decode),
                    request_bytes_max=handler.request_bytes_max or (lambda: REQUEST_BYTES_MAX),
                )
    return result


@dataclass(frozen=True, slots=True)
class _FieldLimits:
    """The limits on the size and the number of entries of one protobuf field."""

    name: str = ""
    entries_max: int | None = None
    is_text: bool = False
    nested: dict[int, _FieldLimits] | None = None
    """If the field is a message: the rules of its fields, by number."""
    is_number: bool = False


_UNKNOWN: Final = _FieldLimits()


@cache
def _limits_by_field(message: Descriptor) -> dict[int, _FieldLimits]:
    return {field.number: _field_limits(field) for field in message.fields}


def _field_limits(field: FieldDescriptor) -> _FieldLimits:
    rule = _FieldLimits(field.name, ENTRIES_MAX.get(field.name))
    if field.type == field.TYPE_MESSAGE:
        return replace(rule, nested=_limits_by_field(field.message_type))
    if field.type in (field.TYPE_BYTES, field.TYPE_STRING):
        return replace(rule, is_text=field.name not in DATA_FIELDS)
    return replace(rule, is_number=True)


def _decoder(method: MethodDescriptor, parse: Callable[[bytes], Any]) -> Callable[[bytes], Any]:
    """Returns a function that checks a large request of `method` against the limits, and then calls
    `parse`."""
    rules = _limits_by_field(method.input_type)
    unskimmed = _UNSKIMMED_BATCH_BYTES_MAX if method.name == "Batch" else _UNSKIMMED_BYTES_MAX

    def decode(data: bytes) -> Any:
        if len(data) > unskimmed:
            try:
                _skim(data, 0, len(data), rules, FIELDS_MAX)
            except InvalidArgument as problem:
                raise as_status(problem) from None
        return parse(data)

    return decode


def _skim(data: bytes, at: int, end: int, rules: dict[int, _FieldLimits], fields_left: int) -> int:
    """Checks the encoded message in `data[at:end]` against `rules`, without parsing it.

    `fields_left` is the number of fields still allowed, and the result is what remains of it.
    Raises InvalidArgument at the first exceeded limit, and ValueError or IndexError if the bytes
    are not protobuf.
    """
    counts: dict[str, int] = {}
    while at < end:
        tag, at = _varint(data, at)
        rule, wire_type, entries = rules.get(tag >> 3, _UNKNOWN), tag & 7, 1
        if wire_type == _DELIMITED:
            size, start = _varint(data, at)
            at = start + size
            if rule.nested is not None:
                fields_left = _skim(data, start, at, rule.nested, fields_left)
            elif rule.is_number:
                packed = data[start : min(at, start + _VARINT_BYTES_MAX * (fields_left + 1))]
                entries = len(packed.translate(None, _CONTINUED)) or 1
            elif rule.is_text and size > TEXT_BYTES_MAX:
                raise InvalidArgument(
                    f"{rule.name} has {size} bytes; the limit is {TEXT_BYTES_MAX}"
                )
        elif wire_type == _VARINT:
            at = _varint(data, at)[1]
        else:
            at += _FIXED_BYTES.get(wire_type, 0)
        if rule.entries_max is not None:
            counts[rule.name] = counts.get(rule.name, 0) + entries
            if counts[rule.name] > rule.entries_max:
                raise InvalidArgument(
                    f"{rule.name} has too many entries; the limit is {rule.entries_max}"
                )
        fields_left -= entries
        if fields_left < 0:
            raise InvalidArgument(f"the request has too many fields; the limit is {FIELDS_MAX}")
    return fields_left


def _varint(data: bytes, at: int) -> tuple[int, int]:
    """Decodes the protobuf varint at offset `at`, and returns it with the offset after it."""
    number = data[at]
    if number < 0x80:
        return number, at + 1
    number &= 0x7F
    for index in range(1, _VARINT_BYTES_MAX):
        byte = data[at + index]
        number |= (byte & 0x7F) << 7 * index
        if byte < 0x80:
            return number, at + index + 1
    raise ValueError(f"the number at byte {at} does not end")
