"""Measures the longest call during each planned operation, a kill and a pause, beside etcd.

Three nodes with default settings hold 20,000 keys. Four programs put and get random keys at the
same time: an AsyncClient with eight tasks that pause for 20 ms, and a Client and a caller of each
gateway that pause for 10 ms. etcd has eight callers in Go, and each operation hits its leader. One
store runs at a time. It takes about a quarter of an hour.
"""

import argparse
import json
import sys
import tempfile
import time
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import asdict
from pathlib import Path
from statistics import median
from typing import Final

from benchmarks.etcd.build import build, require_packages, require_recent_etcd
from benchmarks.etcd.cluster import EtcdCluster
from benchmarks.stalls import load
from benchmarks.stalls.load import Load
from benchmarks.stalls.operations import ETCD_OPERATIONS, NEED_LOGINS, OPERATIONS, Steps, kvstore
from benchmarks.support.clients import ClientProcess
from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore import Client, LocalCluster

_REPORT_TIMEOUT_S: Final = 60.0
_ETCD_SETTLES_S: Final = 3.0

Figures = defaultdict[str, defaultdict[str, list[float]]]
"""By step and caller, the longest call of each round in seconds."""


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("stalls", __doc__)
    add = parser.add_argument
    add("--only", nargs="+", choices=OPERATIONS, default=list(OPERATIONS), help="operations (all)")
    add("--rounds", type=int, default=5, help="repetitions of each operation (5)")
    add("--watch", type=float, default=2.5, help="seconds that count after each step (2.5)")
    add("--no-etcd", action="store_true", help="measure only kvstore")
    args = parser.parse_args(arguments)
    about = machine_info() | {"rounds": args.rounds}
    if not args.no_etcd:
        about["etcd"] = require_recent_etcd()
        require_packages()
    figures: Figures = defaultdict(lambda: defaultdict(list))
    for is_secure in (False, True):
        if names := [name for name in args.only if (name in NEED_LOGINS) == is_secure]:
            _measure_kvstore(names, args, figures, is_secure=is_secure)
    if not args.no_etcd and (names := [name for name in args.only if name in ETCD_OPERATIONS]):
        _measure_etcd(names, args, figures)
    write_report(args.name, "The longest call during each operation", about, table(figures))


def _measure_kvstore(
    names: Sequence[str], args: argparse.Namespace, figures: Figures, *, is_secure: bool
) -> None:
    with LocalCluster(3, secure=is_secure) as cluster:
        ca, token = "", None
        if cluster.tls is not None:
            kvstore(cluster, "user", "add", "app")
            kvstore(cluster, "user", "grant", "app", "admin")
            ca, token = str(cluster.tls.ca), str(kvstore(cluster, "user", "token", "app")).strip()
        with Client(cluster.endpoints, tls=cluster.tls, timeout_s=60) as kv:
            kv.put_many(load.initial_keys())
        gateways = {"Redis": cluster.start_redis(), "HTTP": cluster.start_http()}
        loads = [
            Load(name, gateways.get(name, cluster.endpoints), ca, token) for name in load.CALLERS
        ]
        with _running((sys.executable, "-P", load.__file__), loads) as callers:
            for name in names:
                for number in range(args.rounds):
                    kvstore(cluster, "status", "--wait", "--timeout=120")
                    steps = OPERATIONS[name](cluster, cluster.node_ids[number % 3])
                    _measure(steps, callers, args.watch, figures)


def _measure_etcd(names: Sequence[str], args: argparse.Namespace, figures: Figures) -> None:
    program = build(Path(__file__).parent)
    with (
        tempfile.TemporaryDirectory(prefix="kvstore-bench-") as folder,
        EtcdCluster(Path(folder)) as cluster,
        _running((str(program),), [Load("etcd", cluster.endpoints)]) as callers,
    ):
        for name in names:
            for _ in range(args.rounds):
                time.sleep(_ETCD_SETTLES_S)
                steps = ETCD_OPERATIONS[name](cluster, cluster.leader())
                _measure(steps, callers, args.watch, figures)


@contextmanager
def _running(line: Sequence[str], loads: Sequence[Load]) -> Iterator[dict[str, ClientProcess]]:
    with ExitStack() as running:
        callers = {}
        for each in loads:
            callers[each.caller] = ClientProcess(line, json.dumps(asdict(each)))
            running.callback(callers[each.caller].kill)
        for caller in callers.values():
            caller.wait_ready()
        yield callers


def _measure(
    steps: Steps, callers: Mapping[str, ClientProcess], watch_s: float, figures: Figures
) -> None:
    """Runs one round of an operation. A step counts from its start until `watch_s` after its end,
    because leaders return to a node only after a while."""
    _take_longest_s(callers)
    with closing(steps):
        for step in steps:
            time.sleep(watch_s)
            longest_s = _take_longest_s(callers)
            for caller, took_s in longest_s.items():
                figures[step][caller].append(took_s)
            shown = ", ".join(f"{name} {1000 * each:.0f} ms" for name, each in longest_s.items())
            print(f"{step}: {shown}", flush=True)


def _take_longest_s(callers: Mapping[str, ClientProcess]) -> dict[str, float]:
    longest_s = {}
    for name, caller in callers.items():
        caller.send("report")
        report = caller.receive(_REPORT_TIMEOUT_S)
        CONDITIONS.failed += report["failed"]
        longest_s[name] = report["longest_s"]
    return longest_s


def table(figures: Mapping[str, Mapping[str, Sequence[float]]]) -> str:
    """Returns the median and the range of the rounds, in milliseconds."""
    callers = list(dict.fromkeys(name for by_caller in figures.values() for name in by_caller))

    def cell(rounds_s: Sequence[float] | None) -> str:
        if not rounds_s:
            return ""
        middle, least, most = (f"{1000 * of(rounds_s):,.0f}" for of in (median, min, max))
        return f"{middle} ({least} to {most})"

    rows = [(step, *map(cell, map(each.get, callers))) for step, each in figures.items()]
    return markdown_table(("longest call in ms", *callers), rows)
