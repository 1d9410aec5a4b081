"""Checks that every merged scan sees all entries that were committed when the scan arrived."""

from collections.abc import Callable, Iterable

from kvstore.cluster.ids import META_GROUP, partition_of
from kvstore.codec.merged_page import decode_merged_page
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.proof.judge.finding import Violation
from kvstore.proof.simulation.node import SimulatedNode
from kvstore.proof.simulation.runtime.kernel import Kernel


class MergedScanChecker:
    """Compares the log indexes in the results of merged scans with those of all running nodes."""

    def __init__(self, kernel: Kernel, nodes: Callable[[], Iterable[SimulatedNode]]) -> None:
        self._kernel = kernel
        self._nodes = nodes
        self.checked = 0
        """The number of merged scans that were served."""

    def on_call(
        self, node: SimulatedNode, request: pb.BatchRequest
    ) -> Callable[[pb.BatchResponse], None]:
        """Notes what is committed as `request` reaches `node`. Returns a check of the response."""
        committed: dict[int, int] = {}
        for other in self._nodes():
            for group, replica in other.host.replicas.items():
                if group != META_GROUP and _history_of(other) == _history_of(node):
                    number = partition_of(group)
                    committed[number] = max(committed.get(number, 0), replica.core.commit)

        def check(response: pb.BatchResponse) -> None:
            for at, kind in enumerate(request.kinds):
                is_ok = response.statuses[at] == pb.SECTION_STATUS_OK
                if is_ok and kind == pb.SECTION_KIND_SCAN_MERGED:
                    self._check(node.name, response.results[at], committed)

        return check

    def _check(self, name: str, result: bytes, committed: dict[int, int]) -> None:
        self.checked += 1
        for partition, index in enumerate(decode_merged_page(result).indexes):
            if index < committed.get(partition, 0):
                detail = (
                    f"{name} merged partition {partition} at {index}, not {committed[partition]}"
                )
                self._kernel.fail(Violation("reads see all commits", detail))


def _history_of(node: SimulatedNode) -> tuple[str, int] | None:
    """Returns what nodes share if their log indexes can be compared."""
    cluster_map = node.host.meta.map if node.is_up else None
    return None if cluster_map is None else (cluster_map.cluster_id, cluster_map.recovery_index)
