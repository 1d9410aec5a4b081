"""A client process that makes the calls of `blocking_load.py` on etcd, through etcd-sdk-python.

That client connects to one node, so the processes are spread over the nodes.
"""

import sys
from collections.abc import Callable, Iterable
from contextlib import ExitStack
from typing import Any, Final

import grpc
import pyetcd

from benchmarks.etcd.blocking_load import (
    STOCK,
    TIMEOUT_S,
    TTL_S,
    Arguments,
    Run,
    debited,
    expect,
    incremented,
    serve,
)

_OWN_CONNECTION: Final = [("grpc.use_local_subchannel_pool", 1)]
"""Without this option, a new client would reuse the connection of another client."""


class EtcdCaller:
    """Makes the call of one run on random keys, and checks the size of its result."""

    def __init__(self, endpoints: str, run: Run) -> None:
        addresses = endpoints.split(",")
        self._host, _, self._port = addresses[run.caller % len(addresses)].rpartition(":")
        self._call, self._pick = run.call, Arguments(run)
        self._etcd = self._new_client()

    def prepare(self, resources: ExitStack) -> Callable[[], object]:
        """Sets up what the call needs, and returns a function that makes the call once."""
        etcd, pick, value = resources.enter_context(self._etcd), self._pick, self._pick.value
        if self._call == "watch":
            changes, cancel = etcd.watch_prefix(pick.own)
            resources.callback(cancel)
            return lambda: (etcd.put(pick.own_key(), value), next(changes))
        if self._call == "get-16k" and etcd.get(pick.own_key())[0] is None:
            self._put_many(pick.own_keys())
        calls: dict[str, Callable[[], object]] = {
            "get": lambda: etcd.get(pick.key()),
            "get-16k": lambda: expect(len(value), len(etcd.get(pick.own_key())[0])),
            "get-20": self._get_twenty,
            "list-10": lambda: expect(10, len(list(etcd.get_prefix(pick.prefix(1))))),
            "page-50": lambda: expect(50, len(list(etcd.get_range(*pick.long_range(), limit=50)))),
            "list-1000": lambda: expect(1000, len(list(etcd.get_prefix(pick.prefix(3))))),
            "count-1000": self._count,
            "connect": self._connect,
            "update": lambda: self._increment(pick.counter("a/")),
            "transfer": lambda: self._increment(pick.counter("a/"), pick.counter("b/")),
            "debit": self._debit,
            "lock": lambda: self._lock(pick.own),
            "lock-one": lambda: self._lock("lock-one"),
            "put": lambda: etcd.put(pick.key(), value),
            "list-or-put": lambda: pick.call_either(calls["list-10"], calls["put"]),
            "put-ttl": lambda: etcd.put(pick.own_key(), value, lease=etcd.lease(TTL_S)),
            "fill-clear-10": self._fill_and_clear,
            "put-20": lambda: self._put_many(pick.keys(20)),
            "put-16k": lambda: etcd.put(pick.own_key(), value),
            "put-256k": lambda: etcd.put(pick.own_key(), value),
        }
        return calls[self._call]

    def _new_client(self) -> Any:
        return pyetcd.client(
            self._host, self._port, timeout=TIMEOUT_S, grpc_options=_OWN_CONNECTION
        )

    def _put_many(self, keys: Iterable[str | bytes]) -> None:
        puts = [self._etcd.transactions.put(key, self._pick.value) for key in keys]
        self._etcd.transaction([], puts, [])

    def _get_twenty(self) -> None:
        gets = [self._etcd.transactions.get(key) for key in self._pick.keys(20)]
        _, ranges = self._etcd.transaction([], gets, [])
        expect(20, sum(map(len, ranges)))

    def _count(self) -> None:
        expect(1000, self._etcd.get_prefix_response(self._pick.prefix(3), count_only=True).count)

    def _connect(self) -> None:
        with self._new_client() as etcd:
            etcd.get(self._pick.key())

    def _increment(self, *keys: str) -> None:
        """Commits only if no key has changed since it was read, and otherwise tries again."""
        txn, is_committed = self._etcd.transactions, False
        while not is_committed:
            conditions, puts = [], []
            for key in keys:
                counter, metadata = self._etcd.get(key)
                conditions.append(txn.mod(key) == (metadata.mod_revision if metadata else 0))
                puts.append(txn.put(key, incremented(counter)))
            is_committed, _ = self._etcd.transaction(conditions, puts, [])

    def _debit(self) -> None:
        """Compares and swaps. A failed attempt returns the newer value, which saves a read."""
        txn = self._etcd.transactions
        stock, metadata = self._etcd.get(STOCK)
        while True:
            unchanged = txn.mod(STOCK) == (metadata.mod_revision if metadata else 0)
            is_committed, results = self._etcd.transaction(
                [unchanged], [txn.put(STOCK, debited(stock))], [txn.get(STOCK)]
            )
            if is_committed:
                return
            ((stock, metadata),) = results[0]

    def _lock(self, name: str) -> None:
        lock = self._etcd.lock(name, ttl=TTL_S)
        lock.acquire(timeout=None)  # a timeout would start a thread for each wait
        if not lock.release():
            raise SystemExit(f"the lock {name} was not held")

    def _fill_and_clear(self) -> None:
        prefix = self._pick.own_prefix()
        self._put_many(f"{prefix}{number}" for number in range(10))
        expect(10, self._etcd.delete_prefix(prefix).deleted)


def main(endpoints: str) -> None:
    """Serves runs, each with a new client: after an error, a client avoids its node for minutes."""
    serve(
        lambda run, resources: EtcdCaller(endpoints, run).prepare(resources),
        (pyetcd.exceptions.Etcd3Exception, grpc.RpcError),
    )


if __name__ == "__main__":
    main(sys.argv[1])
