"""`kvstore du`: shows what takes the space."""

from __future__ import annotations

import sys
from argparse import Namespace
from typing import TYPE_CHECKING, Final

from kvstore.cli.keys.ranges import hint_if_none_found
from kvstore.cli.options import Options, Output, as_record, keep_spaces, write_rows
from kvstore.cli.parser import Parser, argument_bytes, integer
from kvstore.cli.progress import progress
from kvstore.codec.text import to_cell, to_json
from kvstore.console.printing import print_message, shortened, write_json

if TYPE_CHECKING:
    from kvstore import PrefixSize, Sizes

_BAR_WIDTH: Final = 20
_UNITS: Final = ("B", "KiB", "MiB", "GiB", "TiB")


def add_du(parser: Parser) -> None:
    """Show which prefixes and keys take the space.

    The command lists the largest children of a prefix, and the largest keys. A child ends with the
    next separator. The nodes read every key of the prefix, but send no values. Sizes are those of
    keys and values in one replica, before compression. Only keys that you may read count.

    examples:
      kvstore du
      kvstore du --prefix tenant/ --limit 50
      kvstore du --prefix redis/0/ --separator :
      kvstore du --output json | jq '.children[] | select(.keys_without_ttl > 0)'

    A terminal gets a table with bars, unless you give --output. As in a count, the result is not a
    snapshot. A large Redis collection counts as part of its key. Only if the prefix covers a whole
    database do the contents of these collections form a child of their own.

    JSON: {"total": {"prefix", "keys", "bytes", "keys_without_ttl"}, "children": […],
    "largest_keys": [{"key", "bytes"}], "partial"}. The keys without a further separator, which the
    text calls "(other-keys)", are the child that has the prefix of the total.
    """
    parser.prefix_option()
    parser.option("--separator S", "What ends a child. [default: /]", argument_bytes)
    parser.option("--limit N", "How many children and keys.", integer(1), default=10)
    parser.extra_argument_hint = "--prefix {}"
    parser.set_defaults(run=_du, prefix=b"")


def _du(options: Options, args: Namespace) -> None:
    separator = b"/" if args.separator is None else args.separator
    with progress(None, label="measuring", unit="keys") as advance:
        found = options.run(
            lambda client: client.sizes(
                prefix=args.prefix or None,
                separator=separator,
                limit=args.limit,
                progress=lambda so_far: advance(0, so_far),
            )
        )
    if options.output is Output.JSON:
        write_json(_record(found))
    elif options.output is Output.TABLE or (options.output is None and sys.stdout.isatty()):
        _write_tables(found)
    else:
        _write_lines(found)
    if found.is_partial:
        print_message("these figures cover only the keys that you may read")
    hint_if_none_found(args, found.total.keys)


def _record(found: Sizes) -> dict[str, object]:
    def record_of(each: PrefixSize) -> dict[str, object]:
        return as_record(each, size="bytes") | {"prefix": to_json(each.prefix)}

    return {
        "total": record_of(found.total),
        "children": [*map(record_of, found.children)],
        "largest_keys": [{"key": to_json(key), "bytes": size} for key, size in found.largest_keys],
        "partial": found.is_partial,
    }


def _write_lines(found: Sizes) -> None:
    def figures(each: PrefixSize) -> tuple[int, ...]:
        return each.size, each.keys, each.keys_without_ttl

    columns = "bytes", "keys", "without TTL"
    rows = [(keep_spaces(None, _name(each, found)), *figures(each)) for each in found.children]
    write_rows(None, "prefix", ("prefix", *columns), rows)
    write_rows(None, "total", columns, [figures(found.total)], names=0)
    keys = [(keep_spaces(None, to_cell(key)), size) for key, size in found.largest_keys]
    write_rows(None, "key", ("key", "bytes"), keys)


def _write_tables(found: Sizes) -> None:
    def row(name: str, each: PrefixSize) -> tuple[str, ...]:
        filled = round(_BAR_WIDTH * each.size / max(1, found.total.size))
        counts = f"{each.keys:,}", f"{each.keys_without_ttl:,}"
        return name, _size(each.size), "" if each is found.total else "█" * filled, *counts

    rows = [row(_name(each, found), each) for each in found.children]
    columns = "prefix", "size", "", "keys", "without TTL"
    write_rows(Output.TABLE, "", columns, [*rows, row("(total)", found.total)])
    if keys := [(shortened(key), _size(size)) for key, size in found.largest_keys]:
        write_rows(Output.TABLE, "", ("largest keys", "size"), keys)


def _name(child: PrefixSize, found: Sizes) -> str:
    from kvstore.client.scan.redis_pages import REDIS_PAGES  # noqa: PLC0415 - not for --help

    if child.prefix == found.total.prefix:
        return f"{to_cell(child.prefix)}(other-keys)"
    if child.prefix.endswith(REDIS_PAGES):
        return f"{to_cell(child.prefix.removesuffix(REDIS_PAGES))}/(large-collections)"
    return to_cell(child.prefix)


def _size(size: int) -> str:
    power = min(max(0, size.bit_length() - 1) // 10, len(_UNITS) - 1)
    return f"{size / 1024**power:.{min(power, 1)}f} {_UNITS[power]}"
