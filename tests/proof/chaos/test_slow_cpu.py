"""The fault `slow-cpu`: a real node keeps serving, and other faults can still hit it."""

import asyncio
import json

import pytest

from kvstore.local import ProcessState
from kvstore.proof.chaos.hosts.throttle import PERIOD_S
from kvstore.proof.chaos.running_target import RunningTarget

pytestmark = pytest.mark.process


async def states_of(cluster, node):
    """Returns the states that the node's process is seen in during several periods."""
    seen = set()
    for _ in range(40):
        seen.add(cluster.process_state(node))
        await asyncio.sleep(PERIOD_S / 10)
    return seen


async def test_a_throttled_node_serves_and_can_be_paused_and_killed(cluster):
    target = RunningTarget(cluster.endpoints, owned=True, data_dir=cluster.data_dir)
    await target.throttle("n1", 0.25)
    try:
        assert ProcessState.PAUSED in await states_of(cluster, "n1")
        async with target.client(timeout_s=60) as kv:
            await kv.put_many({f"slow-cpu/{number}": "x" for number in range(64)})
        await target.pause("n1")
        assert await states_of(cluster, "n1") == {ProcessState.PAUSED}
        await target.resume("n1")
        await target.throttle("n1", 0.25)
        await target.kill("n1")
        await target.start("n1")
    finally:
        await target.unthrottle("n1")
    assert await states_of(cluster, "n1") == {ProcessState.RUNNING}
    await asyncio.to_thread(cluster.wait_ready)


@pytest.mark.chaos
def test_a_run_with_slow_cpus_keeps_all_guarantees(command, tmp_path):
    done = command(
        *("--output", "json", "chaos", "--faults", "slow-cpu", "--duration", "25"),
        *("--seed", "1", "--report", str(tmp_path / "report")),
    )
    assert done.code == 0, done.err
    figures = json.loads(done.out)
    assert (figures["verdict"], set(figures["faults"])) == ("fine", {"slow-cpu"})
