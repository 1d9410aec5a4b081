"""Implements `kvstore history`."""

import sys
from argparse import Namespace
from collections import Counter
from collections.abc import Callable
from contextlib import closing
from typing import Final

from kvstore.cli.exits import ExitCode
from kvstore.cli.history.advice import selection_hint, stopped_backup
from kvstore.cli.history.source import open_past, selection_of
from kvstore.cli.options import Options, Output
from kvstore.cli.progress import status_updates
from kvstore.codec.text import to_json
from kvstore.console.printing import print_message, write, write_json, write_table
from kvstore.datatools.archive.names import format_time
from kvstore.datatools.archive.timeline import Gap
from kvstore.datatools.history.changes import Kind, Version, count_changes, list_versions
from kvstore.errors import ConfigurationError

_TABLE_ROWS: Final = 500
_TABLE_BYTES: Final = 1 << 20
_PROGRESS_FILES: Final = 1000


def print_history(options: Options, args: Namespace) -> int:
    """Prints the changes, and returns the exit code."""
    selection = selection_of(args)
    with open_past(options, args, selection, None) as (past, has_stopped), status_updates() as show:
        start, end = format_time(past.timeline.bases[0].time_ms), format_time(past.end_ms)
        if has_stopped:
            print_message(f"warning: {stopped_backup(past)}")
        if args.since is not None and args.since > past.end_ms:
            raise ConfigurationError(
                f"the backup does not cover {format_time(args.since)}: it ends at {end}"
            )
        print_message(f"the backup reaches from {start} to {end}")
        printer = _Printer(options.output, show, with_keys=args.key is None)
        past.advance = printer.advance
        found = (
            count_changes(past, selection, args.since)
            if args.summary
            else list_versions(past, selection, args.since, is_limited=args.limit is not None)
        )
        with closing(found), closing(printer):
            for each in found:
                if isinstance(each, Gap):
                    printer.add_gap(each)
                elif isinstance(each, Version):
                    printer.add_version(each)
                else:
                    printer.add_counts(*each)
                if printer.count == args.limit:
                    break
    if not printer.count:
        what = (
            "no change" if args.summary else "no value of that key" if args.key else "no such keys"
        )
        print_message(f"found {what} at the times that the backup covers{selection_hint(args)}")
    return ExitCode.DONE if printer.count else ExitCode.NO


class _Printer:
    """Prints rows as they arrive. A table is printed in parts, to limit memory use and delay."""

    def __init__(
        self, output: Output | None, show: Callable[[str], None], *, with_keys: bool
    ) -> None:
        self.count = 0
        self._output = output
        self._show = show
        self._with_keys = with_keys or output is Output.JSON
        self._table: list[dict[str, object]] = []
        self._table_bytes = 0
        self._shows_progress = False

    def advance(self, files: int) -> None:
        sys.stdout.flush()
        if files % _PROGRESS_FILES == 0:
            self.close()
            self._show(f"reading: {files} files")
            self._shows_progress = sys.stderr.isatty()

    def add_version(self, version: Version) -> None:
        time_ms, kind, key, record = version
        event = "put" if kind in (Kind.ADDED, Kind.CHANGED) else kind.value
        row: dict[str, object] = {
            "time": format_time(time_ms),
            "kind": "absent" if kind is Kind.WAS and record is None else event,
            "revision": record.mod_revision if record else None,
            **({"key": key} if self._with_keys else {}),
            "value": record.value if record else None,
        }
        self._table_bytes += len(record.value) if record else 0
        self._add(row, b"\t".join(map(_as_bytes, row.values())))

    def add_counts(self, time_ms: int, kinds: Counter[Kind]) -> None:
        counts = {kind.value: kinds[kind] for kind in Kind if kind is not Kind.WAS}
        counts["changed"] += kinds[Kind.WAS]  # written after a gap, which hides the earlier state
        time = format_time(time_ms)
        line = "\t".join([time, *(f"{count} {name}" for name, count in counts.items())])
        self._add({"time": time, **counts}, line.encode())

    def add_gap(self, gap: Gap) -> None:
        self.close()
        print_message(str(gap))

    def close(self) -> None:
        """Prints the rows that are buffered."""
        self._hide_progress()
        if self._table:
            cells = (
                ["-" if each is None else each for each in row.values()] for row in self._table
            )
            write_table(tuple(self._table[0]), cells)
        self._table, self._table_bytes = [], 0
        sys.stdout.flush()

    def _add(self, row: dict[str, object], line: bytes) -> None:
        self.count += 1
        self._hide_progress()
        if self._output is Output.JSON:
            write_json({n: to_json(v) if isinstance(v, bytes) else v for n, v in row.items()})
        elif self._output is Output.TABLE:
            self._table.append(row)
            if len(self._table) == _TABLE_ROWS or self._table_bytes > _TABLE_BYTES:
                self.close()
        else:
            write(line + b"\n")

    def _hide_progress(self) -> None:
        if self._shows_progress:
            self._show("")
            self._shows_progress = False


def _as_bytes(cell: object) -> bytes:
    return cell if isinstance(cell, bytes) else b"-" if cell is None else str(cell).encode()
