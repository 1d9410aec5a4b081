"""What snapshots cost writers. Simulated processors are free, so this measures only waiting."""

import asyncio
import contextlib
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from kvstore import Increment, ResourceExhausted, Unavailable
from kvstore.client.dispatch.core import TIMEOUT_S_DEFAULT
from kvstore.client.snapshot.views import SnapshotViews
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.status import CallFailed
from kvstore.server.replica.reads.pause_budget import COOLDOWN_S_MAX, OVERHEAD_S, PauseBudget
from tests.simulation.snapshots.steps import (
    OPEN,
    PAUSE,
    RESUME,
    at,
    attempts,
    open_snapshots,
    read_snapshot,
)
from tests.simulation.stage import Program, Stage, a_stage, key_in


class Writer:
    """Writes in a loop, `think_s` apart. A failed write fails the test."""

    def __init__(self, stage: Stage, *partitions: int, think_s: float = 0.03) -> None:
        self._think_s = think_s
        self._driver = stage
        self._program = stage.program()
        self._writes = [Increment(key_in(each)) for each in partitions]
        self.duration_s: list[float] = []
        self._task = self._program.start(self._write())
        stage.until(lambda: self.duration_s)

    async def _write(self) -> None:
        while True:
            began_s = self._driver.cluster.now_s
            await self._program.kv.transaction(then=self._writes)
            self.duration_s.append(self._driver.cluster.now_s - began_s)
            await asyncio.sleep(self._think_s)

    def during(self, seconds: float) -> list[float]:
        """Returns the durations of the writes that end in the next `seconds`."""
        self.duration_s.clear()
        self._driver.wait(seconds)
        assert not self._task.done(), self._task.exception()
        return list(self.duration_s)


async def snapshot_forever(program: Program, taken: list[dict[str, str]]) -> None:
    while True:
        taken.append(await read_snapshot(program.kv))


async def pause_ignoring_cooldown(program: Program, _taken: list[dict[str, str]]) -> None:
    """Pauses the leader of partition 0 as often and as long as it can."""
    dispatcher, _ = await program.kv._core.begin(None)
    while True:
        views = SnapshotViews(dispatcher, program.kv._core.random)
        with contextlib.suppress(CallFailed):
            await views.send(dispatcher.routing.presumed_leader(0), pb.SNAPSHOT_STEP_PAUSE, 1.0)
        await asyncio.sleep(0.1)


def test_a_leader_whose_disk_hangs_makes_no_other_partition_pause(stage: Stage) -> None:
    bad, reader, stuck = stage.leader(0), stage.program(), stage.program()
    healthy = next(each for each in (1, 2, 3) if stage.leader(each) is not bad)
    writer = Writer(stage, healthy)
    stuck.run(stuck.kv.put(key_in(0), "before"))
    bad.disk_speed.hangs = 1
    stuck.start(stuck.kv.put(key_in(0), "in progress", timeout_s=20))
    stage.wait(0.1)
    snapshot = reader.start(read_snapshot(reader.kv))
    assert max(writer.during(1.0)) < 0.1
    assert key_in(0) in stage.result(snapshot)


def test_a_snapshot_delays_writes_for_under_50_ms(stage: Stage) -> None:
    writer, reader, taken = Writer(stage, 0, 3, think_s=0.0), stage.program(), []
    reader.start(snapshot_forever(reader, taken))
    assert max(writer.during(0.5)) < 0.05
    assert len(taken) > 2
    assert all(each[key_in(0)] == each[key_in(3)] for each in taken)


@pytest.mark.parametrize("step", [OPEN, RESUME])
@pytest.mark.usefixtures("client_runs_steps")
def test_a_dead_client_delays_writes_for_under_a_second(stage: Stage, step: int) -> None:
    writer, reader = Writer(stage, 0, 3), stage.program()
    reader.start_until(read_snapshot(reader.kv), at(step))
    reader.end_process(power_is_on=False)
    assert 0.4 < max(writer.during(0.8)) < 0.6
    assert not open_snapshots(stage)


@pytest.mark.parametrize("how", ["kill", "crash"])
@pytest.mark.usefixtures("client_runs_steps")
def test_a_dead_node_delays_writes_on_others_for_under_a_second(stage: Stage, how: str) -> None:
    victim = stage.leader(0)
    elsewhere = next(each for each in range(4) if stage.leader(each) is not victim)
    writer, reader = Writer(stage, elsewhere), stage.program()
    reading = reader.start_until(read_snapshot(reader.kv), at(OPEN))
    getattr(victim, how)()
    reader.release()
    assert max(writer.during(1.0)) < 0.6
    assert stage.result(reading)


