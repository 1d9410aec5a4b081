"""TTLs run on while a partition is down, and no single clock can shorten them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

import pytest

from kvstore.proof.simulation.node import SimulatedNode
from kvstore.replica.downtime import GRACE_MS
from tests.simulation.stage import Program, Stage, a_stage, key_in, replica_of

TOKEN, SESSION = key_in(0, "token/"), key_in(0, "session/")
SESSION_S, DAY_S = 1_000_000, 86_400
LATE_S_MAX = GRACE_MS / 1000 + 30


class Keys:
    """A token with a TTL of 600 s, and a session that shows how far the clock is off."""

    def __init__(self, stage: Stage) -> None:
        self._stage, self._began_s = stage, stage.cluster.kernel.now_ns / 1e9
        program = stage.program()
        program.run(program.kv.put(SESSION, "x", ttl=SESSION_S))
        program.run(program.kv.put(TOKEN, "x", ttl=600))
        program.end_process()

    def late_s(self) -> float:
        """Returns by how much the session's TTL is too long."""
        program = self._stage.program(timeout_s=50)
        left_s = program.run(program.kv.ttl(SESSION))
        program.end_process()
        assert left_s is not None
        return left_s - SESSION_S + self._stage.cluster.kernel.now_ns / 1e9 - self._began_s


def outage(stage: Stage, seconds: float, nodes: Iterable[SimulatedNode] | None = None) -> None:
    down = list(stage.cluster.nodes if nodes is None else nodes)
    for node in down:
        node.kill()
    stage.wait(seconds)
    for node in down:
        node.start()


def lead(stage: Stage, node: SimulatedNode) -> None:
    stage.wait(5)
    stage.transfer(0, node)
    stage.wait(1)


@pytest.mark.parametrize("run_s", [0, 33])
def test_ttls_run_on_while_the_cluster_is_down(run_s: int) -> None:
    with a_stage() as stage:
        for node, offset_s in zip(stage.cluster.nodes, (0, 7200, -7200), strict=True):
            node.wall_offset_ms = 1000 * offset_s
        outage(stage, 1)  # the offsets are then older than anything that the nodes have saved
        stage.wait(6)
        keys = Keys(stage)
        stage.wait(run_s)
        outage(stage, 3600)
        assert 0 <= keys.late_s() < LATE_S_MAX


def test_a_short_outage_shortens_no_ttl() -> None:
    with a_stage() as stage:
        keys = Keys(stage)
        outage(stage, 45)
        assert keys.late_s() >= 45


@pytest.mark.parametrize("restarts_survivor", [False, True])
def test_ttls_run_on_without_a_majority(restarts_survivor: bool) -> None:
    with a_stage() as stage:
        keys, survivor = Keys(stage), stage.leader(0)
        others = stage.others(survivor)
        for node in others:
            node.kill()
        stage.wait(300)
        if restarts_survivor:
            outage(stage, 5, [survivor])
        others[0].start()
        assert 0 <= keys.late_s() < LATE_S_MAX


@pytest.mark.parametrize("wrong", range(3))
def test_one_clock_that_jumps_ahead_expires_nothing(wrong: int) -> None:
    with a_stage() as stage:
        keys, node = Keys(stage), list(stage.cluster.nodes)[wrong]
        stage.wait(3)
        node.wall_offset_ms += 365_000 * DAY_S
        outage(stage, 5)
        stage.wait(3)
        lead(stage, node)
        assert keys.late_s() >= 0


def test_a_wrong_clock_with_the_vote_of_a_node_that_was_long_down_expires_nothing() -> None:
    with a_stage() as stage:
        keys, wrong = Keys(stage), stage.leader(0)
        absent, third = stage.others(wrong)
        stage.wait(3)
        absent.kill()
        stage.wait(300)
        third.kill()
        wrong.wall_offset_ms += 365_000 * DAY_S
        outage(stage, 5, [wrong])
        absent.start()
        assert stage.leader(0) is wrong
        assert keys.late_s() >= 0


def test_a_node_that_alone_was_down_skips_nothing() -> None:
    with a_stage() as stage:
        keys, node = Keys(stage), stage.others(stage.leader(0))[0]
        outage(stage, 300, [node])
        lead(stage, node)
        assert 0 <= keys.late_s() < 6


@pytest.mark.parametrize("after_ms", [0, 1, 2, 3, 5, 8, 50, 500])
def test_a_second_crash_right_after_the_election_counts_the_downtime_once(after_ms: int) -> None:
    with a_stage() as stage:
        keys = Keys(stage)
        stage.wait(3)
        outage(stage, 3600)
        stage.until(lambda: any(_leads(node) for node in stage.cluster.nodes))
        stage.wait(after_ms / 1000)
        outage(stage, 2)
        assert 0 <= keys.late_s() < LATE_S_MAX


def _leads(node: SimulatedNode) -> bool:
    return bool(node.running and (replica := replica_of(node, 0)) and replica.is_leader)


def test_the_first_ttl_of_a_quiet_partition_is_not_shortened_by_a_crash() -> None:
    with a_stage() as stage:
        outage(stage, DAY_S)
        stage.wait(200)
        keys = Keys(stage)
        outage(stage, 5)
        assert keys.late_s() >= 0


def test_a_single_node_goes_by_its_own_clock() -> None:
    with a_stage(nodes=1, replication_factor=1) as stage:
        stage.wait(100)
        keys = Keys(stage)
        stage.wait(12)
        outage(stage, 3600)
        assert 0 <= keys.late_s() < LATE_S_MAX


def test_a_write_that_waits_for_the_cluster_gets_its_whole_ttl() -> None:
    with a_stage() as stage:
        Keys(stage)
        outage(stage, 3600)
        program, key = stage.program(timeout_s=50), key_in(0, "new/")
        program.run(program.kv.put(key, "x", ttl=30))
        stage.wait(5)
        assert program.run(program.kv.get(key)) == b"x"


async def _read(program: Program, how: str) -> Any:
    if how == "get":
        return await program.kv.get(TOKEN)
    if how == "count":
        return await program.kv.count(prefix="token/")
    return [each async for each in program.kv.scan(prefix="token/")]


@pytest.mark.parametrize("seed", range(1, 5))
def test_the_first_reads_do_not_see_an_ended_key(seed: int) -> None:
    with a_stage(seed=seed) as stage:
        Keys(stage)
        outage(stage, 3600)
        programs = [stage.program(timeout_s=50) for _ in range(12)]
        hows = ("get", "count", "scan") * 4
        reads = [each.start(_read(each, how)) for each, how in zip(programs, hows, strict=True)]
        assert not [how for how, read in zip(hows, reads, strict=True) if stage.result(read)]


@pytest.mark.parametrize("changes_leader", [False, True])
def test_a_watch_resumes_after_a_long_outage(changes_leader: bool) -> None:
    key = key_in(0, "watched/")

    async def cursor(program: Program) -> str:
        async with program.kv.watch(key) as changes:
            return changes.cursor

    async def first_change(program: Program, since: str) -> Any:
        async with program.kv.watch(key, cursor=since) as changes:
            return await anext(changes)

    with a_stage() as stage:
        Keys(stage)
        program = stage.program()
        since = program.run(cursor(program))
        program.run(program.kv.put(key, "unread"))
        program.end_process()
        stage.wait(60)
        outage(stage, 3600)
        if changes_leader:
            lead(stage, stage.others(stage.leader(0))[0])
        stage.wait(20)
        program = stage.program()
        assert program.run(first_change(program, since)).value == b"unread"
