"""ARM64 nodes, which run under qemu, and x86-64 nodes form one cluster and read each other's data.

`make test-arm64` installs the ARM64 Python.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore import Client, LocalCluster
from kvstore.local import launch
from kvstore.local.processes import spawn
from tests.support import bank
from tests.support.waiting import block_until

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(1200)]

PYTHONS = {
    "arm64": str(Path(__file__).parents[2] / "build" / "arm64" / "bin" / "python"),
    "x86-64": sys.executable,
}
TIMEOUT_S = 120
SETTINGS = {"election_timeout_ms_min": 2000, "election_timeout_ms_max": 4000}
"""qemu makes a node much slower."""
RECORDS = {b"record/%d/\xff" % n: bytes(range(256)) * (n % 40) for n in range(300)}


@pytest.fixture
def on_arm64(monkeypatch) -> set[str]:
    """The names of the nodes that start on ARM64 from now on."""
    names: set[str] = set()

    def spawn_on_its_architecture(argv, environment, log):
        python = PYTHONS["arm64" if log.parent.name in names else "x86-64"]
        return spawn([python, *argv[1:]], environment, log)

    monkeypatch.setattr(launch, "spawn", spawn_on_its_architecture)
    return names


def new_cluster(nodes: int) -> LocalCluster:
    return LocalCluster(
        nodes, partitions=4, secure=True, settings=SETTINGS, ready_timeout_s=2 * TIMEOUT_S
    )


def client_of(cluster: LocalCluster) -> Client:
    return Client(cluster.endpoints, tls=cluster.tls, timeout_s=TIMEOUT_S)


def emulated_nodes(cluster: LocalCluster) -> set[str]:
    programs = {each.node_id: os.readlink(f"/proc/{each.pid}/exe") for each in cluster.status()}
    return {node for node, program in programs.items() if "qemu-aarch64" in program}


def kvstore_on(architecture: str, cluster: LocalCluster, *words: str):
    """Runs a command that must succeed, and returns its JSON."""
    tls = [f"--tls-{name}={getattr(cluster.tls, name)}" for name in ("ca", "cert", "key")]
    options = [f"--endpoints={cluster.endpoints}", f"--timeout={TIMEOUT_S}", "--output=json", *tls]
    command = [PYTHONS[architecture], "-P", "-m", "kvstore", *options, *words]
    finished = subprocess.run(command, capture_output=True, text=True, check=False)
    assert finished.returncode == 0, finished.stderr
    return json.loads(finished.stdout)


def check_scrub(cluster: LocalCluster) -> None:
    for partition in kvstore_on("arm64", cluster, "scrub")["partitions"]:
        hashes = [replica["hash"] for replica in partition["replicas"]]
        assert (partition["verdict"], len(hashes), len(set(hashes))) == ("agreed", 3, 1)


def wait_for_transfers(done: dict[bytes, int]) -> None:
    before = dict(done)
    block_until(lambda: all(done[each] >= before[each] + 10 for each in done), "transfers go on")


def test_a_mixed_cluster_survives_its_leaders_and_swaps_its_data_directories(on_arm64):
    on_arm64.add("n1")
    with new_cluster(3) as cluster, client_of(cluster) as kv:
        assert emulated_nodes(cluster) == {"n1"}
        kv.put_many(RECORDS)
        with bank.running_bank(kv) as done:
            for node in ("n1", "n2"):
                kvstore_on("x86-64", cluster, "leaders", "gather", node)
                wait_for_transfers(done)
                assert kv.locate(bank.TELLERS[0]).leader == node
                cluster.kill(node)
                wait_for_transfers(done)
                cluster.start(node)
        check_scrub(cluster)

        # n1 and n2 open what the other architecture has written: n1 after a crash, n2 after a stop.
        cluster.kill("n1")
        cluster.stop("n2")
        cluster.kill("n3")
        on_arm64.symmetric_difference_update({"n1", "n2"})
        logged = {node: len(cluster.logs(node)) for node in ("n1", "n2")}
        cluster.start("n1")
        cluster.start("n2")
        # n3 is down, so all data comes from the swapped directories.
        bank.check(kv.get_many([*bank.ACCOUNTS, *bank.TELLERS]), done)
        assert dict(kv.scan(prefix="record/")) == RECORDS
        for node, length in logged.items():
            assert "level=error" not in cluster.logs(node)[length:]
        cluster.start("n3")
        assert emulated_nodes(cluster) == {"n2"}
        check_scrub(cluster)


def test_a_backup_is_restored_on_the_other_architecture_and_back(on_arm64, tmp_path):
    backups = []
    for architecture in ("x86-64", "arm64", "x86-64"):
        on_arm64.clear()
        on_arm64.update(["n1"] if architecture == "arm64" else [])
        with new_cluster(1) as cluster, client_of(cluster) as kv:
            assert emulated_nodes(cluster) == on_arm64
            if backups:
                kvstore_on(architecture, cluster, "restore", backups[-1], "--verify")
            else:
                kv.put_many(RECORDS)
            assert dict(kv.scan()) == RECORDS
            backups.append(str(tmp_path / f"backup-{len(backups)}"))
            kvstore_on(architecture, cluster, "backup", backups[-1])
