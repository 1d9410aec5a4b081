"""`kvstore inspect`: reports the content of a stopped node's data directory, and any damage."""

from __future__ import annotations

import subprocess
from argparse import Namespace
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from typing import TYPE_CHECKING, Final

from kvstore.cli.exits import ExitCode
from kvstore.cli.options import Options, Output, as_record, partition_name, write_rows
from kvstore.cli.parser import Parser
from kvstore.cluster.ids import META_GROUP, GroupId, PartitionId, group_of, replica_of
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.configuration_format import decode_configuration
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.codec.byteslist import CodecError
from kvstore.codec.command import HISTORY_KINDS, Command, OperationKind, decode_command
from kvstore.codec.peer.scrub import is_mark
from kvstore.codec.text import path_argument, to_cell, to_json
from kvstore.console.printing import print_message, write_json, write_line, write_table
from kvstore.local.node_python import has_engine, prepared_node_command
from kvstore.server.node.platform_check import check_node_platform

if TYPE_CHECKING:
    from kvstore.cli.process.stopped_node import GroupSurvey, StoppedNode
    from kvstore.server.commitlog.survey import LogFinding, SurveyedSegment

_ROWS_PER_TABLE: Final = 1000
"""The rows per table. Bounded, because a table is held in memory before it is drawn."""


def add_inspect(parser: Parser) -> None:
    """Inspect the data directory of a stopped node.

    Prints which node the data belong to, what the commit log and the engine hold of each partition,
    and which files are damaged. The command changes nothing, and refuses a directory that a running
    node uses.

    The exit code is 1 if data are damaged. A node that starts on damaged data does not use them: it
    copies them again from the other nodes. An unfinished last write is not damage.

    examples:
      kvstore inspect /var/lib/kvstore
      kvstore inspect /var/lib/kvstore --entries meta
      kvstore inspect /var/lib/kvstore --entries 3 --output json | jq 'select(.term > 7)'

    Damage is named by file and byte offset. A segment of the log is whole, torn, damaged,
    unreadable, missing or released. A torn end is a last write that was never acknowledged, and the
    next start removes it. The exit code is 2 if DIR is not a data directory, has a newer format, is
    in use, or lacks the group of --entries.

    --entries prints the index, term, kind, size and effect of each entry, separated by tabs. It
    shortens long keys and commands, and leaves out entries that a later leader has overwritten.

    JSON: {"directory", "format", "node", "cluster_id", "replica_id", "damaged", "log": {"format",
    "bytes", "spares", "segments": […]}, "groups": […], "findings": [{"file", "byte", "damage",
    "problem", "meaning"}], "notes": […]}. With --entries, each line is {"index", "term", "kind",
    "bytes"}, with "operation_count" and "operations" for commands, and "what" for other entries.
    """
    parser.add_argument("directory", metavar="DIR", help="The node's --data-dir.")
    text = "List the log entries of one group: a partition's number, or meta."
    parser.option("--entries GROUP", text, _parse_group)
    parser.set_defaults(run=_inspect)


def _inspect(options: Options, args: Namespace) -> int:
    check_node_platform()
    if not has_engine():
        output = [f"--output={options.output.value}"] if options.output else []
        return subprocess.call([*prepared_node_command(), *output, "inspect", *args.typed_words])  # noqa: S603 - our own command
    from kvstore.cli.process.stopped_node import StoppedNode  # noqa: PLC0415 - platform-dependent

    with closing(StoppedNode(args.directory)) as node:
        node.read()
        node.check_unused()
        if args.entries is None:
            _print_report(options.output, node)
            return ExitCode.NO if node.is_damaged else ExitCode.DONE
        if node.is_damaged:
            print_message(f"damage was found: see kvstore inspect {path_argument(args.directory)}")
        found = node.groups.get(args.entries)
        if found is None or found.indexes[0] is None:
            print_message(
                f"the log has no entries of group {partition_name(args.entries)}; without"
                " --entries, this command lists all groups"
            )
            if found is None and not node.is_damaged:
                return ExitCode.USAGE
        else:
            _print_entries(options.output, node.entries(found.log), args.entries)
    return ExitCode.NO if node.is_damaged else ExitCode.DONE


def _parse_group(name: str) -> GroupId:
    """Parses a partition's number or "meta", for `type=`."""
    if name == "meta":
        return META_GROUP
    if not (name.isascii() and name.isdigit()):
        raise ValueError("a partition's number or meta")
    return group_of(PartitionId(int(name)))


_SEGMENT_COLUMNS: Final = ("segment", "state", "size", "used", "batches", "records")
_ENTRY_COLUMNS: Final = ("index", "term", "kind", "bytes", "what")
_GROUP_COLUMNS: Final = ("group", "term", "vote", "commit", "first", "last", "applied", "records")


def _print_report(output: Output | None, node: StoppedNode) -> None:
    if output is Output.JSON:
        write_json(_as_json(node))
        return
    log = node.log
    write_line(f"{node.path}: {_describe_owner(node)}")
    write_line(
        f"commit log format {node.log_format}: {len(log.segments)} segments, {log.spares} spare, "
        f"{log.bytes_on_disk / (1 << 20):.1f} MiB"
    )
    segments = [
        (each.file, each.state, each.size, each.used, _batches(each), each.records)
        for each in log.segments
    ]
    write_rows(output, "segment", _SEGMENT_COLUMNS, segments, names=2)
    groups = [list(_group_json(each).values())[:-1] for each in node.groups.values()]
    write_rows(output, "group", _GROUP_COLUMNS, groups)
    for finding in node.findings:
        state = "damaged" if finding.is_damage else "torn"
        write_line(f"{state} {finding.file}, byte {finding.byte}: {finding.problem}")
    for meaning in dict.fromkeys(map(_explain_finding, node.findings)):
        write_line(meaning)
    for note in node.notes:
        write_line(f"note: {note}")


