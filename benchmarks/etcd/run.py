"""Compares kvstore with etcd and Valkey on this machine, with three nodes each.

Each case starts all stores with empty data, and loads them in turn. A pair is one run of each
store; the order changes from pair to pair. Valkey takes part if `valkey-server` is on the PATH. It
syncs every write and waits for one replica's sync, but its reads are not linearizable.
"""

from __future__ import annotations

import argparse
import shutil
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from benchmarks.etcd.build import build, etcd_version, missing_packages
from benchmarks.etcd.cases import CASES, CONNECTIONS, Case, RunSize, go_command, start_clients
from benchmarks.etcd.cluster import EtcdCluster
from benchmarks.etcd.floor import floor_us
from benchmarks.redis.servers import valkey
from benchmarks.support.clients import ClientProcess, measure
from benchmarks.support.local import pids, put_keys, spread_leaders
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import Pairs, markdown_table, median_or_zero, write_report
from kvstore import LocalCluster

Runs = dict[str, list[dict[str, Any]]]
"""The summaries of a case's runs, by store."""

_STORES: Final = ("kvstore", "etcd", "valkey")
_TABLES: Final = (
    ("Operations per second", "operations_per_second", 1, ",.0f"),
    ("Median latency in ms", "p50_ms", 1, ".2f"),
    ("99th percentile in ms", "p99_ms", 1, ".1f"),
    ("CPU time of the servers per operation, in µs", "server_cpu_s_per_1000", 1000, ",.0f"),
    ("CPU time of the clients per operation, in µs", "client_cpu_s_per_1000", 1000, ",.0f"),
)
"""The title of each table, its field of a run's summary, a factor and a format."""


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    args = parser().parse_args(arguments)
    cases = chosen(args.only)
    missing = missing_packages()
    if missing:
        raise SystemExit(
            f"missing Debian packages: {' '.join(missing)} (apt-get install {' '.join(missing)})"
        )
    has_valkey = shutil.which("valkey-server") is not None and not args.no_valkey
    stores = _STORES if has_valkey else _STORES[:-1]
    size = RunSize(args.seconds, args.warm_up, args.keys, args.value_bytes)
    program = build()
    with tempfile.TemporaryDirectory(prefix="kvstore-bench-", dir=args.dir) as scratch:
        about = machine_info(Path(scratch)) | {
            "etcd": etcd_version(),
            "pairs": args.pairs,
            "seconds": size.seconds,
            "warm_up_seconds": size.warm_up_s,
            "keys": size.keys,
            "value_bytes": size.value_bytes,
            "nodes": "3 each, defaults; kvstore: 16 partitions, leaders spread",
            "connections": f"at most {CONNECTIONS} for each Go process; Valkey: 1 for each caller",
        }
        found = {
            case: compare(case, size, program, Path(scratch), pairs=args.pairs, stores=stores)
            for case in cases
        }
        floor = floor_us(Path(scratch), size.keys, size.value_bytes)
        about |= {f"bare {what}": f"{took_us:.1f} µs" for what, took_us in floor.items()}
    write_report(args.name, "kvstore, etcd and Valkey", about, page(found))


def parser() -> argparse.ArgumentParser:
    """Returns the parser of the options."""
    made = parser_for("etcd", __doc__)
    made.add_argument("--pairs", type=int, default=5, help="alternating runs per store (5)")
    made.add_argument("--seconds", type=float, default=10.0, help="duration of a run (10)")
    made.add_argument("--warm-up", type=float, default=2.0, help="seconds before each run (2)")
    made.add_argument("--only", default="", help=", ".join(case.name for case in CASES))
    made.add_argument("--no-valkey", action="store_true", help="compare with etcd only")
    made.add_argument("--keys", type=int, default=10_000)
    made.add_argument("--value-bytes", type=int, default=256)
    made.add_argument("--dir", type=Path, help="directory for temporary data")
    return made


def chosen(only: str) -> list[Case]:
    """Returns the cases that `only` names, or all if it is empty. Raises SystemExit."""
    names = [name for name in only.split(",") if name]
    known = [case.name for case in CASES]
    for name in names:
        if name not in known:
            raise SystemExit(f"there is no case {name}; there are {', '.join(known)}")
    return [case for case in CASES if not names or case.name in names]


def compare(
    case: Case, size: RunSize, program: Path, scratch: Path, *, pairs: int, stores: Sequence[str]
) -> Runs:
    """Starts those of `stores` that can run `case`, and loads them in turn."""
    folder = scratch / case.name
    with ExitStack() as running:
        ours = running.enter_context(LocalCluster(nodes=3, data_dir=folder / "kvstore"))
        etcd = running.enter_context(EtcdCluster(folder / "etcd"))
        servers = {"kvstore": (ours.endpoints, pids(ours)), "etcd": (etcd.endpoints, etcd.pids)}
        if "valkey" in stores and "valkey" in case.stores:
            servers["valkey"] = running.enter_context(valkey(folder / "valkey"))
        spread_leaders(ours)
        if case.workload.needs_preload:
            for store, (endpoints, _) in servers.items():
                _put_keys(store, endpoints, size, program)
            # The preload enlarges a buffer that etcd 3.4 copies for every read, and never shrinks.
            etcd.restart()
            servers["etcd"] = etcd.endpoints, etcd.pids
        runs: Runs = {store: [] for store in servers}
        for pair in range(pairs):
            for store in reversed(servers) if pair % 2 else servers:
                endpoints, busy = servers[store]
                clients = start_clients(store, case, size, program, endpoints=endpoints, seed=pair)
                runs[store].append(measure(clients, size.warm_up_s, size.seconds, busy).summary())
                _print_run(f"{case.name} {pair + 1} {store}", runs[store][-1])
    return runs


def _put_keys(store: str, endpoints: str, size: RunSize, program: Path) -> None:
    if store == "kvstore":
        put_keys(endpoints, size.keys, size.value_bytes)
        return
    options = ("-store", store, "-load", "-callers", "64", "-connections", "64")
    loader = ClientProcess(go_command(program, endpoints, size, options))
    loader.wait_ready()
    loader.kill()


def _print_run(name: str, run: Mapping[str, Any]) -> None:
    print(
        f"{name}: {run['operations_per_second']} operations/s,"
        f" p50 {run['p50_ms']} ms, p99 {run['p99_ms']} ms,"
        f" servers {run['server_cpu_s_per_1000'] * 1000:.0f} µs, {run['failures']} failures",
        flush=True,
    )


def page(found: Mapping[Case, Runs]) -> str:
    """Returns the tables of the result file."""
    every_run = [run for runs in found.values() for each in runs.values() for run in each]
    failures = sum(run["failures"] for run in every_run)
    parts = [
        "Medians of the runs. A ratio is the median of the pairs' ratios, with their range."
        f" Failed operations: {failures}.\n"
    ]
    columns = ("", "kvstore", "etcd", "Valkey", "relative to etcd", "relative to Valkey")
    for title, field, factor, style in _TABLES:
        rows = [(case.what, *_cells(runs, field, factor, style)) for case, runs in found.items()]
        parts += [f"## {title}\n", markdown_table(columns, rows)]
    return "\n".join(parts)


def _cells(runs: Runs, field: str, factor: int, style: str) -> list[str]:
    cells = [
        format(factor * median_or_zero([run[field] for run in runs[store]]), style)
        if store in runs
        else ""
        for store in _STORES
    ]
    for peer in _STORES[1:]:
        ratios = Pairs(runs["kvstore"], runs[peer]).ratios(field) if peer in runs else []
        cells.append(
            f"{median_or_zero(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
            if ratios
            else ""
        )
    return cells
