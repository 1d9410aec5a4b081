"""`kvstore locks`: lists the held locks."""

from __future__ import annotations

import sys
from argparse import Namespace
from collections.abc import Sequence
from itertools import batched
from typing import TYPE_CHECKING, Final

from kvstore.cli.keys.ranges import TABLE_ROWS, hint_if_none_found
from kvstore.cli.options import Options, Output, as_record, keep_spaces, write_rows
from kvstore.cli.parser import Parser
from kvstore.cli.progress import progress
from kvstore.codec.text import to_cell, to_json
from kvstore.console.printing import print_message, write_json

if TYPE_CHECKING:
    from kvstore import HeldLock

_COLUMNS: Final = ("lock", "holder", "token", "ttl s", "waiters")


def add_locks(parser: Parser) -> None:
    """List the held locks, with their holders and waiters.

    Prints each lock's name, holder, fencing token, remaining TTL in seconds, and number of waiters.
    The leader of an election holds a lock too. The command only reads, and the exit code is 0 even
    if no lock is held.

    examples:
      kvstore locks
      kvstore locks --prefix jobs/
      kvstore locks --output json | jq 'select(.waiters > 0)'

    A terminal gets a table, unless you give --output. The nodes examine every key of the prefix, so
    give one in a large cluster. You need the right to read the whole prefix. As in a scan, the
    result is not a snapshot.

    A holder without a name appears as a random id. The holder is a dash, or null in JSON, if the
    lock was handed to a waiter that has yet to write its name. A waiter that has died counts until
    its TTL ends. Waiters that only poll do not count: the gRPC recipe, and those beyond the first
    32 of one client.

    JSON: {"name", "holder", "token", "ttl_s", "waiters"}, one line for each lock.
    """
    parser.prefix_option("Only locks whose names have the prefix P.")
    parser.extra_argument_hint = "--prefix {}"
    parser.set_defaults(run=_locks)


def _locks(options: Options, args: Namespace) -> None:
    with progress(None, label="searching", unit="keys") as advance:
        found = options.run(
            lambda client: client.locks(
                prefix=args.prefix, progress=lambda so_far: advance(0, so_far)
            )
        )
    output = options.output or (Output.TABLE if sys.stdout.isatty() else Output.SIMPLE)
    if output is Output.JSON:
        for lock in found:
            write_json(lock_to_json(lock))
    else:
        write_locks(output, found)
    if not found and sys.stdout.isatty():
        print_message("no lock with this prefix is held" if args.prefix else "no lock is held")
    hint_if_none_found(args, len(found), "lock")


def lock_to_json(lock: HeldLock) -> dict[str, object]:
    """Converts a lock to a JSON object."""
    holder = None if lock.holder is None else to_json(lock.holder)
    return as_record(lock) | {"name": to_json(lock.name), "holder": holder}


def write_locks(output: Output | None, locks: Sequence[HeldLock]) -> None:
    """Prints `locks` as a table, or as one line each."""

    def row(lock: HeldLock) -> tuple[object, ...]:
        name = keep_spaces(output, to_cell(lock.name))
        holder = None if lock.holder is None else keep_spaces(output, to_cell(lock.holder))
        return name, holder, lock.token, f"{lock.ttl_s:.1f}", lock.waiters

    for some in batched(locks, TABLE_ROWS, strict=False):
        write_rows(output, "lock", _COLUMNS, map(row, some))