def _describe_owner(node: StoppedNode) -> str:
    identity = node.identity
    if identity is None:
        return "the node that owns this data is unknown"
    if identity.replica_id is None:
        member = "not yet a member of a cluster"
    else:
        member = f"replica {identity.replica_id} of cluster {identity.cluster_id}"
    return f"node {identity.node_id}, {member}, format {node.format}"


def _batches(segment: SurveyedSegment) -> str | None:
    return None if segment.last_batch is None else f"{segment.first_batch}-{segment.last_batch}"


def _explain_finding(finding: LogFinding) -> str:
    if finding.is_damage:
        return (
            "A node that starts here does not use these data: it copies them again from the other"
            " nodes. If they may have no copy, it does not start."
        )
    return "Harmless: the node never acknowledged this write, and cuts it off at its next start."


def _as_json(node: StoppedNode) -> dict[str, object]:
    identity, log = node.identity, node.log
    return {
        "directory": node.path,
        "format": node.format,
        "node": identity and identity.node_id,
        "cluster_id": identity and identity.cluster_id,
        "replica_id": identity and identity.replica_id,
        "damaged": node.is_damaged,
        "log": {
            "format": node.log_format,
            "bytes": log.bytes_on_disk,
            "spares": log.spares,
            "segments": [as_record(each, is_recycled="recycled") for each in log.segments],
        },
        "groups": [_group_json(group) for group in node.groups.values()],
        "findings": [
            {**as_record(each, is_damage="damage"), "meaning": _explain_finding(each)}
            for each in node.findings
        ],
        "notes": node.notes,
    }


def _group_json(group: GroupSurvey) -> dict[str, object]:
    state, (first, last) = group.hard_state, group.indexes
    return {
        "group": group.name,
        "term": state.term,
        "vote": None if state.vote is None else replica_of(state.vote),
        "commit_index": state.commit,
        "first_index": first,
        "last_index": last,
        "applied_index": group.applied_index,
        "records": group.records,
        "other_records": {str(kind): n for kind, n in sorted(group.other_kinds.items())},
    }


def _print_entries(output: Output | None, entries: Iterator[Entry], group: GroupId) -> None:
    """Prints log entries as they are read."""
    records = (_entry_record(entry, group) for entry in entries)
    if output is Output.JSON:
        for record in records:
            write_json(record)
        return
    rows = (tuple(record.values())[: len(_ENTRY_COLUMNS)] for record in records)
    if output is Output.TABLE:
        while some := list(islice(rows, _ROWS_PER_TABLE)):
            write_table(_ENTRY_COLUMNS, some)
    else:
        for row in rows:
            write_line("\t".join(map(str, row)))


_OPERATIONS_MAX: Final = 4
_BYTES_MAX: Final = 60


def _entry_record(entry: Entry, group: GroupId) -> dict[str, object]:
    """Converts `entry` to a JSON object, whose first five fields are its row in a table."""
    command = _command(entry, group)
    record: dict[str, object] = {
        "index": entry.index,
        "term": entry.term,
        "kind": entry.kind.name.lower(),
        "bytes": len(entry.data),
        "what": _describe_entry(entry, group) if command is None else _describe_command(command),
    }
    if command is not None:
        record["operation_count"] = len(command.keys)
        record["operations"] = [
            {
                "operation": name,
                "key": to_json(key[:_BYTES_MAX]),
                "key_bytes": len(key),
                "argument_bytes": len(argument),
            }
            for name, key, argument in _first_operations(command)
        ]
    return record


def _describe_entry(entry: Entry, group: GroupId) -> str:
    if entry.kind is EntryKind.MEMBERSHIP:
        return _describe_membership(entry.data)
    if not entry.data:
        return "a new leader's first entry"
    if is_mark(entry):
        return "a scrub's mark"
    if group == META_GROUP:
        return _abbreviated(entry.data)
    return f"unknown command: {entry.data[:16].hex()}"


def _command(entry: Entry, group: GroupId) -> Command | None:
    """Returns the command in a partition's entry, or None if the entry holds something else."""
    if group == META_GROUP or entry.kind is not EntryKind.NORMAL or not entry.data:
        return None
    try:
        return decode_command(entry.data)
    except CodecError:
        return None


def _describe_command(command: Command) -> str:
    if command.kinds == HISTORY_KINDS:
        return "what to keep for watchers"
    parts = [
        f"{name} {_abbreviated(key)}" + (f" ({len(argument)} bytes)" if name == "put" else "")
        for name, key, argument in _first_operations(command)
    ]
    more = len(command.keys) - len(parts)
    return ", ".join(parts) + (f" and {more} more" if more else "")


def _first_operations(command: Command) -> Iterator[tuple[str, bytes, bytes]]:
    operations = zip(command.kinds, command.keys, command.arguments, strict=True)
    for kind, key, argument in islice(operations, _OPERATIONS_MAX):
        yield OperationKind(kind).name.lower(), key, argument


def _describe_membership(data: bytes) -> str:
    try:
        configuration: Configuration = decode_configuration(data)
    except ValueError:
        return f"unknown membership change: {data[:16].hex()}"
    sets = {
        "voters": configuration.voters,
        "outgoing": configuration.outgoing,
        "learners": configuration.learners,
        "demoted": configuration.demoted,
    }
    replicas = {name: sorted(map(replica_of, some)) for name, some in sets.items() if some}
    return ", ".join(f"{name} {' '.join(map(str, some))}" for name, some in replicas.items())


def _abbreviated(data: bytes) -> str:
    return to_cell(data[:_BYTES_MAX]) + ("…" if len(data) > _BYTES_MAX else "")
