"""Chaos steps: each injects a fault for a while, heals it and awaits recovery."""

import asyncio
import math
import time
from collections.abc import Awaitable, Callable
from dataclasses import asdict
from typing import Final

from kvstore.errors import Unavailable
from kvstore.proof.chaos.faults.fault import ChaosContext, ChaosStep, Fault, InjectedFault
from kvstore.proof.chaos.recorder import ChaosRecorder
from kvstore.proof.chaos.target import ChaosTarget, ClusterPart, NodeState
from kvstore.proof.chaos.watcher import (
    POLL_TIMEOUT_S,
    HealthCheck,
    LeaderMonitor,
    RecoveryProber,
    RecoveryTimer,
)
from kvstore.proof.workloads.service import BOUND_S, PROMISE, SETTLE_S, ServiceProber, ServiceResult

RECOVERY_S_MAX: Final = 60.0
_POLL_S: Final = 0.1
_NETWORK_PARTS: Final = (
    ClusterPart.NODE_CONNECTIVITY,
    ClusterPart.LINKS,
    ClusterPart.LINK_SPEED,
    ClusterPart.PACKETS,
    ClusterPart.PACKET_DELAY,
    ClusterPart.PACKET_RATE,
)

InterruptibleSleep = Callable[[float], Awaitable[None]]
"""Sleeps for the given seconds, or less if the run is ending."""


class FaultRunner:
    """Injects and heals the faults of one run. No other code injects faults."""

    def __init__(
        self,
        target: ChaosTarget,
        recorder: ChaosRecorder,
        prober: RecoveryProber,
        watcher: LeaderMonitor,
        service: ServiceProber | None = None,
    ) -> None:
        self._service = service
        self._target = target
        self._recorder = recorder
        self._prober = prober
        self._watcher = watcher
        self._fault: Fault | None = None
        self._has_begun = False
        """Whether the current fault began successfully and was recorded."""
        self.states: Final = dict.fromkeys(target.nodes, NodeState.RUNNING)
        self.injected_kinds: Final[set[type[Fault]]] = set()
        self.connected_since_s = 0.0
        """The time since which no fault has disturbed the network."""
        self.current_fault: str = ""
        """A description of the active fault, or empty if there is none."""

    async def run(self, step: ChaosStep, wait: InterruptibleSleep) -> None:
        """Injects one fault, holds it by awaiting `wait`, heals it, and waits for recovery.

        Raises KVStoreError if the cluster does not recover.
        """
        context = ChaosContext(
            self._target,
            step,
            self._watcher.busiest_leader,
            self.wait_until_healthy,
            self._record_node_state,
        )
        fault, name = step.kind(context), step.kind.name
        self.current_fault = f"{name} begins"
        self._watcher.is_calm = False
        begun_ns = self._recorder.now_ns()
        self._fault, self._has_begun = fault, False
        if step.kind.breaks in _NETWORK_PARTS:
            self.connected_since_s = math.inf
        if step.kind.breaks is ClusterPart.CLOCKS:
            self._recorder.expiries.clocks_steady_since_ns = math.inf
        injected = await fault.begin()
        self._has_begun = True
        self.injected_kinds.add(step.kind)
        self.current_fault = f"{name} of {', '.join(injected.targets)}: {injected.detail}"
        self._recorder.event(
            "fault-begins",
            begun_ns,
            fault=name,
            targets=list(injected.targets),
            id=step.number,
            detail=injected.detail,
        )
        timer = None if fault.ends_within_begin else self._prober.start_timer()
        if timer is not None and fault.acts_at_once:
            timer.began_ns = begun_ns
        if self._service and step.duration_s > SETTLE_S and fault.spares_majority(injected):
            result = await self._service.probe_during(wait(step.duration_s))
            self._record_service(step, injected, result)
        else:
            await wait(step.duration_s)
        has_resumed = self._record_recovery(step.number, "begin", timer)
        try:
            await self.heal()
        finally:
            if not has_resumed:  # the outage has outlasted the fault
                self._record_recovery(step.number, "begin", timer)

    async def heal(self) -> None:
        """Undoes the active fault, if any, and waits until the cluster has recovered."""
        fault, self._fault = self._fault, None
        if fault is None:
            self.current_fault = ""  # of a recovery that failed
            return
        self.current_fault = f"recovering from {fault.name}"
        if self._has_begun:
            self._recorder.event("fault-ends", id=fault.step.number)
        timer = self._prober.start_timer()
        await fault.heal()
        if fault.breaks is ClusterPart.CLOCKS:
            self._recorder.expiries.clocks_steady_since_ns = self._recorder.now_ns()
        await self.wait_until_healthy()
        await timer.done
        if fault.breaks in _NETWORK_PARTS:
            self.connected_since_s = time.monotonic()
        if self._has_begun:
            self._record_recovery(fault.step.number, "end", timer)
        self.current_fault = ""

    async def wait_until_healthy(self, *, only_writes: bool = False) -> None:
        """Waits until every partition has accepted a new write, and every node has caught up.

        `only_writes` skips the check of the nodes. Raises Unavailable if the wait takes too long.
        """
        timer = self._prober.start_timer()
        health = HealthCheck(self._target.nodes)
        began_s, timeout_s = time.monotonic(), POLL_TIMEOUT_S
        missing = "a partition accepts no writes"
        while not timer.done.done() or (
            not only_writes
            and (missing := health.describe_problem(await self._watcher.poll(timeout_s)))
        ):
            await self.raise_if_node_crashed()
            waited_s = time.monotonic() - began_s
            timeout_s = max(timeout_s, waited_s / 4)  # nodes on a busy machine are slow, not dead
            if waited_s > RECOVERY_S_MAX:
                raise Unavailable(
                    f"the cluster did not recover within {RECOVERY_S_MAX:.0f} s: {missing}"
                )
            await asyncio.sleep(_POLL_S)
        self._watcher.is_calm = self._fault is None

    async def raise_if_node_crashed(self) -> None:
        """Raises Unavailable if a node has exited although no fault stopped it."""
        crash = await self._target.describe_crashed_node()
        if crash is not None:
            raise Unavailable(crash)

    def _record_recovery(self, number: int, since: str, timer: RecoveryTimer | None) -> bool:
        """Records the recovery time that `timer` measured, and returns whether there is one yet.

        `since` is "begin" or "end": the point of the fault from which it was measured.
        """
        if timer is None or not timer.done.done():
            return False
        after_ms = round(timer.done.result(), 1)
        at_ns = timer.began_ns + int(after_ms * 1e6)
        self._recorder.event("recovered", at_ns, id=number, since=since, after_ms=after_ms)
        return True

    def _record_service(
        self, step: ChaosStep, injected: InjectedFault, result: ServiceResult
    ) -> None:
        """Records how the cluster served during a fault, and a violation if a request failed."""
        self._recorder.event("service", id=step.number, **asdict(result))
        if result.failed:
            detail = (
                f"{SETTLE_S:.0f} s into {step.kind.name} of {', '.join(injected.targets)} and"
                f" later, {result.failed} of {result.requests} requests did not succeed within"
                f" {BOUND_S:.0f} s. The last error: {result.last_error}"
            )
            self._recorder.event("violation", promise=PROMISE, detail=detail)

    def _record_node_state(self, node: str, state: NodeState) -> None:
        self.states[node] = state
        self._recorder.event("node", node=node, state=state.value)
