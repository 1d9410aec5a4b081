"""Maps one group's log indexes to positions in the commit log."""

from array import array
from bisect import bisect_left, bisect_right

from kvstore.cluster.ids import Index
from kvstore.server.commitlog.commit_log import LogPosition


class RunIndex:
    """Maps Raft log indexes to positions in the commit log.

    One record of the commit log holds several consecutive Raft entries, called a *run*. The index
    uses 20 bytes of memory per run.
    """

    def __init__(self) -> None:
        self._firsts = array("Q")
        self._segments = array("I")
        self._offsets = array("I")
        self._lengths = array("I")
        self.last_run_start = 0
        """The first index of the last run; 0 when there is none."""

    @property
    def first_segment(self) -> int | None:
        """The commit log segment with the group's oldest entries; None if the index is empty."""
        return self._segments[0] if self._segments else None

    def add(self, first: Index, position: LogPosition) -> None:
        """Records that the log record whose entries begin at index `first` is stored at `position`.

        It replaces all records that begin at or after `first`.
        """
        if first <= self.last_run_start:
            self.truncate_from(first)
        self.last_run_start = first
        self._firsts.append(first)
        self._segments.append(position.segment)
        self._offsets.append(position.offset)
        self._lengths.append(position.length)

    def truncate_from(self, first: int) -> None:
        """Forgets the log records whose entries begin at or after index `first`."""
        while self._firsts and self._firsts[-1] >= first:
            for column in (self._firsts, self._segments, self._offsets, self._lengths):
                column.pop()
        self._update_last_run_start()

    def drop_through(self, through: int) -> None:
        """Forgets the log records that end at or before index `through`, but keeps the last one."""
        count = max(0, bisect_right(self._firsts, through + 1) - 1)
        for column in (self._firsts, self._segments, self._offsets, self._lengths):
            del column[:count]
        self._update_last_run_start()

    def clear(self) -> None:
        """Forgets all log records."""
        for column in (self._firsts, self._segments, self._offsets, self._lengths):
            del column[:]
        self._update_last_run_start()

    def _update_last_run_start(self) -> None:
        self.last_run_start = self._firsts[-1] if self._firsts else 0

    def first_index_from(self, segment: int) -> int | None:
        """Returns the index of the first entry stored in `segment` or a later one, if any."""
        run = bisect_left(self._segments, segment)  # what follows in the log was written later
        return self._firsts[run] if run < len(self._firsts) else None

    def find(self, index: int) -> tuple[LogPosition, int | None] | None:
        """Returns the disk position of the record with entry `index`, and the first index of the
        next record, if any. Returns None if no record has the entry."""
        run = bisect_right(self._firsts, index) - 1
        if run < 0:
            return None
        position = LogPosition(self._segments[run], self._offsets[run], self._lengths[run])
        return position, self._firsts[run + 1] if run + 1 < len(self._firsts) else None
