"""A fourth node joins while a client writes, and is killed three times on the way."""

import os
import time
from dataclasses import dataclass
from random import Random
from typing import Final

from benchmarks.large.data import Dataset
from benchmarks.support.procfs import peak_bytes
from kvstore import Client, LocalCluster
from kvstore.cluster.ids import NodeId
from kvstore.proof.bench.workloads import key_of

KILLED_AT: Final = (0.3, 0.55, 0.8)
"""The node is killed when it has been sent these fractions of its share of the data."""
PUTS_PER_STEP: Final = 100
STEP_S: Final = 0.1
_PROGRESS_S: Final = 10.0
_STALL_S: Final = 300.0


@dataclass(slots=True)
class JoinResult:
    """The figures of one join."""

    seconds: float = 0.0
    kills: int = 0
    puts: int = 0
    share_bytes: int = 0
    """The keys and values of the new node's partitions, without headers or framing."""
    sent_bytes: int = 0
    reused_bytes: int = 0
    peak_bytes: int = 0
    """The peak memory of the new node's killed processes."""


def join(cluster: LocalCluster, data: Dataset) -> JoinResult:
    """Adds a node, and returns once no partition moves any more."""
    found, random, founders = JoinResult(), Random(0), cluster.node_ids
    all_bytes = data.keys * data.record_bytes
    began_s = shown_s = moved_s = time.monotonic()
    with Client(cluster.endpoints, timeout_s=60) as client:
        before = _sent_and_reused(client, founders)
        newcomer = cluster.add()
        while not (held := partitions_when_settled(client, newcomer)):
            keys = [key_of(random.randrange(data.keys)) for _ in range(PUTS_PER_STEP)]
            client.put_many({key: os.urandom(data.value_bytes) for key in keys})
            found.puts += PUTS_PER_STEP
            sent, reused = _sent_and_reused(client, founders)
            now_s = time.monotonic()
            if sent - before[0] > found.sent_bytes:
                moved_s = now_s
            elif now_s - moved_s > _STALL_S:
                raise SystemExit(f"no snapshot has advanced for {_STALL_S:.0f} s")
            found.sent_bytes, found.reused_bytes = sent - before[0], reused - before[1]
            part = found.sent_bytes / (all_bytes * 3 / 4)
            if now_s - shown_s >= _PROGRESS_S:
                shown_s = now_s
                print(f"{newcomer} was sent {part:.0%} of its share", flush=True)
            if found.kills < len(KILLED_AT) and part >= KILLED_AT[found.kills]:
                _kill_and_start(cluster, newcomer, found)
            time.sleep(STEP_S)
        sent, reused = _sent_and_reused(client, founders)
    found.sent_bytes, found.reused_bytes = sent - before[0], reused - before[1]
    found.seconds = time.monotonic() - began_s
    found.share_bytes = all_bytes * held // data.partitions
    return found


def _kill_and_start(cluster: LocalCluster, node: str, found: JoinResult) -> None:
    pid = next(report.pid for report in cluster.status() if report.node_id == node)
    if pid is None:
        raise SystemExit(f"{node} has exited:\n{cluster.logs(node, 20)}")
    found.peak_bytes = max(found.peak_bytes, peak_bytes(pid))
    cluster.kill(node)
    found.kills += 1
    print(f"killed {node} after {found.sent_bytes >> 20} MiB", flush=True)
    cluster.start(node, wait=False)


def _sent_and_reused(client: Client, senders: tuple[str, ...]) -> tuple[int, int]:
    nodes = [each for each in client.node_metrics() if each.node_id in senders]
    sent = sum(each.total("kvstore_state_sent_bytes_total") for each in nodes)
    return int(sent), int(sum(each.total("kvstore_state_reused_bytes_total") for each in nodes))


def partitions_when_settled(client: Client, node: str) -> int:
    """Returns the number of partitions on `node`; 0 while partitions still move."""
    shape = client.status().shape
    if shape is None or not shape.is_settled or node not in shape.nodes:
        return 0
    return shape.nodes[NodeId(node)].partitions
