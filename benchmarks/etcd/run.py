"""Compares kvstore with etcd and Valkey on this machine, with three nodes each.

Starts all stores with the same keys, and loads them in turn with each case. A round is one run of
each store, in shuffled order. The everyday calls come from eight processes with one `Client` each.
The stores are:

  kvstore        this installation, with default settings; always takes part
  gathered       the same, with all leaders on one node
  one-partition  the same, with one Raft group, as etcd has
  etcd           3.5 or later, called by goroutines of one Go process
  etcd-python    the same, with a Python client in each process, if the group `bench` is installed
  valkey         if `valkey-server` is on the PATH. Valkey syncs every write and waits for one
                 replica's sync, but its reads are not linearizable

--build adds another installation of kvstore. `make bench-etcd` adds the checkout as `interpreted`.
If a client process fails, or after Ctrl-C, the finished cases are saved as NAME-failed.

examples:
  python -m benchmarks etcd --only everyday --stores etcd --seconds 1
  python -m benchmarks etcd --build 0.7.0=/opt/old/bin/python --stores 0.7.0 --name release
"""

import argparse
import shutil
import sys
import tempfile
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing
from functools import partial
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

from benchmarks.etcd.build import build, missing_packages, require_recent_etcd
from benchmarks.etcd.cases import (
    CALLERS_PER_ETCD_CLIENT,
    CASES,
    CONNECTIONS,
    ETCD_FROM_PYTHON,
    ETCDS,
    GROUPS,
    PEERS,
    BlockingClients,
    Case,
    ClientKind,
    RunSize,
    go_command,
    start_clients,
)
from benchmarks.etcd.cluster import EtcdCluster
from benchmarks.etcd.floor import floor_us
from benchmarks.etcd.tables import Runs, page
from benchmarks.etcd.variants import DEFAULT, LAYOUTS, Variant, parse_build
from benchmarks.redis.servers import valkey
from benchmarks.support.clients import (
    ClientFailed,
    ClientProcess,
    Measurement,
    measure,
    measure_and_keep,
)
from benchmarks.support.local import pids, put_keys
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import write_report

_CASE_NAMES: Final = (*GROUPS, *(case.name for case in CASES))
_PYTHON_CLIENT: Final = "etcd-sdk-python"


class Stores(NamedTuple):
    """The stores that a run compares."""

    variants: list[Variant]
    peers: list[str]


class _Cluster(NamedTuple):
    """A running store. `kind` is "kvstore" or one of PEERS, and `python` runs its clients."""

    kind: str
    endpoints: str
    pids: list[int]
    python: str = sys.executable
    blocking: BlockingClients | None = None

    def run(self, case: Case, size: RunSize, program: Path, seed: int) -> Measurement:
        """Measures one run of `case`."""
        if self.blocking and case.via is ClientKind.CLIENT:
            clients = self.blocking.assign(case, size, seed)
            return measure_and_keep(clients, size.warm_up_s, size.seconds, self.pids)
        clients = start_clients(
            self.kind, case, size, program, endpoints=self.endpoints, seed=seed, python=self.python
        )
        return measure(clients, size.warm_up_s, size.seconds, self.pids)


def main(arguments: Sequence[str]) -> int:
    """Runs the benchmark, and returns its exit code."""
    args = parser().parse_args(arguments)
    if min(args.rounds, args.seconds, args.keys) <= 0:
        parser().error("--rounds, --seconds and --keys must be positive")
    if args.dir is not None and not args.dir.is_dir():
        parser().error(f"--dir: create the directory {args.dir} first")
    cases, stores = chosen(args.only), chosen_stores(args.stores, args.build)
    if args.keys < 1000 and any("slow" in case.groups for case in cases):
        parser().error("the slow calls need --keys 1000 or more")
    if missing := " ".join(each for each in missing_packages() if each != "etcd-server"):
        raise SystemExit(f"missing Debian packages: {missing} (apt-get install {missing})")
    versions = _versions(stores)
    size = RunSize(args.seconds, args.warm_up, args.keys, args.value_bytes)
    program = build()
    with tempfile.TemporaryDirectory(prefix="kvstore-bench-", dir=args.dir) as scratch:
        about = machine_info(Path(scratch)) | {
            **versions,
            "rounds": args.rounds,
            "seconds": size.seconds,
            "warm_up_seconds": size.warm_up_s,
            "keys": size.keys,
            "value_bytes": size.value_bytes,
            "connections": f"{CONNECTIONS} from Go to kvstore; Valkey: 1 for each caller",
            "etcd clients in Go": f"1 for {CALLERS_PER_ETCD_CLIENT} callers, at most {CONNECTIONS}",
        }
        with ExitStack() as running:
            clusters = _start(running, stores, Path(scratch), partial(_put_keys, size, program))
            found = finished_cases(
                cases, lambda case: _compare(case, size, program, clusters, args.rounds)
            )
        floor = floor_us(Path(scratch), size.keys, size.value_bytes)
        about |= {f"bare {what}": f"{took_us:.1f} µs" for what, took_us in floor.items()}
    name = args.name.removesuffix(".md")
    if unfinished := [case.name for case in cases if case not in found]:
        name, about["unfinished cases"] = f"{name}-failed", ", ".join(unfinished)
    write_report(name, "Stores under the same load", about, page(found))
    return int(bool(unfinished))


def _versions(stores: Stores) -> dict[str, str]:
    versions = {f"store {name}": require_recent_etcd() for name in ETCDS if name in stores.peers}
    if ETCD_FROM_PYTHON in stores.peers:
        versions[_PYTHON_CLIENT] = version(_PYTHON_CLIENT)
    return versions | {f"store {each.name}": each.describe() for each in stores.variants}


