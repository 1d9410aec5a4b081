"""The operations. Each yields the name of a step once that step is done, and leaves the cluster as
it found it."""

import signal
import subprocess
import sys
import time
from collections.abc import Callable, Generator
from typing import Final

from benchmarks.etcd.cluster import EtcdCluster
from kvstore import LocalCluster

Steps = Generator[str]
_POLL_S: Final = 1.0


def kvstore(cluster: LocalCluster, *words: str, check: bool = True) -> str | None:
    """Runs a command as the cluster's admin, and returns its output, or None if it has failed."""
    flags = [f"--endpoints={cluster.endpoints}"]
    if (tls := cluster.tls) is not None:
        flags += [f"--tls-ca={tls.ca}", f"--tls-cert={tls.cert}", f"--tls-key={tls.key}"]
    line = (sys.executable, "-P", "-m", "kvstore", *words, *flags)
    finished = subprocess.run(line, capture_output=True, text=True, check=False)
    if check and finished.returncode:
        raise SystemExit(f"kvstore {' '.join(words)} has failed: {finished.stderr}")
    return None if finished.returncode else finished.stdout


def _wait_for_moves(cluster: LocalCluster) -> None:
    while kvstore(cluster, "rebalance", "status", check=False) is None:
        time.sleep(_POLL_S)


def _nothing(_cluster: object, _node: object) -> Steps:
    yield "none"


def _stop(cluster: LocalCluster, node: str) -> Steps:
    cluster.stop(node)
    yield "stop"
    cluster.start(node)
    yield "start"


def _rolling_restart(cluster: LocalCluster, _node: str) -> Steps:
    for node in cluster.node_ids:
        kvstore(cluster, "node", "ok-to-stop", node, "--wait")
        cluster.stop(node)
        cluster.start(node)
    yield "rolling restart"


def _join(cluster: LocalCluster, _node: str) -> Steps:
    new = cluster.add()
    _wait_for_moves(cluster)
    yield "join"
    cluster.remove(new)
    yield "drain and remove"


def _gather(cluster: LocalCluster, node: str) -> Steps:
    kvstore(cluster, "leaders", "gather", node)
    yield "gather leaders"
    kvstore(cluster, "leaders", "spread")
    yield "spread leaders"


def _replicas(cluster: LocalCluster, _node: str) -> Steps:
    for replicas in (1, 3):
        kvstore(cluster, "configure", f"--replicas={replicas}", "--yes")
        _wait_for_moves(cluster)
    yield "other number of replicas"


def _backup(cluster: LocalCluster, _node: str) -> Steps:
    file = cluster.data_dir / "stalls.backup"
    kvstore(cluster, "backup", str(file))
    file.unlink()
    yield "backup"


def _kill(cluster: LocalCluster, node: str) -> Steps:
    cluster.kill(node)
    yield "kill"
    cluster.start(node)


def _pause(cluster: LocalCluster, node: str) -> Steps:
    cluster.pause(node)
    try:
        yield "pause"
    finally:
        cluster.resume(node)


def _renew(cluster: LocalCluster, _node: str) -> Steps:
    folder, nodes = cluster.data_dir / "certs", ",".join(cluster.node_ids)
    line = (sys.executable, "-P", "-m", "kvstore", "certs", "create", str(folder), "--nodes", nodes)
    subprocess.run(line, capture_output=True, check=True)
    kvstore(cluster, "status")  # a new connection makes each node load its files
    yield "renewal of certificates"


def _change_users(cluster: LocalCluster, _node: str) -> Steps:
    for words in (("add", "ada"), ("grant", "ada", "admin"), ("token", "ada"), ("remove", "ada")):
        kvstore(cluster, "user", *words)
    yield "change of users"


OPERATIONS: Final[dict[str, Callable[[LocalCluster, str], Steps]]] = {
    "none": _nothing,
    "stop": _stop,
    "rolling-restart": _rolling_restart,
    "join": _join,
    "gather": _gather,
    "replicas": _replicas,
    "backup": _backup,
    "kill": _kill,
    "pause": _pause,
    "certificates": _renew,
    "users": _change_users,
}
"""Each gets the cluster, and the node whose turn it is."""
NEED_LOGINS: Final = ("certificates", "users")


def _stop_etcd(cluster: EtcdCluster, leader: int) -> Steps:
    cluster.send_signal(leader, signal.SIGTERM)
    yield "stop"
    cluster.start(leader)
    yield "start"


def _restart_etcd(cluster: EtcdCluster, _leader: int) -> Steps:
    for position in range(len(cluster.addresses)):
        cluster.send_signal(position, signal.SIGTERM)
        cluster.start(position)
        time.sleep(5.0)  # a leader hands over only to a peer that it has reached for a while
    yield "rolling restart"


def _kill_etcd(cluster: EtcdCluster, leader: int) -> Steps:
    cluster.send_signal(leader, signal.SIGKILL)
    yield "kill"
    cluster.start(leader)


def _pause_etcd(cluster: EtcdCluster, leader: int) -> Steps:
    cluster.send_signal(leader, signal.SIGSTOP)
    try:
        yield "pause"
    finally:
        cluster.send_signal(leader, signal.SIGCONT)


ETCD_OPERATIONS: Final[dict[str, Callable[[EtcdCluster, int], Steps]]] = {
    "none": _nothing,
    "stop": _stop_etcd,
    "rolling-restart": _restart_etcd,
    "kill": _kill_etcd,
    "pause": _pause_etcd,
}
"""Each gets the cluster, and the position of its leader."""
