"""Observes a cluster under faults: which nodes lead, and when writes succeed again."""

import asyncio
import time
from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from kvstore import AsyncClient
from kvstore.client.admin.catching_up import entries_behind
from kvstore.client.admin.status import ClusterStatus, GroupStatus
from kvstore.codec.routing import partition_for
from kvstore.errors import KVStoreError
from kvstore.proof.chaos.recorder import ChaosRecorder

_POLL_EVERY_S: Final = 0.5
POLL_TIMEOUT_S: Final = 1.0
_WRITE_EVERY_S: Final = 0.1
_WRITE_TIMEOUT_S: Final = 0.25
_WRITE_TIMEOUT_S_MAX: Final = 5.0
_WRITE_TIMEOUT_SHARE: Final = 0.1
"""A probe waits for this share of the time since its last success, so a slow cluster passes."""
_RETRY_S: Final = 0.01
_TIMERS_MAX: Final = 3


class LeaderMonitor:
    """Polls which node leads each partition, records changes, and counts needless elections.

    A recovered cluster without an active fault has no reason to hold an election, except to return
    leadership to a partition's preferred node.
    """

    def __init__(self, client: AsyncClient, recorder: ChaosRecorder) -> None:
        self._client = client
        self._recorder = recorder
        self._leaders: list[str | None] = []
        self._unreachable: list[str] = []
        self._versions: dict[str, str] = {}
        self._groups: Sequence[GroupStatus] = ()
        """The partitions' status at the last poll, if no fault or recovery was in progress."""
        self.is_calm = False
        """Whether no fault is active, and the cluster has recovered from the last one."""
        self.needless_elections = 0
        """The number of elections while no fault or recovery was in progress."""
        self.leader_counts: dict[str, int] = {}
        """How many partitions each node led at the last poll."""

    async def run(self) -> None:
        """Polls the leaders periodically, until it is cancelled."""
        while True:
            await self.poll()
            await asyncio.sleep(_POLL_EVERY_S)

    async def poll(self, timeout_s: float = POLL_TIMEOUT_S) -> ClusterStatus | None:
        """Fetches the cluster's status, and records any changes of leaders and versions.

        Returns the status, or None if no node responded.
        """
        try:
            status = await self._client.status(timeout_s=timeout_s)
        except KVStoreError:
            self._record_unreachable(list(self.leader_counts))
            return None
        self._record_unreachable([str(n.node_id) for n in status.nodes if not n.is_reachable])
        for node in status.nodes:
            if node.version and node.version != self._versions.get(node.node_id):
                self._versions[node.node_id] = node.version
                self._recorder.event("version", node=node.node_id, version=node.version)
        if self.is_calm:
            self.needless_elections += count_needless_elections(self._groups, status.partitions)
            self._groups = status.partitions
        else:
            self._groups = ()
        leaders = [None if g.leader is None else str(g.leader) for g in status.partitions]
        if leaders != self._leaders:
            changes = sum(
                now is not None and now != before
                for now, before in zip(leaders, self._leaders, strict=False)
            )
            self._leaders = leaders
            count = Counter(leader for leader in leaders if leader is not None)
            self.leader_counts = {str(n.node_id): count[str(n.node_id)] for n in status.nodes}
            self._recorder.event("leaders", leaders=self.leader_counts, changes=changes)
        return status

    def _record_unreachable(self, nodes: list[str]) -> None:
        if nodes != self._unreachable:
            self._unreachable = nodes
            self._recorder.event("unreachable", nodes=nodes)

    async def busiest_leader(self) -> str | None:
        """Returns the node that now leads the most partitions, or None if there is no leader."""
        await self.poll()
        led = {node: count for node, count in self.leader_counts.items() if count}
        return max(led, key=lambda node: led[node], default=None)


def count_needless_elections(before: Sequence[GroupStatus], now: Sequence[GroupStatus]) -> int:
    """Counts the partitions that held an election between two status reports.

    An election that only returned leadership to the preferred node does not count.
    """
    count = 0
    for old, new in zip(before, now, strict=False):
        has_new_term = None not in (old.term, new.term) and old.term != new.term
        preferred = new.replicas[0]
        is_given_back = new.leader == preferred and old.leader != preferred
        count += has_new_term and not is_given_back
    return count


