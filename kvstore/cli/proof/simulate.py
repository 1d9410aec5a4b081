"""`kvstore simulate`: runs whole clusters in virtual time, with faults determined by seeds."""

from __future__ import annotations

import shlex
import signal
from argparse import Namespace
from pathlib import Path
from typing import TYPE_CHECKING, Final

from kvstore.cli.exits import ExitCode
from kvstore.cli.ignored_options import report_ignored
from kvstore.cli.options import Options, Output
from kvstore.cli.parser import Parser, integer
from kvstore.cli.progress import progress
from kvstore.console.printing import print_message, write_json, write_line
from kvstore.errors import ConfigurationError
from kvstore.server.node.platform_check import check_node_platform

if TYPE_CHECKING:
    from kvstore.proof.simulation.campaign import CampaignTotals
    from kvstore.proof.simulation.runtime.trace import SeedReport

_SEED_MAX: Final = (1 << 63) - 1
_SEEDS_MAX: Final = 10_000_000
_EVENTS_SHOWN: Final = 60


def add_simulate(parser: Parser) -> None:
    """Run clusters in simulation, with faults, and check what they promise.

    Each seed stands for one cluster of 1 to 7 real nodes with real clients. It runs in one process
    and in virtual time, while its network, disks and clocks fail. The same seed always gives the
    same run. The command stops at the first broken promise, with exit code 1, and prints how to run
    that seed again. Ctrl-C ends it early, with a report of what was done.

    profiles:
      calm        no faults               crashes     nodes die and come back
      network     lost and late messages  pauses      nodes freeze for a while
      disk        torn and failed writes  clocks      clocks jump and run at other rates
      everything  all of these            busy        all of these, under a real load
      moves       all of these, while partitions move from node to node
      elastic     all of these, while nodes join, leave and are replaced
      wide        like elastic, with 8 to 10 nodes
      mixed       all faults, while all features are used on the same twenty keys
      snapshots   the same, with snapshots and backups of the whole cluster all the time
      overload    like mixed, while the nodes get more calls than they can serve
      thin-links  like mixed, beside large values; keys must be served while a fault lasts
      upgrade     like mixed, while the nodes are upgraded
      progress    no faults; a crowd keeps a key busy, and other calls must get a turn
      clones      crashes and pauses, while a clone of all volumes calls the cluster
      recovery    a majority is lost; kvstore recover is killed at any step and repeated

    examples:
      kvstore simulate --seeds 300 --jobs 2
      kvstore simulate --profile network --from 1000 --seeds 50
      kvstore simulate --profile mixed --seeds 1000 --jobs 2
      kvstore simulate --seed 17 --trace events.jsonl

    Further profiles are slow-reads (mixed, on slow disks), transfers (moves, with interrupted Raft
    snapshots) and users (everything, while permissions change). docs/internals/testing.md describes
    the simulator. Each line of --trace is {"time_s", "event", "fields"}.

    The profile coordination runs elections and registrations under all faults.

    JSON: {"profile", "seeds", "seconds", "seeds_per_hour", "times_real_time", "events",
    "operations", "faults", "meetings", "undecided", "hashes", "failures": [{"seed", "invariant",
    "detail", "hash"}]}. "meetings" counts how often each pair of features was used concurrently on
    one key. "undecided" counts the keys whose history could not be checked completely, for example
    because a partition had no majority at the end.
    """
    add = parser.add_argument
    add("--seed", metavar="N", type=integer(0, _SEED_MAX), help="Run only this seed.")
    add("--seeds", metavar="N", type=integer(1, _SEEDS_MAX), default=100, help="How many seeds.")
    add("--from", metavar="N", type=integer(0, _SEED_MAX), default=0, help="The first seed.")
    add("--jobs", metavar="N", type=integer(1, 1024), default=1, help="How many processes to use.")
    add("--profile", metavar="NAME", default="everything", help="Which faults, see above.")
    add("--trace", metavar="FILE", type=Path, help="Write all events of --seed as JSON lines.")
    parser.extra_argument_hint = "--seed {}"
    parser.set_defaults(run=_simulate)


