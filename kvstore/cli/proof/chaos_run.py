"""Runs `kvstore chaos`, from the parsed arguments to the exit code."""

from __future__ import annotations

import asyncio
import os
import shlex
import signal
import time
from argparse import Namespace
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, contextmanager, suppress
from importlib.metadata import version
from pathlib import Path
from typing import Any, Final

import uvloop

from kvstore.cli.exits import ExitCode
from kvstore.cli.options import Options, Output, as_record
from kvstore.cli.printing import print_message, write_json, write_line
from kvstore.cli.proof.verify import JUDGE_S_MAX, exit_code_of_verdict, judge_run, print_judgement
from kvstore.errors import ConfigurationError
from kvstore.proof.chaos import NetworkKind
from kvstore.proof.chaos.compose_target import ComposeTarget
from kvstore.proof.chaos.faults import parse_fault_kinds, select_fault_kinds
from kvstore.proof.chaos.faults.fault import Fault
from kvstore.proof.chaos.local_target import LocalTarget
from kvstore.proof.chaos.rounds import ChaosSummary, quantile
from kvstore.proof.chaos.run import ChaosPlan, ChaosRun, create_run_folder
from kvstore.proof.chaos.running_target import RunningTarget
from kvstore.proof.chaos.target import ChaosTarget
from kvstore.proof.judge.judgement import Judgement
from kvstore.proof.report.report import REPORT_NAME
from kvstore.proof.workloads import WORKLOADS, workloads_named
from kvstore.proof.workloads.service import BOUND_S, SETTLE_S

_POLL_S: Final = 0.25
_LINE_EVERY_S: Final = 5.0
_ERRORS_SHOWN: Final = 6


def run_chaos(args: Namespace, options: Options) -> int:
    """Runs a chaos test, checks its history, writes the report, and returns the exit code.

    Raises ConfigurationError or OSError.
    """
    names = tuple(WORKLOADS) if args.workload is None else workloads_named(args.workload)
    chosen = None if args.faults is None else parse_fault_kinds(args.faults)
    target = choose_target(args, options)
    kinds = select_fault_kinds(target, chosen)
    folder = _report_folder(args)
    print_message(f"seed {args.seed}; the report will be in {folder}")
    plan = ChaosPlan(
        command=tuple(reproduce_command(args, names, kinds)),
        version=version("kvstore"),
        seed=args.seed,
        workloads=names,
        kinds=kinds,
        clients=args.clients,
        rate=args.rate,
        duration_s=args.duration,
        prefix=_prefix(target, args.seed),
        folder=folder,
        has_users=args.secure,
        has_redis=args.redis,
        fault_duration_s=args.fault_duration,
    )
    summary = _run(plan, target)
    summary.election_timeout_ms = target.election_timeout_ms
    judgement, _ = judge_run(folder, JUDGE_S_MAX, None)
    _print_summary(plan, summary, judgement, options.output)
    code = exit_code_of_verdict(judgement)
    if code is ExitCode.NO:
        return code
    if summary.interrupted:
        return ExitCode.INTERRUPTED
    return code if summary.trouble is None else ExitCode.UNAVAILABLE


