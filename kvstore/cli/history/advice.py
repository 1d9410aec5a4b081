"""The commands and times that `history` and `undo` suggest. Each must work as printed."""

import shlex
from argparse import Namespace
from collections.abc import Iterator
from contextlib import closing
from itertools import islice
from pathlib import Path
from typing import Final

from kvstore.cli.suggestions import connection_options
from kvstore.codec.text import path_argument, prefix_option, to_shell_word
from kvstore.datatools.archive.names import format_time
from kvstore.datatools.archive.timeline import Gap
from kvstore.datatools.history.changes import Kind, count_changes
from kvstore.datatools.history.past import Past
from kvstore.datatools.history.selection import Selection
from kvstore.local.state import archive_of, local_command

_SWITCHES: Final = (
    "--skip-changed",
    "--in-batches",
    "--delete-expiring",
    "--revive",
    "--dry-run",
    "--yes",
)
_LATEST_CHANGES_MAX: Final = 5
_LATEST_MS: Final = 3_600_000


def stopped_backup(past: Past) -> str:
    """Says that the backup lacks the latest writes, and how to start it."""
    archive = Path(past.timeline.store.root)
    folder = archive.parent.parent
    if archive_of(folder) != archive:
        how = "(with Compose: docker compose up -d backup)"
    else:
        how = f"({local_command('up --backup', folder)})"
    return (
        f"the backup has stopped or is behind, and has no changes after {format_time(past.end_ms)}."
        f" Start it again {how}"
    )


def restore_command(args: Namespace, past: Past, at_ms: int, prefix: bytes) -> str:
    """Returns the command that puts `prefix` back to its state at `at_ms`."""
    source = f"{path_argument(past.timeline.store.root)} --at '{format_time(at_ms)}'"
    return f"kvstore restore --replace {source}{prefix_option(prefix)}{connection_options(args)}"


def undo_command(args: Namespace, since_ms: int, until_ms: int | None = None, *more: str) -> str:
    """Returns the typed undo, but for the changes from `since_ms` up to `until_ms`, or else up to
    the present, which excludes --in-batches. `more` are the switches to add."""
    options = f" --since '{format_time(since_ms)}'"
    if until_ms is not None:
        options += f" --until '{format_time(until_ms)}'"
    for switch in _SWITCHES:
        is_wanted = switch in more or getattr(args, switch[2:].replace("-", "_"))
        if is_wanted and (until_ms is not None or switch != "--in-batches"):
            options += f" {switch}"
    if args.backup:
        options += f" --backup {shlex.quote(args.backup)}"
    options += connection_options(args)
    if args.key is None:
        return f"kvstore undo{prefix_option(args.prefix) or ' --all'}{options}"
    if args.key.startswith(b"-"):
        return f"kvstore undo{options} -- {to_shell_word(args.key)}"
    return f"kvstore undo {to_shell_word(args.key)}{options}"


def latest_changes(past: Past, keys: Selection, until_ms: int | None) -> Iterator[str]:
    """Yields a line with a --since for each of the last few writes of `keys` up to `until_ms`."""
    until_ms = min(until_ms or past.end_ms, past.newest.time_ms)
    with closing(count_changes(past, keys, until_ms - _LATEST_MS)) as found:
        changes = (each for each in found if not isinstance(each, Gap) and each[0] <= until_ms)
        writes = (each for each in changes if each[1].keys() - {Kind.EXPIRED, Kind.WAS})
        for number, (time_ms, kinds) in enumerate(islice(writes, _LATEST_CHANGES_MAX)):
            counts = ", ".join(f"{count} {kind}" for kind, count in kinds.items())
            which = "also the change before" if number else "the latest change"
            yield f"to undo {which} ({counts}), give --since '{format_time(time_ms)}'"


def selection_hint(args: Namespace) -> str:
    """Returns what may be wrong with a KEY or a prefix that has selected nothing."""
    name = args.key or args.prefix
    prefix_hint = "; for all keys with this prefix, give --prefix" if args.key else ""
    return prefix_hint + ("; Redis keys are under redis/0/" if name and b"/" not in name else "")
