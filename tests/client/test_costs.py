"""The cost of sequential client operations, measured in function calls and not in time.

As in tests/replica/test_costs.py: if a change makes an operation more expensive, investigate, and
raise the expected count only for a reason. If it makes one cheaper, lower the count.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from types import FrameType

import pytest

from kvstore import AsyncClient, Client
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


@pytest.mark.parametrize(("operation", "functions"), [("get", 63), ("put", 63)])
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
