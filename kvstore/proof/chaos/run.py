"""A whole chaos run: prepare the cluster, load it, break it, heal it, read back and clean up."""

import asyncio
import json
import math
import shutil
import time
from collections.abc import AsyncIterator, Awaitable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Final

from kvstore import AsyncClient
from kvstore.durable import write_durably
from kvstore.errors import KVStoreError, Unavailable
from kvstore.proof.chaos.fault_runner import FaultRunner
from kvstore.proof.chaos.faults.fault import Fault
from kvstore.proof.chaos.leftovers import LOGS_FOLDER, Leftovers
from kvstore.proof.chaos.load import ChaosLoad, create_workload
from kvstore.proof.chaos.recorder import ChaosRecorder
from kvstore.proof.chaos.redis_load import RedisWorkload
from kvstore.proof.chaos.schedule import draw_steps
from kvstore.proof.chaos.target import START_S_MAX, ChaosTarget
from kvstore.proof.chaos.users import ChaosUsers
from kvstore.proof.chaos.watcher import LeaderMonitor, RecoveryProber, probe_keys
from kvstore.proof.judge.operation import OpOutcome
from kvstore.proof.workloads import Workload
from kvstore.proof.workloads.service import ServiceProber

RUN_FILE: Final = "run.json"
FORMAT: Final = 1
_SHARED_CLUSTER_S: Final = 30.0
_START_POLL_S: Final = 2.0
_READ_BACK_S: Final = 120.0
_READ_BACK_INTERRUPTED_S: Final = 15.0
_FLUSH_EVERY_S: Final = 1.0
_NEEDLESS_ELECTIONS_MAX: Final = 2
"""The elections tolerated per partition while no fault is active; a busy machine causes some."""
_CLUSTER_FOLDER: Final = "cluster"
_TOKENS_FOLDER: Final = "tokens"


@dataclass(frozen=True, slots=True)
class ChaosPlan:
    """The options of a chaos run: its workloads, kinds of fault, clients and duration."""

    command: tuple[str, ...]
    """The command line that repeats the run."""
    version: str
    seed: int
    workloads: tuple[str, ...]
    kinds: tuple[type[Fault], ...]
    clients: int
    rate: float
    """The most operations per second; 0 means no limit."""
    duration_s: float
    prefix: bytes
    """The prefix of all keys."""
    folder: Path
    """The existing folder that receives the run's files."""
    has_users: bool = False
    """Whether the cluster is secure, with users and tokens that change during the run."""
    has_redis: bool = False
    """Whether a part of the load goes through a Redis gateway."""
    fault_duration_s: float | None = None
    """The duration of every fault that can last, or None to draw it."""
    omissions: tuple[str, ...] = ()
    """Sentences that say what the run will leave out, and why."""


@dataclass(slots=True)
class ChaosOutcome:
    """What a run found beyond its history and events. The field names appear in JSON output."""

    permissions_checked: int = 0
    """How often a user was correctly allowed or denied access."""
    needless_elections: int = 0
    """Elections held while no fault was active."""
    interrupted: bool = False
    trouble: str | None = None
    """Why the run ended early or its result is incomplete; None if all went well."""
    read_back: bool = False
    """Whether all keys were read back at the end of the run."""


