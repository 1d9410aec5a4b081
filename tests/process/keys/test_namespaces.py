"""Network partitions by iptables, between nodes in network namespaces. Needs root."""

import os
from pathlib import Path

import pytest

from kvstore import AsyncClient
from kvstore.errors import KVStoreError, Unavailable
from kvstore.proof.chaos import NetworkKind, commands
from kvstore.proof.chaos.local_target import LocalTarget
from kvstore.proof.chaos.mesh import both_ways
from kvstore.proof.chaos.target import ClusterPart
from kvstore.proof.chaos.watcher import HealthCheck
from tests.support.waiting import until

WAIT_S = 60.0

pytestmark = [pytest.mark.process, pytest.mark.timeout(150)]


@pytest.fixture(autouse=True)
def _where_they_can_be_made() -> None:
    """Skips the test without namespaces. Root in a container may have the tools but no
    privilege."""
    lacking = commands.why_namespaces_unavailable()
    if lacking is None:
        name = f"kvprobe-{os.getpid()}"
        rule = ("iptables", "-w", "5", "-A", "INPUT", "-s", "10.0.0.1", "-j", "DROP")
        try:
            commands.run(("ip", "netns", "add", name))
            try:
                commands.run(("ip", "-n", name, "link", "add", "hub", "type", "bridge"))
                commands.run(("ip", "netns", "exec", name, *rule))
            finally:
                commands.run(("ip", "netns", "delete", name))
        except Unavailable as problem:
            lacking = str(problem)
    if lacking is not None:
        pytest.skip(f"network namespaces: {lacking}")


def own_names() -> list[str]:
    """Returns the namespaces and links that this process has created."""
    found = [*commands.namespaces(), *commands.links()]
    return [name for name in found if name.startswith(f"kvchaos-{os.getpid()}")]


async def test_an_isolated_leader_loses_its_leaderships_and_recovers_after_healing(
    tmp_path: Path,
) -> None:
    target = LocalTarget(nodes=3, partitions=4, network=NetworkKind.NAMESPACES)
    try:
        await target.open(frozenset({ClusterPart.LINKS}), tmp_path / "cluster")
        assert len(own_names()) == len(("hub", "n1", "n2", "n3", "link"))
        async with AsyncClient(target.endpoints, timeout_s=WAIT_S) as client:
            await client.gather_leaders("n2")
            await client.put(b"key", b"1")
            cut = [pair for other in ("n1", "n3") for pair in both_ways("n2", other)]
            await target.mesh.cut(cut)

            async def is_led_by_others() -> bool:
                leaders = {group.leader for group in (await client.status()).partitions}
                return leaders <= {"n1", "n3"}

            await until(is_led_by_others, within_s=WAIT_S, every_s=0.05)
            for number in range(20):
                await client.put(b"key/%d" % number, b"2")
            await client.put(b"key", b"2")
            await target.mesh.clear(cut)
            whole = HealthCheck(target.nodes)

            async def is_whole() -> bool:
                try:
                    return not whole.describe_problem(await client.status())
                except KVStoreError:
                    return False

            await until(is_whole, within_s=WAIT_S, every_s=0.05)
            assert await client.get(b"key") == b"2"
            # The recorded process must be the node itself, not its namespace wrapper.
            await target.kill("n1")
            await target.start("n1")
            await until(is_whole, within_s=WAIT_S, every_s=0.05)
    finally:
        await target.close()
    assert own_names() == []
