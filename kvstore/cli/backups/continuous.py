"""Lists and checks the directory of a continuous backup. Needs, and imports, no client."""

from functools import partial
from itertools import chain
from typing import Final

from kvstore.cli.exits import ExitCode
from kvstore.cli.options import Options, Output
from kvstore.cli.progress import progress
from kvstore.console.printing import print_message, write_json, write_line, write_table
from kvstore.datatools.archive.names import format_time
from kvstore.datatools.archive.reading import check_files, check_newest_files
from kvstore.datatools.archive.store import Store
from kvstore.datatools.archive.timeline import Gap, Period, Timeline
from kvstore.datatools.archive.users import check_users, list_users
from kvstore.errors import ConfigurationError

_SIZED_FILES_MAX: Final = 10_000
"""In a local directory, each size costs a system call, so a list compares only the newest."""


def list_times(options: Options, store: Store, *, check_all: bool) -> int:
    """Prints the times that can be restored, and the gaps, and names damaged and missing files.

    With `check_all`, reads every file, and returns exit code 1 if one is damaged or missing.
    """
    timeline = Timeline(store)
    if not timeline.bases and not timeline.problems:
        raise ConfigurationError(timeline.explain_refusal(None))
    if check_all:
        with progress(None, label="checking", unit="files") as advance:
            check_files(timeline, chain(timeline.bases, timeline.increments()), partial(advance, 0))
    elif not check_newest_files(timeline):
        print_message("of older files, only the listing was checked: --check reads them all")
    while True:
        timeline = timeline.refreshed()
        spans = list(timeline.spans(sized_from=max(0, timeline.newest_number - _SIZED_FILES_MAX)))
        if not timeline.bases or store.has(timeline.bases[0].name):  # or old files went meanwhile
            break
    if check_all:
        check_users(timeline)
    else:
        list_users(timeline)  # reports the missing files
    _print_spans(options, spans)
    for problem in timeline.problems.values():
        print_message(problem)
    if timeline.problems and spans and isinstance(spans[-1], Gap):
        print_message("to protect the present state, restart the backup, which writes a new base")
    return ExitCode.NO if check_all and timeline.problems else ExitCode.DONE


def _print_spans(options: Options, spans: list[Period | Gap]) -> None:
    rows = [
        {
            "kind": "gap" if isinstance(each, Gap) else "restorable",
            "from": None if each.start_ms is None else format_time(each.start_ms),
            "to": None if each.end_ms is None else format_time(each.end_ms),
            "reason": each.reason if isinstance(each, Gap) else None,
        }
        for each in spans
    ]
    if options.output is Output.TABLE:
        cells = ([cell or "" for cell in row.values()] for row in rows)
        write_table(("kind", "from", "to", "reason"), cells)
        return
    for row in rows:
        if options.output is Output.JSON:
            write_json(row)
        else:
            ends = "".join(f" {end} {row[end]}" for end in ("from", "to") if row[end])
            write_line(f"{row['kind']}{ends}" + (f": {row['reason']}" if row["reason"] else ""))
