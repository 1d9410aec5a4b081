"""The command `configure`."""

import sys
from argparse import Namespace

from kvstore.cli.ignored_options import report_ignored
from kvstore.cli.options import Options, Output
from kvstore.cli.parser import Parser, bounded, integer
from kvstore.cli.suggestions import connection_options
from kvstore.console.printing import print_message, reporting_applied_write, write_json, write_line
from kvstore.errors import ConfigurationError
from kvstore.parsing.values import parse_size


def add_configure(parser: Parser) -> None:
    """Show the cluster's settings, or change them while it serves.

    Partitions gain or lose replicas in the background. Running clients and Redis gateways use a
    raised limit on values at once. Large values need memory: with values of 16MiB, give each node
    at least 1GiB. The number of partitions cannot change.

    examples:
      kvstore configure
      kvstore configure --replicas 5
      kvstore configure --value-bytes-max 8MiB

    JSON: {"partitions", "replicas", "key_bytes_max", "value_bytes_max"}.
    """
    parser.option(
        "--replicas N", "Copies of each partition: up to 7, at most one per node.", integer(1)
    )
    size = bounded(1, None, parse_size, "a size such as 8MiB")
    parser.option("--value-bytes-max N", "Largest value, up to 16MiB. It can only rise.", size)
    parser.switch("--yes", "Do not ask before lowering the number of replicas.")
    parser.set_defaults(run=_configure)


def _configure(options: Options, args: Namespace) -> None:
    replicas, size = args.replicas, args.value_bytes_max
    if replicas is None:
        report_ignored(args, ["--yes"], "only --replicas asks")
    if replicas is not None and not args.yes:
        before = options.run(lambda client: client.configure()).replication_factor
        if replicas < before:
            _confirm_lowering(before, replicas)
    settings = options.run(lambda client: client.configure(replicas=replicas, value_bytes_max=size))
    record = {
        "partitions": settings.partitions,
        "replicas": settings.replication_factor,
        "key_bytes_max": settings.key_bytes_max,
        "value_bytes_max": settings.value_bytes_max,
    }
    with reporting_applied_write():
        if options.output is Output.JSON:
            write_json(record)
        else:
            for name, value in record.items():
                write_line(f"{name.replace('_', '-')} {value}")
    if replicas is not None:
        command = f"kvstore rebalance status{connection_options(args)}"
        print_message(f"`{command}` shows when all partitions have these replicas")


def _confirm_lowering(before: int, replicas: int) -> None:
    """Raises ConfigurationError unless the operator agrees to fewer replicas."""
    effect = (
        f"going from {before} replicas to {replicas} deletes copies of the data, and each partition"
        f" then survives the loss of {(replicas - 1) // 2 or 'none'} of its nodes"
    )
    if not sys.stdin.isatty():
        raise ConfigurationError(f"nothing was changed: {effect}. Give --yes to do that")
    print_message(f"{effect}. Type yes to do that:")
    if sys.stdin.readline().strip().lower() != "yes":
        raise ConfigurationError("nothing was changed")
