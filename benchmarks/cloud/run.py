"""Measures three nodes whose data is ten times their cache, with the delays of a cloud.

parts:
  etcd      kvstore and etcd in turn, with slow reads, syncs and links. Needs root, and the
            packages of the benchmark etcd
  builds    this build and --other-python in turn, with slow reads only
  silences  elections, and the longest silence of a node, during work that reads much; with slow
            reads only

example, which loads the keys only the first time:
  python -m benchmarks cloud --data-dir /var/tmp/cloud --parts etcd --only get-256,put-256
"""

import os
from argparse import Namespace
from collections.abc import Collection, Sequence
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from benchmarks.cloud.delays import Delays, Injector, new_injector
from benchmarks.cloud.rates import CASES, Comparison
from benchmarks.cloud.silences import COLUMNS, WORK, measure_work
from benchmarks.cloud.stores import (
    PORTS_PER_STORE,
    Store,
    etcd_store,
    kvstore_cluster,
    kvstore_store,
)
from benchmarks.etcd.build import build, etcd_version, missing_packages
from benchmarks.etcd.cases import RunSize
from benchmarks.large.data import Dataset
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import markdown_table, write_report
from kvstore.parsing.values import parse_size, split_list
from kvstore.proof.chaos.slow_reads import why_reads_cannot_be_slowed
from kvstore.server.node.settings.memory import memory_plan
from kvstore.server.node.settings.settings_sources import load_settings

PARTS: Final = ("etcd", "builds", "silences")
_STORES: Final = ("kvstore", "other", "etcd")
_BUILD_CASES: Final = ("get-256", "put-256")
_WARM_UP_S: Final = 1.0
_PARTITIONS: Final = 16


def main(arguments: Sequence[str]) -> None:
    """Runs the benchmark with these command-line arguments."""
    args = _parse(arguments)
    _check_machine(args.parts)
    # As flags, the settings would be stored with the loaded clusters.
    os.environ["KVSTORE_MEMORY_BYTES"] = str(args.memory_bytes)
    os.environ["KVSTORE_SCRUB_BYTES_PER_S"] = "0"
    with ExitStack() as cleanup:
        folder = args.data_dir or Path(cleanup.enter_context(TemporaryDirectory()))
        folder.mkdir(parents=True, exist_ok=True)
        bench = CloudBenchmark(args, folder.absolute())
        about = machine_info(folder) | bench.facts()
        parts = {"etcd": bench.beside_etcd, "builds": bench.builds, "silences": bench.silences}
        sections = []
        try:
            for part in args.parts:
                with ExitStack() as running:
                    sections.append(parts[part](running))
                print(sections[-1], flush=True)
        finally:
            if sections:
                write_report(args.name, "With a cloud's delays", about, "\n".join(sections))


def _parse(arguments: Sequence[str]) -> Namespace:
    parser = parser_for("cloud", __doc__)
    add, names = parser.add_argument, [*CASES, *WORK]
    add("--parts", nargs="+", choices=PARTS, help="(all; builds only with --other-python)")
    add("--only", type=split_list, default=names, help=f"cases and work, of {','.join(names)}")
    add("--other-python", type=Path, help="the Python that has another build of kvstore")
    add("--read-ms", type=float, default=1.0, help="delay of a read that misses the cache (1)")
    add("--sync-ms", type=float, default=2.0, help="delay of a sync (2)")
    add("--link-ms", type=float, default=1.0, help="delay between nodes, each way (1)")
    add("--keys", type=int, default=700_000, help="key count (700000)")
    add("--value-bytes", type=int, default=256, help="size of a value (256)")
    add("--memory-bytes", type=parse_size, default="256MiB", help="memory per node (256MiB)")
    add("--seconds", type=float, default=4.0, help="duration of a run (4)")
    add("--pairs", type=int, default=3, help="pairs of runs for each case (3)")
    add("--work-seconds", type=float, default=15.0, help="longer work is stopped (15)")
    add("--data-dir", type=Path, help="keeps the loaded clusters here, for later runs")
    add("--base-port", type=int, default=7300, help="first of 30 ports (7300)")
    args = parser.parse_args(arguments)
    if unknown := [name for name in args.only if name not in names]:
        parser.error(f"there is no case {unknown[0]}; there are {', '.join(names)}")
    args.parts = args.parts or [part for part in PARTS if part != "builds" or args.other_python]
    if "builds" in args.parts and not (args.other_python and args.other_python.exists()):
        parser.error("the part builds needs --other-python, the path of a Python with kvstore")
    chosen = {"etcd": CASES, "builds": _BUILD_CASES, "silences": WORK}
    args.parts = [part for part in args.parts if set(chosen[part]) & set(args.only)]
    if not args.parts:
        parser.error("--only names no case of the chosen --parts")
    return args


