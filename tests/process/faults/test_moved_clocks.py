"""Clock jumps and drift on real nodes, injected through each node's clock file."""

import time
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from kvstore import AsyncClient
from kvstore.client.admin.status import NodeStatus
from kvstore.proof.chaos.local_target import LocalTarget
from kvstore.proof.chaos.target import ClockMove, ClusterPart
from tests.support.waiting import until

pytestmark = [pytest.mark.process, pytest.mark.timeout(120)]

AHEAD_S = 300.0
WAIT_S = 60.0


@pytest.fixture
async def target(tmp_path: Path) -> AsyncIterator[LocalTarget]:
    target = LocalTarget(nodes=3, partitions=4)
    try:
        await target.open(frozenset({ClusterPart.CLOCKS}), tmp_path / "cluster")
        yield target
    finally:
        await target.close()


async def test_a_clock_jump_advances_timers_and_ttls_and_loses_no_other_data(
    target: LocalTarget,
) -> None:
    async with AsyncClient(target.endpoints, timeout_s=WAIT_S) as client:

        async def status(node: str) -> NodeStatus:
            (found,) = [n for n in (await client.status()).nodes if n.node_id == node]
            return found

        async def uptime_s(node: str) -> float:
            return (await status(node)).uptime_s or 0.0

        async def has_ended() -> bool:
            return await client.get(b"lives") is None

        began_s = time.monotonic()
        await client.gather_leaders("n2")
        await client.put(b"stays", b"1")
        await client.put(b"lives", b"1", ttl=AHEAD_S / 2)
        assert not await has_ended()
        await target.move_clocks("n2", ClockMove(ahead_s=AHEAD_S, wall_s=-3600.0))
        assert await uptime_s("n2") > AHEAD_S
        assert await uptime_s("n3") < AHEAD_S
        # By the leader's clock the TTL has expired. Nothing else has changed.
        await until(has_ended, within_s=WAIT_S, every_s=0.05)
        assert await client.get(b"stays") == b"1"
        # The event loop's timers use the same clock, so the jump shows as loop lag.
        assert ((await status("n2")).loop_lag_ms_max or 0.0) > AHEAD_S * 1000 / 2
        # After a reset, n2's clock runs normally and stays ahead. The fast clock of n3 gains time.
        await target.move_clocks("n2", ClockMove())
        await target.move_clocks("n3", ClockMove(rate=20.0))

        async def has_gained() -> bool:
            return await uptime_s("n3") > 2 * (time.monotonic() - began_s)

        await until(has_gained, within_s=WAIT_S, every_s=0.05)
        assert AHEAD_S < await uptime_s("n2") < AHEAD_S + 2 * WAIT_S
        await client.put(b"stays", b"2")
        assert await client.get(b"stays", consistency="session") == b"2"
