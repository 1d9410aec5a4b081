"""`kvstore get KEY`, `put KEY VALUE`, `delete KEY` and `health`, without loading the client.

That takes a fifth of the time. A put may have a lifetime, and its value may come from standard
input. All that is out of the ordinary goes the usual way: other options, encryption, tokens, a
client file, or a node that does not answer at once.
"""

from __future__ import annotations

import io
import os
import re
import sys
from collections.abc import Sequence
from typing import Final

from kvstore.cli.exits import ExitCode, no_such_key
from kvstore.cli.printing import reporting_change, say, write_json, write_line, write_value
from kvstore.client import short_call
from kvstore.client.short_call import CHANGE, DELETE, PUT, Node, NotDone
from kvstore.codec.text import to_json

_ENDPOINTS: Final = "KVSTORE_ENDPOINTS"
_OUTPUT: Final = "KVSTORE_OUTPUT"
_TIMEOUT: Final = "KVSTORE_TIMEOUT"
_TTL: Final = "--ttl"
_OPTIONS: Final = {
    "--endpoints": _ENDPOINTS,
    "--output": _OUTPUT,
    "--timeout": _TIMEOUT,
    _TTL: _TTL,
}
"""The settings that options stand for."""
_UNITS_MS: Final = {"": 1000, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
_WORDS: Final = {"get": (2,), "put": (3,), "delete": (2,), "health": (1, 2)}
"""Commands, and of how many words they consist."""
_OF_NODES: Final = frozenset(
    f"KVSTORE_{name}"
    for name in ("NODE_ID", "LISTEN", "DATA_DIR", "INITIAL_NODES", "JOIN", "ZONE", "WEIGHT")
)
"""What containers of nodes have in their environment. It does not concern commands."""
_KEY_BYTES_MAX: Final = 4096
_VALUE_BYTES_MAX: Final = 1 << 20
"""The client asks for the cluster's own limits, and says what breaks them."""
INPUT_BYTES_MAX: Final = 16 << 20
"""No cluster takes larger values, so reading more from standard input is pointless."""
_ENDPOINT: Final = re.compile(r"\s*\[?([^\s\[\]]+)\]?:(\d{1,5})\s*")
_HISTORY: Final = ("version", "create_revision", "mod_revision", "expiry_ms")


def run_at_once(argv: Sequence[str]) -> int:
    """Runs the command in `argv`, and returns its exit code. Raises NotDone if it has to go the
    usual way."""
    settings = {
        name: text
        for name, text in os.environ.items()
        if name.startswith("KVSTORE_") and name not in _OF_NODES
    }
    command, *arguments = _words(argv, settings)
    if re.fullmatch(r"[1-9]\d{0,2}s?", settings.get(_TIMEOUT, "")):
        del settings[_TIMEOUT]  # it is more than this takes
    lifetime_ms = _lifetime_ms(command, settings.pop(_TTL, None))
    endpoints = settings.pop(_ENDPOINTS, "") or "127.0.0.1:7001"
    found = [_ENDPOINT.fullmatch(each) for each in endpoints.split(",")]
    nodes = [(each[1], int(each[2])) for each in found if each]
    output = settings.pop(_OUTPUT, "") or "simple"
    if len(nodes) < len(found) or output not in ("simple", "json") or any(settings.values()):
        raise NotDone("there are other settings")
    if os.path.exists(client_file()):
        raise NotDone("there is a client file")
    if command == "health":
        return _health(arguments[0] if arguments else endpoints.split(",")[0].strip())
    key = os.fsencode(arguments[0])
    if not 1 <= len(key) <= _KEY_BYTES_MAX:
        raise NotDone("it may be refused")
    if command == "get":
        return _get(nodes, key, in_json=output == "json")
    if command == "delete":
        return _delete(nodes, key, in_json=output == "json")
    return _put(nodes, key, arguments[1], lifetime_ms, in_json=output == "json")


def _words(argv: Sequence[str], settings: dict[str, str]) -> list[str]:
    """The command and its arguments; `settings` takes the options. Raises NotDone for others."""
    words: list[str] = []
    rest = iter(argv)
    for word in rest:
        name, equals, text = word.partition("=")
        is_input = word == "-" and len(words) == 2
        if name in _OPTIONS and (name != _TTL or words):
            settings[_OPTIONS[name]] = text if equals else next(rest, "")
        elif (word.startswith("-") and not is_input) or (words and words[0] not in _WORDS):
            break
        else:
            words.append(word)
    else:
        if words and len(words) in _WORDS.get(words[0], ()):
            return words
    raise NotDone("it is another command")


def _health(address: str) -> int:
    found = _ENDPOINT.fullmatch(address)
    if found is None or not short_call.serves((found[1], int(found[2]))):
        raise NotDone("the usual way says what is wrong")
    say(f"{address} serves")
    return ExitCode.DONE


def _get(nodes: Sequence[Node], key: bytes, *, in_json: bool) -> int:
    found = short_call.get(nodes, key)
    if found is None:
        return no_such_key(key)
    value, *history = found
    if in_json:
        numbers = dict(zip(_HISTORY, history, strict=True))
        write_json({"key": to_json(key), "value": to_json(value), **numbers})
    else:
        write_value(value)
    return ExitCode.DONE


def _put(nodes: Sequence[Node], key: bytes, typed: str, lifetime_ms: int, *, in_json: bool) -> int:
    value = _standard_input() if typed == "-" else os.fsencode(typed)
    if len(value) > _VALUE_BYTES_MAX:
        raise NotDone("it may be refused")
    if lifetime_ms:
        revision = short_call.write(nodes, CHANGE, key, short_call.expiring_put(value, lifetime_ms))
    else:
        revision = short_call.write(nodes, PUT, key, value)
    with reporting_change():
        if in_json:
            write_json({"key": to_json(key), "revision": revision})
        else:
            write_line(str(revision))
    return ExitCode.DONE


def _delete(nodes: Sequence[Node], key: bytes, *, in_json: bool) -> int:
    is_deleted = short_call.write(nodes, DELETE, key) > 0
    if in_json:
        with reporting_change():
            write_json({"key": to_json(key), "deleted": is_deleted})
    return ExitCode.DONE if is_deleted else no_such_key(key)


def _lifetime_ms(command: str, typed: str | None) -> int:
    """The value of --ttl; 0 without one. Raises NotDone unless it is a usual one, of a put."""
    if typed is None:
        return 0
    found = re.fullmatch("([0-9]{1,9})([smhd]?)", typed)
    lifetime_ms = int(found[1]) * _UNITS_MS[found[2]] if found else 0
    if command != "put" or not 0 < lifetime_ms <= 365 * _UNITS_MS["d"]:
        raise NotDone("the usual way reads this lifetime")
    return lifetime_ms


def _standard_input() -> bytes:
    """Reads a value. If the command goes the usual way after all, that reads the same one."""
    data = sys.stdin.buffer.read(INPUT_BYTES_MAX + 1)
    sys.stdin = io.TextIOWrapper(io.BytesIO(data))
    return data


def client_file() -> str:
    """The path of the user's file with shared options, if there is one (XDG)."""
    base = os.environ.get("XDG_CONFIG_HOME", "")
    folder = base if base.startswith("/") else os.path.join(os.path.expanduser("~"), ".config")
    return os.path.join(folder, "kvstore", "client.toml")
