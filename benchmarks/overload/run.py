"""Offers kvstore and etcd from half to five times their capacity, and counts the successful calls.

Each store and call gets a new cluster of three nodes, which have `--share` of a core each. That
needs root, and the cpu controller of cgroup v1 or v2. The capacity is the rate of 12 callers that
each await their call. Then calls arrive at random times, whether or not earlier ones have ended:
at 0.5, 1, 2, 3 and 5 times the capacity for three timeouts each, and at 0.6 for four timeouts.

Saves a chart beside the result, as NAME.svg. Exits with code 1 if the load began a call over a
second late, or if a call failed while the capacity was measured. A full run takes 11 minutes.

example:
  python -m benchmarks overload --only transfer --stores kvstore --clients 200
"""

import argparse
import os
from collections.abc import Sequence
from contextlib import nullcontext
from dataclasses import replace
from random import Random
from typing import Final

from benchmarks.etcd.build import require_packages, require_recent_etcd
from benchmarks.overload.results import Curve, chart, page
from benchmarks.overload.schedule import Schedule
from benchmarks.scale_out.callers import KEYS, VALUE_BYTES, Run
from benchmarks.scale_out.clusters import PERIOD_MS, etcd_cluster, kvstore_cluster, limited
from benchmarks.support import report
from benchmarks.support.cgroups import cpu_quota
from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.procfs import peak_bytes
from kvstore.system.machine import installed_build

_CALLS: Final = ("put", "list-10", "transfer")
_STORES: Final = ("kvstore", "etcd")
_NODES: Final = 3
_PARTITIONS: Final = 16
_CAPACITY_CALLERS: Final = 12
_CAPACITY_S: Final = 6.0
_WARM_UP_S: Final = 2.0


def main(arguments: Sequence[str]) -> int:
    """Runs the benchmark, and returns its exit code."""
    args = parse(arguments)
    stores = args.stores.split(",")
    with cpu_quota(os.getpid(), PERIOD_MS):
        pass  # exits with advice before anything has started
    about = machine_info() | {"keys": KEYS, "value_bytes": VALUE_BYTES, "period_ms": PERIOD_MS}
    about |= {"share": args.share, "clients": args.clients, "timeout_s": args.timeout}
    if "etcd" in stores:
        about["etcd"] = require_recent_etcd()
        require_packages()
    curves = [measure(store, call, args) for call in args.only.split(",") for store in stores]
    return save(args.name, about, curves)


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    """Returns the options. Raises SystemExit."""
    parser = parser_for("overload", __doc__)
    parser.add_argument("--only", default=",".join(_CALLS), help="calls (%(default)s)")
    parser.add_argument("--stores", default=",".join(_STORES), help="stores (%(default)s)")
    parser.add_argument("--clients", type=int, default=32, help="that share the calls (32)")
    parser.add_argument("--share", type=float, default=0.12, help="of a core, per node (0.12)")
    parser.add_argument("--timeout", type=float, default=5.0, help="of a call, in seconds (5)")
    args = parser.parse_args(arguments)
    for kind, chosen, names in (("call", args.only, _CALLS), ("store", args.stores, _STORES)):
        if unknown := set(chosen.split(",")) - set(names):
            parser.error(f"there is no {kind} {min(unknown)!r}; there are {', '.join(names)}")
    if min(args.clients, args.timeout) <= 0:
        parser.error("--clients and --timeout must be positive")
    if not 1 / PERIOD_MS <= args.share <= 1:
        parser.error(f"--share must be between {1 / PERIOD_MS} and 1")
    if args.name == "overload" and set(args.stores.split(",")) != set(_STORES):
        args.name = "overload-partial"
    return args


def measure(store: str, call: str, args: argparse.Namespace) -> Curve:
    """Starts a cluster, measures its capacity for `call`, and offers it multiples of that."""
    if store == "etcd":
        start = etcd_cluster(_NODES, args.timeout)
    else:  # the callers that measure the capacity have a client each
        clients = max(args.clients, _CAPACITY_CALLERS)
        start = kvstore_cluster(_NODES, _PARTITIONS, clients, args.timeout)
    run = Run(call, _CAPACITY_CALLERS, _CAPACITY_S, _WARM_UP_S, seed=0)
    with start as cluster:
        terms_before = cluster.terms()
        with limited(nullcontext(cluster), args.share) as nodes:
            failed_before = CONDITIONS.failed
            capacity = nodes.measure(run)
            failed = CONDITIONS.failed - failed_before
            print(f"{store}, {call}: capacity {capacity.per_s:,.0f}/s", flush=True)
            if not capacity.per_s:
                raise SystemExit(
                    "no call succeeded without an overload: raise --share or --timeout"
                )
            schedule = Schedule(capacity.per_s, args.timeout)
            run = replace(run, callers=args.clients, seed=_CAPACITY_CALLERS)
            calls = nodes.offer(run, schedule.arrivals(Random(0)))
        elections = cluster.terms() - terms_before  # without the quota, so that the nodes respond
        memory = max(map(peak_bytes, cluster.pids))
    points = schedule.points(calls)
    CONDITIONS.failed += sum(each.failures.total() for each in points)
    recovery_s = schedule.recovery_s(calls)
    return Curve(store, call, capacity, points, recovery_s, elections, memory, failed)


def save(name: str, about: dict[str, object], curves: Sequence[Curve]) -> int:
    """Saves the result and its chart, and returns the exit code. If a curve has a problem, both
    get another name."""
    name, tables = name.removesuffix(".md"), page(curves)
    problems = [f"- {each.store}, {each.call}: {each.problem}\n" for each in curves if each.problem]
    if problems:
        name += "-failed"
        tables += "\n## Failed\n\n" + "".join(problems)
    picture = chart(curves, installed_build())
    (report.RESULTS / f"{name}.svg").write_text(picture, encoding="utf-8")
    report.write_report(name, "Overload", about, tables)
    return int(bool(problems))
