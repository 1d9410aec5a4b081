"""Chaos rounds: each draws a fault, injects it for a while, heals it and awaits recovery."""

from __future__ import annotations

import asyncio
import math
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from random import Random
from typing import Final

from kvstore.errors import Unavailable
from kvstore.proof.chaos.faults.fault import Fault, Round, Scene
from kvstore.proof.chaos.recorder import Recorder
from kvstore.proof.chaos.target import NodeState, Part, Target
from kvstore.proof.chaos.watcher import Prober, Watch, Watcher, Wholeness

RECOVERY_S_MAX: Final = 60.0
_POLL_S: Final = 0.1
_CALM_S: Final = (0.5, 2.0)
_CONNECTIONS: Final = (Part.PLUGS, Part.LINKS, Part.SPEED)

WaitUntil = Callable[[float], Awaitable[None]]
"""Sleeps for the given seconds, or less if the run is ending."""


def schedule(
    seed: int, kinds: Sequence[type[Fault]], nodes: Sequence[str], election_timeout_s: float
) -> Iterator[Round]:
    """Yields the faults of a chaos run forever, one per round.

    Each kind occurs once before any kind repeats. The same arguments give the same rounds in every
    release. How many rounds a run completes, and which node is leading when a fault begins, depends
    on the cluster.
    """
    random = Random(f"chaos {seed}")
    number = 0
    while kinds:
        for kind in random.sample(list(kinds), len(kinds)):
            number += 1
            yield Round(
                number,
                kind,
                tuple(random.sample(list(nodes), len(nodes))),
                hold_s=kind.draw_hold_s(random, election_timeout_s),
                calm_s=random.uniform(*_CALM_S),
                strength=random.random(),
            )


@dataclass(slots=True)
class Summary:
    """The counts and recovery times of a chaos run. The field names appear in JSON output."""

    operations: int = 0
    done: int = 0
    """The number of operations that succeeded."""
    refused: int = 0
    """The number of operations that definitely had no effect."""
    unknown: int = 0
    reads: Counter[str] = field(default_factory=Counter)
    """Successful reads, by consistency level."""
    faults: Counter[str] = field(default_factory=Counter)
    """Injected faults, by kind."""
    errors: Counter[str] = field(default_factory=Counter)
    since_begin_ms: list[float] = field(default_factory=list)
    """The times from a fault's start until all partitions accepted writes, during the fault."""
    since_end_ms: list[float] = field(default_factory=list)
    """The times from a fault's end until all partitions accepted writes again."""
    election_timeout_ms: int = 0
    permissions_checked: int = 0
    """How often a user was correctly allowed or denied access."""
    leader_changes: int = 0
    needless_elections: int = 0
    """Elections held while no fault was active."""
    interrupted: bool = False
    trouble: str | None = None
    """Why the run ended early or its result is incomplete; None if all went well."""
    read_back: bool = False
    """Whether all keys were read back at the end of the run."""


def quantile(values: Sequence[float], fraction: float) -> float | None:
    """Returns the quantile of `values` at `fraction`, or None if there are no values."""
    if not values:
        return None
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(fraction * len(ordered)))]


class Rounds:
    """Injects and heals the faults of one run. No other code injects faults."""

    def __init__(
        self,
        target: Target,
        recorder: Recorder,
        prober: Prober,
        watcher: Watcher,
        summary: Summary,
    ) -> None:
        self._target = target
        self._recorder = recorder
        self._prober = prober
        self._watcher = watcher
        self._summary = summary
        self._fault: Fault | None = None
        self._has_begun = False
        """Whether the current fault began successfully and was recorded."""
        self.states: Final = dict.fromkeys(target.nodes, NodeState.RUNNING)
        self.connected_since_s = 0.0
        """The time since which no fault has disturbed the network."""
        self.now: str = ""
        """A description of the active fault, or empty if there is none."""

    async def run(self, round_: Round, wait: WaitUntil) -> None:
        """Injects one fault, holds it by awaiting `wait`, heals it, and waits for recovery.

        Raises KVStoreError if the cluster does not recover.
        """
        scene = Scene(self._target, round_, self._watcher.leading, self.whole, self._note)
        fault, name = round_.kind(scene), round_.kind.name
        self.now = f"{name} begins"
        self._watcher.is_calm = False
        begun_ns = self._recorder.now_ns()
        self._fault, self._has_begun = fault, False
        if round_.kind.breaks in _CONNECTIONS:
            self.connected_since_s = math.inf
        begun = await fault.begin()
        self._has_begun = True
        self._summary.faults[name] += 1
        self.now = f"{name} of {', '.join(begun.targets)}: {begun.detail}"
        self._recorder.event(
            "fault-begins",
            begun_ns,
            fault=name,
            targets=list(begun.targets),
            id=round_.number,
            detail=begun.detail,
        )
        watch = None if fault.is_over_once_begun else self._prober.watch()
        await wait(round_.hold_s)
        if watch is not None and watch.done.done():
            self._recovered(round_.number, "begin", watch, self._summary.since_begin_ms)
        await self.heal(round_.number)

    async def heal(self, number: int = 0) -> None:
        """Undoes the active fault, if any, and waits until the cluster has recovered.

        `number` is the round for which the recovery time is recorded.
        """
        fault, self._fault = self._fault, None
        if fault is None:
            return
        self.now = f"{fault.name} is healed"
        if self._has_begun:
            self._recorder.event("fault-ends", id=fault.round.number)
        watch = self._prober.watch()
        await fault.heal()
        await self.whole()
        await watch.done
        if fault.breaks in _CONNECTIONS:
            self.connected_since_s = time.monotonic()
        if self._has_begun:
            self._recovered(number, "end", watch, self._summary.since_end_ms)
        self.now = ""

    async def whole(self) -> None:
        """Waits until every partition has accepted a new write, and every node has caught up.

        Raises Unavailable if that takes too long.
        """
        watch = self._prober.watch()
        wholeness = Wholeness(self._target.nodes)
        deadline_s = time.monotonic() + RECOVERY_S_MAX
        missing = "a partition accepts no writes"
        while not watch.done.done() or (missing := wholeness.missing(await self._watcher.look())):
            await self.check()
            if time.monotonic() > deadline_s:
                raise Unavailable(
                    f"the cluster did not recover within {RECOVERY_S_MAX:.0f} s: {missing}"
                )
            await asyncio.sleep(_POLL_S)
        self._watcher.is_calm = self._fault is None

    async def check(self) -> None:
        """Raises Unavailable if a node has exited although no fault stopped it."""
        fallen = await self._target.fallen()
        if fallen is not None:
            raise Unavailable(fallen)

    def _recovered(self, number: int, since: str, watch: Watch, into: list[float]) -> None:
        """Records the recovery time that `watch` measured, as an event and in the list `into`.

        `since` is "begin" or "end": the point of the fault from which it was measured.
        """
        after_ms = round(watch.done.result(), 1)
        into.append(after_ms)
        at_ns = watch.since_ns + int(after_ms * 1e6)
        self._recorder.event("recovered", at_ns, id=number, since=since, after_ms=after_ms)

    def _note(self, node: str, state: NodeState) -> None:
        self.states[node] = state
        self._recorder.event("node", node=node, state=state.value)
