"""The commands `get`, `exists` and `ttl`."""

from __future__ import annotations

from argparse import Namespace
from typing import TYPE_CHECKING

from kvstore.cli.exits import ExitCode, report_missing_key
from kvstore.cli.history.commands import add_backup_option
from kvstore.cli.ignored_options import report_ignored_output
from kvstore.cli.keys.lock_values import value_display
from kvstore.cli.keys.receipts import (
    ReceiptCollector,
    add_read_options,
    consistency_level,
    join_session,
)
from kvstore.cli.options import Options, Output
from kvstore.cli.parser import Parser, argument_bytes, point_in_time
from kvstore.cli.suggestions import connection_options
from kvstore.codec.text import to_json
from kvstore.console.printing import write, write_json, write_table

if TYPE_CHECKING:
    from kvstore import AsyncClient
    from kvstore.codec.record import Record


def add_get(parser: Parser) -> None:
    """Print the value of a key, or of several.

    For one key, it prints the raw value, and a newline only on a terminal. For several keys, it
    prints a line for each: key, tab, value. The exit code is 1 if a key does not exist. A terminal
    shows a lock as (lock held by NAME). Pipes, files and JSON get its stored bytes.

    examples:
      kvstore get greeting
      kvstore get logo > logo.png
      kvstore get greeting --output json
      kvstore get user/1 user/2 user/3
      kvstore get greeting --max-staleness 5 --receipt
      kvstore get greeting --at '10m ago'

    Reads are linearizable unless you give --consistency or --max-staleness. The output of --receipt
    ends with a session token. A later get or scan with that --token sees at least what the earlier
    command wrote or read.

    With --at, the command prints the values of the last state that the continuous backup recorded
    up to that time.

    JSON: {"key", "value", "version", "create_revision", "mod_revision", "expiry_ms"}, one line for
    each key. "expiry_ms" is a time on the clock of the key's partition, not a Unix time, and 0 if
    the key does not expire.
    """
    parser.add_argument("keys", metavar="KEY…", nargs="+", type=argument_bytes, help="Which keys.")
    add_read_options(parser)
    text = "Read from the continuous backup, as of 14:02, 10m ago, or a time from kvstore history."
    parser.option("--at TIME", text, point_in_time)
    add_backup_option(parser)
    parser.range_command = "scan"
    parser.set_defaults(run=_get)


def _get(options: Options, args: Namespace) -> int:
    wanted: list[bytes] = list(dict.fromkeys(args.keys))
    is_one = len(args.keys) == 1
    level = consistency_level(args)
    receipts = ReceiptCollector(args.receipt)

    async def read(client: AsyncClient) -> dict[bytes, Record]:
        await join_session(client, args)
        if not is_one:
            return await client.get_many_records(
                wanted, consistency=level, receipts=receipts.collected
            )
        answer = await client.read(wanted[0], consistency=level)
        if receipts.collected is not None:
            receipts.collected.append(answer.receipt)
        return {} if answer.record is None else {wanted[0]: answer.record}

    if args.at is None and args.backup is None:
        has_session = args.receipt or args.token is not None
        found = receipts.run(options if has_session else options.on_keys(), read, in_json=is_one)
    else:
        from kvstore.cli.history.source import records_at  # noqa: PLC0415 - slow to import

        found = records_at(options, args, wanted)
    if options.output is Output.JSON:
        if is_one and not found:
            receipts.print_latest()
        more = receipts.as_json() if is_one else {}
        for key, record in found.items():
            write_json({**record_to_json(key, record), **more})
    else:
        _write_values(options, found, is_one=is_one)
    missing = [key for key in wanted if key not in found]
    for key in missing:
        report_missing_key(key, connection_options(args))
    return ExitCode.NO if missing else ExitCode.DONE


def _write_values(options: Options, found: dict[bytes, Record], *, is_one: bool) -> None:
    shown = value_display(options.output)
    rows = [(k, shown(k, r.value), r.version, r.mod_revision) for k, r in found.items()]
    if options.output is Output.TABLE and rows:
        write_table(("key", "value", "version", "revision"), rows)
        return
    for key, value, *_ in rows:
        if is_one:
            options.write_value(value)
        else:
            write(b"%b\t%b\n" % (key, value))


def add_exists(parser: Parser) -> None:
    """Test whether keys exist.

    Prints yes or no for each key. The exit code is 0 if all keys exist, and 1 if one does not. Any
    other code means that the answer is not known.

    examples:
      kvstore exists user/1 user/2
      kvstore exists maintenance --quiet && echo "closed for maintenance"

    JSON: {"key", "exists"}, one line for each key.
    """
    parser.add_argument("keys", metavar="KEY…", nargs="+", type=argument_bytes, help="Which keys.")
    parser.switch("--quiet", "Print nothing; only set the exit code.")
    parser.range_command = "count"
    parser.set_defaults(run=_exists)


def _exists(options: Options, args: Namespace) -> int:
    if args.quiet:
        report_ignored_output(args, "--quiet prints nothing")
    found = options.on_keys().run(lambda client: client.get_many(args.keys))
    results = [] if args.quiet else [(key, key in found) for key in args.keys]
    if options.output is Output.TABLE and results:
        write_table(("key", "exists"), results)
    else:
        for key, exists in results:
            options.show({"key": key, "exists": exists}, "yes" if exists else "no")
    return ExitCode.DONE if found.keys() >= set(args.keys) else ExitCode.NO


def add_ttl(parser: Parser) -> None:
    """Print how many seconds a key has left to live, or never if it does not expire.

    The exit code is 1 when the key does not exist.

    examples:
      kvstore ttl session/7f3a
      kvstore ttl session/7f3a --output json

    JSON: {"key", "ttl_s"}, with null for a key that does not expire.
    """
    parser.add_argument("key", metavar="KEY", type=argument_bytes, help="Which key.")
    parser.set_defaults(run=_ttl)


def _ttl(options: Options, args: Namespace) -> int:
    key: bytes = args.key
    left_s = options.on_keys().run(lambda client: client.ttl(key))
    if left_s == 0:
        return report_missing_key(key, connection_options(args))
    options.show({"key": key, "ttl_s": left_s}, "never" if left_s is None else f"{left_s:.3f}")
    return ExitCode.DONE


def record_to_json(key: bytes, record: Record) -> dict[str, object]:
    """Converts a key and its record to a JSON object."""
    return {
        "key": to_json(key),
        "value": to_json(record.value),
        "version": record.version,
        "create_revision": record.create_revision,
        "mod_revision": record.mod_revision,
        "expiry_ms": record.expiry_ms,
    }
