"""The loads that are compared, and the client processes that run each load on each store."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from dataclasses import dataclass
from enum import Enum, auto
from pathlib import Path
from typing import Final

from benchmarks.support.clients import ClientProcess, kvstore_clients
from benchmarks.support.local import plan
from kvstore.proof.bench.workloads import GET, PUT, BenchWorkload, batch_workload

PEERS: Final = ("etcd", "valkey")
"""The stores other than kvstore."""
CONNECTIONS: Final = 4
"""The gRPC connections that the callers in Go share."""
BATCH: Final = 64
_VALKEY_CALLERS_MIN: Final = 16
"""With fewer callers, a write to Valkey waits up to a second for a replica's next report."""
_BLOCKING_LOAD: Final = str(Path(__file__).with_name("blocking_load.py"))


class ClientKind(Enum):
    """How callers reach kvstore. The callers of the other stores are always goroutines."""

    ASYNC_CLIENT = auto()
    CLIENT = auto()
    GO = auto()


@dataclass(frozen=True, slots=True, eq=False)
class Case:
    """One workload on which the stores are compared, with its callers and client processes."""

    name: str
    what: str
    workload: BenchWorkload
    callers: int
    """The number of callers in each process."""
    via: ClientKind = ClientKind.ASYNC_CLIENT
    processes: int = 1
    """The number of kvstore's client processes. Callers in Go share one process, as is usual."""

    @property
    def suits_valkey(self) -> bool:
        """Whether Valkey can run this case without waiting for a timer."""
        return self.callers * self.processes >= _VALKEY_CALLERS_MIN and self.workload.batch == 1


CASES: Final = (
    Case("put-256", "put, 256 tasks of one `AsyncClient`", PUT, 256),
    Case("put-1024", "put, 1,024 tasks", PUT, 1024),
    Case("get-256", "get, 256 tasks", GET, 256),
    Case("batch-64", "batches of 64 puts, 16 tasks", batch_workload(BATCH), 16),
    Case(
        "put-processes", "put, 16 processes with one `Client` each", PUT, 1, ClientKind.CLIENT, 16
    ),
    Case(
        "get-processes", "get, 16 processes with one `Client` each", GET, 1, ClientKind.CLIENT, 16
    ),
    Case("put-go-32", "put, 32 callers in Go, plain gRPC", PUT, 32, ClientKind.GO),
    Case("put-go-256", "put, 256 callers in Go", PUT, 256, ClientKind.GO),
    Case("get-go-256", "get, 256 callers in Go", GET, 256, ClientKind.GO),
    Case("put-1", "put, one caller of `Client`", PUT, 1, ClientKind.CLIENT),
    Case("get-1", "get, one caller of `Client`", GET, 1, ClientKind.CLIENT),
)


@dataclass(frozen=True, slots=True)
class RunSize:
    """The duration of a run and the size of the data, for all cases."""

    seconds: float
    warm_up_s: float
    keys: int
    value_bytes: int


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
    """Starts the client processes of one run on kvstore or one of PEERS.

    `program` is the load generator in Go, and `python` runs the Python clients.
    """
    if store == "kvstore" and case.via is not ClientKind.GO:
        load = plan(
            case.workload,
            case.callers,
            size.seconds,
            keys=size.keys,
            value_bytes=size.value_bytes,
            warm_up_s=size.warm_up_s,
            processes=case.processes,
            seed=seed,
        )
        script = _BLOCKING_LOAD if case.via is ClientKind.CLIENT else None
        return kvstore_clients(endpoints, load, script=script, python=python)
    callers = case.callers * case.processes
    op = {PUT.name: "put", GET.name: "get"}.get(case.workload.name, "txn")
    connections = callers if store == "valkey" else CONNECTIONS
    options = (
        *("-store", store, "-op", op, "-callers", str(callers), "-seed", str(seed * callers)),
        *("-txn-puts", str(case.workload.batch), "-connections", str(connections)),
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
