"""Chooses the state of a continuous backup, or shows the choices if it would have to guess."""

import os
from argparse import Namespace
from pathlib import Path
from typing import Final

from kvstore.cli.backups.restore_source import UsersUnknown
from kvstore.cli.options import Options
from kvstore.cli.suggestions import connection_options
from kvstore.codec.text import path_argument, prefix_option
from kvstore.console.printing import print_message
from kvstore.datatools.archive.locations import open_store
from kvstore.datatools.archive.names import format_time
from kvstore.datatools.archive.replace import interrupted_state_ms
from kvstore.datatools.archive.timeline import Gap, Period, Timeline
from kvstore.errors import ConfigurationError
from kvstore.parsing.values import format_ranges

_SWITCHES: Final = "replace yes keep-ttls check resume verify users-only accept-old-fences"
_LOSSES_MAX: Final = 10


def request_of(args: Namespace) -> str:
    """Returns how the command names a state. It is the same if the command is repeated."""
    location = os.path.realpath(args.file) if isinstance(args.file, Path) else args.file
    return f"{location} {'' if args.at is None else args.at.text}"


def choose_time(options: Options, args: Namespace) -> int | None:
    """Returns the time to restore, or None for the newest state. Raises ConfigurationError if
    --replace would have to choose between the states before and after a loss of writes."""
    if args.replace or args.prefix is not None:
        prefix, request = args.prefix or b"", request_of(args)
        if at_ms := options.run(lambda client: interrupted_state_ms(client, prefix, request)):
            print_message("continuing an interrupted run of this command, with its state")
            return at_ms
    if args.at is not None:
        return int(args.at)
    with open_store(args.file) as store:
        timeline = Timeline(store)
        _require_no_loss(args, timeline)
    return None


def _require_no_loss(args: Namespace, timeline: Timeline) -> None:
    """Prints the command for the state before each loss.

    Only --replace is refused: it erases writes, and after a loss its purpose is to bring back an
    earlier state. Any other restore only adds what the cluster had in the end.
    """
    spans = list(timeline.spans(sized_from=timeline.newest_number))
    if not spans or not isinstance(newest := spans[-1], Period):
        return  # the newest state cannot be restored, and the refusal says why
    gaps = (each for each in spans if isinstance(each, Gap))
    losses = [(each, each.start_ms) for each in gaps if each.loss and each.start_ms]
    for gap, before_ms in losses[-_LOSSES_MAX:]:
        state = f"the last state before {gap.loss}"
        if gap.reason in timeline.problems.values():
            print_message(f"{state} may be lost, because {gap.reason}")
            state = "the last state that can be restored before that"
        print_message(f"for {state}: {restore_command(args, before_ms)}")
    if losses and args.replace:
        print_message(f"for the newest state: {restore_command(args, newest.end_ms)}")
        raise ConfigurationError(
            "nothing was changed. The newest state may lack writes that the cluster has lost, and"
            " an earlier state lacks all writes since: run one of the commands above"
        )


def print_ways_around(args: Namespace, problem: UsersUnknown) -> None:
    """Prints the commands that restore what the backup has, although it lacks some users."""
    if problem.known_ms is not None:
        earlier = _command(args, problem.known_ms, " --users-only")
        print_message(f"for the users and roles before that change: {earlier}")
    if not args.users_only:
        print_message(f"for the keys without users: {_command(args, args.at, ' --all')}")


def restore_command(args: Namespace, at_ms: int) -> str:
    """Returns the typed command, but for the time `at_ms`."""
    options = "" if args.prefix is None else prefix_option(args.prefix) or " --all"
    if args.partitions:
        options += f" --partitions {format_ranges(sorted(args.partitions))}"
    for name in _SWITCHES.split():
        options += f" --{name}" * getattr(args, name.replace("-", "_"))
    return _command(args, at_ms, options)


def _command(args: Namespace, at_ms: int | None, options: str) -> str:
    if at_ms is not None:
        options = f" --at '{format_time(at_ms)}'{options}"
    return f"kvstore restore {path_argument(args.file)}{options}{connection_options(args)}"
