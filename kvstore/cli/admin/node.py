"""The commands `node ok-to-stop`, `node drain`, `node undrain` and `node remove`."""

from __future__ import annotations

from argparse import Namespace
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

from kvstore.cli.exits import ExitCode
from kvstore.cli.ignored_options import report_ignored
from kvstore.cli.options import Options, Output, partition_name
from kvstore.cli.parser import Parser
from kvstore.cli.progress import status_updates
from kvstore.cli.suggestions import connection_options
from kvstore.cluster.ids import NodeId
from kvstore.console.printing import print_message, reporting_applied_write, write_json, write_line
from kvstore.errors import ConfigurationError, InvalidArgument

if TYPE_CHECKING:
    from kvstore import AsyncClient, ClusterStatus


def add_ok_to_stop(parser: Parser) -> None:
    """Ask whether the cluster keeps serving without some nodes.

    The exit code is 0 if every partition and the meta group keep a majority of replicas that are
    up, have caught up, and can sync their disks. Otherwise it is 1, and the command names what
    would stop. The answer reserves nothing: stop the nodes right away, and let only one person or
    script do so at a time.

    examples:
      kvstore node ok-to-stop n2 --wait && systemctl restart kvstore
      kvstore node ok-to-stop n2 n5
      kvstore node ok-to-stop --zone eu-west-1a

    A group whose members are changing needs that majority before and after the change. Whatever is
    unknown counts as down, so each remaining node must sync its disk within 2 s of the question.
    kvstore status and the dashboard try each node and each zone in the same way, to say which
    losses the cluster survives.

    JSON: {"ok", "nodes", "would_stop", "reasons"}.
    """
    parser.add_argument("nodes", metavar="NODE", nargs="*", help="The nodes to stop together.")
    parser.option(
        "--zone NAME", "Ask about all nodes of this zone; may be repeated.", action="append"
    )
    parser.switch("--wait", "Wait until the answer is yes.")
    parser.set_defaults(run=_ok_to_stop)


def _ok_to_stop(options: Options, args: Namespace) -> int:
    from kvstore.client.admin.stopping import StopCheck  # noqa: PLC0415 - not for --help

    if not (args.nodes or args.zone):
        raise ConfigurationError("name the nodes to stop, or a --zone")
    check = StopCheck(args.nodes or (), args.zone or ())
    verdict = options.run(
        lambda client: (
            check.wait(client, lambda why: print_message(f"waiting: {why}"))
            if args.wait
            else check.ask(client)
        )
    )
    if options.output is Output.JSON:
        groups = [*map(partition_name, verdict.groups)]
        write_json(
            {
                "ok": verdict.is_ok,
                "nodes": verdict.nodes,
                "would_stop": groups,
                "reasons": verdict.reasons,
            }
        )
    else:
        write_line(verdict.describe())
    return ExitCode.DONE if verdict.is_ok else ExitCode.NO


def add_drain(parser: Parser) -> None:
    """Move everything away from a node, so that it can be stopped.

    The node serves until others have taken over what it holds. The command refuses at once if the
    drain cannot finish, for example because too few nodes would be left.

    examples:
      kvstore node drain n4 --wait
      kvstore node drain n4 --dry-run

    A refusal has exit code 5. Without --wait, the command starts the drain and returns. With
    --wait, it shows the progress and an estimate of the remaining time, and the drain continues
    after Ctrl-C. If the drain is cancelled meanwhile, the exit code is 5 too.

    JSON: {"node", "partitions", "empty", "dry_run"}.
    """
    _add_node(parser)
    parser.switch(
        "--dry-run", "Only report whether the drain is possible, and how much would move."
    )
    parser.switch("--wait", "Return when the node holds nothing.")
    parser.set_defaults(run=_drain)


