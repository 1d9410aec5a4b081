"""A fake client with canned responses, to show more nodes than one machine can run."""

import asyncio
import math
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import cast

from kvstore import AsyncClient
from kvstore.client.admin.callers import Caller
from kvstore.client.admin.hot_keys import HotKey
from kvstore.client.admin.node_metrics import NodeMetrics, parse_metrics
from kvstore.client.admin.status import ClusterStatus
from kvstore.cluster.ids import NodeId, PartitionId
from kvstore.dashboard.guards import Secrets
from kvstore.dashboard.server import serve_dashboard
from kvstore.errors import Unavailable
from kvstore.system.exposition import MetricKind, metric_lines
from kvstore.system.histogram import Histogram
from tests.dashboard.clusters import cluster_of
from tests.support.turns import settled

KEYS = (b"counter/views", b"user/{42}/name", b"<img src=x onerror=alert(1)>", b"\x00\xff\x01")

NAMES = ("<img src=x onerror=alert(1)>`a` --b\u202e", "W" * 64)


class CannedClient:
    """The client methods that the dashboard calls. Tests may replace the status at any time."""

    def __init__(self, found: ClusterStatus) -> None:
        self.found: ClusterStatus | None = found
        self.polls = 0
        self.late = ""
        """A node that appears to be down in the next poll only."""
        self.changes: list[tuple[str, str]] = []
        self.hot = [
            HotKey(key, PartitionId(place), 800 / (place + 1), 0.5 / (place + 1))
            for place, key in enumerate(KEYS)
        ]
        self.busy: int | None = None
        """The partition that gets all the load at present, if any."""
        self.refusals: Counter[str] = Counter()
        """How many requests each node has refused, by reason."""
        self._done_by_partition: Counter[int] = Counter()
        self._began_s = time.monotonic() - 300

    async def reshape(self, change: str, node_id: str, *, timeout_s: float) -> bool:
        self.changes.append((change, node_id))
        return True

    async def status(self, *, timeout_s: float) -> ClusterStatus:
        self.polls += 1
        if self.late:
            late, self.late = self.late, ""
            return cluster_of(down=late)
        if self.found is None:
            raise Unavailable("nobody answers")
        return self.found

    async def node_metrics(self, *, timeout_s: float) -> tuple[NodeMetrics, ...]:
        if self.found is None:
            raise Unavailable("nobody answers")
        if self.busy is not None:
            self._done_by_partition[self.busy] += 100_000
        return tuple(
            self._metrics(node.node_id, place)
            if node.is_reachable
            else NodeMetrics(node.node_id, node.problem, {})
            for place, node in enumerate(self.found.nodes)
        )

    def _require_own_cluster(self) -> None:
        pass

    async def callers(self, *, limit: int, timeout_s: float) -> tuple[Caller, ...]:
        return tuple(Caller(name, name, "app", "10.0.0.9", 9, 9, 9, 9, 0.5) for name in NAMES)

    async def hot_keys(self, by: str, *, limit: int, timeout_s: float) -> tuple[HotKey, ...]:
        return tuple(self.hot)

    async def locate(self, key: bytes) -> None:
        pass

    def _metrics(self, name: NodeId, place: int) -> NodeMetrics:
        """Returns counters that have grown at oscillating rates since the start."""
        passed_s = time.monotonic() - self._began_s
        done = passed_s + 20 * math.sin(passed_s / 20 + place)
        histograms = {}
        for kind, per_s, took_s in (("read", 900, 0.0004), ("write", 300, 0.002)):
            histograms[kind, "linearizable"] = histogram = Histogram()
            histogram.observe(took_s, int(per_s * done))
            histogram.observe(took_s * 8, int(per_s * done / 80))
        synced = Histogram()
        synced.observe(0.0015, int(200 * done))
        family = "kvstore_operation_duration_seconds"
        log_writes = "kvstore_log_write_duration_seconds"
        lines = [
            *metric_lines(
                family, MetricKind.HISTOGRAM, "Help.", ("operation", "level"), histograms
            ),
            *metric_lines(log_writes, MetricKind.HISTOGRAM, "Help.", (), {(): synced}),
            f"process_cpu_seconds_total {passed_s * (0.3 + place % 7 / 50)}",
            f"process_resident_memory_bytes {(180 + place) << 20}",
            f"kvstore_connections {70 + place}",
            *(f'kvstore_refusals_total{{reason="{why}"}} {n}' for why, n in self.refusals.items()),
            *(
                f'kvstore_partition_operations_total{{partition="{each}",operation="read"}} {n}'
                for each, n in self._done_by_partition.items()
            ),
        ]
        return NodeMetrics(name, None, parse_metrics("\n".join(lines)))


@contextmanager
def served(
    client: CannedClient | AsyncClient, listen: str | None = None, secrets: Secrets | None = None
) -> Iterator[str]:
    """Serves the dashboard of a cluster on another thread, and yields its address."""
    started: Future[tuple[str, Callable[[], object]]] = Future()

    async def serve() -> None:
        ended, loop = asyncio.Event(), asyncio.get_running_loop()
        async with serve_dashboard(
            cast("AsyncClient", client), listen, secrets or Secrets()
        ) as server:
            started.set_result((f"{server}/", lambda: loop.call_soon_threadsafe(ended.set)))
            await ended.wait()
        # A browser may have just connected, and a connection is closed only once it is served.
        await settled()
        if isinstance(client, AsyncClient):
            await client.aclose()

    with ThreadPoolExecutor(1) as threads:
        running = threads.submit(asyncio.run, serve())
        running.add_done_callback(
            lambda done: started.done() or started.set_exception(done.exception())
        )
        address, end = started.result(20)
        try:
            yield address
        finally:
            end()
            running.result(20)
