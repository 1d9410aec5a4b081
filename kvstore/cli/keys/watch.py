"""`kvstore watch`: prints changes of keys as they happen."""

from __future__ import annotations

import errno
import select
import shlex
import signal
import sys
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from kvstore.cli.exits import ExitCode
from kvstore.cli.keys.ranges import add_range_options, range_of, write_nonblocking
from kvstore.cli.keys.reads import record_to_json
from kvstore.cli.options import Options, Output, given_options
from kvstore.cli.parser import Parser, argument_bytes, integer
from kvstore.cli.suggestions import connection_options
from kvstore.codec.text import instead_of_pattern, to_json
from kvstore.console.printing import OutputLost, json_line, print_message, write_table
from kvstore.errors import ConfigurationError, HistoryGone

if TYPE_CHECKING:
    from kvstore import AsyncClient, AsyncWatch, Change

_BATCH_CHANGES_MAX: Final = 256
"""The most changes that are printed together."""
_READER_CHECK_INTERVAL_S: Final = 1.0
"""How often an idle watch checks that its output still has a reader."""


def add_watch(parser: Parser) -> None:
    """Print changes of keys as they happen, until Ctrl-C.

    Give one KEY, or a range; without either it watches all keys. Each line has the kind of the
    change (put, delete or expiry), a tab, the key, and for a put another tab and the value. Use
    --output json if keys or values may contain tabs or newlines.

    Keys of one partition come in the order of their changes, and no change comes twice. If the
    cluster cannot be reached, the command waits and then resumes where it was.

    At the end it prints on standard error the command that resumes from there, with a cursor. The
    cluster keeps changes for some time only; exit code 3 says that they are gone.

    examples:
      kvstore watch config
      kvstore watch --prefix user/ --output json | jq .value
      kvstore watch --prefix user/ --snapshot
      kvstore watch --match 'run/*/state'
      kvstore watch --prefix job/ --limit 1

    A new TTL appears as a put. The command also ends on SIGTERM, which gives exit code 143 if
    --limit was not reached, and when the reader closes the pipe. After a closed pipe or Ctrl-C,
    resuming may print the last changes again. After exit code 3, start again with --snapshot. If
    you give a range together with --cursor, the cursor must be of that range.

    JSON: {"kind", "key", "value", "revision", "partition"}, one line for each change. --snapshot
    adds "is_snapshot", and --previous adds "previous". A change that a transaction made also has
    its id in "transaction", and its number of writes in "transaction_writes".
    """
    parser.add_argument("key", metavar="KEY", nargs="?", type=argument_bytes, help="Only this key.")
    add_range_options(parser)
    parser.option("--cursor C", "Resume where an earlier watch ended.")
    parser.switch("--snapshot", "First print all existing keys, as puts.")
    parser.switch("--previous", "Print the replaced values, too.")
    parser.switch("--keys-only", "Print no values.")
    parser.option("--limit N", "Exit after N changes; 0: only print a cursor.", integer())
    parser.set_defaults(run=_watch)


def _watch(options: Options, args: Namespace) -> int:
    import asyncio  # noqa: PLC0415 - not for --help

    if args.cursor is not None and args.snapshot:
        raise ConfigurationError(
            "--cursor resumes a watch, and --snapshot starts with the existing keys: give only"
            " one of them"
        )
    if b"*" in (selected := args.prefix or args.key or b""):
        plain, name = instead_of_pattern(selected), "--prefix" if args.prefix else "KEY"
        print_message(f"{name} takes no pattern; if * is not part of the keys, use{plain}")

    async def work(client: AsyncClient) -> None:
        if options.connection is None:
            _cancel_on_sigterm()
        async with _open_watch(client, args) as changes:
            await _print_changes(changes, options.output, args)

    try:
        options.run(work)
    except asyncio.CancelledError:  # by SIGTERM
        return ExitCode.DONE if args.limit is None else 128 + signal.SIGTERM
    except HistoryGone as problem:
        raise HistoryGone(problem.reason, begin_with="kvstore watch --snapshot") from problem
    return ExitCode.DONE


