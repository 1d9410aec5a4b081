"""The commands `node drain`, `node undrain` and `node remove`."""

from __future__ import annotations

import asyncio
from argparse import Namespace
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final, TypeVar

from kvstore.cli.options import Options, Output
from kvstore.cli.parser import Parser
from kvstore.cli.printing import reporting_change, say, write_json, write_line
from kvstore.cli.progress import telling

if TYPE_CHECKING:
    from kvstore.client import AsyncClient, ClusterStatus

T = TypeVar("T")

_POLL_S: Final = 0.5


def add_drain(parser: Parser) -> None:
    """Move everything away from a node, so that it can be stopped.

    The node serves until others have taken over what it holds. The command refuses at once if the
    drain cannot finish, for example because too few nodes would be left.

    examples:
      kvstore node drain n4 --wait
      kvstore node drain n4 --dry-run
    """
    _add_node(parser)
    parser.switch(
        "--dry-run", "Only report whether the drain is possible, and how much would move."
    )
    parser.switch("--wait", "Return when the node holds nothing.")
    parser.set_defaults(run=_drain)


def _drain(options: Options, typed: Namespace) -> None:
    from kvstore.client.admin.draining import DrainWatch, node_shape  # noqa: PLC0415 - not for --help

    name, is_tried = typed.node, typed.dry_run

    async def drain(client: AsyncClient) -> ClusterStatus:
        await client.reshape("drain", name, dry_run=is_tried)
        if typed.wait and not is_tried:
            await _until_empty(client, name)
        return await client.status()

    found = _run(options, drain, f"the drain continues; kvstore node undrain {name} cancels it")
    own = node_shape(found, name)
    left, is_empty = (0 if own is None else own.partitions), not DrainWatch(name).left(found)
    if is_tried:
        said = f"{name} can be drained: {left} partitions would move to other nodes"
    elif is_empty:
        said = f"{name} holds nothing; it can be stopped"
    else:
        said = f"{left} partitions of {name} move to other nodes; kvstore nodes shows the progress"
    _report(options, said, node=name, partitions=left, empty=is_empty, dry_run=is_tried)


def add_undrain(parser: Parser) -> None:
    """Cancel the drain of a node. It gets its share of the data again.

    examples:
      kvstore node undrain n4
    """
    _add_node(parser)
    parser.set_defaults(run=_undrain)


def _undrain(options: Options, typed: Namespace) -> None:
    options.run(lambda client: client.reshape("undrain", typed.node))
    _report(options, f"{typed.node} gets its share of the data again", node=typed.node)


def add_remove(parser: Parser) -> None:
    """Remove a drained node, or one that will not come back.

    The cluster never accepts the data of a removed node again. A node of the same name can join
    with an empty folder.

    examples:
      kvstore node remove n4
      kvstore node remove n4 --dead
    """
    _add_node(parser)
    text = "The node will not come back. Other nodes take over its partitions first."
    parser.switch("--dead", text)
    parser.set_defaults(run=_remove)


def _remove(options: Options, typed: Namespace) -> None:
    name = typed.node

    async def remove(client: AsyncClient) -> None:
        while not await client.reshape("remove-dead" if typed.dead else "remove", name):
            await _until_empty(client, name)

    _run(
        options,
        remove,
        f"other nodes are still taking over the partitions of {name}; repeat the command"
        f" afterwards",
    )
    _report(options, f"{name} is removed", node=name)


def _add_node(parser: Parser) -> None:
    parser.add_argument("node", metavar="NODE", help="The node's name, such as n4.")
    parser.surplus = "one command for each node"


def _run(options: Options, work: Callable[[AsyncClient], Awaitable[T]], meanwhile: str) -> T:
    """Runs `work`. On Ctrl-C, prints `interrupt_message`: what the cluster continues to do."""
    try:
        return options.run(work)
    except KeyboardInterrupt:
        say(meanwhile)
        raise


async def _until_empty(client: AsyncClient, name: str) -> None:
    """Waits until the node holds no replicas."""
    from kvstore.client.admin.draining import DrainWatch  # noqa: PLC0415 - not for --help

    watch = DrainWatch(name)
    with telling() as tell:
        while left := watch.left(await client.status()):
            tell(left)
            await asyncio.sleep(_POLL_S)


def _report(options: Options, said: str, **record: object) -> None:
    with reporting_change():
        if options.output is Output.JSON:
            write_json(record)
        else:
            write_line(said)
