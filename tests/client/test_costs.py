"""The cost of sequential client operations, measured in function calls and not in time.

As in tests/replica/test_costs.py: if a change makes an operation more expensive, investigate, and
raise the expected count only for a reason. If it makes one cheaper, lower the count.
"""

import asyncio
import sys
from collections.abc import Callable
from contextlib import closing
from types import FrameType
from unittest.mock import Mock

import pytest

from kvstore import AsyncClient, Client
from kvstore.client.sync import handover
from tests.client.background import BackgroundCluster

CALLS = 200
TOLERANCE = 0.1

pytestmark = pytest.mark.usefixtures("patient")


class CallCounter:
    """Counts this thread's calls to functions of kvstore inside a `with` block."""

    def __init__(self) -> None:
        self.calls = 0

    def __enter__(self) -> CallCounter:
        sys.setprofile(self._note)
        return self

    def __exit__(self, *_error: object) -> None:
        sys.setprofile(None)

    def _note(self, frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            self.calls += frame.f_globals["__name__"].startswith("kvstore.")


@pytest.mark.parametrize(("operation", "functions"), [("get", 123), ("put", 139)])
def test_an_async_operation_makes_the_expected_number_of_function_calls(
    background: BackgroundCluster, operation: str, functions: int
) -> None:
    async def load() -> float:
        async with AsyncClient(background.cluster.endpoints) as kv:
            operate = kv.get if operation == "get" else lambda key: kv.put(key, b"value")
            await operate(b"key")
            with CallCounter() as counter:
                for _ in range(CALLS):
                    await operate(b"key")
            return counter.calls / CALLS

    assert asyncio.run(load()) == pytest.approx(functions, rel=TOLERANCE)


@pytest.mark.parametrize(("operation", "functions"), [("get", 59), ("put", 62)])
def test_a_sync_operation_makes_the_expected_number_of_function_calls(
    background: BackgroundCluster, operation: str, functions: int
) -> None:
    with Client(background.cluster.endpoints) as kv:
        operate: Callable[[bytes], object] = (
            kv.get if operation == "get" else lambda key: kv.put(key, b"value")
        )
        for _ in range(CALLS):
            operate(b"key")
        with CallCounter() as counter:
            for _ in range(CALLS):
                operate(b"key")
    assert counter.calls / CALLS == pytest.approx(functions, rel=TOLERANCE)


def leave_a_scan_early(kv: Client) -> None:
    with closing(kv.scan(prefix="row/")) as scan:
        next(scan)


@pytest.mark.parametrize(
    ("call", "handovers"),
    [
        (lambda kv: list(kv.scan(prefix="row/00")), 1),
        (leave_a_scan_early, 1),
        (lambda kv: kv.get_many(["row/001", "row/002"]), 1),
        (lambda kv: kv.run(lambda txn: txn.get("row/001")), 2),
    ],
    ids=["scan", "scan left early", "get_many", "run"],
)
def test_a_lone_thread_hands_over_once_per_round_trip_and_never_waits_for_a_timer(
    background: BackgroundCluster, monkeypatch: pytest.MonkeyPatch, call, handovers: int
) -> None:
    monkeypatch.setattr(handover, "THREAD_WAIT_S", 1000)
    monkeypatch.setattr(handover, "RECHECK_S", 1000)
    with Client(background.cluster.endpoints) as kv:
        kv.put_many({f"row/{number:03}": "x" for number in range(300)})
        monkeypatch.setattr(handover, "ThreadCall", calls := Mock(wraps=handover.ThreadCall))
        for _ in range(5):
            call(kv)
        assert calls.call_count == 5 * handovers


def test_a_lone_thread_sets_no_timer_for_each_call(
    background: BackgroundCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    with Client(background.cluster.endpoints) as kv:
        list(kv.scan(prefix="row/"))
        loop = kv._background._loop
        monkeypatch.setattr(loop, "call_at", timers := Mock(wraps=loop.call_at))
        began_s = loop.time()
        for _ in range(50):
            list(kv.scan(prefix="row/"))
        # Each of three connections has a few periodic checks a second.
        assert timers.call_count < 50 + 30 * (loop.time() - began_s)
