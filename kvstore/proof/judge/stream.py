"""The changes that a watcher received, as recorded in histories."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, unique
from typing import Final

from kvstore.codec.text import from_json, to_json
from kvstore.proof.judge import fields
from kvstore.proof.judge.fields import JsonObject

_FIELDS: Final = frozenset({"after", "through", "changes"})
_CHANGE_FIELDS: Final = frozenset(
    {"partition", "revision", "kind", "key", "value", "previous", "snapshot", "transaction"}
)
_SHOWN_EACH_SIDE: Final = 2


@unique
class RecordedChangeKind(Enum):
    """The kind of a change. The values appear in history files."""

    PUT = "put"
    """The key got a new value, from any kind of write."""
    DELETE = "delete"
    EXPIRY = "expiry"
    """The key's TTL expired."""


@dataclass(frozen=True, slots=True)
class RecordedChange:
    """A put, delete or expiry of one key, as a watch delivered it."""

    partition: int
    revision: int
    kind: RecordedChangeKind
    key: bytes
    value: bytes | None = None
    """The value of a put; None if the watcher did not ask for values."""
    previous: tuple[int, bytes] | None = None
    """The revision and value of the replaced record, if the watcher received them."""
    is_snapshot: bool = False
    """Whether this put comes from the initial snapshot, with the key's revision at that time."""
    transaction: str | None = None
    """The id of the transaction that made the change."""


@dataclass(frozen=True, slots=True)
class RecordedStream:
    """A part of a change stream: everything that one watcher received between two positions.

    A position is a revision for each partition. Resuming from a cursor starts a new part, which
    begins where the cursor was taken.
    """

    after: Mapping[int, int] = field(default_factory=dict)
    """The start position; empty for a stream that began with a snapshot."""
    through: Mapping[int, int] = field(default_factory=dict)
    """The end position, up to which the watcher was told that it had every change."""
    changes: tuple[RecordedChange, ...] = ()
    """The changes in order of delivery."""

    def excerpt_around(self, partition: int, revision: int) -> RecordedStream:
        """Returns the stream reduced to a few changes around `revision`, for display."""
        of_partition = [each for each in self.changes if each.partition == partition]
        before = [each for each in of_partition if each.revision < revision]
        others = [each for each in of_partition if each.revision >= revision]
        shown = (*before[-_SHOWN_EACH_SIDE:], *others[: _SHOWN_EACH_SIDE + 1])
        after = {each: self.after[each] for each in self.after if each == partition}
        through = {each: self.through[each] for each in self.through if each == partition}
        return replace(self, after=after, through=through, changes=shown)


def stream_to_record(stream: RecordedStream) -> dict[str, object]:
    """Returns the JSON object for `stream`."""
    return {
        "after": {str(partition): at for partition, at in stream.after.items()},
        "through": {str(partition): at for partition, at in stream.through.items()},
        "changes": [_change_to_record(each) for each in stream.changes],
    }


def _change_to_record(change: RecordedChange) -> dict[str, object]:
    record: dict[str, object] = {
        "partition": change.partition,
        "revision": change.revision,
        "kind": change.kind.value,
        "key": to_json(change.key),
    }
    if change.value is not None:
        record["value"] = to_json(change.value)
    if change.previous is not None:
        revision, value = change.previous
        record["previous"] = {"revision": revision, "value": to_json(value)}
    if change.is_snapshot:
        record["snapshot"] = True
    if change.transaction is not None:
        record["transaction"] = change.transaction
    return record


def stream_from_record(record: JsonObject, name: str) -> RecordedStream:
    """Parses the stream in field `name`. Raises ValueError, naming the bad field and its value."""
    value = record[name]
    if not isinstance(value, dict) or value.keys() != _FIELDS:
        raise fields.field_error(record, name, "an object with after, through and changes")
    changes = value["changes"]
    if not isinstance(changes, list):
        raise fields.field_error(value, "changes", "a list")
    return RecordedStream(
        parse_position(value, "after"),
        parse_position(value, "through"),
        tuple([_parse_change(each) for each in changes]),
    )


def parse_position(record: JsonObject, name: str) -> dict[int, int]:
    """Parses the stream position in field `name`: a revision for each partition."""
    try:
        return {int(partition): at for partition, at in fields.counts(record, name).items()}
    except ValueError:
        raise fields.field_error(record, name, "an object of revisions by partition") from None


def _parse_change(value: object) -> RecordedChange:
    if not isinstance(value, dict) or not value.keys() <= _CHANGE_FIELDS:
        raise ValueError(f"{fields.format_value(value)} is not a valid change")
    return RecordedChange(
        partition=fields.integer(value, "partition"),
        revision=fields.integer(value, "revision"),
        kind=fields.enum_member(value, "kind", RecordedChangeKind),
        key=_parse_bytes(value, "key"),
        value=fields.optional(_parse_bytes, value, "value"),
        previous=fields.optional(_parse_previous, value, "previous"),
        is_snapshot="snapshot" in value and fields.boolean(value, "snapshot"),
        transaction=fields.optional(fields.text, value, "transaction"),
    )


def _parse_previous(record: JsonObject, name: str) -> tuple[int, bytes]:
    value = record[name]
    if not isinstance(value, dict) or value.keys() != {"revision", "value"}:
        raise fields.field_error(record, name, "an object with revision and value")
    return fields.integer(value, "revision"), _parse_bytes(value, "value")


def _parse_bytes(record: JsonObject, name: str) -> bytes:
    return from_json(record.get(name), name)