class ChaosRun:
    """One chaos run. Its attributes can be read while it is running, to show progress."""

    def __init__(self, plan: ChaosPlan, target: ChaosTarget) -> None:
        self.plan: Final = plan
        self.target: Final = target
        self.outcome: Final = ChaosOutcome()
        self.recorder: Final = ChaosRecorder(plan.folder)
        self.phase = "starting the cluster"
        self.runner: FaultRunner | None = None
        self.watcher: LeaderMonitor | None = None
        self.users: ChaosUsers | None = None
        """None if auth is off."""
        self._until_s = 0.0
        """The monotonic time by which the faults should be over; 0 before and after them."""
        self._started_ns = self.recorder.now_ns()
        self._stop = asyncio.Event()

    def stop(self) -> None:
        """Ends the run early. The active fault is healed, and the recordings are kept."""
        self.outcome.interrupted = True
        self._stop.set()
        self.target.interrupt()

    @property
    def is_stopping(self) -> bool:
        """Whether the run was asked to end early."""
        return self.outcome.interrupted

    @property
    def left_s(self) -> float:
        """The time that is left for faults; 0 in all other phases."""
        return max(0.0, self._until_s - time.monotonic())

    def leftovers(self) -> Leftovers:
        """Returns what `run` leaves behind if it does not finish."""
        folder = self.plan.folder.absolute()
        of_target = self.target.leftovers(folder / _CLUSTER_FOLDER)
        return replace(of_target, folders=[*of_target.folders, str(folder / _TOKENS_FOLDER)])

    async def run(self) -> ChaosOutcome:
        """Starts the cluster, injects faults under load, cleans up, and returns the outcome.

        A cluster that does not recover is reported in the outcome. Raises ConfigurationError or
        OSError if the run cannot begin.
        """
        self._write_run_file()
        for sentence in self.plan.omissions:
            self.recorder.event("omitted", detail=sentence)
        parts = frozenset(kind.breaks for kind in self.plan.kinds)
        try:
            try:
                await self.target.open(parts, self.plan.folder / _CLUSTER_FOLDER)
                await self._run_with_load()
            finally:
                self.phase = "ending the cluster"
                self._copy_logs()
                await self.target.close()
        finally:
            self.phase = "done"
            shutil.rmtree(self.plan.folder / _TOKENS_FOLDER, ignore_errors=True)
            self._flag_incomplete_results()
            self.recorder.record_error_counts()
            self.recorder.close()
            self._write_run_file()
        return self.outcome

    async def _run_with_load(self) -> None:
        """Starts the clients and monitors, injects the faults, and reads all keys back."""
        plan, target = self.plan, self.target
        async with AsyncExitStack() as stack:
            # The observer bypasses the faults of a proxy.
            observer = await stack.enter_async_context(target.client())
            partitions = await self._wait_for_partitions(observer)
            if partitions is None:
                return
            self.phase = "preparing"
            users = await self._open_users()
            load = ChaosLoad(
                target.endpoints,
                target.open_channel,
                self.recorder,
                await self._open_workloads(stack),
                clients=plan.clients,
                rate=plan.rate,
                seed=plan.seed,
                tls=target.tls,
                token_of=(lambda _number: target.token) if users is None else users.token_of,
            )
            watcher = self.watcher = LeaderMonitor(observer, self.recorder)
            prober = RecoveryProber(
                await stack.enter_async_context(load.client()),
                probe_keys(plan.prefix, partitions),
            )
            prober.start()
            stack.push_async_callback(prober.close)
            service = ServiceProber(
                await stack.enter_async_context(load.client()),
                probe_keys(plan.prefix + b"service/", partitions),
            )
            runner = self.runner = FaultRunner(target, self.recorder, prober, watcher, service)
            load.start()
            stack.push_async_callback(load.stop)
            if users is not None:
                users.connected_since_s = lambda: runner.connected_since_s
                await stack.enter_async_context(_in_background(users.run()))
            async with _in_background(watcher.run()), _in_background(self._flush_periodically()):
                await self._catch_and_report(self._inject_faults(runner, load))
                self.phase, self._until_s = "healing", 0.0
                await self._catch_and_report(runner.heal())
                self.phase = "ending the load"
                await load.stop()
                await prober.close()
                self._record_omissions(runner, load)
                self.phase = "reading everything back"
                limit_s = _READ_BACK_INTERRUPTED_S if self.is_stopping else _READ_BACK_S
                self.outcome.read_back = await load.read_back(limit_s)
                self.outcome.trouble = self.outcome.trouble or load.failure
                await self._catch_and_report(runner.raise_if_node_crashed())
                if target.is_shared:
                    self.phase = "deleting its keys"
                    await self._catch_and_report(load.delete(plan.prefix))
            if users is not None:
                self.outcome.permissions_checked = users.checks
            self.outcome.needless_elections = watcher.needless_elections
            # The owner of a shared cluster may inject faults that the run cannot see.
            tolerated = math.inf if target.is_shared else _NEEDLESS_ELECTIONS_MAX * partitions
            if watcher.needless_elections > tolerated:
                self.outcome.trouble = self.outcome.trouble or (
                    f"leaders were elected {watcher.needless_elections} times while no fault was"
                    " active"
                )

    async def _wait_for_partitions(self, observer: AsyncClient) -> int | None:
        """Waits until the cluster responds, and returns its number of partitions.

        Returns None, with the trouble in the outcome, if the run's own nodes do not start. Raises
        Unavailable if the user's cluster does not respond, or the run is stopped first.
        """
        if self.target.is_shared:
            return len((await observer.cluster_map(timeout_s=_SHARED_CLUSTER_S)).partitions)
        began_s = time.monotonic()
        while self.outcome.trouble is None:
            waited_s = time.monotonic() - began_s
            try:
                # Nodes on a busy machine are slow, not dead.
                timeout_s = max(_START_POLL_S, waited_s / 10)
                return len((await observer.cluster_map(timeout_s=timeout_s)).partitions)
            except Unavailable as problem:
                if self.is_stopping:
                    raise
                self.outcome.trouble = await self.target.describe_crashed_node()
                if waited_s > START_S_MAX and self.outcome.trouble is None:
                    late = f"the cluster did not start within {START_S_MAX:.0f} s: {problem}"
                    self.outcome.trouble = late
        return None

    async def _open_workloads(self, stack: AsyncExitStack) -> list[Workload]:
        """Returns the workloads of the plan, and starts a Redis gateway if it has one."""
        plan = self.plan
        workloads = [create_workload(name, plan.prefix, plan.clients) for name in plan.workloads]
        if not plan.has_redis:
            return workloads
        token = None if self.users is None else await self.users.add_lasting_token("redis")
        redis = RedisWorkload(plan.prefix, await self.target.start_redis(), token)
        stack.callback(redis.close)
        # The gateway gets about a quarter of the steps.
        return [*workloads, *[redis] * max(1, len(workloads) // 3)]

    async def _open_users(self) -> ChaosUsers | None:
        plan = self.plan
        if not plan.has_users:
            return None
        folder = plan.folder / _TOKENS_FOLDER
        self.users = users = ChaosUsers(
            self.target, self.recorder, folder, clients=plan.clients, seed=plan.seed
        )
        await users.open()
        return users

    async def _inject_faults(self, runner: FaultRunner, load: ChaosLoad) -> None:
        """Injects faults until the time is up. The last one may still need healing."""
        self.phase = "waiting for a healthy cluster"
        await runner.wait_until_healthy()
        self.phase = "running"
        plan, target = self.plan, self.target
        self._until_s = time.monotonic() + plan.duration_s
        timeout_s = target.election_timeout_ms / 1000
        for step in draw_steps(
            *(plan.seed, plan.kinds, target.nodes, timeout_s),
            left_s=lambda: self.left_s,
            fault_duration_s=plan.fault_duration_s,
        ):
            await self._wait(step.calm_s)
            load.raise_if_failed()
            if self._stop.is_set():
                break
            asked_s = plan.fault_duration_s
            if asked_s and step.kind.can_last and step.duration_s < asked_s:
                detail = (
                    f"{step.kind.name} lasts only {step.duration_s:.1f} s of --fault-duration"
                    f" {asked_s:g}: give a longer --duration"
                )
                self.recorder.event("omitted", detail=detail)
            await runner.run(step, self._wait)
        if self.left_s:
            await self._wait(self.left_s)
        self.phase = "checking the nodes"
        await runner.raise_if_node_crashed()
        if not self.is_stopping:
            # The owner of a shared cluster may have stopped a node on purpose.
            await runner.wait_until_healthy(only_writes=target.is_shared)

    def _record_omissions(self, runner: FaultRunner, load: ChaosLoad) -> None:
        """Records the faults and workloads of the plan that did not run, with the reason."""
        has_ended_early = self.is_stopping or self.outcome.trouble is not None
        kinds = [kind.name for kind in self.plan.kinds if kind not in runner.injected_kinds]
        for what, names, advice in (
            ("", kinds, "a longer --duration"),
            ("the workload ", sorted(load.unused_workloads), "a longer --duration or more --rate"),
        ):
            if names:
                why = "the run ended early" if has_ended_early else f"give {advice}"
                detail = f"there was no time for {what}{', '.join(names)}: {why}"
                self.recorder.event("omitted", detail=detail)

    async def _catch_and_report(self, work: Awaitable[None]) -> None:
        """Awaits `work`. The run's first error goes in the outcome, instead of being raised."""
        try:
            await work
        except (KVStoreError, OSError) as problem:
            self.outcome.trouble = self.outcome.trouble or str(problem)

    async def _wait(self, wait_s: float) -> None:
        """Sleeps for `wait_s`, or until the run is stopped or its time is up."""
        with suppress(TimeoutError):
            async with asyncio.timeout(min(wait_s, self.left_s)):
                await self._stop.wait()

    async def _flush_periodically(self) -> None:
        """Records the error counts and flushes the run's files every second, until cancelled."""
        while True:
            await asyncio.sleep(_FLUSH_EVERY_S)
            self.recorder.record_error_counts()
            self.recorder.flush()

    def _flag_incomplete_results(self) -> None:
        outcome = self.outcome
        if outcome.trouble is not None or outcome.interrupted:
            return
        if not self.recorder.outcomes[OpOutcome.OK]:
            outcome.trouble = "no operation succeeded: there is nothing to judge"
        elif not outcome.read_back:
            outcome.trouble = "not everything could be read back in the end"

    def _copy_logs(self) -> None:
        for log in self.target.logs():
            with suppress(OSError):
                folder = self.plan.folder / LOGS_FOLDER
                folder.mkdir(exist_ok=True)
                shutil.copyfile(log, folder / f"{log.parent.name}.log")

    def _write_run_file(self) -> None:
        plan = self.plan
        record = {
            "format": FORMAT,
            "command": list(plan.command),
            "version": plan.version,
            "seed": plan.seed,
            "target": self.target.name,
            "workloads": list(plan.workloads),
            "faults": [kind.name for kind in plan.kinds],
            "clients": plan.clients,
            "duration_s": plan.duration_s,
            "election_timeout_ms": self.target.election_timeout_ms,
            "nodes": list(self.target.nodes),
            "started_ns": self._started_ns,
            "ended_ns": self.recorder.now_ns(),
            "bank_total": 0,
            "interrupted": self.outcome.interrupted or self.phase != "done",
            "trouble": self.outcome.trouble,
            "read_back": self.outcome.read_back,
        }
        path = self.plan.folder / RUN_FILE
        write_durably(path, json.dumps(record, indent=2).encode() + b"\n", 0o666)


@asynccontextmanager
async def _in_background(work: Coroutine[Any, Any, None]) -> AsyncIterator[None]:
    task = asyncio.create_task(work)
    try:
        yield
    finally:
        task.cancel()
        with suppress(asyncio.CancelledError):
            await task


def create_run_folder(parent: Path, seed: int) -> Path:
    """Creates a new folder in `parent`, named after the seed. Raises OSError."""
    for number in range(1, 1000):
        folder = parent / (f"chaos-{seed}" if number == 1 else f"chaos-{seed}-{number}")
        with suppress(FileExistsError):
            folder.mkdir(parents=True)
            return folder
    raise FileExistsError(f"{parent} has a thousand folders of seed {seed}")
