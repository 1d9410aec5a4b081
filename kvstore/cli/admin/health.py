"""The command `health`. Containers run it every few seconds, so it loads no client."""

from argparse import Namespace

from kvstore.cli.exits import ExitCode
from kvstore.cli.ignored_options import report_ignored
from kvstore.cli.options import DEFAULT_ENDPOINTS, Options
from kvstore.cli.parser import Parser
from kvstore.console.printing import print_message
from kvstore.errors import ConfigurationError
from kvstore.parsing.values import checked_address, split_list


def add_health(parser: Parser) -> None:
    """Ask one node whether it serves.

    A node serves if it knows a leader for every partition. The exit code is 3 if it does not serve
    or does not answer within --timeout, 2 seconds by default. Made for the health checks of service
    managers and containers.

    examples:
      kvstore health
      kvstore health 10.0.0.1:7001
    """
    parser.add_argument(
        "address",
        metavar="HOST:PORT",
        nargs="?",
        help="The node's address. [default: the first of --endpoints]",
    )
    parser.set_defaults(run=_health)


def _health(options: Options, args: Namespace) -> int:
    from kvstore.local.health import HealthProbe  # noqa: PLC0415 - not for --help

    if args.address:
        report_ignored(args, ["--endpoints"], f"the command asks {args.address}")
    first = (split_list(options.endpoints or "") or [DEFAULT_ENDPOINTS])[0]
    try:
        address = checked_address(args.address or first)
    except ValueError as problem:
        raise ConfigurationError(f"endpoint {problem}") from None
    serves = HealthProbe(options.tls).is_serving(address, options.timeout_s or 2.0)
    failure = "does not serve: it is unreachable, or a partition has no leader; see kvstore status"
    print_message(f"{address} {'serves' if serves else failure}")
    return ExitCode.DONE if serves else ExitCode.UNAVAILABLE
