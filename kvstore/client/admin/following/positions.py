"""A position in a cluster's history, and the checks that the cluster still has that history.

A copy of a cluster may hold the last copy of writes that the cluster has lost. So before a copy
follows the cluster any further, it checks that the cluster has not gone back. Does no I/O.

A position includes a few recent keys with their revisions. They reveal a rollback even after new
writes have reused the lost revisions.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.watermarks import Watermark
from kvstore.codec.record import Record
from kvstore.errors import InvalidArgument

WITNESSES_MAX: Final = 8
_WITNESS_KEY_BYTES_MAX: Final = 256
_WITNESS_VALUE_BYTES_MAX: Final = 64 << 10


class SourceWentBack(InvalidArgument):
    """The source of a copy was recovered, rolled back or replaced, and may have lost writes."""


@dataclass(frozen=True, slots=True)
class Witness:
    """A recently written key. If the cluster loses its latest writes, it loses this one too.

    Witnesses reveal a rollback even after new writes have reused the lost revisions.
    """

    key: bytes
    revision: int

    @staticmethod
    def is_suitable(key: bytes, record: Record) -> bool:
        """Returns whether `record` is cheap to read again, and cannot expire."""
        return (
            not record.expiry_ms
            and len(key) <= _WITNESS_KEY_BYTES_MAX
            and len(record.value) <= _WITNESS_VALUE_BYTES_MAX
        )

    def require_intact(self, record: Record | None, *, may_have_changed: bool) -> None:
        """Raises SourceWentBack if the key's current `record` does not follow from this write."""
        revision = 0 if record is None else record.mod_revision
        if 0 < revision < self.revision or (revision != self.revision and not may_have_changed):
            raise SourceWentBack(
                f"the source was rolled back: it has lost revision {self.revision} of key"
                f" {self.key!r}"
            )


@dataclass(frozen=True, slots=True)
class Position:
    """How far a copy has followed a cluster."""

    cluster_id: str
    recovery_index: int
    """Identifies the cluster's latest recovery; 0 if there was none."""
    revisions: dict[int, int]
    """The revision of each partition that may have keys of the copy."""
    witnesses: tuple[Witness, ...] = ()
    watermarks: dict[int, Watermark] = field(default_factory=dict)
    """A batch that each node's commit log has synced, by replica id (source_logs.py)."""

    def require_same_cluster(self, cluster: ClusterMap) -> None:
        """Raises SourceWentBack if `cluster` is another one, or was recovered since."""
        if cluster.cluster_id != self.cluster_id:
            raise SourceWentBack(
                f"the source was replaced: it is cluster {cluster.cluster_id}, not"
                f" {self.cluster_id}"
            )
        if cluster.recovery_index > self.recovery_index:
            raise SourceWentBack("the source was recovered")
        if cluster.recovery_index < self.recovery_index:
            raise SourceWentBack("the source is back at a state from before its recovery")

    def require_reached(self, revisions: Mapping[int, int]) -> None:
        """Raises SourceWentBack if the cluster's current `revisions` are before this position."""
        for partition, revision in self.revisions.items():
            if revisions[partition] < revision:
                raise SourceWentBack(
                    f"the source was rolled back: partition {partition} is at revision"
                    f" {revisions[partition]}, but had reached {revision}"
                )
