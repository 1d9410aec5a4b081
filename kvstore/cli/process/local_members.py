"""The commands `local add` and `local remove`, which resize a running local cluster."""

from argparse import Namespace

from kvstore.cli.options import Options
from kvstore.cli.parser import Parser
from kvstore.cli.process.local import add_data_dir, add_node_name, attach, waiting_for_nodes
from kvstore.console.printing import print_message, reporting_applied_write


def add_local_add(parser: Parser) -> None:
    """Add a node to a running cluster, and print its name and address.

    The command returns when the node serves. Its share of the data moves to it after that, while
    the cluster serves: kvstore nodes shows the progress.

    examples:
      kvstore local add
      kvstore local add n5

    JSON: {"node", "address"}.
    """
    parser.add_argument(
        "node", metavar="NODE", nargs="?", help="Its name. [default: the next one, such as n4]"
    )
    parser.extra_argument_hint = "one command for each node"
    add_data_dir(parser)
    parser.set_defaults(run=_add)


def _add(options: Options, args: Namespace) -> None:
    with waiting_for_nodes() as show:
        cluster = attach(args, show)
        node = cluster.add(args.node)
    address = cluster.addresses[node]
    print_message(f"{node} has joined; its share of the data moves to it now")
    with reporting_applied_write():
        options.show({"node": node, "address": address}, f"{node} {address}")


def add_remove(parser: Parser) -> None:
    """Take a node out of a running cluster, and delete its data.

    The node serves until the others have taken over what it holds. It may also be down. The command
    refuses if too few nodes would be left.

    examples:
      kvstore local remove n4
    """
    add_node_name(parser)
    parser.set_defaults(run=_remove)


def _remove(_options: Options, args: Namespace) -> None:
    with waiting_for_nodes() as show:
        cluster = attach(args, show)
        if args.node not in cluster.node_ids:
            only = ", ".join(cluster.node_ids)
            print_message(f"nothing was changed: the cluster has no node {args.node}, only {only}")
            return
        cluster.remove(args.node)
    print_message(f"{args.node} is removed")