def _open_watch(client: AsyncClient, args: Namespace) -> AsyncWatch:
    how = {"previous": args.previous, "keys_only": args.keys_only}
    span = range_of(args)
    if args.snapshot:
        return client.snapshot_and_watch(args.key, **span, **how)
    return client.watch(args.key, **span, cursor=args.cursor, **how)


async def _print_changes(changes: AsyncWatch, output: Output | None, args: Namespace) -> None:
    left: int | None = args.limit
    printed = changes.cursor
    try:
        while left is None or left > 0:
            count = _BATCH_CHANGES_MAX if left is None else min(left, _BATCH_CHANGES_MAX)
            batch = await changes.take(count, wait_s=_READER_CHECK_INTERVAL_S)
            if batch:
                await _print_batch(batch, output, args)
                printed = changes.cursor
                left = None if left is None else left - len(batch)
            else:
                _check_reader()
    finally:
        if sys.stderr.isatty():
            sys.stderr.write("\r")  # overwrite the echoed ^C
        cluster = connection_options(args)
        print_message(f"to resume: {shlex.join(_resume_command(args, printed))}{cluster}")


def _resume_command(args: Namespace, cursor: str) -> Iterator[str]:
    yield from ("kvstore", "watch", "--cursor", cursor)
    if args.previous:
        yield "--previous"
    if args.keys_only:
        yield "--keys-only"
    if output := given_options(args).output:
        yield from ("--output", output)


async def _print_batch(changes: Sequence[Change], output: Output | None, args: Namespace) -> None:
    if output is Output.TABLE:
        columns = ["kind", "key", "revision", "value", "previous"]
        if args.keys_only:
            columns.remove("value")
        if not args.previous:
            columns.remove("previous")
        write_table(columns, [[_cell(each, name) for name in columns] for each in changes])
        sys.stdout.flush()
        return
    line = _json_line if output is Output.JSON else _line
    await write_nonblocking(bytearray().join([line(each, args) for each in changes]))


def _cell(change: Change, column: str) -> object:
    if column == "previous":
        return b"" if change.previous is None else change.previous.value
    found = getattr(change, column)
    return b"" if found is None else found


def _line(change: Change, args: Namespace) -> bytes:
    cells = [change.kind.value.encode(), change.key]
    if change.value is not None:
        cells.append(change.value)
    if args.previous and change.previous is not None:
        cells += [b""] * (3 - len(cells)) + [change.previous.value]
    return b"\t".join(cells) + b"\n"


def _json_line(change: Change, args: Namespace) -> bytes:
    found: dict[str, Any] = {"kind": change.kind.value, "key": to_json(change.key)}
    if not args.keys_only:
        found["value"] = None if change.value is None else to_json(change.value)
    found |= {"revision": change.revision, "partition": change.partition}
    if args.previous:
        before = change.previous
        found["previous"] = None if before is None else record_to_json(change.key, before)
    if args.snapshot:
        found["is_snapshot"] = change.is_snapshot
    if change.transaction is not None:
        found["transaction"] = change.transaction
        found["transaction_writes"] = change.transaction_writes
    return json_line(found)


def _cancel_on_sigterm() -> None:
    """Installs a SIGTERM handler that cancels the current task.

    The handler ignores repeated signals, because the `timeout` command may send two.
    """
    import asyncio  # noqa: PLC0415 - not for --help

    task = asyncio.current_task()

    def end() -> None:
        if task is not None and not task.cancelling():
            task.cancel()

    with suppress(NotImplementedError, RuntimeError, ValueError):  # Windows, or not the main thread
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, end)


def _check_reader() -> None:
    """Raises OutputLost if the pipe's reader has gone, so that an idle watch exits too."""
    if not hasattr(select, "poll"):  # Windows
        return
    poll = select.poll()
    poll.register(sys.stdout.fileno(), 0)
    if any(event & select.POLLERR for _, event in poll.poll(0)):
        raise OutputLost(BrokenPipeError(errno.EPIPE, "the reader has closed the pipe"))
