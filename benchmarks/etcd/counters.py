"""Debits of one counter that must not fall below 0, by processes with one Python client each.

Compares `increment` with `min`, `update`, and a compare-and-swap loop on etcd. Both clusters have
three nodes, and the three ways take turns in each round.
"""

import shutil
import sys
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.etcd.build import etcd_version
from benchmarks.etcd.cases import ETCD_FROM_PYTHON, BlockingClients, Case, ClientKind, RunSize
from benchmarks.etcd.cluster import EtcdCluster
from benchmarks.support.clients import measure_and_keep
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore import LocalCluster

_BOUNDED: Final = "`increment` with `min`"
_WAYS: Final = {
    _BOUNDED: ("kvstore", "debit"),
    "`update`": ("kvstore", "debit-update"),
    "compare-and-swap on etcd": (ETCD_FROM_PYTHON, "debit"),
}
"""The store and the call of each way to debit."""
_WARM_UP_S: Final = 0.5


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark."""
    parser = parser_for("counters", __doc__)
    parser.add_argument("--rounds", type=int, default=5, help="runs of each way (5)")
    parser.add_argument("--seconds", type=float, default=3.0, help="duration of a run (3)")
    parser.add_argument("--processes", type=int, default=8, help="client processes (8)")
    args = parser.parse_args(arguments)
    if min(args.rounds, args.seconds, args.processes) <= 0:
        parser.error("--rounds, --seconds and --processes must be positive")
    if not (shutil.which("etcd") and find_spec("pyetcd")):
        raise SystemExit("put etcd on the PATH, and run `pip install etcd-sdk-python`")
    with tempfile.TemporaryDirectory(prefix="kvstore-bench-") as scratch:
        about = machine_info(Path(scratch)) | {
            "etcd": etcd_version(),
            "rounds": args.rounds,
            "seconds": args.seconds,
            "processes": args.processes,
        }
        rates = _measure(Path(scratch), args.rounds, args.seconds, args.processes)
    write_report(args.name, "Debits of one counter", about, _table(rates))


def _measure(folder: Path, rounds: int, seconds: float, processes: int) -> dict[str, list[float]]:
    """Returns the debits per second of each way, in each round."""
    size = RunSize(seconds, _WARM_UP_S, keys=1, value_bytes=0)
    rates: dict[str, list[float]] = {way: [] for way in _WAYS}
    with ExitStack() as running:
        endpoints = {
            "kvstore": running.enter_context(LocalCluster(data_dir=folder / "kvstore")).endpoints,
            ETCD_FROM_PYTHON: running.enter_context(EtcdCluster(folder / "etcd")).endpoints,
        }
        clients = {
            store: running.enter_context(closing(BlockingClients(each, sys.executable, store)))
            for store, each in endpoints.items()
        }
        for seed in range(rounds):
            for way, (store, call) in _WAYS.items():
                case = Case(call, way, call, 1, ClientKind.CLIENT, processes)
                callers = clients[store].assign(case, size, seed)
                outcome = measure_and_keep(callers, _WARM_UP_S, seconds, ()).outcome
                rates[way].append(outcome.operations / seconds)
    return rates


def _table(rates: Mapping[str, Sequence[float]]) -> str:
    rows = []
    for way, own in rates.items():
        ratios = [one / two for one, two in zip(rates[_BOUNDED], own, strict=True) if two] or [0]
        spread = f"{median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f})"
        rows.append((way, f"{median(own):,.0f}", spread))
    return markdown_table(("way", "debits per second", f"{_BOUNDED} ÷ this"), rows)
