"""`kvstore hot`: lists the busiest keys."""

from __future__ import annotations

from argparse import Namespace
from typing import TYPE_CHECKING

from kvstore.cli.options import Options, Output, as_record, keep_spaces, write_rows
from kvstore.cli.parser import Parser, integer
from kvstore.codec.text import to_cell, to_json
from kvstore.console.printing import print_message, shortened, write_json

if TYPE_CHECKING:
    from kvstore.client.admin.hot_keys import HotKey, HotSpot


def add_hot(parser: Parser) -> None:
    """Show the most requested keys.

    The figures are estimates for the last minute or two: nodes only sample operations.

      per s  reads, writes or bytes per second
      share  the key's fraction of the cluster's reads or writes

    examples:
      kvstore hot
      kvstore hot --by writes --limit 20 --output table
      kvstore hot --by bytes --output json

    A busy node samples one in 64 operations. Scans do not count, nor do the polls of a Redis
    gateway or reads from a client's near cache.

    what helps:
      one key is read often               use a near cache, or session or stale reads
      one key is written often            write it less often, or split it into several keys
      many hot keys share a hash tag      use finer hash tags
      hot partitions share a leader       run kvstore leaders spread

    JSON: {"by", "keys": [{"key", "partition", "per_s", "share"}]}.
    """
    add_ranking_option(parser, "What to rank keys by.")
    parser.option("--limit N", "How many keys: up to 64.", integer(), default=10)
    parser.set_defaults(run=_hot)


def add_ranking_option(parser: Parser, text: str) -> None:
    """Adds --by, which ranks hot keys by reads, writes or bytes. `text` is its help."""
    measures = ("reads", "writes", "bytes")
    name = f"--by {'|'.join(measures)}"
    parser.option(name, text, choices=measures, default="reads")


def _hot(options: Options, args: Namespace) -> None:
    found = options.run(lambda client: client.hot_keys(args.by, limit=args.limit))
    if options.output is Output.JSON:
        write_json({"by": args.by, "keys": [hot_key_record(each) for each in found]})
        return
    if not found:
        print_message("no key was read or written in the last minutes")
        return
    rows = [
        (
            keep_spaces(options.output, to_cell(each.key)),
            f"{each.per_s:.1f}",
            f"{each.share:.1%}",
            each.partition,
        )
        for each in found
    ]
    write_rows(options.output, "key", ("key", "per s", "share", "partition"), rows)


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
        f"partition {spot.partition} does {spot.share:.0%} of all operations, and a fair share is"
        f" {1 / partitions:.0%}{hottest}; what helps: {spot.advice}"
    )
