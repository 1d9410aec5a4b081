"""Loads two stores in turn with requests for cold keys, while another client gets a cached key."""

import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import count
from pathlib import Path
from typing import Any, Final

from benchmarks.cloud.delays import KINDS
from benchmarks.cloud.stores import Store
from benchmarks.etcd.cases import CASES as ETCD_CASES
from benchmarks.etcd.cases import Case, RunSize, go_command, start_clients
from benchmarks.support.clients import ClientProcess, kvstore_clients
from benchmarks.support.local import plan
from benchmarks.support.report import Pairs, markdown_table
from kvstore.proof.bench.outcome import LoadResult, quantiles_ms
from kvstore.proof.bench.workloads import GET

# Gets come first, because puts leave compactions behind.
CASES: Final = {
    name: next(case for case in ETCD_CASES if case.name == name)
    for name in ("get-256", "get-1", "put-1", "put-256")
}
CACHED_GETS_PER_S: Final = 100
_CALLERS_MAX: Final = max(case.callers for case in CASES.values())
_CACHED_CALLERS: Final = 16
_GRACE_S: Final = 120.0
_SETTLE_S: Final = 0.5
_SEEDS: Final = count(1)

Run = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Comparison:
    """Two stores, and how to load them. `program` is etcd's load generator."""

    first: Store
    second: Store
    size: RunSize
    pairs: int
    program: Path = Path()

    def tables(self, cases: Sequence[Case]) -> str:
        """Runs `cases`, and returns tables of their results and of the delays that they met."""
        found = {case: self._run_in_turn(case) for case in cases}
        names = f"{self.first.name}; {self.second.name}"
        columns = ("per second", "ratio", "range of the ratio", "p99 (ms)")
        more = ("p99 of a cached get (ms)", "reads per operation", "elections", "failures")
        rows = [(case.what, *_cells(runs)) for case, runs in found.items()]
        waits = [row for case, runs in found.items() for row in self._waits(case, runs)]
        return "\n".join(
            (
                markdown_table((names, *columns, *more), rows),
                markdown_table(("mean delay under load (ms)", "read", "sync", "link"), waits),
            )
        )

    def _run_in_turn(self, case: Case) -> Pairs:
        stores = (self.first, self.second)
        runs: dict[str, list[Run]] = {store.name: [] for store in stores}
        for pair in range(self.pairs):
            # Callers count up from seed × callers. No two may share a number, or the later one
            # would find its keys in the caches.
            seed = next(_SEEDS) * _CALLERS_MAX // case.callers
            for store in reversed(stores) if pair % 2 else stores:
                run = self._run(store, case, seed)
                runs[store.name].append(run)
                print(
                    f"{case.name} {pair + 1} {store.name}: {run['rate']:,.0f}/s, cached p99"
                    f" {run['cached_p99_ms']:.1f} ms, {run['elections']} elections,"
                    f" {run['failures']} failures",
                    flush=True,
                )
        return Pairs(*runs.values())

    def _run(self, store: Store, case: Case, seed: int) -> Run:
        kind, size = "etcd" if store.is_etcd else "kvstore", self.size
        clients = start_clients(
            kind, case, size, self.program, endpoints=store.endpoints, seed=seed
        )
        clients += self._start_cached_gets(store)
        files = store.injector.files
        try:
            for client in clients:
                client.wait_ready()
            store.new_terms()
            with store.injector.applied():
                for client in clients:
                    client.go()
                time.sleep(size.warm_up_s)
                before = {name: file.read() for name, file in files.items()}
                cold, cached = (client.outcome(size.seconds + _GRACE_S) for client in clients)
                after = {name: file.read() for name, file in files.items()}
        finally:
            for client in clients:
                client.kill()
        time.sleep(_SETTLE_S)
        waits = {
            name: (now.number - before[name].number, now.waited_s - before[name].waited_s)
            for name, now in after.items()
        }
        return {
            "rate": cold.operations_per_s,
            "p99_ms": _p99_ms(cold),
            "cached_p99_ms": _p99_ms(cached),
            "reads": waits["read_s"][0] / max(1, cold.operations),
            "elections": store.new_terms(),
            "failures": cold.failures.total() + cached.failures.total(),
            "waits": waits,
        }

    def _start_cached_gets(self, store: Store) -> list[ClientProcess]:
        """Starts a process that gets one key at fixed times, so that it misses no pause."""
        size = replace(self.size, keys=1)
        if store.is_etcd:
            rate = str(CACHED_GETS_PER_S)
            words = ("-op", "get", "-callers", str(_CACHED_CALLERS), "-rate", rate)
            return [ClientProcess(go_command(self.program, store.endpoints, size, words))]
        load = plan(
            GET,
            _CACHED_CALLERS,
            size.seconds,
            keys=size.keys,
            warm_up_s=size.warm_up_s,
            rate_per_s=CACHED_GETS_PER_S,
        )
        return kvstore_clients(store.endpoints, load)

    def _waits(self, case: Case, runs: Pairs) -> Iterator[tuple[str, ...]]:
        for store, own in ((self.first, runs.first), (self.second, runs.second)):
            means = (_mean_ms([run["waits"][kind] for run in own]) for kind in KINDS)
            yield (f"{case.name}, {store.name}", *means)


def _p99_ms(outcome: LoadResult) -> float:
    return quantiles_ms(outcome.latencies())["p99_ms"]


def _mean_ms(waits: Sequence[tuple[int, float]]) -> str:
    number, waited_s = map(sum, zip(*waits, strict=True))
    return f"{1000 * waited_s / number:.2f}" if number else ""


def _cells(runs: Pairs) -> Iterator[str]:
    medians = runs.summary(("rate", "p99_ms", "cached_p99_ms", "reads"))
    rate = medians.pop("rate")
    yield f"{rate['first']:,.0f}; {rate['second']:,.0f}"
    yield f"{rate['ratio']:.2f}"
    yield f"{rate['ratio_min']:.2f} to {rate['ratio_max']:.2f}"
    for each in medians.values():
        yield f"{each['first']:.1f}; {each['second']:.1f}"
    for field in ("elections", "failures"):
        yield "; ".join(str(sum(run[field] for run in own)) for own in (runs.first, runs.second))
