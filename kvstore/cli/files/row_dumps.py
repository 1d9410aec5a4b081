"""Reads the dumps of `etcdctl get -w json` and `consul kv export`, which hold base64."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from kvstore.cli.files.row_json import JsonStream, LineError, Record
from kvstore.cli.files.row_layout import Dump

_COMMANDS: Final = {Dump.ETCD: "etcdctl get -w json", Dump.CONSUL: "consul kv export"}
_DROPPED: Final = {
    Dump.ETCD: {
        "lease": "some keys have a lease, whose TTL is not in the dump: they will not expire"
    },
    Dump.CONSUL: {
        "flags": "some keys have flags, which are not imported",
        "namespace": "some keys have a namespace, which --key '{namespace}/{key}' keeps",
    },
}
"""Warnings about fields that an import ignores."""
_REQUIRED: Final = {
    Dump.ETCD: frozenset(("key", "create_revision", "mod_revision")),
    Dump.CONSUL: frozenset(("key", "flags", "value")),
}
"""The fields that every entry of a dump has."""
_OPTIONAL: Final = {
    Dump.ETCD: frozenset(("value", "version", "lease")),
    Dump.CONSUL: frozenset(("namespace", "partition")),
}
_CONSUL_API: Final = frozenset(("Key", "Flags", "Value"))
"""Consul's HTTP API capitalizes the fields of an export, and may add `_CONSUL_API_OPTIONAL`."""
_CONSUL_API_OPTIONAL: Final = frozenset(
    ("CreateIndex", "ModifyIndex", "LockIndex", "Session", "Namespace", "Partition")
)
_NO_REVISIONS: Final = {"create_revision": 0, "mod_revision": 0}
_ETCD_RESPONSE: Final = frozenset(("header", "kvs", "count", "more"))


def dump_rows(pieces: Iterator[str], dump: Dump, warn: Callable[[str], None]) -> Iterator[Record]:
    """Yields the entries of an etcd or Consul dump as rows, each with its line number.

    `chunks` is the file's text. Raises LineError if the file is not in the format `dump`.
    """
    stream = JsonStream(pieces)
    while first := stream.peek():
        if first not in "[{":
            raise _no_dump(stream.line, dump, {})
        entries = stream.items() if first == "[" else _object_entries(stream, dump, warn)
        for line, entry in entries:
            yield line, _row(line, entry, dump, warn)


def _object_entries(
    stream: JsonStream, dump: Dump, warn: Callable[[str], None]
) -> Iterator[Record]:
    """Yields the entries of the next JSON object: an etcd response, or one entry from jq."""
    line = stream.line
    fields: dict[str, object] = {}
    for name in stream.names():
        if name == "kvs" and stream.peek() == "[":
            fields[name] = None
            if dump is not Dump.ETCD:
                raise _no_dump(line, dump, fields)
            for at, entry in stream.items():
                # The response already identifies the dump, so its entries may lack revisions.
                yield at, _NO_REVISIONS | entry if isinstance(entry, dict) else entry
        else:
            fields[name] = stream.value()
        if len(fields) > len(_CONSUL_API) + len(_CONSUL_API_OPTIONAL):  # the largest entry
            raise _no_dump(line, dump, fields)
    if dump is not Dump.ETCD or not _is_etcd_response(fields):
        yield line, fields
    elif fields.get("more"):
        warn("the dump says that etcd has more keys: it was taken with --limit")


def _row(line: int, entry: object, dump: Dump, warn: Callable[[str], None]) -> dict[str, object]:
    """Checks an entry, and returns its fields with the key and value marked for decoding."""
    if not isinstance(entry, dict) or _dump_of_entry(entry) is not dump:
        raise _no_dump(line, dump, entry if isinstance(entry, dict) else {})
    fields = {name.lower(): entry[name] for name in entry}
    key, value = fields["key"], fields.get("value")
    if not isinstance(key, str) or not isinstance(value, str | None):
        raise _no_dump(line, dump, {})
    for name, warning in _DROPPED[dump].items():
        if fields.get(name) not in (None, 0, "", "default"):
            warn(warning)
    # An empty value is omitted or null.
    decoded = {"key": {"base64": key} if dump is Dump.ETCD else key}
    return fields | decoded | {"value": {"base64": value or ""}}


def _dump_of_entry(fields: Mapping[str, object]) -> Dump | None:
    """Returns the store (etcd or Consul) whose dumps have exactly these fields, or None."""
    for dump, required in _REQUIRED.items():
        if fields.keys() - _OPTIONAL[dump] == required:
            return dump
    return Dump.CONSUL if fields.keys() - _CONSUL_API_OPTIONAL == _CONSUL_API else None


def _is_etcd_response(fields: Mapping[str, object]) -> bool:
    is_marked = isinstance(fields.get("header"), dict) or "kvs" in fields
    return is_marked and fields.keys() <= _ETCD_RESPONSE and fields.get("kvs") is None


def _no_dump(line: int, dump: Dump, fields: Mapping[str, object]) -> LineError:
    hint = dump_hint(fields, besides=dump) or "omit --format to import plain JSON, CSV or TSV"
    return LineError(line, f"this is not the output of `{_COMMANDS[dump]}`; {hint}")


def dump_hint(fields: Mapping[str, object], besides: Dump | None = None) -> str:
    """Returns a hint to use --format if `fields` look like an etcd or Consul dump, or else "".

    There is no hint for the format `besides`.
    """
    is_response = "kvs" in fields and fields.keys() <= _ETCD_RESPONSE
    dump = Dump.ETCD if is_response else _dump_of_entry(fields)
    if dump is None or dump is besides:
        return ""
    return (
        f"this looks like the output of `{_COMMANDS[dump]}`, whose base64 only --format {dump}"
        " decodes"
    )
