"""Nodes of a release below the base level are refused, told what to do, and lose nothing.

`make test-upgrade` installs such a release and runs this.
"""

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore import Client, LocalCluster, Put, ScrubVerdict, Unavailable
from kvstore.cluster.levels import BASE_LEVEL, BASE_RELEASE, RELEASE
from tests.conftest import Command
from tests.support.waiting import block_until

TOO_OLD = os.environ.get("KVSTORE_TOO_OLD_PYTHON", "")

pytestmark = [pytest.mark.chaos, pytest.mark.process, pytest.mark.timeout(600)]


def old_command(*words: str | Path) -> subprocess.CompletedProcess[str]:
    command = (TOO_OLD, "-P", "-m", "kvstore", *words)
    return subprocess.run(command, capture_output=True, text=True, check=False)


@pytest.fixture
def old_cluster(tmp_path: Path) -> Iterator[LocalCluster]:
    """Three running nodes of the old release, with one key."""
    assert TOO_OLD, "run this by `make test-upgrade`"
    folder = tmp_path / "cluster"
    old_command("local", "up", "--base-port", "0", "--data-dir", folder).check_returncode()
    cluster = LocalCluster.attach(folder)
    try:
        old_command("put", "key", "old", "--endpoints", cluster.endpoints).check_returncode()
        yield cluster
    finally:
        cluster.down()


def test_an_old_node_that_returns_is_told_to_upgrade_and_then_catches_up(
    old_cluster: LocalCluster, command: Command
) -> None:
    cluster, advice = old_cluster, f"needs {BASE_LEVEL}: upgrade it to {RELEASE}"
    cluster.down()
    for node in ("n1", "n2"):
        cluster.start(node)
    upgraded = f"{cluster.addresses['n1']},{cluster.addresses['n2']}"
    with Client(upgraded, timeout_s=30) as kv:
        assert kv.transaction(then=[Put(f"{{{tag}}}new", "x") for tag in "abcdef"])
        block_until(lambda: kv.status().level >= BASE_LEVEL)

    starting = (TOO_OLD, "-P", "-m", "kvstore", "local", "start", "n3", "--data-dir")
    with subprocess.Popen((*starting, cluster.data_dir)) as waiting:  # n3 never gets ready
        try:
            block_until(lambda: advice in cluster.logs("n3"))
            block_until(lambda: advice in command("status", "--endpoints", upgraded).out.decode())
        finally:
            waiting.kill()

    cluster.stop("n3")
    cluster.start("n3")
    with Client(cluster.endpoints, timeout_s=30) as kv:
        assert kv.get("key") == b"old"
        block_until(lambda: {group.verdict for group in kv.scrub()} == {ScrubVerdict.AGREED})
        assert [(node.rebuilds, node.warnings) for node in kv.status().nodes] == [(0, ())] * 3


def test_a_new_node_leaves_a_running_old_cluster_alone_and_can_be_downgraded(
    old_cluster: LocalCluster, command: Command
) -> None:
    cluster, advice = old_cluster, f"first upgrade all to {BASE_RELEASE}"
    at = ("--endpoints", cluster.endpoints, "--timeout", "30")
    cluster.stop("n1")
    cluster.start("n1", wait=False)
    block_until(lambda: advice in cluster.logs("n2"))
    block_until(lambda: advice in old_command("status", *at).stdout)
    assert old_command("put", "key", "still old", *at).returncode == 0
    assert old_command("node", "ok-to-stop", "n2", *at).returncode == 1
    assert command("health", "--endpoints", cluster.addresses["n1"]).code != 0
    for address in cluster.addresses.values():
        with (
            Client(address, timeout_s=1) as kv,
            pytest.raises(Unavailable, match=f"upgrade the nodes to {BASE_RELEASE}"),
        ):
            kv.put("key", "new")

    cluster.stop("n1")
    old_command("local", "start", "n1", "--data-dir", cluster.data_dir).check_returncode()
    cluster.stop("n2")
    assert old_command("get", "key", *at).stdout.strip() == "still old"
