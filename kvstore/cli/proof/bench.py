"""`kvstore bench`: runs a workload of `kvstore.proof.bench`, and reports the results."""

from __future__ import annotations

import time
from argparse import Namespace
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from kvstore.cli.exits import ExitCode
from kvstore.cli.options import DEFAULT_TIMEOUT_S, Options, Output, write_rows
from kvstore.cli.parser import Parser, bounded, duration, integer, number
from kvstore.cli.progress import progress
from kvstore.codec.text import counted
from kvstore.console.printing import (
    print_message,
    reporting_applied_write,
    write_json,
    write_line,
    write_table,
)
from kvstore.errors import ConfigurationError
from kvstore.parsing.values import parse_size

if TYPE_CHECKING:
    from kvstore import AsyncClient
    from kvstore.proof.bench.load import LoadPlan
    from kvstore.proof.bench.outcome import LoadResult

_PROGRESS_INTERVAL_S: Final = 0.5
_DAY_S: Final = 86_400.0


def add_put(parser: Parser) -> None:
    """Put random values to random keys of a fixed set. The keys stay.

    examples:
      kvstore bench put
      kvstore bench put --callers 1024 --seconds 30 --value-bytes 1KiB --output json
      kvstore bench put --rate 2000 --plot put.svg

    Every benchmark exits with code 1 if all of its operations have failed.

    JSON: {"workload", "processes", "callers", "rate", "seconds", "operations",
    "operations_per_second", "failures", "overdue", "p50_ms", "p90_ms", "p99_ms", "p99.9_ms",
    "max_ms", "keys", "value_bytes", "batch", "seed", "warm_up_seconds", "latency_since", "kinds":
    {"read": {"calls", "p50_ms", …}, …}, "timeline": […]}, for all benchmarks. "latency_since" is
    "asked" if latencies count from the call, and "due" with --rate. "overdue" counts the operations
    that were due but never sent, and "timeline" has the operations of each second.
    """
    _add_load_options(parser, lambda workloads, _args: workloads.PUT)


def add_get(parser: Parser) -> None:
    """Get random keys of a fixed set, linearizably. The command puts the keys first. They stay.

    examples:
      kvstore bench get
      kvstore bench get --callers 1 --keys 1000
    """
    _add_load_options(parser, lambda workloads, _args: workloads.GET)


def add_mixed(parser: Parser) -> None:
    """Get and put random keys of a fixed set. The command puts the keys first. They stay.

    examples:
      kvstore bench mixed --reads 0.9
    """
    _add_reads(parser, 0.5)
    _add_load_options(parser, lambda workloads, args: workloads.mixed_workload("mixed", args.reads))


def add_batch(parser: Parser) -> None:
    """Put several keys by one call, put_many. Latencies are those of a call.

    examples:
      kvstore bench batch --batch 64 --callers 16
    """
    kind = integer(1, 10_000)
    parser.add_argument("--batch", metavar="N", type=kind, default=64, help="Keys in each call.")
    _add_load_options(parser, lambda workloads, args: workloads.batch_workload(args.batch), 16)


def add_connections(parser: Parser) -> None:
    """Put from many client processes with one caller each, as from many small programs.

    examples:
      kvstore bench connections --processes 32
    """
    _add_reads(parser, 0.0)
    _add_load_options(
        parser, lambda workloads, args: workloads.mixed_workload("connections", args.reads), 1, 32
    )


def _ycsb(letter: str, what: str) -> Callable[[Parser], None]:
    name = f"ycsb-{letter}"

    def add(parser: Parser) -> None:
        _add_load_options(parser, lambda workloads, _args: workloads.YCSB[name])

    add.__doc__ = f"""Workload {letter.upper()} of YCSB: {what}.

    The command puts the records first. They stay. A record of YCSB has 10 fields of 100 bytes; here
    that is --value-bytes 1000.

    examples:
      kvstore bench {name} --value-bytes 1000 --keys 100000 --seconds 60
    """
    return add