class HealthCheck:
    """Checks whether a cluster has fully recovered from a fault.

    Nodes need to catch up only with what was committed when the check began.
    """

    def __init__(self, nodes: Iterable[str]) -> None:
        self._nodes = tuple(nodes)
        self._targets: dict[str, dict[int, int]] = {node: {} for node in self._nodes}

    def describe_problem(self, status: ClusterStatus | None) -> str:
        """Describes something that has not yet recovered, or returns "" if everything has."""
        if status is None:
            return "no node answers"
        for node in status.nodes:
            if not node.is_reachable:
                return f"{node.node_id} does not answer: {node.problem}"
        copies = min(len(status.nodes), max(len(group.replicas) for group in status.partitions))
        for group in status.partitions:
            if group.leader is None:
                return f"partition {group.group - 1} has no leader"
            if len(group.replicas) < copies:
                return f"partition {group.group - 1} has {len(group.replicas)} replicas"
        for node_id, targets in self._targets.items():
            behind = entries_behind(status, node_id, targets)
            if behind:
                return f"{node_id} is {behind} entries behind"
        return ""


class RecoveryTimer:
    """Measures how long the cluster takes to recover from a fault.

    The cluster has recovered once every partition has acknowledged a write that began after
    `since_ns`.
    """

    __slots__ = ("_waiting", "began_ns", "done", "since_ns")

    def __init__(self, partitions: int, since_ns: int) -> None:
        self.since_ns: Final = since_ns
        self.began_ns = since_ns
        """The moment from which the elapsed time counts."""
        self._waiting = set(range(partitions))
        self.done: Final[asyncio.Future[float]] = asyncio.get_running_loop().create_future()
        """Resolves to the elapsed time in milliseconds."""

    def on_written(self, partition: int, invoked_ns: int) -> None:
        """Records that `partition` acknowledged a write.

        The future `done` completes once every partition has acknowledged one.
        """
        if invoked_ns >= self.since_ns:
            self._waiting.discard(partition)
            if not self._waiting and not self.done.done():
                self.done.set_result((time.monotonic_ns() - self.began_ns) / 1e6)


class RecoveryProber:
    """Keeps writing one key per partition, to measure how fast the cluster recovers.

    The recovery time is measured from an event, such as a fault, until every partition has
    acknowledged a write that began after the event.
    """

    def __init__(self, client: AsyncClient, keys: list[bytes]) -> None:
        """Creates a prober that writes to `keys`, which must hold one key per partition."""
        self._loop = asyncio.get_running_loop()
        self._client = client
        self._keys = keys
        self._stopping = False
        self._timers: list[RecoveryTimer] = []
        self._tasks: list[asyncio.Task[None]] = []

    def start(self) -> None:
        """Starts one task per partition, which keeps writing that partition's key."""
        self._tasks = [
            asyncio.create_task(self._write(partition, key))
            for partition, key in enumerate(self._keys)
        ]

    def start_timer(self) -> RecoveryTimer:
        """Returns a timer that runs from now until every partition has accepted a new write."""
        timer = RecoveryTimer(len(self._keys), time.monotonic_ns())
        self._timers = [each for each in self._timers if not each.done.done()][-_TIMERS_MAX:]
        self._timers.append(timer)
        return timer

    async def close(self) -> None:
        """Stops writing, and waits for the writes in flight."""
        self._stopping = True
        await asyncio.gather(*self._tasks)

    async def _write(self, partition: int, key: bytes) -> None:
        written_s = self._loop.time()
        while not self._stopping:
            invoked_ns = time.monotonic_ns()
            scaled_timeout_s = _WRITE_TIMEOUT_SHARE * (self._loop.time() - written_s)
            timeout_s = min(max(_WRITE_TIMEOUT_S, scaled_timeout_s), _WRITE_TIMEOUT_S_MAX)
            try:
                await self._client.put(key, b"", timeout_s=timeout_s)
            except KVStoreError:
                await asyncio.sleep(_RETRY_S)
                continue
            written_s = self._loop.time()
            for timer in self._timers:
                timer.on_written(partition, invoked_ns)
            # Align the writes in time, so that they are batched into few calls.
            await asyncio.sleep(_WRITE_EVERY_S - self._loop.time() % _WRITE_EVERY_S)


def probe_keys(prefix: bytes, partitions: int) -> list[bytes]:
    """Returns one key with `prefix` for each partition, in order of partition number."""
    found: dict[int, bytes] = {}
    number = 0
    while len(found) < partitions:
        key = prefix + b"probe/%d" % number
        found.setdefault(partition_for(key, partitions), key)
        number += 1
    return [found[partition] for partition in range(partitions)]
