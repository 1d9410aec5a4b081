"""What a call costs a program that makes one after the other, counted and not timed.

As in tests/replica/test_costs.py: where a change makes a call dearer, it is to be looked at, and
the figure raised only with a reason. Where it makes one cheaper, the figure is to follow.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Callable
from types import FrameType

import pytest

from kvstore import AsyncClient, Client
from tests.client.background import Background

CALLS = 200
TOLERANCE = 0.1

pytestmark = pytest.mark.usefixtures("patient")


class Counter:
    """Counts the functions of kvstore that this thread begins, in a `with` block."""

    def __init__(self) -> None:
        self.begun = 0

    def __enter__(self) -> Counter:
        sys.setprofile(self._note)
        return self

    def __exit__(self, *_error: object) -> None:
        sys.setprofile(None)

    def _note(self, frame: FrameType, event: str, _argument: object) -> None:
        if event == "call":
            self.begun += frame.f_globals["__name__"].startswith("kvstore.")


@pytest.mark.parametrize(("operation", "functions"), [("get", 123), ("put", 139)])
def test_what_one_task_pays(background: Background, operation: str, functions: int) -> None:
    async def load() -> float:
        async with AsyncClient(background.cluster.endpoints) as kv:
            ask = kv.get if operation == "get" else lambda key: kv.put(key, b"value")
            await ask(b"key")
            with Counter() as counter:
                for _ in range(CALLS):
                    await ask(b"key")
            return counter.begun / CALLS

    assert asyncio.run(load()) == pytest.approx(functions, rel=TOLERANCE)


@pytest.mark.parametrize(("operation", "functions"), [("get", 63), ("put", 63)])
def test_what_one_thread_pays(background: Background, operation: str, functions: int) -> None:
    with Client(background.cluster.endpoints) as kv:
        ask: Callable[[bytes], object] = (
            kv.get if operation == "get" else lambda key: kv.put(key, b"value")
        )
        for _ in range(CALLS):
            ask(b"key")
        with Counter() as counter:
            for _ in range(CALLS):
                ask(b"key")
    assert counter.begun / CALLS == pytest.approx(functions, rel=TOLERANCE)
