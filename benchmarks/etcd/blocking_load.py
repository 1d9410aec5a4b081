"""A client process with one `Client` and one call at a time, like a worker of a web server.

Uses the line protocol of `kvstore.proof.bench.processes` on standard input and output, once for
each run. Earlier releases run this file too, so it imports nothing from `benchmarks`.
`everyday.go` makes the same calls on etcd.
"""

from __future__ import annotations

import json
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from random import Random
from typing import Final

from kvstore import Client, KVStoreError, Transaction
from kvstore.proof.bench.outcome import SECOND_NS, LoadResult
from kvstore.proof.bench.workloads import BenchOperation, key_of

_TIMEOUT_S: Final = 30.0
_OWN_KEYS: Final = 12
"""The number of keys that each caller has for large values, TTLs and watches."""
_COUNTERS: Final = 10_000
_VALUE_BYTES: Final = {"get-16k": 16 << 10, "put-16k": 16 << 10, "put-256k": 256 << 10}


@dataclass(frozen=True, slots=True)
class Run:
    """What one process does in one run."""

    call: str
    caller: int
    seed: int
    seconds: float
    warm_up_s: float
    keys: int
    value_bytes: int


class Caller:
    """Makes the call of one run on random keys, and checks the size of its result."""

    def __init__(self, kv: Client[bytes], endpoints: str, run: Run) -> None:
        random = Random(run.seed + run.caller)
        self._kv, self._endpoints, self._run = kv, endpoints, run
        self._below = random.randrange
        self._value = random.randbytes(_VALUE_BYTES.get(run.call, run.value_bytes))
        self._own = f"{run.call}/{run.caller}/"

    def prepare(self, resources: ExitStack) -> Callable[[], object]:
        """Sets up what the call needs, and returns a function that makes the call once."""
        kv, value = self._kv, self._value
        if self._run.call == "watch":
            changes = iter(resources.enter_context(kv.watch(prefix=self._own)))
            return lambda: (kv.put(self._own_key(), value), next(changes))
        if self._run.call == "get-16k" and kv.get(self._own_key()) is None:
            kv.put_many({f"{self._own}{number}": value for number in range(_OWN_KEYS)})
        calls: dict[str, Callable[[], object]] = {
            "get": lambda: kv.get(self._key()),
            "get-16k": lambda: _expect(len(value), len(kv.get(self._own_key()) or b"")),
            "get-20": lambda: _expect(20, len(kv.get_many(self._keys(20)))),
            "list-10": lambda: _expect(10, len(list(kv.scan(prefix=self._prefix(1))))),
            "page-50": self._read_page,
            "list-1000": lambda: _expect(1000, len(list(kv.scan(prefix=self._prefix(3))))),
            "count-1000": lambda: _expect(1000, kv.count(prefix=self._prefix(3))),
            "connect": self._connect,
            "update": lambda: kv.update(f"a/{self._below(_COUNTERS)}", _incremented),
            "transfer": self._transfer,
            "lock": lambda: self._lock(self._own),
            "lock-one": lambda: self._lock("lock-one"),
            "put": lambda: kv.put(self._key(), value),
            "list-or-put": lambda: self._call_either(calls["list-10"], calls["put"]),
            "put-ttl": lambda: kv.put(self._own_key(), value, ttl=7200),
            "fill-clear-10": self._fill_and_clear,
            "put-20": lambda: kv.put_many(dict.fromkeys(self._keys(20), value)),
            "put-16k": lambda: kv.put(self._own_key(), value),
            "put-256k": lambda: kv.put(self._own_key(), value),
        }
        return calls[self._run.call]

    def _call_either(self, one: Callable[[], object], other: Callable[[], object]) -> object:
        return one() if self._below(2) else other()

    def _key(self) -> bytes:
        return key_of(self._below(self._run.keys))

    def _keys(self, count: int) -> list[bytes]:
        first = self._below(self._run.keys - count)
        return [key_of(number) for number in range(first, first + count)]

    def _prefix(self, digits: int) -> bytes:
        """Returns a prefix of 10 ** `digits` keys."""
        return key_of(self._below(self._run.keys // 1000 * 1000))[:-digits]

    def _own_key(self) -> str:
        return f"{self._own}{self._below(_OWN_KEYS)}"

    def _read_page(self) -> None:
        start, end = key_of(self._below(self._run.keys - 50)), key_of(self._run.keys)
        _expect(50, len(list(self._kv.scan(start=start, end=end, limit=50))))

    def _connect(self) -> None:
        with Client(self._endpoints, timeout_s=_TIMEOUT_S) as kv:
            kv.get(self._key())

    def _transfer(self) -> None:
        keys = f"a/{self._below(_COUNTERS)}", f"b/{self._below(_COUNTERS)}"

        def increment_both(txn: Transaction[bytes]) -> None:
            for key in keys:
                txn.put(key, _incremented(txn.get(key)))

        self._kv.run(increment_both)

    def _lock(self, name: str) -> None:
        with self._kv.lock(name):
            pass

    def _fill_and_clear(self) -> None:
        prefix = f"{self._own}{self._below(1000)}/"
        self._kv.put_many({f"{prefix}{number}": self._value for number in range(10)})
        _expect(10, self._kv.delete_range(prefix=prefix))


def _incremented(counter: bytes | None) -> bytes:
    return b"%d" % (int(counter or 0) + 1)


def _expect(size: int, found: int) -> None:
    if found != size:
        raise SystemExit(f"a result has size {found} instead of {size}")


def repeat(call: Callable[[], object], run: Run) -> LoadResult:
    """Repeats `call`. As in load.go, a call counts if it ends within the measured time."""
    outcome = LoadResult([BenchOperation.READ], run.seconds)  # no table shows the kind
    (latencies,) = outcome.by_kind.values()
    from_ns = time.monotonic_ns() + int(run.warm_up_s * SECOND_NS)
    end_ns = from_ns + int(run.seconds * SECOND_NS)
    while (began_ns := time.monotonic_ns()) < end_ns:
        try:
            call()
        except KVStoreError as problem:
            outcome.failures[type(problem).__name__] += 1
            continue
        if from_ns <= (done_ns := time.monotonic_ns()) <= end_ns:
            latencies.record(done_ns - began_ns)
    outcome.elapsed_s = run.seconds
    return outcome


def main(endpoints: str) -> None:
    """For each run that it reads: gets ready, waits for "go", and prints the outcome."""
    with Client(endpoints, timeout_s=_TIMEOUT_S) as kv:
        while line := sys.stdin.readline():
            run = Run(**json.loads(line))
            with ExitStack() as resources:
                call = Caller(kv, endpoints, run).prepare(resources)
                call()  # connects, and imports what the call needs
                print(json.dumps({"ready": True}), flush=True)
                if sys.stdin.readline() != "go\n":
                    return
                outcome = repeat(call, run)
            print(json.dumps({"outcome": outcome.to_wire()}), flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