@pytest.mark.usefixtures("client_runs_steps")
def test_a_cluster_without_a_leader_is_not_paused(stage: Stage) -> None:
    reader = stage.program()
    for node in stage.cluster.nodes[1:]:
        node.kill()
    with pytest.raises(Unavailable):
        reader.run(read_snapshot(reader.kv, 3.0))
    assert attempts(reader) == 0


@pytest.mark.usefixtures("client_runs_steps")
def test_a_cancelled_snapshot_ends_its_pause_at_once(stage: Stage) -> None:
    writer, reader = Writer(stage, 0), stage.program()
    reader.start_until(read_snapshot(reader.kv), at(OPEN)).cancel()
    assert max(writer.during(0.1)) < 0.05
    assert not open_snapshots(stage)


@pytest.mark.usefixtures("client_runs_steps")
@pytest.mark.parametrize("step", [pb.SNAPSHOT_STEP_CHECK, pb.SNAPSHOT_STEP_CLOSE])
def test_a_cancelled_snapshot_raises_the_cancellation_of_its_caller(
    stage: Stage, step: pb.SnapshotStep
) -> None:
    """anyio recognizes its own timeouts by the message of the CancelledError."""
    reader = stage.program()

    async def message_of_cancellation() -> object:
        with pytest.raises(asyncio.CancelledError) as cancellation:
            await read_snapshot(reader.kv)
        return cancellation.value.args

    task = reader.start_until(message_of_cancellation(), at(step))
    task.cancel("timeout")
    assert stage.result(task) == ("timeout",)


Snapshots = Callable[[Program, list[dict[str, str]]], Coroutine[Any, Any, None]]


@pytest.mark.parametrize(
    ("take", "programs", "seconds"),
    [(snapshot_forever, 1, 4.0), (snapshot_forever, 4, 5.0), (pause_ignoring_cooldown, 1, 16.0)],
)
def test_continuous_snapshots_leave_writers_four_fifths_of_their_rate(
    take: Snapshots, programs: int, seconds: float
) -> None:
    with a_stage() as stage:
        stage.cluster.network.conditions.delay_s_min = 0.008  # fewer writes to simulate
        writer = Writer(stage, 0, think_s=0.0)
        alone_per_s = len(writer.during(2.0)) / 2.0
        taken: list[list[dict[str, str]]] = [[] for _ in range(programs)]
        for own in taken:
            program = stage.program()
            program.start(take(program, own))
        assert 0.8 < len(writer.during(seconds)) / seconds / alone_per_s <= 1.0
        assert take is pause_ignoring_cooldown or min(map(len, taken)) >= 3, "no client is starved"


@pytest.mark.usefixtures("client_runs_steps")
def test_after_a_long_pause_a_snapshot_waits_for_the_cooldown_or_reports_why_it_fails(
    stage: Stage,
) -> None:
    dead, reader = stage.program(), stage.program()
    dead.start_until(read_snapshot(dead.kv), at(OPEN))
    stage.wait(0.6)
    with pytest.raises(ResourceExhausted, match="used up their share of time"):
        reader.run(read_snapshot(reader.kv, 1.0))
    assert attempts(reader) == 0
    assert reader.run(read_snapshot(reader.kv, TIMEOUT_S_DEFAULT)) == {}


@pytest.mark.usefixtures("client_runs_steps")
def test_concurrent_snapshots_share_one_pause(stage: Stage) -> None:
    readers = [stage.program() for _ in range(3)]
    readings = [each.start_until(read_snapshot(each.kv), at(PAUSE)) for each in readers]
    began_s = stage.cluster.now_s
    for each in readers:
        each.release()
    assert [stage.result(each) for each in readings] == [{}] * 3
    assert stage.cluster.now_s - began_s < 0.02


def test_overlapping_pauses_count_once_toward_the_cooldown() -> None:
    budget = PauseBudget(cooldown_factor=4)
    budget.begin(10.0)
    budget.begin(10.25)
    budget.end(10.25)
    budget.end(10.5)
    earned_s = 4 * (0.5 + OVERHEAD_S)
    rests_s = [budget.cooldown_s(now_s) for now_s in (10.5, 12.0, 13.0)]
    assert rests_s == pytest.approx([earned_s, earned_s - 1.5, 0.0])


def test_the_cooldown_is_capped_if_the_process_was_suspended_during_a_pause() -> None:
    budget = PauseBudget(cooldown_factor=4)
    budget.begin(10.0)
    budget.end(3600.0)
    assert budget.is_idle(3600.0 + COOLDOWN_S_MAX)