def _drain(options: Options, args: Namespace) -> None:
    from kvstore.client.admin.draining import DrainProgress, node_shape  # noqa: PLC0415 - not for --help

    name, is_dry_run = args.node, args.dry_run
    if is_dry_run:
        report_ignored(args, ["--wait"], "--dry-run moves nothing")

    async def drain(client: AsyncClient) -> ClusterStatus:
        await client.reshape("drain", name, dry_run=is_dry_run)
        if args.wait and not is_dry_run:
            await _wait_until_drained(client, name)
        return await client.status()

    cluster = connection_options(args)
    status = _run_interruptible(
        options, drain, f"the drain continues; kvstore node undrain {name}{cluster} cancels it"
    )
    placement = node_shape(status, name)
    left, is_empty = (
        (0 if placement is None else placement.partitions),
        not DrainProgress(name).describe_remaining(status),
    )
    if is_dry_run:
        message = f"{name} can be drained: {left} partitions would move to other nodes"
    elif is_empty:
        message = f"{name} holds nothing; it can be stopped"
    else:
        message = (
            f"{left} partitions of {name} move to other nodes; kvstore nodes{cluster} shows the"
            " progress"
        )
    _report(options, message, node=name, partitions=left, empty=is_empty, dry_run=is_dry_run)


def add_undrain(parser: Parser) -> None:
    """Cancel the drain of a node. It gets its share of the data again.

    examples:
      kvstore node undrain n4

    JSON: {"node"}.
    """
    _add_node(parser)
    parser.set_defaults(run=_undrain)


def _undrain(options: Options, args: Namespace) -> None:
    options.run(lambda client: client.reshape("undrain", args.node))
    _report(options, f"{args.node} gets its share of the data again", node=args.node)


def add_remove(parser: Parser) -> None:
    """Remove a drained node, or one that will not come back.

    The cluster never accepts the data of a removed node again. A node of the same name can join
    with an empty folder.

    examples:
      kvstore node remove n4
      kvstore node remove n4 --dead

    The command can be repeated: if the cluster has no such node, it says so and exits with 0.

    JSON: {"node", "changed"}.
    """
    _add_node(parser)
    text = "The node will not come back. Other nodes take over its partitions first."
    parser.switch("--dead", text)
    parser.set_defaults(run=_remove)


def _remove(options: Options, args: Namespace) -> None:
    name = args.node

    async def remove(client: AsyncClient) -> list[str]:
        """Returns the nodes that the cluster had before."""
        before = [str(each.node_id) for each in (await client.cluster_map()).nodes]
        try:
            while not await client.reshape("remove-dead" if args.dead else "remove", name):
                await _wait_until_drained(client, name)
        except InvalidArgument:  # the cluster refuses --dead for a name that it lacks
            if name in before or (await client.cluster_map()).node(NodeId(name)):
                raise
        return before

    members = _run_interruptible(
        options,
        remove,
        f"other nodes are still taking over the partitions of {name}; repeat the command"
        f" afterwards",
    )
    is_changed = name in members
    absent = f"nothing was changed: the cluster has no node {name}, only {', '.join(members)}"
    _report(options, f"{name} is removed" if is_changed else absent, node=name, changed=is_changed)


def _add_node(parser: Parser) -> None:
    parser.add_argument("node", metavar="NODE", help="The node's name, such as n4.")
    parser.extra_argument_hint = "one command for each node"


def _run_interruptible[T](
    options: Options, work: Callable[[AsyncClient], Awaitable[T]], interrupt_message: str
) -> T:
    """Runs `work`, and prints `interrupt_message` if the user presses Ctrl-C.

    The message should say what the cluster keeps doing after the command has exited.
    """
    try:
        return options.run(work)
    except KeyboardInterrupt:
        print_message(interrupt_message)
        raise


async def _wait_until_drained(client: AsyncClient, name: str) -> None:
    """Waits until the node holds no replicas."""
    from kvstore.client.admin.draining import wait_until_drained  # noqa: PLC0415 - not for --help

    with status_updates() as report:
        await wait_until_drained(client.status, name, report)


def _report(options: Options, message: str, **record: object) -> None:
    with reporting_applied_write():
        if options.output is Output.JSON:
            write_json(record)
        else:
            write_line(message)