def choose_target(args: Namespace, options: Options) -> ChaosTarget:
    """Returns the cluster to test. Raises ConfigurationError if the options conflict."""
    if args.endpoints is not None and args.compose is not None:
        raise ConfigurationError("--compose starts a cluster and --endpoints names one: give one")
    if args.endpoints is None and (args.data_dir is not None or args.i_own_this_cluster):
        name = "--i-own-this-cluster" if args.data_dir is None else "--data-dir"
        raise ConfigurationError(f"{name} is for a running cluster: name it by --endpoints")
    network = NetworkKind(args.network)
    if args.round_trip is not None and (args.zones == 1 or network is NetworkKind.PROXY):
        raise ConfigurationError("--round-trip needs --network namespaces, and --zones 2 or more")
    if args.endpoints is None and args.compose is None:
        return LocalTarget(
            nodes=args.nodes,
            partitions=args.partitions,
            network=network,
            secure=args.secure,
            zones=args.zones,
            round_trip_s=args.round_trip or 0.0,
            notify=print_message,
        )
    for name, is_given in (
        ("secure", args.secure),
        ("redis", args.redis),
        ("zones", args.zones > 1),
    ):
        if is_given:
            raise ConfigurationError(
                f"--{name} is for a cluster that this command starts itself: leave --endpoints and"
                " --compose out"
            )
    if network is not NetworkKind.PROXY:
        raise ConfigurationError(
            f"--network {network.value} is for a cluster of processes that this command starts"
            " itself: leave --endpoints and --compose out"
        )
    if args.compose is not None:
        return ComposeTarget(args.compose, args.seed)
    return RunningTarget(
        args.endpoints,
        owned=args.i_own_this_cluster,
        data_dir=args.data_dir,
        tls=options.tls,
        token=options.login_token,
    )


def reproduce_command(
    args: Namespace, workloads: Sequence[str], kinds: Sequence[type[Fault]]
) -> list[str]:
    """Returns the command line that repeats a chaos run, without its --report folder.

    It lists the fault `kinds` explicitly, since the possible faults depend on the machine.
    """
    words = ["kvstore", "chaos", "--faults", ",".join(kind.name for kind in kinds) or "none"]
    words += ["--workload", ",".join(workloads)]
    names = ["seed", "duration", "fault_duration", "clients", "rate"]
    if args.endpoints is not None:
        names += ["endpoints", "data_dir"]
        words += ["--i-own-this-cluster"] if args.i_own_this_cluster else []
    elif args.compose is not None:
        names += ["compose"]
    else:
        names += ["nodes", "partitions", "network"]
        names += ["zones", "round_trip"] if args.zones > 1 else []
        words += [f"--{name}" for name in ("secure", "redis") if getattr(args, name)]
    for name in names:
        value = getattr(args, name)
        if value is not None:
            shown = f"{value:g}" if isinstance(value, float) else str(value)
            words += [f"--{name.replace('_', '-')}", shown]
    return words


def _run(plan: ChaosPlan, target: ChaosTarget) -> ChaosSummary:
    async def watched() -> ChaosSummary:
        run = ChaosRun(plan, target)
        with _stop_on_signals(run):
            async with reporting_progress(run):
                return await run.run()

    with asyncio.Runner(loop_factory=uvloop.new_event_loop) as runner:
        return runner.run(watched())


@contextmanager
def _stop_on_signals(run: ChaosRun) -> Iterator[None]:
    """Makes the first Ctrl-C, SIGTERM or SIGHUP end the run early, and the second exit at once."""
    loop = asyncio.get_running_loop()

    def on_signal() -> None:
        if not run.is_stopping:
            run.stop()
            print_message("ending early: what is broken is healed, then the report is written")
            return
        run.target.close_now()
        print_message("ended at once; nothing was judged")
        os._exit(ExitCode.INTERRUPTED)

    numbers = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
    for number in numbers:
        loop.add_signal_handler(number, on_signal)
    try:
        yield
    finally:
        for number in numbers:
            loop.remove_signal_handler(number)


def _report_folder(args: Namespace) -> Path:
    """Returns a new or empty folder for the report."""
    folder: Path | None = args.report
    if folder is None:
        return create_run_folder(Path.cwd(), args.seed)
    folder.mkdir(parents=True, exist_ok=True)
    if any(folder.iterdir()):
        raise ConfigurationError(f"{folder} is not empty: name another folder by --report")
    return folder


def _prefix(target: ChaosTarget, seed: int) -> bytes:
    """Returns the prefix of the run's keys. Only a shared cluster needs a prefix."""
    return b"chaos/%d-%s/" % (seed, os.urandom(4).hex().encode()) if target.is_shared else b""


# --- output