def finished_cases(cases: Sequence[Case], compare: Callable[[Case], Runs]) -> dict[Case, Runs]:
    """Runs the cases until a client process fails or the user interrupts the benchmark."""
    found = {}
    for case in cases:
        try:
            found[case] = compare(case)
        except (ClientFailed, KeyboardInterrupt) as problem:
            print(f"{case.name}: {str(problem) or 'interrupted'}", file=sys.stderr)
            break
    return found


def parser() -> argparse.ArgumentParser:
    """Returns the parser of the options."""
    made = parser_for("etcd", __doc__)
    made.add_argument("--rounds", "--pairs", type=int, default=7, help="runs of each store (7)")
    made.add_argument("--seconds", type=float, default=2.0, help="duration of a run (2)")
    made.add_argument("--warm-up", type=float, default=0.5, help="seconds before each run (0.5)")
    made.add_argument("--only", default="", help=", ".join(_CASE_NAMES))
    made.add_argument("--stores", default="", help="names, separated by commas (all)")
    made.add_argument(
        "--build",
        type=parse_build,
        action="append",
        default=[],
        metavar="NAME=PYTHON[:PARTITIONS]",
        help="also measure the kvstore that this interpreter has installed (6 partitions)",
    )
    made.add_argument("--keys", type=int, default=20_000)
    made.add_argument("--value-bytes", type=int, default=256)
    made.add_argument("--dir", type=Path, help="directory for temporary data")
    return made


def chosen_stores(only: str, builds: Sequence[Variant]) -> Stores:
    """Returns kvstore and the stores that `only` names, or else all. Raises SystemExit."""
    variants = [*builds, DEFAULT, *LAYOUTS]
    missing = _missing_peers()
    peers = [peer for peer in PEERS if peer not in missing]
    known = [*(each.name for each in variants), *peers]
    names = [name for name in only.split(",") if name] or known
    for name in names:
        if name in missing:
            raise SystemExit(f"{missing[name]}, or leave {name} out of --stores")
        if name not in known:
            raise SystemExit(f"there is no store {name}; there are {', '.join(known)}")
    for each in builds:
        if known.count(each.name) > 1 or each.name in PEERS:
            raise SystemExit(f"the name {each.name} is taken: give --build another name")
    return Stores(
        [each for each in variants if each is DEFAULT or each.name in names],
        [peer for peer in peers if peer in names],
    )


def _missing_peers() -> dict[str, str]:
    """Returns the optional stores that cannot run, and how to install each."""
    missing = {}
    if not shutil.which("valkey-server"):
        missing["valkey"] = "put valkey-server on the PATH"
    if not find_spec("pyetcd"):
        missing[ETCD_FROM_PYTHON] = f"run `{sys.executable} -m pip install {_PYTHON_CLIENT}`"
    return missing


def chosen(only: str) -> list[Case]:
    """Returns the cases that `only` names, or all if it is empty. Raises SystemExit."""
    names = [name for name in only.split(",") if name]
    for name in names:
        if name not in _CASE_NAMES:
            raise SystemExit(f"there is no case {name}; there are {', '.join(_CASE_NAMES)}")
    return [case for case in CASES if not names or {case.name, *case.groups} & set(names)]


def _compare(
    case: Case, size: RunSize, program: Path, clusters: Mapping[str, _Cluster], rounds: int
) -> Runs:
    """Loads in turn the clusters that can run `case`."""
    runs: Runs = {name: [] for name in clusters if case.suits(name)}
    for seed, order in enumerate(shuffled_rounds(list(runs), rounds, case.name)):
        for name in order:
            runs[name].append(clusters[name].run(case, size, program, seed).summary())
            _print_run(f"{case.name} {seed + 1}/{rounds} {name}", runs[name][-1])
    return runs


def shuffled_rounds(names: Sequence[str], rounds: int, seed: str) -> list[list[str]]:
    """Returns the order of the stores in each round. A store's background work can slow down the
    next store, so a fixed order would be unfair."""
    random = Random(seed)
    return [random.sample(names, len(names)) for _ in range(rounds)]


def _start(
    running: ExitStack, stores: Stores, folder: Path, preload: Callable[[str, str], None]
) -> dict[str, _Cluster]:
    """Starts the stores, and calls `preload` with the kind and endpoints of each."""
    clusters = {}
    for variant in stores.variants:
        ours = running.enter_context(variant.cluster(folder / variant.name))
        preload("kvstore", ours.endpoints)
        blocking = running.enter_context(closing(BlockingClients(ours.endpoints, variant.python)))
        clusters[variant.name] = _Cluster(
            "kvstore", ours.endpoints, pids(ours), variant.python, blocking
        )
    for name in (peer for peer in stores.peers if peer in ETCDS):
        etcd = running.enter_context(EtcdCluster(folder / name, stop_timeout_s=1))
        preload("etcd", etcd.endpoints)
        etcd.restart()  # the preload enlarges its read buffer, which never shrinks
        callers = None
        if name == ETCD_FROM_PYTHON:
            callers = BlockingClients(etcd.endpoints, sys.executable, name)
            running.callback(callers.close)
        clusters[name] = _Cluster(name, etcd.endpoints, etcd.pids, blocking=callers)
    if "valkey" in stores.peers:
        clusters["valkey"] = _Cluster("valkey", *running.enter_context(valkey(folder / "valkey")))
        preload("valkey", clusters["valkey"].endpoints)
    return clusters


def _put_keys(size: RunSize, program: Path, store: str, endpoints: str) -> None:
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
