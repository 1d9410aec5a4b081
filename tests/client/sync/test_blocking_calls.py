"""Blocking calls: a lone thread uses its own socket, with the same results as the event loop."""

import itertools
import os
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from kvstore import Client, Put
from kvstore.client.sync import blocking_calls, direct
from kvstore.client.sync.blocking_calls import WARM_UP_CALLS
from kvstore.client.transport import node_health
from kvstore.errors import ClientClosed, KVStoreError, OutcomeUnknown
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.http2.blocking import BlockingConnection
from tests.client.background import BackgroundCluster
from tests.client.fake_cluster import hang

SendCall = Callable[[], bytes]
Fault = Callable[[SendCall], bytes]
"""Receives a function that makes the call, and returns a response in its place."""


@pytest.fixture
def kv(background: BackgroundCluster, patient: None) -> Iterator[Client]:
    """A client that has used all partitions, so that its next call is a blocking one."""
    with Client(background.cluster.endpoints) as kv:
        for number in range(max(WARM_UP_CALLS, 32)):
            kv.put(f"warm/{number}", b"")
        yield kv


class Wire:
    """Counts the blocking calls, and injects `faults` into the next ones."""

    def __init__(self) -> None:
        self.calls = 0
        self.faults: Iterator[Fault] = iter(())


@pytest.fixture
def wire(monkeypatch: pytest.MonkeyPatch) -> Wire:
    wire = Wire()
    call = BlockingConnection.call

    def counted(connection: BlockingConnection, *arguments: Any) -> bytes:
        wire.calls += 1
        fault = next(wire.faults, lambda invoke: invoke())
        return fault(lambda: call(connection, *arguments))

    monkeypatch.setattr(BlockingConnection, "call", counted)
    monkeypatch.setattr(direct, "COOLDOWN_S", 0.0)
    return wire


def lost(_ask: SendCall) -> bytes:
    raise ConnectionError("it did not arrive")


def unanswered(invoke: SendCall) -> bytes:
    invoke()
    raise TimeoutError("no answer")


def interrupted(invoke: SendCall) -> bytes:
    invoke()
    raise KeyboardInterrupt


ONE_KEY: list[Callable[[Client], object]] = [
    lambda kv: kv.put("a", "1"),
    lambda kv: kv.get("a"),
    lambda kv: kv.get("a", consistency="session"),
    lambda kv: kv.get_record("a"),
    lambda kv: kv.increment("a", 41),
    lambda kv: kv.append("a", "0"),
    lambda kv: kv.put("a", "x", if_absent=True),
    lambda kv: kv.put("a", "x", return_previous=True),
    lambda kv: kv.increment("a"),
    lambda kv: kv.touch("a", 100),
    lambda kv: kv.apply(Put("b", "2")),
    lambda kv: kv.apply(Put("b", "3", keep_ttl=True)),  # refused: the cluster is not upgraded
    lambda kv: kv.delete("a", if_value="y"),
    lambda kv: kv.delete("a"),
    lambda kv: kv.get("a"),
    lambda kv: kv.put("", "no key"),
    lambda kv: kv.put("large", bytes(100_000)),
    lambda kv: len(kv.get("large") or b""),
    lambda kv: kv.prefixed("la").get_record("rge") is None,
]


def test_blocking_calls_return_the_same_results_as_calls_through_the_event_loop(
    kv: Client, wire: Wire, monkeypatch: pytest.MonkeyPatch
) -> None:
    def said() -> list[str]:
        results = []
        for invoke in ONE_KEY:
            try:
                results.append(str(invoke(kv)))
            except KVStoreError as problem:
                results.append(repr(problem))
        kv.delete_range(start="")
        return results

    alone = said()
    assert wire.calls >= len(ONE_KEY) - 6, "all but other levels, invalid keys and large values"
    calls = wire.calls
    monkeypatch.setattr(blocking_calls.BlockingCalls, "_try_claim_sockets", lambda *_: False)
    assert without_numbers(said()) == without_numbers(alone)
    assert wire.calls == calls


def without_numbers(results: list[str]) -> list[str]:
    """Keeps only the letters, because revisions differ between the runs."""
    return ["".join(filter(str.isalpha, each)) for each in results]