def _simulate(options: Options, args: Namespace) -> int:
    check_node_platform()
    from kvstore.proof.simulation import campaign  # noqa: PLC0415 - not for --help
    from kvstore.proof.simulation.faults import profile_named  # noqa: PLC0415

    profile_named(args.profile)
    if args.seed is not None:
        report_ignored(args, ["--seeds", "--from", "--jobs"], "--seed runs only one seed")
    first, count = (getattr(args, "from"), args.seeds) if args.seed is None else (args.seed, 1)
    tasks = [campaign.Task(seed, args.profile) for seed in range(first, first + count)]
    totals, interrupted = campaign.CampaignTotals(), False
    if args.trace is not None:
        if args.seed is None:
            raise ConfigurationError("--trace is for one seed: name it with --seed")
        totals.add(campaign.run_traced(tasks[0], args.trace))
    else:
        # Treat SIGTERM like Ctrl-C: stop early, but still report.
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        try:
            with progress(count, label="simulating", unit="seeds") as advance:
                campaign.run_campaign(
                    tasks, args.jobs, totals, lambda: advance(totals.seeds, totals.seeds)
                )
        except KeyboardInterrupt:
            interrupted = True
    _report(options, totals, args.profile, count)
    if totals.failures:
        return ExitCode.NO
    return ExitCode.INTERRUPTED if interrupted else ExitCode.DONE


def _report(options: Options, totals: CampaignTotals, profile: str, seeds_requested: int) -> None:
    for report in totals.failures:
        _print_failure(report)
    if options.output is Output.JSON:
        write_json(
            {
                "profile": profile,
                "seeds": totals.seeds,
                "seconds": round(totals.elapsed_s, 3),
                "seeds_per_hour": round(totals.seeds_per_hour),
                "times_real_time": round(totals.speedup, 1),
                "events": totals.events,
                "operations": totals.operations,
                "faults": totals.faults,
                "meetings": totals.meetings,
                "undecided": totals.undecided,
                "hashes": totals.hashes,
                "failures": [_failure_record(report) for report in totals.failures],
            }
        )
        return
    write_line(
        f"{totals.seeds} of {seeds_requested} seeds of profile {profile} in {totals.elapsed_s:.1f}"
        f" s: {totals.seeds_per_hour:,.0f} seeds an hour, {totals.speedup:.0f} times real time"
    )
    write_line(f"operations checked: {_format_counts(totals.operations)}")
    write_line(f"faults injected: {_format_counts(totals.faults)}")
    if totals.meetings:
        from kvstore.proof.judge.mixed.feature_pairs import FEATURE_PAIRS  # noqa: PLC0415 - not for --help

        write_line(
            f"pairs of features that met on a key: {len(totals.meetings)} of {len(FEATURE_PAIRS)}"
        )
    if totals.undecided:
        write_line(f"keys whose history could not be judged to its end: {totals.undecided}")
    if len(totals.hashes) == 1:
        write_line(f"trace hash: {totals.hashes[0]}")


def _format_counts(counts: dict[str, int]) -> str:
    parts = [f"{count} {name}" for name, count in sorted(counts.items())]
    return f"{sum(counts.values())} ({', '.join(parts)})" if parts else "none"


def _failure_record(report: SeedReport) -> dict[str, object]:
    failure = report.failure
    return {
        "seed": report.seed,
        "invariant": failure and failure.invariant,
        "detail": failure and failure.detail,
        "hash": report.hash,
    }


def _print_failure(report: SeedReport) -> None:
    """Prints the violated guarantee, the last events, and the command that reproduces the run."""
    failure = report.failure
    if failure is None:
        return
    print_message(f"seed {report.seed}: {report.shape}")
    print_message(f"the last of {report.events} events:")
    for event in failure.notable_events(_EVENTS_SHOWN):
        print_message(f"  {event}")
    print_message(f"seed {report.seed} breaks: {failure.invariant}")
    print_message(failure.detail)
    if failure.cause:
        print_message(failure.cause.rstrip())
    command = ["kvstore", "simulate", "--profile", report.profile, "--seed", str(report.seed)]
    print_message(f"to see it again: {shlex.join(command)} --trace events.jsonl")
