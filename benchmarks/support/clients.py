"""Starts client processes, runs them simultaneously, measures their CPU time, and stops them.

Every load generator uses the line protocol of `kvstore.proof.bench.processes`, whichever store it
targets.
"""

import json
import subprocess
import sys
import threading
import time
from collections.abc import Collection, Sequence
from dataclasses import asdict, dataclass, replace
from typing import Any, Final

from benchmarks.support.conditions import CONDITIONS
from benchmarks.support.procfs import cpu_seconds_of
from kvstore.proof.bench.load import LoadPlan
from kvstore.proof.bench.outcome import LoadResult
from kvstore.proof.bench.processes import merge_results
from kvstore.security.tls import Tls

_READY_TIMEOUT_S: Final = 180.0
_GRACE_S: Final = 120.0


class ClientFailed(Exception):
    """A client process exited early, timed out or sent an unexpected line."""


class ClientProcess:
    """One load generator process. It inherits this process's standard error."""

    def __init__(self, line: Sequence[str], plan: str = "", *, new_session: bool = True) -> None:
        """Starts the command `line`, and sends `plan`, if any, as its first line of input."""
        # In its own group, the child does not get Ctrl-C. This process does, and stops the child.
        self._process = subprocess.Popen(
            line,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            bufsize=1,
            start_new_session=new_session,
            process_group=None if new_session else 0,
        )
        if plan:
            self.send(plan)

    @property
    def pid(self) -> int:
        """The process id."""
        return self._process.pid

    def wait_ready(self) -> None:
        """Waits until the client has connected."""
        if self.receive(_READY_TIMEOUT_S) != {"ready": True}:
            raise ClientFailed("a client process did not get ready")

    def go(self) -> None:
        """Starts the load."""
        self.send("go")

    def outcome(self, timeout_s: float) -> LoadResult:
        """Waits for the load's outcome. The process keeps running, so its CPU time can be read."""
        while True:
            message = self.receive(timeout_s)
            if "outcome" in message:
                return CONDITIONS.count(LoadResult.from_wire(message["outcome"]))

    def kill(self) -> None:
        """Kills the process."""
        self._process.kill()
        self._process.communicate()

    def send(self, line: str) -> None:
        """Writes a line to the standard input of the process."""
        assert self._process.stdin is not None
        try:
            self._process.stdin.write(line + "\n")
            self._process.stdin.flush()
        except BrokenPipeError:
            raise ClientFailed("a client process ended before it was done") from None

    def receive(self, timeout_s: float) -> dict[str, Any]:
        """Waits for the next line of JSON that the process prints."""
        assert self._process.stdout is not None
        timer = threading.Timer(timeout_s, self._process.kill)
        timer.start()
        try:
            line = self._process.stdout.readline()
        finally:
            timer.cancel()
        if not line:
            raise ClientFailed(f"a client process ended, or took more than {timeout_s:.0f} s")
        message: dict[str, Any] = json.loads(line)
        return message


def kvstore_clients(
    endpoints: str,
    plan: LoadPlan,
    timeout_s: float = 5.0,
    tls: Tls | None = None,
    python: str = sys.executable,
) -> list[ClientProcess]:
    """Starts the processes of `plan`, each with tasks on an AsyncClient."""
    line = (python, "-P", "-m", "kvstore.proof.bench.processes")
    plans = [replace(plan, process=number) for number in range(plan.processes)]
    connection: dict[str, object] = {"endpoints": endpoints, "timeout_s": timeout_s}
    if tls is not None:
        connection["tls"] = {name: file and str(file) for name, file in asdict(tls).items()}
    return [ClientProcess(line, json.dumps({**connection, **asdict(each)})) for each in plans]


@dataclass(frozen=True, slots=True)
class Measurement:
    """The result of one run. CPU times exclude the warm-up."""

    outcome: LoadResult
    server_cpu_s: float
    client_cpu_s: float

    def summary(self) -> dict[str, object]:
        """Returns the outcome's summary, plus the CPU seconds per 1,000 operations."""
        thousands = self.outcome.operations / 1000
        return self.outcome.summary() | {
            "server_cpu_s_per_1000": _per(self.server_cpu_s, thousands),
            "client_cpu_s_per_1000": _per(self.client_cpu_s, thousands),
        }


def _per(amount: float, count: float) -> float:
    return round(amount / count, 4) if count else 0.0


def measure(
    clients: Sequence[ClientProcess],
    warm_up_s: float,
    seconds: float,
    servers: Collection[int] = (),
) -> Measurement:
    """Runs the loads of all `clients` at once, then kills the clients. Raises ClientFailed."""
    try:
        return measure_and_keep(clients, warm_up_s, seconds, servers)
    finally:
        for client in clients:
            client.kill()


def measure_and_keep(
    clients: Sequence[ClientProcess], warm_up_s: float, seconds: float, servers: Collection[int]
) -> Measurement:
    """Runs the loads of all `clients` at once, and leaves them running. Raises ClientFailed."""
    for client in clients:
        client.wait_ready()
    for client in clients:
        client.go()
    time.sleep(warm_up_s)
    watched = (servers, [client.pid for client in clients])
    before = [cpu_seconds_of(pids) for pids in watched]
    outcomes = [client.outcome(seconds + _GRACE_S) for client in clients]
    spent = [cpu_seconds_of(pids) - was for pids, was in zip(watched, before, strict=True)]
    return Measurement(merge_results(outcomes), spent[0], spent[1])
