"""Writes through failovers, on simulated nodes that keep very few write sessions."""

import asyncio
import gc
from collections import Counter
from collections.abc import Iterator
from itertools import count
from random import Random
from typing import Any

import pytest

from kvstore import KVStoreError, Outcome, Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation import cluster
from tests.simulation.stage import Program, Stage, _Gate, a_stage, replica_of

SESSIONS = 3


@pytest.fixture(autouse=True)
def _few_sessions(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cluster, "_SESSIONS_MAX", (SESSIONS,))


@pytest.fixture
def stage() -> Iterator[Stage]:
    with a_stage(partitions=1) as started:
        yield started


def evict(stage: Stage) -> None:
    for _ in range(SESSIONS + 2):
        job = stage.program()
        job.run(job.kv.put("job", ""))
        job.run(job.kv.aclose())
    stage.wait(0.5)  # for the followers


def is_write(_node: str, request: Any) -> bool:
    return kv_pb2.SECTION_KIND_WRITE in getattr(request, "kinds", ())


def batches_of_a_write(program: Program) -> int:
    program.sent.clear()
    program.run(program.kv.put("key", ""))
    return sum(isinstance(request, kv_pb2.BatchRequest) for _, request in program.sent)


@pytest.mark.parametrize("habit", ["new", "connected", "reading", "idle", "frozen"])
def test_a_hung_leader_gives_an_occasional_writer_no_error(stage: Stage, habit: str) -> None:
    writer = stage.program()
    if habit in ("connected", "frozen"):
        evict(stage)
        writer.run(writer.kv.cluster_map())
    if habit in ("reading", "idle", "frozen"):
        writer.run(writer.kv.put("key", ""))
    if habit == "frozen":
        indexes = writer.kv._core.dispatcher.indexes
        indexes.close()
        indexes.heard_s[0] -= 120
    evict(stage)
    stage.wait({"connected": 5, "idle": 5}.get(habit, 0.2))
    if habit == "reading":
        writer.run(writer.kv.get("key"))
    write = writer.start_until(
        writer.kv.increment("count"), lambda _, request: isinstance(request, kv_pb2.BatchRequest)
    )
    stage.leader(0).pause()
    writer.release()
    assert stage.result(write) == 1


@pytest.mark.parametrize("has_evicted", [False, True])
def test_a_write_takes_one_call_and_an_idle_client_makes_few(
    stage: Stage, has_evicted: bool
) -> None:
    if has_evicted:
        evict(stage)
    writer = stage.program()
    assert batches_of_a_write(writer) == 1
    writer.sent.clear()
    stage.wait(20)
    assert len(writer.sent) <= 3
    assert batches_of_a_write(writer) == 1


def test_an_idle_client_asks_for_news_about_once_a_minute(stage: Stage) -> None:
    writer = stage.program()
    writer.run(writer.kv.put("key", ""))
    stage.wait(200)  # long after the interval has stopped growing
    writer.sent.clear()
    stage.wait(61)
    assert 1 <= len(writer.sent) <= 2


def test_a_client_that_is_dropped_unclosed_stops_refreshing(stage: Stage) -> None:
    writer = stage.program()
    writer.run(writer.kv.put("key", ""))
    stage.wait(8)
    del writer.kv
    gc.collect()
    writer.sent.clear()
    stage.wait(12)
    assert writer.sent == []


def test_a_new_client_survives_a_hung_leader_whichever_node_gave_it_the_map() -> None:
    with a_stage(nodes=5, partitions=1) as stage:
        evict(stage)
        for node in [each for each in stage.cluster.nodes if replica_of(each, 0) is None]:
            writer, leader = stage.program(), stage.leader(0)
            writer.holds = lambda name, _request, source=node.name: name != source
            writer.run(writer.kv.cluster_map())
            writer.release()
            write = writer.start_until(writer.kv.increment(node.name), is_write)
            leader.pause()
            writer.release()
            assert stage.result(write) == 1
            leader.resume()


def test_a_write_that_waited_in_vain_for_an_index_was_not_applied(stage: Stage) -> None:
    evict(stage)
    writer, others = stage.program(), stage.cluster.nodes
    writer.run(writer.kv.cluster_map())
    stage.wait(5)
    for node in others:
        node.pause()
    with pytest.raises(Unavailable):
        writer.run(writer.kv.increment("count"))
    for node in others:
        node.resume()
    assert writer.run(writer.kv.increment("count")) == 1


def run_seed(seed: int, monkeypatch: pytest.MonkeyPatch) -> Counter[str]:
    """Increments each key once, while responses get lost and the leader fails. Counts outcomes."""
    random, numbers, call = Random(seed), count(), _Gate.call
    outcomes: dict[str, KVStoreError | None] = {}

    async def lossy(gate: _Gate, *arguments: Any) -> Any:
        response = await call(gate, *arguments)
        if random.random() < 0.2:
            await asyncio.sleep(random.random())
            raise CallFailed(Code.UNAVAILABLE, "the response was lost")
        return response

    async def write(program: Program) -> None:
        await asyncio.sleep(random.random())
        key = f"key/{next(numbers)}"
        outcomes[key] = None
        try:
            await program.kv.increment(key, timeout_s=random.choice((0.3, 5, 5)))
        except KVStoreError as problem:
            outcomes[key] = problem

    with a_stage(seed=seed, partitions=1) as stage:
        with monkeypatch.context() as patch:
            patch.setattr(_Gate, "call", lossy)
            programs = [stage.program() for _ in range(3)] * 8
            programs += [stage.program() for _ in range(10)]
            tasks = [each.start(write(each)) for each in programs]
            stage.wait(random.random())
            leader = stage.leader(0)
            fail, heal = random.choice(
                [(leader.pause, leader.resume), (leader.crash, leader.start)]
            )
            fail()
            stage.wait(1.5 * random.random())
            heal()
            for task in tasks:
                stage.result(task)
        judge = stage.program(timeout_s=30)
        stored = judge.run(judge.kv.get_many(list(outcomes)))
    for key, problem in outcomes.items():
        allowed = [1] if not problem else [0, 1] if problem.outcome is Outcome.UNKNOWN else [0]
        assert int(stored.get(key, 0)) in allowed, (seed, key, problem)
    return Counter(type(each).__name__ if each else "applied" for each in outcomes.values())


@pytest.mark.timeout(1800)
@pytest.mark.parametrize("seeds", [5, pytest.param(500, marks=pytest.mark.chaos)])
def test_no_write_applies_twice(seeds: int, monkeypatch: pytest.MonkeyPatch) -> None:
    outcomes = sum((run_seed(seed, monkeypatch) for seed in range(seeds)), Counter())
    assert outcomes["applied"] > outcomes["SessionExpired"] > 0
