"""The settings of the commit log."""

from dataclasses import dataclass
from typing import Final

from kvstore.errors import ConfigurationError
from kvstore.server.commitlog.log_format import PAYLOAD_BYTES_CEILING

BATCH_BYTES_CEILING: Final = 16 << 30
"""Keeps offsets and the number of records in a batch far from overflowing their fields."""
_SEGMENT_BYTES_MIN: Final = 256


@dataclass(frozen=True, slots=True)
class CommitLogOptions:
    """Commit log settings, with sizes in bytes. They may change between restarts."""

    segment_bytes: int = 64 << 20
    """The preallocated size of a new segment. A larger batch gets a larger segment."""

    payload_bytes_max: int = 32 << 20
    """The limit on a record's payload. Each segment header stores it, so it can be lowered
    later."""

    batch_bytes_max: int = 256 << 20
    """The limit on the size of one append, including frame headers."""

    disk_bytes_max: int | None = None
    """The limit on the total size of the log's files, or None for no limit. Appends beyond it are
    refused until segments are released. One segment's worth is held in reserve (SegmentStore)."""

    sticky_kinds: frozenset[int] = frozenset()
    """The record kinds for which only the latest record per group matters. Each new segment repeats
    that record, until an empty record of the same group and kind clears it."""

    open_files_max: int = 128
    """The maximum number of segments kept open for `read`. Only these survive a deletion."""

    salt: int = 0
    """A 64-bit number that clients cannot guess. It seeds the frame header checksums of new
    segments, so that a stored value that imitates a frame is never mistaken for one."""

    def __post_init__(self) -> None:
        rules = (
            ("segment_bytes", self.segment_bytes >= _SEGMENT_BYTES_MIN),
            ("payload_bytes_max", 0 < self.payload_bytes_max <= PAYLOAD_BYTES_CEILING),
            ("batch_bytes_max", self._batch_limit_holds()),
            ("disk_bytes_max", self._disk_limit_holds()),
            ("sticky_kinds", all(0 <= kind <= 255 for kind in self.sticky_kinds)),
            ("open_files_max", self.open_files_max >= 1),
            ("salt", 0 <= self.salt < 1 << 64),
        )
        for name, holds in rules:
            if not holds:
                raise ConfigurationError(
                    f"commit log option {name} cannot be {getattr(self, name)!r}"
                )

    def _batch_limit_holds(self) -> bool:
        """Returns whether the largest record fits in a batch. Framing adds less than 64 bytes."""
        return self.payload_bytes_max + 64 <= self.batch_bytes_max <= BATCH_BYTES_CEILING

    def _disk_limit_holds(self) -> bool:
        """Returns whether `disk_bytes_max` leaves room for the largest batch.

        The batch must fit in addition to the previous segment and the space held in reserve.
        """
        least = 3 * self.segment_bytes + self.batch_bytes_max
        return self.disk_bytes_max is None or self.disk_bytes_max >= least
