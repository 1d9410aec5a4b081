"""Measures what applications and single commands get from the Redis gateway.

kvstore has three nodes. Everything runs on this machine, the servers take turns, and the tables
have the medians.

Applications (Celery, RQ, BullMQ and web requests) are compared with one Redis that syncs every
write. They need `redis-server`, and BullMQ needs `node`: run tests/install_programs.sh.

Commands are compared with a Valkey whose writes are equally durable: it has two replicas, and each
write waits for one replica's sync (WAITAOF); its reads are not linearizable. Values have 256 bytes,
and there are 10,000 keys. This needs `go` and `valkey-server`.

    make bench-redis BENCH='--only celery,rq,bullmq,web --name redis-applications'
"""

import json
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path
from typing import Final, NamedTuple

from benchmarks.redis.applications.compare import compare_applications
from benchmarks.redis.applications.workloads import NODE_MODULES, WORKLOADS
from benchmarks.redis.servers import gateways, valkey
from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import Pairs, markdown_table, write_report
from kvstore import LocalCluster


class Case(NamedTuple):
    """One row of the result."""

    title: str
    workload: str
    connections: int
    gateways: int = 1


CASES: Final = (
    Case("SET", "set", 256),
    Case("GET", "get", 256),
    Case("HSET", "hset", 50),
    Case("LPUSH and LPOP on one list", "list", 50),
    Case("the same through three gateways", "list", 50, gateways=3),
)
_PARTS: Final = (*WORKLOADS, "commands")
_COLUMNS: Final = (
    *("", "connections", "kvstore (1/s)", "Valkey (1/s)", "ratio"),
    *("kvstore p99 (ms)", "Valkey p99 (ms)", "kvstore errors"),
)


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("redis", __doc__)
    parser.add_argument("--pairs", type=int, default=5, help="pairs of runs per case (5)")
    parser.add_argument("--seconds", type=float, default=5.0, help="duration of a run (5)")
    parser.add_argument(
        "--only", default=",".join(_PARTS), help="the parts to run (%(default)s)", metavar="PARTS"
    )
    args = parser.parse_args(arguments)
    parts = args.only.split(",")
    if unknown := set(parts) - set(_PARTS):
        parser.error(f"--only takes {', '.join(_PARTS)}; not {', '.join(sorted(unknown))}")
    _require_programs(parts)
    tables = []
    with tempfile.TemporaryDirectory() as folder, LocalCluster(nodes=3) as cluster:
        about = machine_info(cluster.data_dir) | {"pairs": args.pairs}
        if names := [name for name in parts if name in WORKLOADS]:
            about |= {"Redis": _version("redis-server")}
            tables.append(compare_applications(cluster.endpoints, Path(folder), names, args.pairs))
        if "commands" in parts:
            about |= {"Valkey": _version("valkey-server"), "seconds": args.seconds}
            tables.append(
                _compare_commands(cluster.endpoints, Path(folder), args.pairs, args.seconds)
            )
    write_report(args.name, "The Redis gateway", about, "\n".join(tables))


def _require_programs(parts: Sequence[str]) -> None:
    needed = ["go", "valkey-server"] if "commands" in parts else []
    needed += ["redis-server"] if set(parts) & set(WORKLOADS) else []
    missing = [name for name in needed if not shutil.which(name)]
    if "bullmq" in parts and not (shutil.which("node") and NODE_MODULES.exists()):
        missing.append("BullMQ (tests/install_programs.sh)")
    if missing:
        sys.exit(f"install {' and '.join(missing)} first, or leave parts out with --only")


def _version(server: str) -> str:
    return subprocess.check_output([server, "--version"], text=True).partition("v=")[2].split()[0]


def _compare_commands(endpoints: str, folder: Path, pairs: int, seconds: float) -> str:
    with gateways(endpoints, 3) as ours, valkey(folder) as (theirs, _):
        program, source = folder / "load", Path(__file__).with_name("load.go")
        subprocess.run(["go", "build", "-o", program, source], check=True)
        load = [str(program), f"-seconds={seconds}"]
        return markdown_table(_COLUMNS, [_row(load, case, pairs, ours, theirs) for case in CASES])


def _row(load: list[str], case: Case, pairs: int, ours: list[str], theirs: str) -> list[object]:
    load = [*load, f"-workload={case.workload}", f"-connections={case.connections}"]
    sides = (
        [f"-addresses={','.join(ours[: case.gateways])}"],
        [f"-addresses={theirs}", "-durable"],
    )
    runs = [json.loads(subprocess.check_output(load + side)) for side in sides * pairs]
    CONDITIONS.failed += sum(run["errors"] for run in runs)
    summary = Pairs(runs[::2], runs[1::2]).summary(("per_s", "p99_ms"))
    rate, p99 = summary["per_s"], summary["p99_ms"]
    return [
        case.title,
        case.connections,
        *(f"{rate[side]:,.0f}" for side in ("first", "second")),
        f"{rate['ratio']:.2f}",
        *(f"{p99[side]:.1f}" for side in ("first", "second")),
        sum(run["errors"] for run in runs[::2]),
    ]
