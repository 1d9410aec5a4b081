"""Fault steps: an injected fault is always healed, even after an error."""

import asyncio
import json
import math
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvstore import AsyncClient
from kvstore.client.admin.status import ClusterStatus, GroupStatus, NodeStatus
from kvstore.errors import Unavailable
from kvstore.proof.chaos.fault_runner import FaultRunner
from kvstore.proof.chaos.faults.fault import ChaosStep, Fault
from kvstore.proof.chaos.faults.machines import MovedClocks
from kvstore.proof.chaos.faults.processes import Kill, LeaderPause, Pause, RestartAll
from kvstore.proof.chaos.recorder import EVENTS_FILE, ChaosRecorder
from kvstore.proof.chaos.target import NodeState
from kvstore.proof.chaos.watcher import (
    LeaderMonitor,
    RecoveryProber,
    RecoveryTimer,
    count_needless_elections,
)
from kvstore.proof.report.figures import summary_of
from kvstore.proof.report.run import read_events
from kvstore.proof.workloads.service import ServiceProber
from tests.proof.chaos.fakes import FakeTarget
from tests.support import virtual_time


class InstantProber(RecoveryProber):
    """A prober for which all partitions accept writes immediately."""

    def __init__(self) -> None:
        super().__init__(AsyncClient("127.0.0.1:1"), [b"key"])

    def start_timer(self) -> RecoveryTimer:
        watch = RecoveryTimer(1, time.monotonic_ns())
        watch.on_written(0, watch.since_ns)
        return watch


class HealthyMonitor(LeaderMonitor):
    """A monitor of a healthy cluster in which n2 leads all groups."""

    async def poll(self, timeout_s: float = 1.0) -> ClusterStatus | None:
        nodes: Any = [NodeStatus(n, 1, "127.0.0.1:1") for n in ("n1", "n2", "n3")]  # type: ignore[arg-type]
        lag: Any = {"n1": 0, "n3": 0}
        ids: Any = ("n1", "n2", "n3")
        group: Any = GroupStatus(1, ids, ids[1], 1, 5, 5, lag, applied=dict.fromkeys(ids, 5))
        self.leader_counts = {"n1": 0, "n2": 1, "n3": 0}
        return ClusterStatus("cluster", 1, tuple(nodes), group, (group,))


class World:
    def __init__(self, folder: Path, target: FakeTarget) -> None:
        self.target = target
        self.folder = folder
        self.recorder = ChaosRecorder(folder)
        self.watcher = HealthyMonitor(AsyncClient("127.0.0.1:1"), self.recorder)
        self.runner = FaultRunner(target, self.recorder, InstantProber(), self.watcher)

    async def run(self, kind: type[Fault]) -> None:
        step = ChaosStep(4, kind, ("n3", "n1", "n2"), duration_s=0.0, calm_s=0.0, strength=0.5)

        async def wait(_wait_s: float) -> None:
            await asyncio.sleep(0)

        await self.runner.run(step, wait)

    def events(self) -> list[dict[str, Any]]:
        self.recorder.flush()
        lines = (self.folder / EVENTS_FILE).read_text().splitlines()
        return [json.loads(line) for line in lines]


@pytest.fixture
async def world(tmp_path: Path) -> Any:
    world = World(tmp_path, FakeTarget())
    yield world
    world.recorder.close()


@pytest.fixture
def failing(tmp_path: Path) -> Iterator[list[World]]:
    worlds: list[World] = []
    yield worlds
    for world in worlds:
        world.recorder.close()


class StuckClient:
    """Serves every key at once, except that the key "stuck" times out for `stuck_s`."""

    def __init__(self, stuck_s: float) -> None:
        self._until_s = asyncio.get_running_loop().time() + stuck_s

    async def put(self, key: bytes, _value: bytes = b"", *, timeout_s: float) -> None:
        if key == b"stuck" and asyncio.get_running_loop().time() < self._until_s:
            await asyncio.sleep(timeout_s)
            raise Unavailable("no leader")

    get = put


@pytest.mark.parametrize(("stuck_s", "is_violation"), [(20, False), (40, True)])
def test_a_lasting_fault_is_a_violation_if_a_key_is_not_served_after_the_time_to_settle(
    tmp_path: Path, stuck_s: float, is_violation: bool
) -> None:
    async def run() -> World:
        world = World(tmp_path, FakeTarget())
        service = ServiceProber(StuckClient(stuck_s), [b"fine", b"stuck"])
        steps = FaultRunner(world.target, world.recorder, InstantProber(), world.watcher, service)
        await steps.run(ChaosStep(4, Kill, ("n3", "n1", "n2"), 60.0, 0.0, 0.5), asyncio.sleep)
        world.recorder.close()
        return world

    virtual_time.run(run())
    events = read_events(tmp_path)
    summary = summary_of([], events)
    service = events.faults[0].service
    assert service.requests == summary.service_requests > 100
    assert service.failed_while_settling > 0
    assert bool(service.failed) == bool(summary.service_failures) == is_violation
    assert [each.guarantee for each in events.violations] == ["service"] * is_violation


def test_a_cluster_whose_writes_take_a_second_counts_as_recovered() -> None:
    class SlowClient:
        async def put(self, _key: bytes, _value: bytes, *, timeout_s: float) -> None:
            await asyncio.sleep(min(1.0, timeout_s))
            if timeout_s < 1.0:
                raise Unavailable("too slow")

    async def run() -> bool:
        prober = RecoveryProber(SlowClient(), [b"key"])
        timer = prober.start_timer()
        prober.start()
        await asyncio.sleep(15)
        await prober.close()
        return timer.done.done()

    assert virtual_time.run(run())