def _check_machine(parts: Collection[str]) -> None:
    if reason := why_reads_cannot_be_slowed():
        raise SystemExit(reason)
    if "etcd" in parts and (missing := missing_packages()):
        raise SystemExit(f"missing Debian packages: {' '.join(missing)}; or use --parts silences")
    if "etcd" in parts and os.geteuid() != 0:
        raise SystemExit("only root can delay etcd's reads: run it as root, or --parts silences")


def block_cache_bytes(memory_bytes: int) -> int:
    """Returns the size of the block cache of a node with `memory_bytes`."""
    identity = {"node_id": "n1", "listen": "127.0.0.1:1", "initial_nodes": "n1=127.0.0.1:1"}
    settings = {**identity, "data_dir": "unused", "memory_bytes": str(memory_bytes), "tls": "off"}
    return memory_plan(load_settings(settings)).block_cache_bytes


class CloudBenchmark:
    """The parts of the benchmark. Each returns a section, and leaves its clusters on `running`."""

    def __init__(self, args: Namespace, folder: Path) -> None:
        self._args = args
        self._folder = folder
        self._data = Dataset(args.keys, args.value_bytes, _PARTITIONS)
        self._size = RunSize(args.seconds, _WARM_UP_S, args.keys, args.value_bytes)
        self._cache_bytes = block_cache_bytes(args.memory_bytes)
        self._slow_reads = Delays(args.read_ms / 1000)

    def facts(self) -> dict[str, object]:
        """Returns the options and sizes that the results depend on."""
        args = self._args
        shown = ("keys", "value_bytes", "memory_bytes", "seconds", "pairs")
        times = round(self._data.keys * self._data.record_bytes / self._cache_bytes, 1)
        facts = {name: getattr(args, name) for name in (*shown, "read_ms", "sync_ms", "link_ms")}
        facts |= {"cache_bytes": self._cache_bytes, "data ÷ cache": times}
        return facts | ({"etcd": etcd_version()} if "etcd" in args.parts else {})

    def beside_etcd(self, running: ExitStack) -> str:
        """Compares kvstore with etcd, with all three delays."""
        args, program = self._args, build()
        delays = Delays(args.read_ms / 1000, args.sync_ms / 1000, args.link_ms / 1000)
        ours = self._kvstore(running, "kvstore", delays)
        injector = _injector(running, delays)
        etcd = running.enter_context(
            etcd_store(self._data, *self._place("etcd"), injector, self._cache_bytes, program)
        )
        cases = [case for name, case in CASES.items() if name in args.only]
        tables = Comparison(ours, etcd, self._size, args.pairs, program).tables(cases)
        return f"## Beside etcd, with slow reads, syncs and links\n\n{tables}"

    def builds(self, running: ExitStack) -> str:
        """Compares this build with the other, with slow reads."""
        args = self._args
        ours = self._kvstore(running, "kvstore", self._slow_reads)
        other = self._kvstore(running, "other", self._slow_reads, str(args.other_python.absolute()))
        cases = [CASES[name] for name in _BUILD_CASES if name in args.only]
        tables = Comparison(ours, other, self._size, args.pairs).tables(cases)
        return f"## Beside another build, with slow reads\n\n{tables}"

    def silences(self, running: ExitStack) -> str:
        """Does each kind of work on a fresh copy of the cluster, with slow reads."""
        injector, rows = _injector(running, self._slow_reads), []
        for name in filter(self._args.only.__contains__, WORK):
            with kvstore_cluster(self._data, *self._place("kvstore"), injector) as cluster:
                row = measure_work(name, cluster, self._data, injector, self._args.work_seconds)
            figures = (f"{column} {cell}" for column, cell in zip(COLUMNS, row, strict=True))
            print(", ".join(figures).strip(), flush=True)
            rows.append(row)
        return f"## Long work, with slow reads\n\n{markdown_table(COLUMNS, rows)}"

    def _kvstore(
        self, running: ExitStack, name: str, delays: Delays, python: str | None = None
    ) -> Store:
        injector = _injector(running, delays)
        cluster = running.enter_context(
            kvstore_cluster(self._data, *self._place(name), injector, python)
        )
        return running.enter_context(kvstore_store(name, cluster, injector))

    def _place(self, store: str) -> tuple[Path, int]:
        """Returns the directory and the first port of `store`."""
        return self._folder / store, self._args.base_port + PORTS_PER_STORE * _STORES.index(store)


def _injector(running: ExitStack, delays: Delays) -> Injector:
    return running.enter_context(new_injector(delays))
