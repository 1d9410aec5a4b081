"""Reads the dumps of `etcdctl get -w json` and `consul kv export`, which hold base64."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from kvstore.cli.files.row_json import JsonStream, LineError, Record, json_rows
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
_ETCD_FIELDS: Final = frozenset(
    (
        "header",
        "count",
        "more",
        "key",
        "value",
        "create_revision",
        "mod_revision",
        "version",
        "lease",
    )
)


def dump_rows(pieces: Iterator[str], dump: Dump, warn: Callable[[str], None]) -> Iterator[Record]:
    """Yields the entries of a dump, with their keys and values in the form that rows have."""
    for line, entry in _etcd_entries(pieces, warn) if dump is Dump.ETCD else json_rows(pieces):
        # Consul's HTTP API has the same fields in upper case.
        fields = {name.lower(): entry[name] for name in entry} if isinstance(entry, dict) else {}
        key, value = fields.get("key"), fields.get("value")
        if not isinstance(key, str) or not isinstance(value, str | None):
            raise _no_dump(line, dump)
        for name, warning in _DROPPED[dump].items():
            if fields.get(name) not in (None, 0, "", "default"):
                warn(warning)
        # Both leave out an empty value.
        decoded = {"key": {"base64": key} if dump is Dump.ETCD else key}
        yield line, fields | decoded | {"value": {"base64": value or ""}}


def _etcd_entries(pieces: Iterator[str], warn: Callable[[str], None]) -> Iterator[Record]:
    """Yields the entries of one response or several, or the entries that jq took out of them."""
    stream = JsonStream(pieces)
    while first := stream.peek():
        line = stream.line
        if first == "[":
            yield from stream.items()
            continue
        if first != "{":
            raise _no_dump(line, Dump.ETCD)
        fields: dict[str, object] = {}
        for name in stream.names():
            if name == "kvs":
                yield from stream.items()
            elif name in _ETCD_FIELDS:
                fields[name] = stream.value()
            else:
                raise _no_dump(line, Dump.ETCD)
        if "key" in fields:
            yield line, fields
        if fields.get("more"):
            warn("the dump says that etcd has more keys: it was taken with --limit")


def _no_dump(line: int, dump: Dump) -> LineError:
    return LineError(line, f"this is not the output of `{_COMMANDS[dump]}`")


def dump_hint(fields: Mapping[str, object]) -> str:
    """Returns a hint at --format if a row seems to come from a dump, and else an empty string."""
    names = {name.lower() for name in fields}
    if names >= {"header", "kvs"} or (
        names >= {"key", "create_revision", "mod_revision"} and names <= _ETCD_FIELDS
    ):
        dump = Dump.ETCD
    elif names >= {"key", "flags", "value"}:
        dump = Dump.CONSUL
    else:
        return ""
    return (
        f"this looks like the output of `{_COMMANDS[dump]}`, whose base64 only --format {dump}"
        " decodes"
    )
