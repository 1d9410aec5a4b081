"""The loads that are compared, and the client processes that run each load on each store."""

import json
import sys
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from enum import Enum, auto
from math import ceil
from pathlib import Path
from typing import Final

from benchmarks.etcd.blocking_load import Run
from benchmarks.support.clients import ClientProcess, kvstore_clients
from benchmarks.support.local import plan
from kvstore.proof.bench.workloads import GET, PUT, batch_workload

ETCD_FROM_PYTHON: Final = "etcd-python"
ETCDS: Final = {"etcd": "etcd from Go", ETCD_FROM_PYTHON: "etcd from Python"}
"""The names and titles of the etcd clusters, which differ only in their callers."""
PEERS: Final = (*ETCDS, "valkey")
"""The stores other than kvstore."""
CONNECTIONS: Final = 4
"""The callers in Go share this many connections to kvstore, and at most as many etcd clients."""
CALLERS_PER_ETCD_CLIENT: Final = 64
"""Each client connects to every node, so more clients for few callers would slow etcd down."""
BATCH: Final = 64
_WORKLOADS: Final = {"put": PUT, "get": GET, "txn": batch_workload(BATCH)}
_VALKEY_CALLERS_MIN: Final = 16
"""With fewer callers, a write to Valkey waits up to a second for a replica's next report."""
_BLOCKING_LOADS: Final = {
    # With -P, the interpreter imports its own installation of kvstore, in any directory.
    "kvstore": ("-P", str(Path(__file__).with_name("blocking_load.py"))),
    ETCD_FROM_PYTHON: ("-m", "benchmarks.etcd.python_etcd_load"),
}


class ClientKind(Enum):
    """How callers reach kvstore."""

    ASYNC_CLIENT = auto()
    CLIENT = auto()
    GO = auto()


@dataclass(frozen=True, slots=True, eq=False)
class Case:
    """One workload on which the stores are compared, with its callers and client processes."""

    name: str
    what: str
    call: str
    """The name of the call in the load generators."""
    callers: int
    """The number of callers in each process."""
    via: ClientKind = ClientKind.ASYNC_CLIENT
    processes: int = 1
    """The number of kvstore's client processes. Callers in Go share one process, as is usual."""
    groups: tuple[str, ...] = ()
    """The names of the GROUPS to which the case belongs."""

    def suits(self, store: str) -> bool:
        """Returns whether `store` takes part in this case."""
        if store == "valkey":
            return self.callers * self.processes >= _VALKEY_CALLERS_MIN and self.call != "txn"
        return store != ETCD_FROM_PYTHON or self.via is ClientKind.CLIENT


GROUPS: Final = {"everyday": "all 19 everyday calls", "slow": "the ten slow calls"}
"""The sets of cases that have a geometric mean. A slow call has several keys or several steps."""


def _everyday(call: str, what: str, *groups: str) -> Case:
    return Case(call, what, call, 1, ClientKind.CLIENT, 8, ("everyday", *groups))


# The cases run in this order on the same clusters. Bulk writes come after all calls that read,
# because they enlarge etcd's read buffer for good, and leave compactions behind in kvstore.
CASES: Final = (
    Case("get-1", "get, one caller of `Client`", "get", 1, ClientKind.CLIENT),
    Case(
        "get-processes", "get, 16 processes with one `Client` each", "get", 1, ClientKind.CLIENT, 16
    ),
    Case("get-256", "get, 256 tasks of one `AsyncClient`", "get", 256),
    Case("get-go-256", "get, 256 callers in Go", "get", 256, ClientKind.GO),
    _everyday("get", "get a key"),
    _everyday("get-16k", "get 16 KiB"),
    _everyday("get-20", "get 20 keys", "slow"),
    _everyday("list-10", "list a prefix of ten keys", "slow"),
    _everyday("page-50", "read 50 keys of a long range", "slow"),
    _everyday("list-1000", "list a prefix of 1,000 keys", "slow"),
    _everyday("count-1000", "count a prefix of 1,000 keys", "slow"),
    _everyday("connect", "open a client, and get a key"),
    _everyday("update", "read and write a key atomically", "slow"),
    _everyday("transfer", "read and write two keys atomically", "slow"),
    _everyday("lock", "acquire and release a free lock", "slow"),
    _everyday("lock-one", "all callers want one lock"),
    _everyday("watch", "put a key, and await its event"),
    _everyday("fill-clear-10", "put ten keys, and delete their prefix", "slow"),
    _everyday("put", "put a key"),
    Case("list-or-put", "half `list-10`, half `put`", "list-or-put", 1, ClientKind.CLIENT, 8),
    _everyday("put-ttl", "put a key with a TTL"),
    _everyday("put-20", "put 20 keys", "slow"),
    Case("put-1", "put, one caller of `Client`", "put", 1, ClientKind.CLIENT),
    Case(
        "put-processes", "put, 16 processes with one `Client` each", "put", 1, ClientKind.CLIENT, 16
    ),
    Case("put-go-32", "put, 32 callers in Go, plain gRPC", "put", 32, ClientKind.GO),
    Case("put-go-256", "put, 256 callers in Go", "put", 256, ClientKind.GO),
    Case("put-256", "put, 256 tasks of one `AsyncClient`", "put", 256),
    Case("put-1024", "put, 1,024 tasks", "put", 1024),
    Case("batch-64", "batches of 64 puts, 16 tasks", "txn", 16),
    _everyday("put-16k", "put 16 KiB"),
    _everyday("put-256k", "put 256 KiB"),
)