async def test_a_step_is_recorded_from_injection_to_recovery(world: World) -> None:
    await world.run(Kill)
    assert world.target.done == ["kill n3", "start n3"]
    events_by_name = {each["event"]: each for each in world.events()}
    begins = events_by_name["fault-begins"]
    assert (begins["fault"], begins["targets"], begins["id"]) == ("kill", ["n3"], 4)
    assert events_by_name["fault-ends"]["id"] == 4
    since = [each["since"] for each in world.events() if each["event"] == "recovered"]
    assert since == ["begin", "end"]
    states = [each["state"] for each in world.events() if each["event"] == "node"]
    assert states == ["down", "running"]
    assert world.runner.states["n3"] is NodeState.RUNNING
    assert summary_of([], read_events(world.folder)).faults == {"kill": 1}


async def test_an_outage_that_outlasts_its_fault_is_timed_too(world: World) -> None:
    class WaitsForTheNode:
        async def put(self, *_: bytes, timeout_s: float) -> None:
            if "start n3" not in world.target.done:
                raise Unavailable("no leader")

    prober = RecoveryProber(WaitsForTheNode(), [b"key"])
    prober.start()
    world.runner = FaultRunner(world.target, world.recorder, prober, world.watcher)
    await world.run(Kill)
    await prober.close()
    times = {each["since"]: each["after_ms"] for each in world.events() if "since" in each}
    assert times.keys() == {"begin", "end"}
    assert times["begin"] > 0


async def test_a_leader_fault_hits_the_node_that_leads_the_most_groups(world: World) -> None:
    await world.run(LeaderPause)
    assert world.target.done == ["pause n2", "resume n2"]


async def test_a_partially_injected_fault_is_healed(tmp_path: Path, failing: list[World]) -> None:
    world = World(tmp_path, FakeTarget(fails_at="kill n1"))
    failing.append(world)
    with pytest.raises(Unavailable, match="kill n1 did not work"):
        await world.run(RestartAll)
    assert world.target.done == ["kill n3", "kill n1"]
    await world.runner.heal()
    assert world.target.done[-1] == "start all"


async def test_a_step_that_an_error_cut_short_leaves_readable_events(world: World) -> None:
    async def fail(_wait_s: float) -> None:
        raise Unavailable("cut short")

    with pytest.raises(Unavailable):
        await world.runner.run(ChaosStep(4, Kill, ("n3",), 0.0, 0.0, 0.5), fail)
    await world.runner.heal()
    world.recorder.flush()
    assert read_events(world.folder).faults[0].after_end_ms is not None


async def test_a_fault_is_healed_only_once(world: World) -> None:
    await world.run(Pause)
    await world.runner.heal()
    assert world.target.done == ["pause n3", "resume n3"]


async def test_a_node_that_exited_unexpectedly_raises_an_error(
    world: World,
) -> None:
    world.target.crash_report = "n1 exited although no fault stopped it"
    with pytest.raises(Unavailable, match="n1 exited"):
        await world.runner.raise_if_node_crashed()


@pytest.mark.parametrize(
    ("leader", "term", "count"),
    [("n2", 1, 0), ("n2", 2, 1), ("n3", 2, 1), ("n1", 2, 0), (None, None, 0)],
)
def test_an_election_without_a_fault_is_needless_unless_the_preferred_leader_wins(
    leader: Any, term: int | None, count: int
) -> None:
    names: Any = ("n1", "n2", "n3")
    before = GroupStatus(1, names, names[1], 1)  # type: ignore[arg-type]
    now = GroupStatus(1, names, leader, term)  # type: ignore[arg-type]
    assert count_needless_elections([before], [now]) == count
    assert count_needless_elections([], [now]) == 0


async def test_the_cluster_is_calm_only_while_healthy_and_without_a_fault(world: World) -> None:
    seen = [world.watcher.is_calm]
    await world.runner.wait_until_healthy()
    seen.append(world.watcher.is_calm)

    async def wait(_wait_s: float) -> None:
        seen.append(world.watcher.is_calm)

    await world.runner.run(ChaosStep(4, Pause, ("n3",), 0.0, 0.0, 0.5), wait)
    assert [*seen, world.watcher.is_calm] == [False, True, False, True]


async def test_a_slow_status_is_awaited_for_longer(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    healthy = world.watcher.poll

    async def slow_poll(timeout_s: float) -> ClusterStatus | None:
        return await healthy() if timeout_s > 0.02 else None

    monkeypatch.setattr("kvstore.proof.chaos.fault_runner.POLL_TIMEOUT_S", 0.01)
    monkeypatch.setattr(world.watcher, "poll", slow_poll)
    await world.runner.wait_until_healthy()
    assert world.watcher.is_calm


async def test_ttls_are_not_checked_from_before_a_clock_fault_until_after_it(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    moves = []

    async def move_clocks(_node: str, _move: object) -> None:
        moves.append((world.recorder.now_ns(), world.recorder.expiries.clocks_steady_since_ns))

    monkeypatch.setattr(world.target, "move_clocks", move_clocks)
    await world.run(MovedClocks)
    assert {steady_since_ns for _at_ns, steady_since_ns in moves} == {math.inf}
    assert moves[-1][0] < world.recorder.expiries.clocks_steady_since_ns < world.recorder.now_ns()
