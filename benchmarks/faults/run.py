"""Compares failed requests and latency of kvstore and etcd while a network fault lasts.

Each node has a host of its own, a network namespace, so this needs root. Each fault gets new
clusters, which suffer it at the same time. A fault of one node hits the leader in one cluster of
etcd, and a follower in another. It takes about eight minutes.
"""

import argparse
import json
import math
import os
import tempfile
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Final

from benchmarks.etcd.build import etcd_version, require_packages
from benchmarks.faults.load import Load, Request
from benchmarks.faults.stores import Store, etcd_store, kvstore_store
from benchmarks.support.clients import ClientProcess
from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore.proof.chaos.commands import why_missing, why_namespaces_unavailable
from kvstore.proof.chaos.hosts.delay_line import why_delays_unavailable
from kvstore.proof.chaos.hosts.filters import CUT, black_hole, loss
from kvstore.proof.chaos.hosts.network import HostNetwork
from kvstore.proof.chaos.mesh import CLIENTS, both_ways
from kvstore.proof.report.figures import percentile

_KEYS: Final = 100
_VALUE_BYTES: Final = 2000
"""Larger than a packet, so that requests meet the black hole."""
_TIMEOUT_S: Final = 5.0
_THIN_MBIT_PER_S: Final = 20
_BULK_CALLERS: Final = 6
_BULK_VALUE_BYTES: Final = 1_000_000
_BULK_TIMEOUT_S: Final = 60.0
_GRACE_S: Final = 60.0


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault, and the function that injects it into one store."""

    what: str
    inject: Callable[[HostNetwork, Store], None]
    hits_one_node: bool = True
    has_bulk_writer: bool = False


def _thin_links(_network: HostNetwork, store: Store) -> None:
    for host in store.hosts:
        host.limit(_THIN_MBIT_PER_S)


FAULTS: Final = {
    "none": Fault("none", lambda _network, _store: None, hits_one_node=False),
    "loss": Fault(
        "a node loses 20% of its packets",
        lambda network, store: network.add_filter(loss(0.2), network.links_of(store.victim.name)),
    ),
    "black-hole": Fault(
        "a node has an MTU black hole",
        lambda network, store: network.add_filter(
            black_hole(), network.links_of(store.victim.name)
        ),
    ),
    "delay": Fault("a node is 300 ms away", lambda _network, store: store.victim.delay(0.3)),
    "blocked-route": Fault(
        "the client cannot reach a node",
        lambda network, store: network.add_filter(CUT, both_ways(CLIENTS, store.victim.name)),
    ),
    "thin": Fault(
        f"bulk writes at {_THIN_MBIT_PER_S} Mbit/s",
        _thin_links,
        hits_one_node=False,
        has_bulk_writer=True,
    ),
}


@dataclass(frozen=True, slots=True)
class Measurement:
    """The requests to one store during one fault."""

    fault: Fault
    store: str
    small: Sequence[Request]
    bulk: Sequence[Request]


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    parser = parser_for("faults", __doc__)
    add = parser.add_argument
    add("--only", nargs="+", choices=FAULTS, default=list(FAULTS), help="the faults (all)")
    add("--settle", type=float, default=30.0, help="seconds of a fault that count apart (30)")
    add("--seconds", type=float, default=30.0, help="seconds of the fault after that (30)")
    add("--rate", type=float, default=50.0, help="requests per second to each store (50)")
    add("--no-etcd", action="store_true", help="measure only kvstore")
    args = parser.parse_args(arguments)
    if min(args.settle, args.seconds) * args.rate < 1:
        parser.error("--settle and --seconds must each leave time for a request at this --rate")
    if reason := why_namespaces_unavailable() or why_missing("tc") or why_delays_unavailable():
        raise SystemExit(f"this benchmark needs network namespaces, and {reason}")
    if not args.no_etcd:
        require_packages()
    # etcd and urllib would send requests for the hosts to an HTTP proxy, if one is set.
    os.environ["NO_PROXY"] = os.environ["no_proxy"] = "*"
    about = machine_info() | ({} if args.no_etcd else {"etcd": etcd_version()})
    about["load"] = (
        f"{args.rate:g} puts and gets a second, {_VALUE_BYTES} bytes, timeout {_TIMEOUT_S:g} s"
    )
    about["each fault lasts"] = f"{args.settle + args.seconds:g} s"
    found = [each for name in args.only for each in measure(FAULTS[name], args)]
    tables = page(found, args.settle, args.seconds)
    write_report(args.name, "kvstore and etcd under faults that last", about, tables)


def measure(fault: Fault, args: argparse.Namespace) -> list[Measurement]:
    """Starts all stores and their clients, injects `fault`, and returns what the clients saw."""
    print(f"fault: {fault.what}", flush=True)
    seconds = args.settle + args.seconds
    small_load = Load(seconds, _TIMEOUT_S, _KEYS, _VALUE_BYTES, args.rate)
    bulk_load = Load(seconds, _BULK_TIMEOUT_S, _BULK_CALLERS, _BULK_VALUE_BYTES, rate=0)
    victims = ("leader", "follower") if fault.hits_one_node else (None,)
    with ExitStack() as running:
        folder = Path(running.enter_context(tempfile.TemporaryDirectory(prefix="kvstore-bench-")))
        network = running.enter_context(HostNetwork())
        stores = [running.enter_context(kvstore_store(network, folder))]
        if not args.no_etcd:
            stores += [running.enter_context(etcd_store(network, folder, each)) for each in victims]

        def start(store: Store, load: Load) -> ClientProcess:
            plan = asdict(load) | {"endpoints": store.endpoints}
            client = ClientProcess(store.load_command, json.dumps(plan))
            running.callback(client.kill)
            client.wait_ready()
            return client

        small = {each.name: start(each, small_load) for each in stores}
        bulk = {each.name: start(each, bulk_load) for each in stores if fault.has_bulk_writer}
        for store in stores:
            fault.inject(network, store)
        for client in (*small.values(), *bulk.values()):
            client.go()

        def requests_of(client: ClientProcess | None) -> list[Request]:
            sent = client.receive(seconds + _GRACE_S)["requests"] if client else []
            requests = [Request(*each) for each in sent]
            CONDITIONS.failed += sum(not each.succeeded for each in requests)
            return requests

        return [
            Measurement(fault, name, requests_of(client), requests_of(bulk.get(name)))
            for name, client in small.items()
        ]


def page(found: Sequence[Measurement], settle_s: float, seconds: float) -> str:
    """Returns a table of the small requests, and a table of the bulk writes if there were any."""
    columns = (
        *("fault", "store", f"failed in the first {settle_s:g} s", "failed afterwards"),
        *("p50 afterwards", "p99 afterwards"),
    )
    rows = []
    for each in found:
        early = [request for request in each.small if request.due_s < settle_s]
        late = [request for request in each.small if request.due_s >= settle_s]
        latencies = (_latency(late, 0.5), _latency(late, 0.99))
        rows.append((each.fault.what, each.store, _failed(early), _failed(late), *latencies))
    bulk_rows = [
        (each.store, f"{_mbit(each.bulk) / (settle_s + seconds):.1f}", _failed(each.bulk))
        for each in found
        if each.fault.has_bulk_writer
    ]
    bulk_table = markdown_table(("bulk writer", "Mbit/s acknowledged", "failed"), bulk_rows)
    return markdown_table(columns, rows) + (f"\n{bulk_table}" if bulk_rows else "")


def _failed(requests: Sequence[Request]) -> str:
    return f"{sum(not each.succeeded for each in requests):,} of {len(requests):,}"


def _mbit(requests: Sequence[Request]) -> float:
    return sum(each.succeeded for each in requests) * _BULK_VALUE_BYTES * 8 / 1e6


def _latency(requests: Sequence[Request], fraction: float) -> str:
    """Returns a quantile of the latency. A failed request counts as slower than all others."""
    took_s = percentile(
        sorted(each.took_s if each.succeeded else math.inf for each in requests), fraction
    )
    return "failed" if took_s is None or took_s == math.inf else f"{1000 * took_s:,.0f} ms"