@dataclass(frozen=True, slots=True)
class RunSize:
    """The duration of a run and the size of the data, for all cases."""

    seconds: float
    warm_up_s: float
    keys: int
    value_bytes: int


class BlockingClients:
    """Processes with one Python client each, which serve many runs on one cluster.

    They share a session, like the workers of a web server. Linux may divide the CPU among sessions
    first, and the callers in Go have only one.
    """

    def __init__(self, endpoints: str, python: str, store: str = "kvstore") -> None:
        self._command = (python, *_BLOCKING_LOADS[store], endpoints)
        self._processes: list[ClientProcess] = []

    def assign(self, case: Case, size: RunSize, seed: int) -> list[ClientProcess]:
        """Gives a run to as many processes as `case` has, and returns those processes."""
        while len(self._processes) < case.processes:
            self._processes.append(ClientProcess(self._command, new_session=False))
        assigned = self._processes[: case.processes]
        for caller, process in enumerate(assigned):
            run = Run(case.call, caller, seed * case.processes, **asdict(size))
            process.send(json.dumps(asdict(run)))
        return assigned

    def close(self) -> None:
        """Kills the processes."""
        while self._processes:
            self._processes.pop().kill()


def start_clients(
    store: str,
    case: Case,
    size: RunSize,
    program: Path,
    *,
    endpoints: str,
    seed: int,
    python: str = sys.executable,
) -> list[ClientProcess]:
    """Starts the client processes of one run on kvstore, etcd or Valkey.

    `program` is the load generator in Go, and `python` runs the Python clients.
    """
    if store == "kvstore" and case.via is ClientKind.CLIENT:
        return BlockingClients(endpoints, python).assign(case, size, seed)
    if store == "kvstore" and case.via is ClientKind.ASYNC_CLIENT:
        load = plan(
            _WORKLOADS[case.call],
            case.callers,
            size.seconds,
            keys=size.keys,
            value_bytes=size.value_bytes,
            warm_up_s=size.warm_up_s,
            processes=case.processes,
            seed=seed,
        )
        return kvstore_clients(endpoints, load, python=python)
    callers = case.callers * case.processes
    etcd_clients = min(CONNECTIONS, ceil(callers / CALLERS_PER_ETCD_CLIENT))
    connections = {"kvstore": CONNECTIONS, "etcd": etcd_clients, "valkey": callers}[store]
    options = (
        *("-store", store, "-op", case.call, "-txn-puts", str(BATCH)),
        *("-callers", str(callers), "-connections", str(connections), "-seed", str(seed * callers)),
    )
    return [ClientProcess(go_command(program, endpoints, size, options))]


def go_command(program: Path, endpoints: str, size: RunSize, *more: Sequence[str]) -> list[str]:
    """Returns the command line of the load generator in Go."""
    return [
        *(str(program), "-endpoints", endpoints),
        *("-seconds", str(size.seconds), "-warm-up", str(size.warm_up_s)),
        *("-keys", str(size.keys), "-value-bytes", str(size.value_bytes)),
        *(word for words in more for word in words),
    ]