@asynccontextmanager
async def reporting_progress(run: ChaosRun) -> AsyncIterator[None]:
    """Reports the progress of `run` on standard error while the block runs."""
    task = asyncio.create_task(_print_progress(run))
    try:
        yield
    finally:
        task.cancel()
        # A terminal that has gone away is no reason to lose the run.
        with suppress(asyncio.CancelledError, OSError):
            await task


async def _print_progress(run: ChaosRun) -> None:
    """Prints a line for each phase and fault, and every few seconds in between."""
    printed, at_s = "", 0.0
    while True:
        await asyncio.sleep(_POLL_S)
        activity = (
            run.rounds.current_fault
            if run.rounds is not None and run.rounds.current_fault
            else run.phase
        )
        if activity != printed or time.monotonic() >= at_s + _LINE_EVERY_S:
            printed, at_s = activity, time.monotonic()
            errors = run.recorder.errors
            kinds = ", ".join(f"{n} {kind}" for kind, n in errors.most_common(_ERRORS_SHOWN))
            print_message(
                f"{activity}; {run.recorder.operations} operations, {errors.total()} errors"
                f"{kinds and f' ({kinds})'}, {run.left_s:.0f} s left"
            )


def _print_summary(
    plan: ChaosPlan, summary: ChaosSummary, judgement: Judgement, output: Output | None
) -> None:
    """Prints the results of the run."""
    if output is Output.JSON:
        write_json(_summary_record(plan, summary, judgement))
        return
    print_judgement(judgement, output)
    write_line(
        f"operations: {summary.operations} ({summary.done} done, {summary.refused} refused,"
        f" {summary.unknown} with unknown outcome)"
    )
    for name, counts in (("reads", summary.reads), ("faults", summary.faults)):
        kinds = ", ".join(f"{count} {kind}" for kind, count in counts.most_common())
        write_line(f"{name}: {counts.total()}" + (f" ({kinds})" if kinds else ""))
    if summary.service_requests:
        write_line(
            f"service from {SETTLE_S:.0f} s into a fault: {summary.service_failures} of"
            f" {summary.service_requests} requests failed or took over {BOUND_S:.0f} s; the slowest"
            f" took {summary.service_slowest_ms:.0f} ms"
        )
    if summary.permissions_checked:
        write_line(f"permissions checked: {summary.permissions_checked} times")
    if summary.needless_elections:
        write_line(f"elections while no fault was on: {summary.needless_elections}")
    timeout_ms = summary.election_timeout_ms
    for when, found in (("began", summary.since_begin_ms), ("was healed", summary.since_end_ms)):
        if found:
            p50, p99 = (quantile(found, q) or 0.0 for q in (0.5, 0.99))
            write_line(
                f"all partitions took writes again after a fault {when}: p50"
                f" {p50 / timeout_ms:.2f}, p99 {p99 / timeout_ms:.2f} election timeouts of"
                f" {timeout_ms} ms ({len(found)} times)"
            )
    if summary.trouble is not None:
        write_line(f"trouble: {summary.trouble}")
    write_line(f"verdict: {judgement.verdict.value}")
    write_line(f"report: {plan.folder / REPORT_NAME}")
    write_line(f"to repeat it: {shlex.join(plan.command)}")


def _summary_record(
    plan: ChaosPlan, summary: ChaosSummary, judgement: Judgement
) -> dict[str, object]:
    figures: dict[str, Any] = {
        "seed": plan.seed,
        "verdict": judgement.verdict.value,
        "violations": judgement.violations,
        **as_record(summary),
        "report": str(plan.folder),
        "command": plan.command,
    }
    for name in ("begin", "end"):
        found = figures.pop(f"since_{name}_ms")
        figures[f"recovered_since_{name}"] = len(found)
        figures[f"recovery_since_{name}_ms_p50"] = quantile(found, 0.5)
        figures[f"recovery_since_{name}_ms_p99"] = quantile(found, 0.99)
    return figures
