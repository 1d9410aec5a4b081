"""`kvstore hot`: lists the busiest keys or callers."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Sequence
from typing import TYPE_CHECKING

from kvstore.cli.ignored_options import report_ignored
from kvstore.cli.options import Options, Output, as_record, keep_spaces, write_rows
from kvstore.cli.parser import Parser, integer
from kvstore.codec.text import to_cell, to_json
from kvstore.console.printing import print_message, shortened, write_json

if TYPE_CHECKING:
    from kvstore.client.admin.callers import Caller
    from kvstore.client.admin.hot_keys import HotKey, HotSpot


def add_hot(parser: Parser) -> None:
    """Show the most requested keys, or the busiest callers.

    The figures for keys are estimates for the last minute or two: nodes only sample operations.
    --by scans ranks the prefixes of scans and counts by the keys that they read.

      per s  reads, writes, bytes or scanned keys per second
      share  the key's fraction of that in the whole cluster

    --callers shows what each program has asked for in the last minute, with its rough share of the
    work. Only an admin sees the callers of other users. A caller chooses its program's and host's
    names freely, but not its user and address.

    examples:
      kvstore hot
      kvstore hot --callers
      kvstore hot --by scans
      kvstore hot --by writes --limit 20 --output table
      kvstore hot --by bytes --output json

    A busy node samples one in 64 operations. The polls of a Redis gateway and reads from a client's
    near cache do not count. A gateway is one caller for all its clients of one user.

    what helps:
      one key is read often               use a near cache, or session or stale reads
      one key is written often            write it less often, or split it into several keys
      many hot keys share a hash tag      use finer hash tags
      hot partitions share a leader       run kvstore leaders spread

    JSON: {"by", "keys": [{"key", "partition", "per_s", "share"}]}, or {"callers": [{"program",
    "host", "user", "address", "calls", "keys", "scanned_keys", "bytes", "share"}]}.
    """
    add_ranking_option(parser, "What to rank keys by.")
    parser.option("--limit N", "How many rows: up to 64.", integer(), default=10)
    parser.switch("--callers", "List the busiest programs instead of keys.")
    parser.set_defaults(run=_hot)


def add_ranking_option(parser: Parser, text: str) -> None:
    """Adds --by, which ranks hot keys by one of the measures. `text` is its help."""
    measures = ("reads", "writes", "bytes", "scans")
    name = f"--by {'|'.join(measures)}"
    parser.option(name, text, choices=measures, default="reads")


def _hot(options: Options, args: Namespace) -> None:
    if args.callers:
        report_ignored(args, ["--by"], "callers are ranked by their share of the work")
        _show_callers(options, options.run(lambda client: client.callers(limit=args.limit)))
        return
    found = options.run(lambda client: client.hot_keys(args.by, limit=args.limit))
    if options.output is Output.JSON:
        write_json({"by": args.by, "keys": [hot_key_record(each) for each in found]})
        return
    if not found:
        quiet = "no key was read or written in the last minutes; scans count in --by scans"
        print_message("no key was scanned in the last minutes" if args.by == "scans" else quiet)
        return
    rows = [
        (
            keep_spaces(options.output, to_cell(each.key)) or "(all)",
            f"{each.per_s:.1f}",
            f"{each.share:.1%}",
            each.partition,
        )
        for each in found
    ]
    write_rows(options.output, "key", ("key", "per s", "share", "partition"), rows)


def _show_callers(options: Options, callers: Sequence[Caller]) -> None:
    if options.output is Output.JSON:
        write_json({"callers": [as_record(each) for each in callers]})
        return
    if not callers:
        print_message("nobody has called in the last minute")
        return

    def cell(text: str) -> str | None:
        return keep_spaces(options.output, to_cell(text.encode())) or None

    rows = [
        (
            *map(cell, (each.program, each.host, each.user, each.address)),
            *(f"{each.share:.1%}", each.calls, each.keys, each.scanned_keys, each.bytes),
        )
        for each in callers
    ]
    names = "program", "host", "user", "address"
    figures = "share", "calls", "keys", "scanned keys", "bytes"
    write_rows(options.output, "caller", (*names, *figures), rows)


def hot_key_record(key: HotKey) -> dict[str, object]:
    """Converts a hot key to a JSON object."""
    return {**as_record(key), "key": to_json(key.key)}


def hot_spot_record(spot: HotSpot) -> dict[str, object]:
    """Converts a hot partition to a JSON object for `kvstore status --output json`."""
    return {**as_record(spot), "keys": [hot_key_record(each) for each in spot.keys]}


def describe_hot_spot(spot: HotSpot, partitions: int) -> str:
    """Describes a hot partition in one line."""
    keys = ", ".join(f"{shortened(each.key)} ({each.per_s:.0f}/s)" for each in spot.keys)
    hottest = f"; hottest keys: {keys}" if keys else ""
    return (
        f"partition {spot.partition} did {spot.share:.0%} of all operations in the last minute or"
        f" two, and a fair share is {1 / partitions:.0%}{hottest}; what helps: {spot.advice}"
    )
