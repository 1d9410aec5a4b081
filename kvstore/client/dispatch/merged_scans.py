"""Decides which listings a client first offers to a single node, as a merged scan.

A node that holds all partitions can list a small range with far less work than the leaders need
together. If the node is in doubt, the client asks the leaders, and has lost a round trip. So each
refusal incurs a debt, which each listing pays off by one, and the client offers nothing while its
debt is high. Refusals then add at most one round trip to 32 listings.

The scan goes to the leader of each partition in turn. So the nodes share the work as they share the
leaders, and a node that is distant, slow or down gets no scan once it leads nothing.
"""

from __future__ import annotations

from random import Random
from typing import ClassVar, Final

from kvstore.client.dispatch.read_sections import ScanSection
from kvstore.client.dispatch.sections import Section, complete_futures
from kvstore.cluster.ids import PartitionId
from kvstore.codec.merged_page import Fallback, decode_merged_page
from kvstore.generated.kvstore.v1 import kv_pb2

_REFUSAL_DEBT: Final = 32
_DEBT_ALLOWED: Final = 2 * _REFUSAL_DEBT
_DEBT_MAX: Final = 4096
"""Also the debt for a refusal that only an operator can end."""
_LASTING: Final = bytes((Fallback.LEASES,))


class MergedScanSection(ScanSection):
    """A merged scan. Its caller gets a `MergedPage`, or else the bytes of the node's refusal."""

    wire_kind: ClassVar[int] = kv_pb2.SECTION_KIND_SCAN_MERGED

    def complete(self, result: bytes) -> Section | None:
        """Completes the caller's future with the page in `result`."""
        complete_futures(self.futures, [decode_merged_page(result)], self.receipt)
        return None


class MergeOffers:
    """One client's debt for refused merged scans, and its turn among the partitions."""

    def __init__(self, random: Random) -> None:
        self._random = random
        self._debt = 0
        self._turn: int | None = None

    def next_partition(self, partitions: int) -> PartitionId | None:
        """Returns the partition whose leader gets the next listing, or None to ask all leaders."""
        self._debt = max(0, self._debt - 1)
        if self._debt > _DEBT_ALLOWED:
            return None
        self._turn = self._random.randrange(partitions) if self._turn is None else self._turn + 1
        return PartitionId(self._turn % partitions)

    def record_refusal(self, refusal: bytes) -> None:
        """Adds the debt for a merged scan that a node has refused with the result `refusal`."""
        debt = _DEBT_MAX if refusal == _LASTING else _REFUSAL_DEBT
        self._debt = min(_DEBT_MAX, self._debt + debt)
