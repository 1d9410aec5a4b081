"""The rates of the HTTP gateway beside etcd's JSON gateway, and its CPU time for a request.

wrk sends requests for random keys over 32 connections. The baseline for the CPU time is an ASGI
application on uvicorn that only calls `get`. Needs the programs etcd and wrk.
"""

import asyncio
import json
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Final
from urllib.request import Request, urlopen

from benchmarks.etcd.cluster import EtcdCluster, json_fields
from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.local import gateway_pid
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.procfs import cpu_seconds
from benchmarks.support.report import markdown_table, write_report
from kvstore import AsyncClient, LocalCluster
from kvstore.local.gateways import HTTP
from kvstore.net.binding import bind
from kvstore.system.collector import tune_for_serving
from kvstore.system.machine import new_event_loop

CONNECTIONS: Final = 32
CPU_RATIO_MAX: Final = 2.0
_KEYS: Final = [f"key{number}" for number in range(256)]
_VALUE: Final = "v" * 100
_COLUMNS: Final = ("request", "per second", "p99, ms", "failed", "gateway's CPU time, µs")
_SCRIPT: Final = """
local requests
function init() requests = {%s} end
function request() return requests[math.random(#requests)] end
function done(summary, latency)
  local e = summary.errors
  local failed = e.connect + e.read + e.write + e.status + e.timeout
  print(summary.requests, summary.duration, latency:percentile(99), failed)
end
"""


@dataclass
class Case:
    """One kind of request to one server, and the figures of its runs."""

    name: str
    url: str
    requests: list[tuple[str, str, str]]
    """The method, target and body for each key."""
    pid: int | None = None
    """The gateway's process. etcd's gateway is a part of its nodes."""
    rates: list[float] = field(default_factory=list)
    p99_ms: list[float] = field(default_factory=list)
    cpu_us: list[float] = field(default_factory=list)
    failed: int = 0

    def warm_up(self) -> None:
        """Sends each request once."""
        for method, target, body in self.requests:
            with urlopen(Request(self.url + target, body.encode(), method=method), timeout=60):
                pass

    def run(self, script: Path, seconds: int) -> None:
        """Measures one run. `script` is a file for wrk."""
        calls = ("wrk.format('{}', '{}', nil, '{}')".format(*each) for each in self.requests)
        script.write_text(_SCRIPT % ",".join(calls))
        before_s = cpu_seconds(self.pid) if self.pid else 0.0
        command = "wrk", "-t1", f"-c{CONNECTIONS}", f"-d{seconds}", f"-s{script}", self.url
        count, duration_us, p99_us, failed = map(int, subprocess.check_output(command).split()[-4:])
        if self.pid:
            self.cpu_us.append((cpu_seconds(self.pid) - before_s) / count * 1e6)
        self.rates.append(count / duration_us * 1e6)
        self.p99_ms.append(p99_us / 1000)
        self.failed += failed
        CONDITIONS.failed += failed

    def row(self) -> tuple[object, ...]:
        """Returns the medians, for the table."""
        cpu = f"{median(self.cpu_us):.0f}" if self.cpu_us else ""
        rate, p99 = f"{median(self.rates):,.0f}", f"{median(self.p99_ms):.1f}"
        return self.name, rate, p99, self.failed, cpu


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the benchmark. Returns 1 if a GET costs more than CPU_RATIO_MAX times the baseline."""
    parser = parser_for("http", __doc__)
    parser.add_argument("--seconds", type=int, default=4, help="the length of a run")
    parser.add_argument("--runs", type=int, default=3, help="alternating runs of each case")
    args = parser.parse_args(arguments)
    if missing := [name for name in ("etcd", "wrk") if not shutil.which(name)]:
        raise SystemExit(f"install {' and '.join(missing)}; on Debian: apt install etcd-server wrk")
    version = subprocess.check_output(("etcd", "--version"), text=True).split()[2]
    about = {**machine_info(), "etcd": version, "runs": args.runs, "seconds": args.seconds}
    with (
        TemporaryDirectory() as folder,
        LocalCluster() as cluster,
        EtcdCluster(Path(folder)) as etcd,
        _baseline(cluster.endpoints) as baseline,
    ):
        (put, get), (etcd_put, etcd_get) = _gateway_cases(cluster), _etcd_cases(etcd)
        cases = put, etcd_put, get, etcd_get, baseline
        for case in cases:
            case.warm_up()
        for case in cases * args.runs:
            case.run(Path(folder, "load.lua"), args.seconds)
    ratio = median(get.cpu_us) / median(baseline.cpu_us)
    table = markdown_table(_COLUMNS, [case.row() for case in cases]).rstrip()
    verdict = f"A GET costs the gateway {ratio:.2f} times the CPU time of the bare handler."
    write_report(args.name, "The HTTP gateway", about, f"{table}\n\n{verdict}")
    return int(ratio > CPU_RATIO_MAX)


def _gateway_cases(cluster: LocalCluster) -> Iterator[Case]:
    url = cluster.start_http()
    for method, body in (("PUT", _VALUE), ("GET", "")):
        requests = [(method, f"/v1/kv/{key}", body) for key in _KEYS]
        yield Case(f"{method}, kvstore", url, requests, gateway_pid(cluster, HTTP))


def _etcd_cases(etcd: EtcdCluster) -> Iterator[Case]:
    url = f"http://{etcd.addresses[etcd.leader()]}"
    for name, more in (("put", {"value": _VALUE}), ("range", {})):
        bodies = (json.dumps(json_fields(key=key, **more)) for key in _KEYS)
        requests = [("POST", f"/v3/kv/{name}", body) for body in bodies]
        yield Case(f"{name}, etcd's leader", url, requests)


@contextmanager
def _baseline(endpoints: str) -> Iterator[Case]:
    command = sys.executable, "-m", __name__, endpoints
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
        try:
            assert process.stdout is not None
            url = f"http://127.0.0.1:{int(process.stdout.readline())}"
            requests = [("GET", f"/{key}", "") for key in _KEYS]
            yield Case("GET, a bare handler", url, requests, process.pid)
        finally:
            process.kill()


async def _serve_baseline(endpoints: str) -> None:
    import uvicorn  # noqa: PLC0415 - --help works without the extra `http`
    from starlette.responses import Response  # noqa: PLC0415
    from starlette.types import Receive, Scope, Send  # noqa: PLC0415

    async def app(scope: Scope, receive: Receive, send: Send) -> None:
        await Response(await kv.get(scope["raw_path"][1:]))(scope, receive, send)

    config = uvicorn.Config(
        app, lifespan="off", log_level="error", access_log=False, proxy_headers=False
    )
    async with AsyncClient(endpoints) as kv:
        bound = bind("127.0.0.1:0")
        tune_for_serving()
        print(bound.getsockname()[1], flush=True)
        await uvicorn.Server(config).serve([bound])


if __name__ == "__main__":
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        runner.run(_serve_baseline(sys.argv[1]))