def test_a_write_takes_effect_once_although_requests_and_responses_are_lost(
    kv: Client, wire: Wire
) -> None:
    wire.faults = itertools.cycle([lost, unanswered, lambda invoke: invoke(), unanswered])
    assert [kv.increment("n") for _ in range(40)] == list(range(1, 41))
    assert kv.get("n") == b"40"
    assert wire.calls >= 40


def test_a_read_whose_request_or_response_is_lost_is_retried(kv: Client, wire: Wire) -> None:
    kv.put("key", "value")
    wire.faults = iter([lost, unanswered])
    assert [kv.get("key") for _ in range(3)] == [b"value"] * 3


@pytest.mark.parametrize("call", [Client.get, Client.increment])
def test_the_event_loop_does_not_wait_again_for_a_leader_that_left_a_thread_waiting(
    kv: Client, wire: Wire, background: BackgroundCluster, monkeypatch: pytest.MonkeyPatch, call
) -> None:
    def silent(_ask: SendCall) -> bytes:
        raise TimeoutError("no answer")

    monkeypatch.setattr(node_health, "SLOW_S", 3600.0)
    hung = background.cluster.leader_of(b"key")
    hung.always, wire.faults = hang, iter([silent])
    background.cluster.lead_all(hung.replica % 3 + 1)
    assert call(kv, "key", timeout_s=50) in (None, 1)


def test_the_next_call_does_not_get_the_response_of_a_call_interrupted_by_ctrl_c(
    kv: Client, wire: Wire
) -> None:
    kv.put("a", "1")
    kv.put("b", "2")
    for call in (lambda: kv.get("a"), lambda: kv.increment("n")):
        wire.faults = iter([interrupted])
        with pytest.raises(KeyboardInterrupt):
            call()
        assert kv.get("b") == b"2"
    assert kv.increment("n") == 2


def test_a_write_that_the_node_rejects_is_not_in_doubt(
    background: BackgroundCluster, kv: Client, wire: Wire
) -> None:
    async def full(_node: Any, request: kv_pb2.BatchRequest, _context: Any) -> Any:
        count = len(request.bodies)
        return kv_pb2.BatchResponse(
            statuses=[kv_pb2.SECTION_STATUS_INVALID] * count,
            results=[b""] * count,
            details=["the disk is too small for that"] * count,
        )

    for node in background.cluster.nodes.values():
        node.faults.extend([full] * 2)
    with pytest.raises(KVStoreError, match="too small") as raised:
        kv.put("key", "value")
    assert not isinstance(raised.value, OutcomeUnknown)
    assert wire.calls == 1


def test_session_reads_see_writes_made_by_blocking_calls(kv: Client, wire: Wire) -> None:
    for number in range(20):
        kv.put("key", str(number))
        assert kv.index_of(b"key") > 0
        assert kv.get("key", consistency="session") == str(number).encode()
    assert wire.calls == 20


def test_concurrent_threads_batch_their_calls_instead_of_blocking(kv: Client, wire: Wire) -> None:
    with ThreadPoolExecutor(16) as threads:
        sums = list(threads.map(lambda _: kv.increment("n"), range(800)))
    assert sorted(sums) == list(range(1, 801))
    assert wire.calls < 400


def test_closing_the_client_ends_a_call_in_another_thread(kv: Client, wire: Wire) -> None:
    begun = threading.Event()

    def silent(invoke: SendCall) -> bytes:
        begun.set()
        closer.join(10)
        return invoke()

    closer = threading.Thread(target=lambda: (begun.wait(10), kv.close()))
    wire.faults = iter([silent])
    closer.start()
    with pytest.raises((ClientClosed, OutcomeUnknown)):
        kv.put("key", "value")


@pytest.mark.skipif(not hasattr(os, "fork"), reason="there is no fork")
@pytest.mark.filterwarnings("ignore:This process .* is multi-threaded")
def test_parent_and_child_can_both_make_calls_after_a_fork(kv: Client, wire: Wire) -> None:
    kv.put("key", "value")
    child = os.fork()
    if not child:
        os._exit(0 if [kv.get("key") for _ in range(20)] == [b"value"] * 20 else 1)
    assert [kv.get("key") for _ in range(20)] == [b"value"] * 20
    assert os.waitpid(child, 0)[1] == 0
    assert wire.calls >= 20
