"""Threads that get at the same time read together, and no trouble of one holds up the others."""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kvstore import Client
from kvstore.client.sync import blocking_calls, shared_reads
from kvstore.client.sync.direct import CONNECTIONS_MAX
from kvstore.client.sync.shared_reads import PAUSE_S_MAX, PAUSE_S_MIN, SharedReads
from kvstore.errors import ClientClosed
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.http2.blocking import BlockingConnection
from tests.client.background import Background
from tests.client.fake_cluster import every_section, hang

THREADS = 16
KEYS = [f"key/{number}" for number in range(64)]
DEADLINE_S = 20.0


@pytest.fixture
def kv(background: Background, monkeypatch: pytest.MonkeyPatch) -> Iterator[Client]:
    """One that has seen all partitions. Each key has itself as its value."""
    monkeypatch.setattr(shared_reads, "USUAL_S_MAX", DEADLINE_S)  # however busy this machine is
    monkeypatch.setattr(blocking_calls, "WRITING_S", 0.0)
    monkeypatch.setattr(blocking_calls, "CROWDED_S", DEADLINE_S)
    with Client(background.cluster.endpoints, timeout_s=DEADLINE_S) as kv:
        for key in KEYS:
            kv.put(key, key)
        yield kv


@pytest.fixture
def patient(patient: None, monkeypatch: pytest.MonkeyPatch) -> None:
    """No thread gives up, so one that nobody wakes hangs."""
    monkeypatch.setattr(shared_reads, "WAIT_S", DEADLINE_S)


def in_threads(work: Callable[[int], object]) -> None:
    with ThreadPoolExecutor(THREADS) as threads:
        list(threads.map(work, range(THREADS)))


def get_all(kv: Client, keys: list[str] = KEYS) -> None:
    """Each thread gets each key."""

    def get(number: int) -> None:
        for key in keys[number:] + keys[:number]:
            assert kv.get(key) == (key.encode() if key in KEYS else None)

    in_threads(get)


def group_of(kv: Client) -> shared_reads.Group | None:
    assert kv._calls is not None
    return kv._calls._shared._group


@pytest.mark.usefixtures("patient")
@pytest.mark.parametrize("switch_s", [0.005, 0.000001])
def test_each_thread_gets_its_own_value_from_few_calls(
    background: Background, kv: Client, switch_s: float
) -> None:
    before, usual_s = background.cluster.calls, sys.getswitchinterval()
    sys.setswitchinterval(switch_s)
    try:
        get_all(kv, [*KEYS, "absent"])
    finally:
        sys.setswitchinterval(usual_s)
    group = group_of(kv)
    assert group is not None
    assert (group.is_over, group._baton.locked()) == (False, False)
    assert background.cluster.calls - before < THREADS * len(KEYS) * 0.75


@pytest.mark.usefixtures("patient")
def test_a_get_sees_the_write_before_it(kv: Client) -> None:
    """It never takes the answer of a round that was sent earlier."""

    def write_and_read(number: int) -> None:
        for value in (b"%d" % each for each in range(20)):
            kv.put(KEYS[number], value)
            assert kv.get(KEYS[number]) == value

    in_threads(write_and_read)
    assert group_of(kv) is not None


@pytest.mark.usefixtures("patient")
def test_the_event_loop_takes_the_gets_that_a_node_refuses(
    background: Background, kv: Client
) -> None:
    get_all(kv, KEYS[:THREADS])
    refusal = every_section(kv_pb2.SECTION_STATUS_UNAVAILABLE)
    background.cluster.nodes[1].faults.extend([refusal] * 3)
    get_all(kv, KEYS[:THREADS])
    background.on_loop(lambda: background.cluster.lead_all(2))
    get_all(kv, KEYS[:THREADS])


def test_a_node_that_hangs_does_not_hold_up_the_keys_of_others(
    background: Background, kv: Client
) -> None:
    cluster = background.cluster
    stuck = cluster.leader_of(KEYS[0].encode())
    others = [key for key in KEYS if cluster.leader_of(key.encode()) is not stuck]
    get_all(kv, KEYS[:THREADS])
    stuck.always = hang
    with ThreadPoolExecutor(1) as thread:
        waiting = thread.submit(kv.get, KEYS[0])
        get_all(kv, others)
        assert not waiting.done()
        background.on_loop(stuck.release.set)
        assert waiting.result() == KEYS[0].encode()


@pytest.mark.parametrize("problem", [KeyboardInterrupt, ConnectionError])
def test_the_others_get_their_values_if_the_thread_that_reads_fails(
    kv: Client, monkeypatch: pytest.MonkeyPatch, problem: type[BaseException]
) -> None:
    monkeypatch.setattr(shared_reads, "PAUSE_S_MIN", 0.0)
    get_all(kv, KEYS[:THREADS])
    answer, problems, interrupted = BlockingConnection.answer, [problem] * 3, []

    def failing(connection: BlockingConnection) -> bytes:
        if problems:
            raise problems.pop()
        return answer(connection)

    def get(number: int) -> None:
        while problems:
            try:
                assert kv.get(KEYS[number]) == KEYS[number].encode()
            except KeyboardInterrupt:
                interrupted.append(number)

    monkeypatch.setattr(BlockingConnection, "answer", failing)
    in_threads(get)
    assert len(interrupted) == (3 if problem is KeyboardInterrupt else 0)
    get_all(kv, KEYS[:THREADS])  # no answer that was left behind is taken for a later one


@pytest.mark.usefixtures("patient")
def test_closing_the_client_ends_all_gets(kv: Client) -> None:
    halfway = threading.Barrier(THREADS)

    def get(number: int) -> None:
        halfway.wait(DEADLINE_S)
        for count in range(1_000_000):
            if (number, count) == (0, 20):
                kv.close()
            try:
                kv.get(KEYS[number])
            except ClientClosed:
                return
        pytest.fail("the client still answers")

    in_threads(get)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork")
@pytest.mark.usefixtures("patient")
def test_the_child_of_a_fork_does_not_wait_for_the_parents_threads(kv: Client) -> None:
    get_all(kv, KEYS[:THREADS])
    group = group_of(kv)
    assert group is not None
    with group._baton:
        child = os.fork()
        if not child:
            code = 1
            try:
                get_all(kv, KEYS[:THREADS])
                code = int(group_of(kv) is group)
            finally:
                os._exit(code)
    assert os.waitpid(child, 0)[1] == 0


def dispatcher_of(nodes: int) -> Any:
    return SimpleNamespace(routing=SimpleNamespace(nodes=range(nodes)))


def test_pauses_grow_while_groups_fail_soon_and_shrink_after_one_that_lasts() -> None:
    shared, dispatcher, now_s = SharedReads(cast("Any", None)), dispatcher_of(3), 100.0

    def pause_after(lasted_s: float) -> float:
        nonlocal now_s
        group = shared.group(dispatcher, now_s)
        assert group is not None
        group.is_over = True
        now_s = ended_s = now_s + lasted_s
        while shared.group(dispatcher, now_s) is None:
            now_s += 1
        return now_s - ended_s

    assert [pause_after(0) for _ in range(8)] == [1, 2, 4, 8, 16, 32, PAUSE_S_MAX, PAUSE_S_MAX]
    assert pause_after(PAUSE_S_MAX) == PAUSE_S_MIN


def test_in_a_large_cluster_the_event_loop_reads() -> None:
    shared = SharedReads(cast("Any", None))
    assert shared.group(dispatcher_of(CONNECTIONS_MAX + 1), 100.0) is None
