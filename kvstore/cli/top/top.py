"""`kvstore top`: shows a cluster's activity at intervals."""

import os
import sys
from argparse import Namespace

from kvstore.cli.admin.hot import add_ranking_option
from kvstore.cli.exits import ExitCode
from kvstore.cli.options import Options, Output
from kvstore.cli.parser import Parser, bounded
from kvstore.parsing.values import parse_duration


def add_top(parser: Parser) -> None:
    """Watch what the cluster does: its nodes, callers, busiest partitions and hot keys.

    On a terminal, the view refreshes until you type q. The keys r, w, b and s list the keys that
    are hot by reads, writes, bytes or scans. In a pipe or a file, the command prints what it sees
    after each interval.

      p99 ms  99 of 100 reads or writes took at most this long on the node
      cpu     100% is a whole core; a node uses little more than one
      free    space on the node's disk
      lag     log entries that the node, or a replica of the partition, still lacks
      leads   partitions that the node leads
      share   a caller's rough share of the work, or a key's share of the measure

    Figures for nodes cover the last interval, those for callers the last minute, and those for
    partitions and keys the last minute or two. Only an admin sees the callers of other users.

    examples:
      kvstore top
      kvstore top --once
      kvstore top --interval 10 --output json | jq '.nodes[] | select(.state != "up")'

    Wide terminals show more columns. If no node responds any more, the command says why and
    continues.

    JSON: {"at", "problem", "healthy", "mood", "state", "notes", "security", "reads": {"per_s",
    "p50_ms", "p99_ms"}, "writes", "scans", "refused_per_s", "nodes": […], "partitions": […],
    "hot_by", "hot_keys": […], "hot_keys_problem", "callers": […], "callers_problem"}, one line for
    each interval. Unknown values are null.
    """
    add_ranking_option(parser, "What to rank hot keys by.")
    interval = bounded(
        0.1, 3600.0, parse_duration, "a time from 100ms to 1h, such as 500ms, 5 or 1m"
    )
    parser.option("--interval TIME", "The time between two refreshes.", interval, default=2.0)
    parser.switch("--once", "Print what happens in one interval, and end.")
    parser.set_defaults(run=_top)


def _top(options: Options, args: Namespace) -> int:
    is_json = options.output is Output.JSON
    if args.once or is_json or not _has_terminal():
        from kvstore.cli.top.top_poller import print_frames  # noqa: PLC0415 - not for --help

        options.run(
            lambda client: print_frames(
                client, args.by, args.interval, is_once=args.once, is_json=is_json
            )
        )
    else:
        from kvstore.cli.top.top_live import show_live  # noqa: PLC0415 - not for --help

        options.run(lambda client: show_live(client, args.by, args.interval))
    return ExitCode.DONE


def _has_terminal() -> bool:
    """Returns whether standard output supports full-screen drawing. Windows has no termios."""
    return os.name == "posix" and sys.stdout.isatty() and os.environ.get("TERM") != "dumb"
