"""A client process with one `Client` and one call at a time, like a worker of a web server.

Uses the line protocol of `kvstore.proof.bench.processes` on standard input and output, once for
each run. Earlier releases run this file too, so it imports nothing from `benchmarks`.
`everyday.go` and `python_etcd_load.py` make the same calls on etcd.
"""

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

TIMEOUT_S: Final = 30.0
TTL_S: Final = 7200
"""Long enough that nothing expires during a later case."""
_OWN_KEYS: Final = 12
"""The number of keys that each caller has for large values, TTLs and watches."""
_COUNTERS: Final = 10_000
STOCK: Final = "stock"
"""The key of the one counter that all callers debit."""
_STOCK_INITIAL: Final = 10**9
_VALUE_BYTES: Final = {"get-16k": 16 << 10, "put-16k": 16 << 10, "put-256k": 256 << 10}
_Errors = tuple[type[Exception], ...]
"""The exceptions that count as failed calls."""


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


class Arguments:
    """Picks the keys and the value of one caller, in the same way for each store."""

    def __init__(self, run: Run) -> None:
        random = Random(run.seed + run.caller)
        self._keys, self._below = run.keys, random.randrange
        self.value = random.randbytes(_VALUE_BYTES.get(run.call, run.value_bytes))
        self.own = f"{run.call}/{run.caller}/"
        """The prefix of the keys that no other caller uses."""

    def call_either(self, one: Callable[[], object], other: Callable[[], object]) -> object:
        """Makes one of two calls, with equal probability."""
        return one() if self._below(2) else other()

    def key(self) -> bytes:
        """Returns a preloaded key."""
        return key_of(self._below(self._keys))

    def keys(self, count: int) -> list[bytes]:
        """Returns consecutive preloaded keys."""
        first = self._below(self._keys - count)
        return [key_of(number) for number in range(first, first + count)]

    def prefix(self, digits: int) -> bytes:
        """Returns a prefix of 10 ** `digits` keys."""
        return key_of(self._below(self._keys // 1000 * 1000))[:-digits]

    def long_range(self) -> tuple[bytes, bytes]:
        """Returns the start and end of a range with over 50 keys."""
        return key_of(self._below(self._keys - 50)), key_of(self._keys)

    def counter(self, prefix: str) -> str:
        """Returns the key of a counter that all callers share."""
        return f"{prefix}{self._below(_COUNTERS)}"

    def own_key(self) -> str:
        """Returns one of the caller's own keys."""
        return f"{self.own}{self._below(_OWN_KEYS)}"

    def own_keys(self) -> list[str]:
        """Returns all of the caller's own keys."""
        return [f"{self.own}{number}" for number in range(_OWN_KEYS)]

    def own_prefix(self) -> str:
        """Returns a prefix that no other caller uses."""
        return f"{self.own}{self._below(1000)}/"


class Caller:
    """Makes the call of one run on random keys, and checks the size of its result."""

    def __init__(self, kv: Client[bytes], endpoints: str, run: Run) -> None:
        self._kv, self._endpoints = kv, endpoints
        self._call, self._pick = run.call, Arguments(run)

    def prepare(self, resources: ExitStack) -> Callable[[], object]:
        """Sets up what the call needs, and returns a function that makes the call once."""
        kv, pick, value = self._kv, self._pick, self._pick.value
        if self._call == "watch":
            changes = iter(resources.enter_context(kv.watch(prefix=pick.own)))
            return lambda: (kv.put(pick.own_key(), value), next(changes))
        if self._call == "get-16k" and kv.get(pick.own_key()) is None:
            kv.put_many(dict.fromkeys(pick.own_keys(), value))
        calls: dict[str, Callable[[], object]] = {
            "get": lambda: kv.get(pick.key()),
            "get-16k": lambda: expect(len(value), len(kv.get(pick.own_key()) or b"")),
            "get-20": lambda: expect(20, len(kv.get_many(pick.keys(20)))),
            "list-10": lambda: expect(10, len(list(kv.scan(prefix=pick.prefix(1))))),
            "page-50": self._read_page,
            "list-1000": lambda: expect(1000, len(list(kv.scan(prefix=pick.prefix(3))))),
            "count-1000": lambda: expect(1000, kv.count(prefix=pick.prefix(3))),
            "connect": self._connect,
            "update": lambda: kv.update(pick.counter("a/"), incremented),
            "transfer": self._transfer,
            "debit": lambda: kv.increment(STOCK, -1, initial=_STOCK_INITIAL, min=0),
            "debit-update": lambda: kv.update(STOCK, debited),
            "lock": lambda: self._lock(pick.own),
            "lock-one": lambda: self._lock("lock-one"),
            "put": lambda: kv.put(pick.key(), value),
            "list-or-put": lambda: pick.call_either(calls["list-10"], calls["put"]),
            "put-ttl": lambda: kv.put(pick.own_key(), value, ttl=TTL_S),
            "fill-clear-10": self._fill_and_clear,
            "put-20": lambda: kv.put_many(dict.fromkeys(pick.keys(20), value)),
            "put-16k": lambda: kv.put(pick.own_key(), value),
            "put-256k": lambda: kv.put(pick.own_key(), value),
        }
        return calls[self._call]

    def _read_page(self) -> None:
        start, end = self._pick.long_range()
        expect(50, len(list(self._kv.scan(start=start, end=end, limit=50))))

    def _connect(self) -> None:
        with Client(self._endpoints, timeout_s=TIMEOUT_S) as kv:
            kv.get(self._pick.key())

    def _transfer(self) -> None:
        keys = self._pick.counter("a/"), self._pick.counter("b/")

        def increment_both(txn: Transaction[bytes]) -> None:
            for key in keys:
                txn.put(key, incremented(txn.get(key)))

        self._kv.run(increment_both)

    def _lock(self, name: str) -> None:
        with self._kv.lock(name):
            pass

    def _fill_and_clear(self) -> None:
        prefix = self._pick.own_prefix()
        self._kv.put_many({f"{prefix}{number}": self._pick.value for number in range(10)})
        expect(10, self._kv.delete_range(prefix=prefix))


def incremented(counter: bytes | None) -> bytes:
    """Returns the next value of a counter, which is 0 if it is missing."""
    return b"%d" % (int(counter or 0) + 1)


def debited(stock: bytes | None) -> bytes:
    """Returns the value of a stock after one item has been taken. Exits if none is left."""
    left = int(stock or _STOCK_INITIAL)
    if left < 1:
        raise SystemExit("the stock has run out")
    return b"%d" % (left - 1)


def expect(size: int, found: int) -> None:
    """Exits if a result has the wrong size."""
    if found != size:
        raise SystemExit(f"a result has size {found} instead of {size}")


def repeat(call: Callable[[], object], run: Run, errors: _Errors) -> LoadResult:
    """Repeats `call`. As in load.go, a call counts if it ends within the measured time."""
    outcome = LoadResult([BenchOperation.READ], run.seconds)  # no table shows the kind
    (latencies,) = outcome.by_kind.values()
    from_ns = time.monotonic_ns() + int(run.warm_up_s * SECOND_NS)
    end_ns = from_ns + int(run.seconds * SECOND_NS)
    while (began_ns := time.monotonic_ns()) < end_ns:
        try:
            call()
        except errors as problem:
            outcome.failures[type(problem).__name__] += 1
            continue
        if from_ns <= (done_ns := time.monotonic_ns()) <= end_ns:
            latencies.record(done_ns - began_ns)
    outcome.elapsed_s = run.seconds
    return outcome


def serve(prepare: Callable[[Run, ExitStack], Callable[[], object]], errors: _Errors) -> None:
    """For each run that it reads: gets ready, waits for "go", and prints the outcome."""
    while line := sys.stdin.readline():
        run = Run(**json.loads(line))
        with ExitStack() as resources:
            call = prepare(run, resources)
            call()  # connects, and imports what the call needs
            print(json.dumps({"ready": True}), flush=True)
            if sys.stdin.readline() != "go\n":
                return
            outcome = repeat(call, run, errors)
        print(json.dumps({"outcome": outcome.to_wire()}), flush=True)


def main(endpoints: str) -> None:
    """Serves all runs with one client."""
    with Client(endpoints, timeout_s=TIMEOUT_S) as kv:
        serve(lambda run, resources: Caller(kv, endpoints, run).prepare(resources), (KVStoreError,))


if __name__ == "__main__":
    main(sys.argv[1])
