"""Runs one load in several client processes at once, and combines their results.

Each process runs this module. It reads its plan from standard input as one JSON line, reports
"ready" once it is connected, starts on "go", and prints its outcome. It then waits for another line
or the end of its input. Errors go to standard error.
"""

import asyncio
import json
import sys
from asyncio.subprocess import PIPE, Process
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path
from typing import Any, Final

from kvstore import AsyncClient
from kvstore.errors import KVStoreError, Unavailable
from kvstore.proof.bench.load import LoadPlan, LoadRunner
from kvstore.proof.bench.outcome import LoadResult
from kvstore.proof.bench.workloads import BenchOperation, BenchWorkload, KeyDistribution
from kvstore.security.tls import Tls
from kvstore.system.machine import new_event_loop
from kvstore.system.memory import releasing_memory

READY_TIMEOUT_S: Final = 120.0
GRACE_S: Final = 60.0
"""Extra time beyond the load's duration, for the operations in flight at the end."""
REPORT_EVERY_S: Final = 0.5
_LINE_BYTES_MAX: Final = 8 << 20

OnProgress = Callable[[int], None]
"""Called with the number of successful calls so far, over all processes."""


async def run_processes(
    endpoints: str,
    timeout_s: float,
    plan: LoadPlan,
    on_progress: OnProgress,
    tls: Tls | None = None,
    token: str | Path | None = None,
) -> LoadResult:
    """Runs `plan` in `plan.processes` processes. Raises Unavailable if one of them fails."""
    children = [
        _ClientProcess(await _spawn(), replace(plan, process=number))
        for number in range(plan.processes)
    ]
    try:
        async with asyncio.timeout(READY_TIMEOUT_S):
            await asyncio.gather(
                *(each.prepare(endpoints, timeout_s, tls, token) for each in children)
            )
        for each in children:
            each.start_load()
        calls = [0] * len(children)

        def count(number: int, so_far: int) -> None:
            calls[number] = so_far
            on_progress(sum(calls))

        async with asyncio.timeout(plan.warm_up_s + plan.seconds + timeout_s + GRACE_S):
            outcomes = await asyncio.gather(*(each.wait_for_result(count) for each in children))
    except TimeoutError:
        raise Unavailable("a client process timed out; its writes were not undone") from None
    finally:
        for each in children:
            await each.kill()
    return merge_results(outcomes)


def merge_results(outcomes: Sequence[LoadResult]) -> LoadResult:
    """Adds the measurements of all client processes to those of the first, and returns them."""
    first, *others = outcomes
    for each in others:
        first.add(each)
    return first


async def _spawn() -> Process:
    # -P: do not import from the user's working directory.
    line = (sys.executable, "-P", "-m", "kvstore.proof.bench.processes")
    # A separate session, so that only this process gets Ctrl-C, and then kills the child.
    return await asyncio.create_subprocess_exec(
        *line, stdin=PIPE, stdout=PIPE, limit=_LINE_BYTES_MAX, start_new_session=True
    )


class _ClientProcess:
    """The parent's handle on one benchmark client process, controlled through its pipes."""

    def __init__(self, process: Process, plan: LoadPlan) -> None:
        self._process = process
        self._plan = plan

    async def prepare(
        self, endpoints: str, timeout_s: float, tls: Tls | None, token: str | Path | None
    ) -> None:
        plan = {"endpoints": endpoints, "timeout_s": timeout_s, **asdict(self._plan)}
        if tls is not None:
            plan["tls"] = {name: file and str(file) for name, file in asdict(tls).items()}
        if token is not None:  # sent over stdin, because other users can see command lines
            plan["token_file" if isinstance(token, Path) else "token"] = str(token)
        self._send_line(json.dumps(plan))
        if await self._read_message() != {"ready": True}:
            raise Unavailable("a client process did not get ready")

    def start_load(self) -> None:
        self._send_line("go")

    async def wait_for_result(self, count: Callable[[int, int], None]) -> LoadResult:
        while True:
            message = await self._read_message()
            if "calls" in message:
                count(self._plan.process, message["calls"])
            else:
                return LoadResult.from_wire(message["outcome"])

    async def kill(self) -> None:
        if self._process.returncode is None:
            with suppress(ProcessLookupError):
                self._process.kill()
        await self._process.wait()

    def _send_line(self, line: str) -> None:
        assert self._process.stdin is not None  # noqa: S101 - it was made with a pipe
        self._process.stdin.write(line.encode() + b"\n")

    async def _read_message(self) -> dict[str, Any]:
        assert self._process.stdout is not None  # noqa: S101 - it was made with a pipe
        line = await self._process.stdout.readline()
        if not line:
            code = await self._process.wait()
            raise Unavailable(f"a client process exited with code {code}; see its error output")
        message: dict[str, Any] = json.loads(line)
        return message


def main() -> None:
    """Runs a benchmark client process, which reads its plan from standard input."""
    with asyncio.Runner(loop_factory=new_event_loop) as runner:
        try:
            runner.run(_run_client())
        except KVStoreError as problem:
            sys.exit(f"kvstore: {problem}")


async def _run_client() -> None:
    message: dict[str, Any] = json.loads(sys.stdin.readline())
    endpoints, timeout_s = message.pop("endpoints"), message.pop("timeout_s")
    files, token = message.pop("tls", None), message.pop("token", None)
    if file := message.pop("token_file", None):
        token = Path(file)
    plan = plan_from_json(message)
    tls = files and Tls(**files)
    async with AsyncClient(endpoints, timeout_s=timeout_s, tls=tls, token=token) as client:
        await client.cluster_map()  # connects, and needs no right to any key
        _print_message({"ready": True})
        if await asyncio.to_thread(sys.stdin.readline) != "go\n":
            return  # the parent is gone
        load = LoadRunner(plan)
        reporting = asyncio.create_task(_report_progress(load))
        with releasing_memory():
            outcome = await load.run(plan.operation_sources(client))
        reporting.cancel()
        _print_message({"outcome": outcome.to_wire()})
        # Stay alive, so that an outside observer can still measure this process.
        await asyncio.to_thread(sys.stdin.readline)


def plan_from_json(message: dict[str, Any]) -> LoadPlan:
    """Rebuilds a plan from the JSON form of its `asdict`."""
    workload = message.pop("workload")
    mix = {BenchOperation(kind): share for kind, share in workload["mix"].items()}
    choice = KeyDistribution(workload["choice"])
    return LoadPlan(BenchWorkload(workload["name"], mix, choice, workload["batch"]), **message)


async def _report_progress(load: LoadRunner) -> None:
    while True:
        await asyncio.sleep(REPORT_EVERY_S)
        _print_message({"calls": load.calls})


def _print_message(message: dict[str, object]) -> None:
    sys.stdout.write(json.dumps(message) + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    main()
