"""Runs `kvstore get`, `exists`, `put`, `delete` and `health` without loading the client.

This takes a fifth of the time. Anything unusual falls back to the full CLI: other options, tables,
large values, an error, or a node that does not respond at once.

Imports take nearly all of the time. The modules of this path are therefore not compiled (the
compiled library is large), and import `typing` only for type checkers.
"""

from __future__ import annotations

import io
import os
import re
import sys
from collections.abc import Sequence

from kvstore.cli.exits import ExitCode, report_missing_key
from kvstore.cli.fast import short_call
from kvstore.cli.fast.short_call import NeedsFullClient, SeedNodes
from kvstore.cli.fast.short_settings import SHARED_OPTIONS, read_shared_options, seed_nodes_of
from kvstore.cli.fast.short_wire import DELETE, PUT, RecordTuple, SingleWrite
from kvstore.codec.text import to_json
from kvstore.console.printing import (
    print_message,
    reporting_applied_write,
    write,
    write_json,
    write_line,
    write_value,
)

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Final

_KEYS_MAX: Final = 64
_COMMANDS: Final = {
    "get": (range(1, _KEYS_MAX + 1), ()),
    "exists": (range(1, _KEYS_MAX + 1), ("quiet",)),
    "put": (range(2, 3), ("value", "ttl", "if-absent", "if-revision", "if-value", "previous")),
    "delete": (range(1, 2), ("if-revision", "if-value", "previous")),
    "health": (range(2), ()),
}
"""For each command: how many arguments it takes, and its own options."""
_SWITCHES: Final = ("if-absent", "previous", "quiet")
_UNITS_MS: Final = {"": 1000, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_KEY_BYTES_MAX: Final = 4096
_VALUE_BYTES_MAX: Final = 1 << 20
"""Larger keys and values are left to the full client, which checks the cluster's limits."""
INPUT_BYTES_MAX: Final = 16 << 20
"""No cluster takes larger values, so reading more from standard input is pointless."""
_METADATA_FIELDS: Final = ("version", "create_revision", "mod_revision", "expiry_ms")


def run_fast_path(argv: Sequence[str]) -> int:
    """Runs a simple command without importing the client, and returns its exit code.

    Raises NeedsFullClient if the caller must run the command through the full CLI instead.
    """
    (command, *arguments), options = _parse_argv(argv)
    shared = read_shared_options(
        {name: options[name] for name in SHARED_OPTIONS if name in options}
    )
    has_format = options.get("output", "simple") != "simple"
    if command == "health":
        if has_format or "token-file" in options or (arguments and "endpoints" in options):
            raise NeedsFullClient("the full CLI reports ignored options")
        address = arguments[0] if arguments else shared["endpoints"].split(",")[0].strip()
        return _health(seed_nodes_of(shared | {"endpoints": address}), address)
    keys = [os.fsencode(each) for each in (arguments[:1] if command == "put" else arguments)]
    if not all(1 <= len(key) <= _KEY_BYTES_MAX for key in keys):
        raise NeedsFullClient("it may be refused")
    if any(key.endswith(b"*") for key in keys):
        raise NeedsFullClient("the full CLI suggests a scan")
    seeds, in_json = seed_nodes_of(shared), shared["output"] == "json"
    if command == "get":
        return _get(seeds, keys, in_json=in_json)
    if command == "exists":
        if has_format and "quiet" in options and sys.stderr.isatty():
            raise NeedsFullClient("the full CLI reports ignored options")
        return _exists(seeds, keys, in_json=in_json, is_quiet="quiet" in options)
    change = _build_write(PUT if command == "put" else DELETE, options)
    if command == "put":
        value = options.get("value") or arguments[1]
        change.value = _standard_input() if value == "-" else os.fsencode(value)
    return _write(seeds, keys[0], change, in_json=in_json)


def _parse_argv(argv: Sequence[str]) -> tuple[list[str], dict[str, str]]:
    """Splits `argv` into the command with its arguments, and the options by name.

    Raises NeedsFullClient for a command or option that the fast path does not support.
    """
    words: list[str] = []
    options: dict[str, str] = {}
    own: Sequence[str] = ()
    rest = iter(argv)
    for word in rest:
        if word == "--" and words:
            words += rest
            if "-" in words:
                break
            continue
        if not word.startswith("-") or (word == "-" and words[:1] == ["put"] and len(words) == 2):
            words.append(word)
            if words[0] not in _COMMANDS:
                break
            own = _COMMANDS[words[0]][1]
            continue
        name, equals, text = word.removeprefix("--").partition("=")
        if name in options or name not in (*SHARED_OPTIONS, *own):
            break
        if name in _SWITCHES:
            options[name] = ""
            if equals:
                break
        else:
            options[name] = text = text if equals else next(rest, "")
            if not text or text.startswith("-"):
                break
    else:
        if words and len(words) - 1 + ("value" in options) in _COMMANDS[words[0]][0]:
            return words, options
    raise NeedsFullClient("it is another command")


def _health(seeds: SeedNodes, address: str) -> int:
    if len(seeds.nodes) > 1 or not short_call.is_serving(seeds):
        raise NeedsFullClient("the full client reports the error")
    print_message(f"{address} serves")
    return ExitCode.DONE


def _get(seeds: SeedNodes, keys: Sequence[bytes], *, in_json: bool) -> int:
    wanted = list(dict.fromkeys(keys))
    records = short_call.get(seeds, wanted)
    for key, found in records.items():
        if in_json:
            write_json(_as_json(key, found))
        elif len(keys) == 1:
            write_value(found[0])
        else:
            write(b"%b\t%b\n" % (key, found[0]))
    missing = [report_missing_key(key) for key in wanted if key not in records]
    return ExitCode.NO if missing else ExitCode.DONE


def _exists(seeds: SeedNodes, keys: Sequence[bytes], *, in_json: bool, is_quiet: bool) -> int:
    records = short_call.get(seeds, list(dict.fromkeys(keys)))
    for key in () if is_quiet else keys:
        if in_json:
            write_json({"key": to_json(key), "exists": key in records})
        else:
            write_line("yes" if key in records else "no")
    return ExitCode.DONE if records.keys() >= set(keys) else ExitCode.NO


def _write(seeds: SeedNodes, key: bytes, change: SingleWrite, *, in_json: bool) -> int:
    if len(change.value) > _VALUE_BYTES_MAX:
        raise NeedsFullClient("it may be refused")
    revision, previous = short_call.write(seeds, key, change)
    result: dict[str, object] = {"key": to_json(key)}
    result |= {"revision": revision} if change.action == PUT else {"deleted": revision > 0}
    if change.returns_previous:
        result["previous"] = previous and _as_json(key, previous)
    with reporting_applied_write(is_success=revision > 0):
        if in_json:
            write_json(result)
        elif previous is not None:
            write_value(previous[0])
        elif change.action == PUT and not change.returns_previous:
            write_line(str(revision))
    return ExitCode.DONE if revision else report_missing_key(key)


def _as_json(key: bytes, found: RecordTuple) -> dict[str, object]:
    value, *metadata = found
    numbers = dict(zip(_METADATA_FIELDS, metadata, strict=True))
    return {"key": to_json(key), "value": to_json(value), **numbers}


def _build_write(action: int, options: dict[str, str]) -> SingleWrite:
    """Builds a put or delete (`action`) with the conditions and TTL in `options`.

    Raises NeedsFullClient for values that only the full CLI parses.
    """
    change = SingleWrite(action)
    change.if_absent, change.returns_previous = "if-absent" in options, "previous" in options
    if change.if_absent and options.keys() & {"if-revision", "if-value"}:
        raise NeedsFullClient("the conditions exclude each other")
    if "if-revision" in options:
        if not re.fullmatch("[0-9]{1,18}", options["if-revision"]):
            raise NeedsFullClient("the full client parses this revision")
        change.if_revision = int(options["if-revision"])
    if "if-value" in options:
        change.if_value = os.fsencode(options["if-value"])
    if "ttl" in options:
        found = re.fullmatch("([0-9]{1,9})([smhd]?)", options["ttl"])
        change.ttl_ms = int(found[1]) * _UNITS_MS[found[2]] if found else 0
        if not 0 < change.ttl_ms <= 365 * _UNITS_MS["d"]:
            raise NeedsFullClient("the full client parses this TTL")
    return change


def _standard_input() -> bytes:
    """Reads a value from standard input, and preserves it for the full CLI to read again."""
    data = sys.stdin.buffer.read(INPUT_BYTES_MAX + 1)
    sys.stdin = io.TextIOWrapper(io.BytesIO(data))
    if data:
        return data
    raise NeedsFullClient("the full CLI refuses an empty input")
