"""The commands `locate` and `explain`: a key's partition, its replicas, and how it would be
read."""

from __future__ import annotations

from argparse import Namespace
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from kvstore.cli.keys.locks import lock_to_json, write_locks
from kvstore.cli.options import Options, Output, as_record, write_rows
from kvstore.cli.parser import Parser, argument_bytes, duration
from kvstore.codec.routing import routing_key
from kvstore.codec.text import to_cell, to_json
from kvstore.console.printing import write_json, write_line, write_table
from kvstore.errors import KVStoreError

if TYPE_CHECKING:
    from kvstore import AsyncClient, HeldLock

_BLOCKED_READ_S: Final = 1.0
"""How long to try to read a key that a transaction has locked."""


def add_locate(parser: Parser) -> None:
    """Show the partition and the nodes of a key.

    Prints the key's partition, the node that leads it, and the nodes that hold it. The key need not
    exist.

    examples:
      kvstore locate greeting
      kvstore locate greeting --output json

    JSON: {"key", "partition", "leader", "replicas"}. The leader may be null.
    """
    parser.add_argument("key", metavar="KEY", type=argument_bytes, help="Which key.")
    parser.set_defaults(run=_locate)


def _locate(options: Options, args: Namespace) -> None:
    location = options.run(lambda client: client.locate(args.key))
    leader, replicas = location.leader or "-", " ".join(location.replicas)
    if options.output is Output.JSON:
        write_json({**as_record(location), "key": to_json(location.key)})
    elif options.output is Output.TABLE:
        row = (to_cell(location.key), location.partition, leader, replicas)
        write_table(("key", "partition", "leader", "replicas"), [row])
    else:
        write_line(f"partition {location.partition}, leader {leader}, replicas {replicas}")


def add_explain(parser: Parser) -> None:
    """Explain where a key goes and how it would be read.

    Prints the key's hash and partition, what each replica of that partition has applied, and for
    each level of consistency the nodes that could answer a read now. If the key is a held lock,
    the command shows it as kvstore locks does. The key need not exist. A node appears as down if it
    does not respond within a second, and with its state if it responds but serves no keys.

    examples:
      kvstore explain greeting
      kvstore explain 'user/{42}/name' --output table
      kvstore explain greeting --token "$TOKEN" --max-staleness 5s --output json

    For each level, the command says whether a node could answer "now", "not now" or "perhaps". The
    exit code is 0 if any node responded.

    JSON: {"key", "tag", "hash", "partition", "partitions", "range": {"first", "last"}, "leader",
    "term", "commit_index", "replicas": [{"node", "address", "role", "applied_index", "lag",
    "problem"}], "reads": {"linearizable": {"asks", "ready", "why"}, "session": …, "stale": …},
    "held_by", "lock"}. If a transaction over several partitions has locked the key, "held_by" is
    {"transaction", "since_s", "home"}, where "home" is the partition that decides it. "ready" is
    null for perhaps. Hashes are strings, because many JSON parsers round large numbers. "lock" is
    a line of kvstore locks, or null if the key is no held lock or could not be read.
    """
    parser.add_argument("key", metavar="KEY", type=argument_bytes, help="Which key.")
    text = "For session reads: the session token of a receipt, which records what was seen."
    parser.option("--token TOKEN", text)
    text = "For stale reads: how old an answer may be, such as 5 or 500ms."
    parser.option("--max-staleness TIME", text, duration(or_zero=True))
    parser.set_defaults(run=_explain)


def _explain(options: Options, args: Namespace) -> None:
    from kvstore.client.explanation import explain  # noqa: PLC0415 - not for --help

    async def read(client: AsyncClient) -> tuple[dict[str, Any], HeldLock | None]:
        found = await explain(client, args.key, args.token, args.max_staleness)
        return found, await _lock_at(client, args.key, found)

    found, lock = options.run(read)
    if options.output is Output.JSON:
        write_json({**found, "lock": lock and lock_to_json(lock)})
    else:
        _print_explanation(args.key, found, options.output)
        write_locks(options.output, [lock] if lock else [])


async def _lock_at(client: AsyncClient, key: bytes, explanation: dict[str, Any]) -> HeldLock | None:
    """Returns the lock `key`, if it is held and can be read now."""
    from kvstore.client.lock.listing import held_lock  # noqa: PLC0415 - not for --help

    if explanation["reads"]["linearizable"]["ready"]:
        with suppress(KVStoreError):
            timeout_s = _BLOCKED_READ_S if explanation["held_by"] else None
            return await held_lock(client._core, key, timeout_s)
    return None


def _print_explanation(key: bytes, explanation: dict[str, Any], output: Output | None) -> None:
    tag = "" if explanation["tag"] is None else f"tag {to_cell(routing_key(key))}, "
    write_line(f"key {to_cell(key)}: {tag}hash {explanation['hash']}")
    leader = "no leader" if explanation["leader"] is None else f"leader {explanation['leader']}"
    write_line(
        f"partition {explanation['partition']} of {explanation['partitions']}: hashes"
        f" {explanation['range']['first']} to {explanation['range']['last']}, {leader},"
        f" term {explanation['term'] or '-'}, committed {explanation['commit_index'] or '-'}"
    )
    replicas = [tuple(each.values())[:-1] for each in explanation["replicas"]]
    columns = ("replica", "address", "role", "applied", "lag")
    write_rows(output, "replica", columns, replicas, names=3)
    if explanation["held_by"]:
        held = explanation["held_by"]
        write_line(
            f"held for {held['since_s']:.1f} s by transaction {held['transaction']}, which"
            f" partition {held['home']} decides"
        )
    for each in explanation["replicas"]:
        if each["problem"]:
            write_line(f"note: {each['node']} did not answer: {each['problem']}")
    answered = {True: "now", False: "not now", None: "perhaps"}
    reads = [
        (level, " or ".join(each["asks"]) or "nobody", answered[each["ready"]], each["why"])
        for level, each in explanation["reads"].items()
    ]
    if output is Output.TABLE:
        write_table(("read", "asks", "answered", "why"), reads)
        return
    for level, asks, when, why in reads:
        write_line(f"read {level}: {asks} ({when}): {why}")