add_ycsb_a = _ycsb("a", "50% reads, 50% updates, of zipfian keys, like a store of sessions")
add_ycsb_b = _ycsb("b", "95% reads, 5% updates, of zipfian keys, like tags on photos")
add_ycsb_c = _ycsb("c", "only reads, of zipfian keys, like a cache of profiles")
add_ycsb_d = _ycsb("d", "95% reads, mostly of the newest keys, 5% inserts, like a news feed")
add_ycsb_e = _ycsb("e", "95% scans of 1 to 100 keys, 5% inserts, like threads of messages")
add_ycsb_f = _ycsb("f", "50% reads, 50% reads followed by an update of the same key")


# --- options


def _add_reads(parser: Parser, default: float) -> None:
    parser.option("--reads SHARE", "The share of reads.", number(0, 1), default=default)


def _add_load_options(
    parser: Parser,
    workload: Callable[[Any, Namespace], object],
    callers: int = 256,
    processes: int = 1,
) -> None:
    """Adds the options that all `bench` commands share.

    `workload` is a function that returns the command's workload, given the module `workloads` and
    the parsed arguments.
    """
    add = parser.add_argument
    text = "Concurrent operations per process."
    add("--callers", metavar="N", type=integer(1, 65_536), default=callers, help=text)
    text = "Number of client processes."
    add("--processes", metavar="N", type=integer(1, 256), default=processes, help=text)
    text = "Number of keys. They are bench/00000000 and so on, and are overwritten."
    add("--keys", metavar="N", type=integer(1, 10_000_000), default=10_000, help=text)
    text = "Size of a value, such as 1KiB."
    add("--value-bytes", metavar="SIZE", type=byte_size(0, 16 << 20), default=256, help=text)
    text = "How long to measure."
    add("--seconds", metavar="TIME", type=duration(_DAY_S), default=5.0, help=text)
    text, type_ = "How long to run the same load before that.", duration(_DAY_S, or_zero=True)
    add("--warm-up", metavar="TIME", type=type_, default=1.0, help=text)
    text = (
        "Operations that are due each second, in all. Latency then counts from when an operation"
        " was due, and so includes waiting. [default: each caller waits for its previous response]"
    )
    add("--rate", metavar="N", type=number(0.001, 10_000_000), help=text)
    add("--seed", metavar="N", type=integer(), default=0, help="Chooses keys and operations.")
    add("--plot", metavar="FILE.svg", type=Path, help="Draw the results.")
    parser.set_defaults(run=_bench, workload=workload)


# --- the load


def _bench(options: Options, args: Namespace) -> int:
    from kvstore.proof.bench import workloads  # noqa: PLC0415 - not for --help
    from kvstore.proof.bench.load import LoadPlan  # noqa: PLC0415

    if args.plot is not None and args.plot.suffix != ".svg":
        raise ConfigurationError(f"--plot is {str(args.plot)!r}; it must end in .svg")
    workload = args.workload(workloads, args)
    if workload.batch > args.keys:
        raise ConfigurationError(
            f"--batch is {workload.batch}; it must be at most the number of keys, {args.keys}"
        )
    plan = LoadPlan(
        workload,
        args.callers,
        args.keys,
        args.value_bytes,
        args.seconds,
        args.warm_up,
        args.rate,
        args.seed,
        args.processes,
    )
    outcome = options.run(lambda client: _run_load(options, client, plan))
    for kind, count in outcome.failures.items():
        print_message(f"{count} operations failed with {kind}")
    has_failed = bool(outcome.failures) and not outcome.operations
    try:
        with reporting_applied_write(is_success=not has_failed):
            _report(options.output, plan, outcome)
    finally:
        if args.plot is not None:
            _draw(args.plot, plan, outcome)
    return ExitCode.NO if has_failed else ExitCode.DONE


def _draw(file: Path, plan: LoadPlan, outcome: LoadResult) -> None:
    from kvstore.proof.bench.plot import plot  # noqa: PLC0415 - only where one is drawn

    title = (
        f"{plan.workload.name}: {outcome.operations_per_s:,.0f} operations/s,"
        f" {_describe_callers(plan)}"
    )
    note = (
        f"{plan.value_bytes}-byte values, {counted(plan.keys, 'keys')}, seed {plan.seed}; latency"
    )
    file.write_text(
        plot(title, f"{note} {_describe_latency_start(plan)}", outcome), encoding="utf-8"
    )


