"""Programs that keep their event loop busy for longer than a call may take."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from kvstore import AsyncClient
from kvstore.errors import OutcomeUnknown
from tests.client import fake_cluster as fake
from tests.client.background import BackgroundCluster
from tests.support.solo_time import block

TIMEOUT_S = 0.1
BUSY_S = 0.8
LARGE = b"v" * (1 << 20)
Call = Callable[[AsyncClient], Coroutine[Any, Any, object]]
CALLS: dict[str, tuple[Call, object]] = {
    "increment": (lambda kv: kv.increment("new"), 1),
    "delete": (lambda kv: kv.delete("large"), True),
    "get": (lambda kv: kv.get("large"), LARGE),
    "count": (lambda kv: kv.count(), 1),
}


async def keep_busy(call: Coroutine[Any, Any, object], turns: int) -> object:
    """Returns the result of `call`, blocking the event loop after `turns` iterations."""
    asked = asyncio.ensure_future(call)
    for _ in range(turns):
        await asyncio.sleep(0)
    block(BUSY_S)
    return await asked


@pytest.mark.parametrize("turns", [1, 20], ids=["not sent", "answered"])
@pytest.mark.parametrize("name", CALLS)
async def test_an_operation_delayed_only_by_a_blocked_event_loop_succeeds(
    background: BackgroundCluster, name: str, turns: int
) -> None:
    call, result = CALLS[name]
    async with AsyncClient(background.cluster.endpoints, timeout_s=TIMEOUT_S) as kv:
        await kv.put("large", LARGE, timeout_s=20)
        assert await keep_busy(call(kv), turns) == result


async def test_the_first_operation_succeeds_despite_a_blocked_event_loop(
    background: BackgroundCluster,
) -> None:
    async with AsyncClient(background.cluster.endpoints, timeout_s=TIMEOUT_S) as kv:
        assert await keep_busy(kv.increment("new"), 5) == 1


@pytest.mark.parametrize("consistent", [False, True])
async def test_a_scan_continues_after_its_reader_has_blocked_the_event_loop(
    background: BackgroundCluster, *, consistent: bool
) -> None:
    background.cluster.page_keys_max = 5
    async with AsyncClient(background.cluster.endpoints, timeout_s=TIMEOUT_S) as kv:
        keys = [b"%03d" % number for number in range(100)]
        await kv.put_many(dict.fromkeys(keys, b""), timeout_s=20)
        found = []
        async for key in kv.scan_keys(consistent=consistent):
            found.append(key)
            if len(found) in (1, 50):
                block(BUSY_S)  # like a reader that writes to a full pipe
        assert found == keys


async def test_a_write_to_a_hung_node_times_out_soon_after_the_event_loop_unblocks(
    background: BackgroundCluster,
) -> None:
    node = background.cluster.lead_all(1)
    async with AsyncClient(node.address, timeout_s=TIMEOUT_S) as kv:
        await kv.put("key", "1", timeout_s=20)
        node.always = fake.hang
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        with pytest.raises(OutcomeUnknown):
            await keep_busy(kv.put("key", "2"), 20)
        assert loop.time() - began_s < 2 * BUSY_S + 1
    background.on_loop(node.release.set)