async def _run_load(options: Options, client: AsyncClient, plan: LoadPlan) -> LoadResult:
    import asyncio  # noqa: PLC0415 - not for --help

    from kvstore.proof.bench.load import LoadRunner, preload_keys  # noqa: PLC0415
    from kvstore.proof.bench.processes import run_processes  # noqa: PLC0415

    await client.cluster_map()  # fail early if the cluster is unreachable
    print_message("using the keys under bench/, which are overwritten, and stay afterwards")
    if plan.workload.needs_preload:
        print_message(f"putting {counted(plan.keys, 'keys')} first")
        await preload_keys(client, plan)
    total_ms = int(1000 * (plan.warm_up_s + plan.seconds))
    began_s = time.monotonic()
    with progress(total_ms, label=plan.workload.name, unit="operations") as advance:

        def on_progress(calls: int) -> None:
            passed_ms = int(1000 * (time.monotonic() - began_s))
            advance(min(total_ms, passed_ms), calls * plan.workload.batch)

        if plan.processes > 1:
            endpoints = options.find_endpoints()
            timeout_s = options.timeout_s or DEFAULT_TIMEOUT_S
            credentials = options.tls, options.login_token
            return await run_processes(endpoints, timeout_s, plan, on_progress, *credentials)
        load = LoadRunner(plan)

        async def poll_progress() -> None:
            while True:
                await asyncio.sleep(_PROGRESS_INTERVAL_S)
                on_progress(load.calls)

        polling = asyncio.create_task(poll_progress())
        try:
            return await load.run(plan.operation_sources(client))
        finally:
            polling.cancel()


# --- the report


def _describe_callers(plan: LoadPlan) -> str:
    callers = counted(plan.callers, "callers")
    return callers if plan.processes == 1 else f"{callers} in each of {plan.processes} processes"


def _describe_latency_start(plan: LoadPlan) -> str:
    return f"from when each operation was {'issued' if plan.rate_per_s is None else 'due'}"


def _report(output: Output | None, plan: LoadPlan, outcome: LoadResult) -> None:
    from kvstore.proof.bench.outcome import quantiles_ms  # noqa: PLC0415 - not for --help

    found: dict[str, Any] = {
        "workload": plan.workload.name,
        "processes": plan.processes,
        "callers": plan.callers,
        "rate": plan.rate_per_s,
        **outcome.summary(),
    }
    kinds = {
        kind.value: {"calls": each.count, **quantiles_ms(each)}
        for kind, each in outcome.by_kind.items()
    }
    if output is Output.JSON:
        found |= {
            "keys": plan.keys,
            "value_bytes": plan.value_bytes,
            "batch": plan.workload.batch,
            "seed": plan.seed,
            "warm_up_seconds": plan.warm_up_s,
            "latency_since": "asked" if plan.rate_per_s is None else "due",
        }
        write_json({**found, "kinds": kinds, "timeline": outcome.timeline()})
        return
    if output is Output.TABLE:
        found["rate"] = found["rate"] or "closed loop"
        write_table(
            list(found), [list(found.values())], f"Latency {_describe_latency_start(plan)}."
        )
    else:
        write_line(
            f"{plan.workload.name}: {outcome.operations_per_s:,.0f} ops/s with"
            f" {_describe_callers(plan)}; p50 {found['p50_ms']} ms, p99 {found['p99_ms']} ms,"
            f" p99.9 {found['p99.9_ms']} ms, max {found['max_ms']} ms"
            f" {_describe_latency_start(plan)}; {found['failures']} failures"
        )
    if len(kinds) > 1:
        rows = [(kind, *each.values()) for kind, each in kinds.items()]
        write_rows(output, "", ("kind", "calls", *quantiles_ms(outcome.latencies())), rows)
    if outcome.overdue:
        print_message(
            f"{outcome.overdue} operations were due and never sent, as all callers waited: the rate"
            " exceeds the cluster's throughput, so latencies grow with the length of the run"
        )


def byte_size(minimum: int = 0, maximum: int = 1 << 63) -> Callable[[str], int]:
    """Returns a converter of sizes such as 4096, 64KiB, 64MiB or 1GiB to bytes."""
    span = f"from {minimum} to {maximum}, such as 4096, 64KiB or 1GiB"
    return bounded(minimum, maximum, parse_size, f"a number of bytes {span}")
