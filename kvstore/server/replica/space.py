"""Decides whether the disk has enough space for client writes. Does no I/O.

```
 free  ├──────────────┼───────────────────┼──────────────────────────▶
       0       reserve / 2             reserve
          NONE              SHORT                 ENOUGH
```

Votes, log bounds, entries in flight and engine flushes need space too, so a node refuses new writes
before the disk is full. At SHORT, a leader accepts only deletes and other writes that shrink the
data, and keys still expire. At NONE, a leader accepts no writes, and a follower accepts no entries;
its leader resends them later. Reads and elections continue. A node whose files were deleted is at
NONE too, because its open files may hold the last copy of the data.

The meta group is exempt while the node only lacks space: its entries and snapshots are small, and a
node that misses them goes on accepting revoked tokens.
"""

from enum import IntEnum, unique

from kvstore.cluster.errors import NO_INODES, SHORT_OF_SPACE, TAKES_NO_WRITES
from kvstore.server.replica.deletes import ReadRecords, frees_space


@unique
class Space(IntEnum):
    """Which writes the free disk space allows: all, only deletes, or none."""

    ENOUGH = 0
    SHORT = 1
    NONE = 2


class SpaceMonitor:
    """Decides which writes the node accepts, from its free disk space and from failed writes.

    Returns to ENOUGH only when 1.25 times the reserve is free. Otherwise the engine's temporary
    files would make the state flap.
    """

    def __init__(self, reserve_bytes: int, where: str) -> None:
        """`where` names the node and the disk in messages."""
        self._where = where
        self._reserve_bytes = reserve_bytes
        self._log_has_space = True
        self._refused_by: str | None = None
        self._shortage = ""
        self._is_stall = False
        self.free_bytes: int | None = None
        """The last measurement; None before the first."""
        self.lacks_inodes = False
        self.is_log_deleted = False
        """Whether the commit log could not create a segment, because its directory is gone."""
        self.missing_file = ""
        """A file of the node that another program has deleted; empty if there is none."""
        self.space = Space.ENOUGH
        """Which writes the free space currently allows."""

    def record_measurement(self, free_bytes: int, *, log_has_space: bool) -> None:
        """Records the free disk space. `log_has_space` means that the log's next segment fits."""
        self.free_bytes = free_bytes
        self._log_has_space = log_has_space
        self._update()

    def record_missing_file(self, path: str) -> None:
        """Records that the file at `path` is gone or, if `path` is empty, that none is."""
        self.missing_file = path
        self._update()

    def record_refusal(self, by: str | None, shortage: str = "", *, is_stall: bool = False) -> None:
        """Records whether a write that was refused for lack of space is awaiting a retry.

        `by` names the component that refused the write, or is None if no write is waiting. If
        the commit log lacks a resource other than disk space, `shortage` names that resource.
        `is_stall` says that the engine has refused the write because of a write stall.
        """
        self._shortage, self._is_stall = shortage, is_stall
        if by != self._refused_by:
            self._refused_by = by
            self._update()

    def accepts(self, command: bytes, read: ReadRecords) -> bool:
        """Whether there is space for `command`, a valid client write to the partition of `read`."""
        return self.space is Space.ENOUGH or (
            self.space is Space.SHORT and frees_space(command, read)
        )

    @property
    def accepts_meta_entries(self) -> bool:
        """Whether the node can store the meta group's entries, if necessary in its reserve.

        The last room in the commit log is kept for votes.
        """
        return self.space is not Space.NONE or (
            self._log_has_space and self._refused_by is None and not self.has_lost_files
        )

    @property
    def accepts_meta_snapshots(self) -> bool:
        """Whether the node can install a snapshot of the meta group, which needs a flush."""
        return self.accepts_meta_entries and self.has_space_to_flush

    @property
    def has_lost_files(self) -> bool:
        """Whether a measurement or the commit log has found that files were deleted."""
        return bool(self.missing_file) or self.is_log_deleted

    @property
    def spare_bytes(self) -> int:
        """The free disk space beyond the reserve; 0 before the first measurement."""
        return max(0, (self.free_bytes or 0) - self._reserve_bytes)

    @property
    def is_short(self) -> bool:
        """Whether the disk itself lacks space, as opposed to the engine only being stalled."""
        is_below = self.free_bytes is not None and self.free_bytes < self._reserve_bytes
        return is_below or not self._log_has_space

    @property
    def lacks_space(self) -> bool:
        """Whether writes are refused for another reason than a write stall or a deleted file."""
        is_only_stalled = self._refused_by is not None and self._is_stall and not self.is_short
        return self.space is not Space.ENOUGH and not is_only_stalled and not self.missing_file

    @property
    def is_full(self) -> bool:
        """Whether the free disk space has fallen below half of the configured reserve."""
        return self.free_bytes is not None and self.free_bytes < self._reserve_bytes // 2

    @property
    def has_space_to_flush(self) -> bool:
        """Whether there is enough free disk space for the engine to flush.

        Flushing is allowed until only a quarter of the reserved space is left, because a flush
        lets the commit log release segments.
        """
        if self.missing_file:
            return False
        return self.free_bytes is None or self.free_bytes >= self._reserve_bytes // 4

    @property
    def reason(self) -> str:
        """The error message: why space is short, where, and what to do."""
        if self.missing_file:
            return (
                f"{self._where} {TAKES_NO_WRITES}: {self.missing_file} was deleted or moved. Run"
                " `kvstore backup --per-partition` before you stop any node. Then restart this one"
                " with --rejoin or, if most nodes have lost files, restore into a new cluster"
            )
        if self.lacks_inodes:
            return f"{self._where} {TAKES_NO_WRITES}: {NO_INODES}; remove files there; reads go on"
        if self.space is Space.NONE and not self.lacks_space:
            return (
                f"{self._where} cannot keep up: writes are refused until the engine's flushes and"
                f" compactions have caught up; write more slowly, or use a faster disk"
            )
        if self._shortage and (self._refused_by is not None or not self._log_has_space):
            return (
                f"{self._where} {TAKES_NO_WRITES} for now: {self._shortage}; it retries"
                f" automatically, and reads continue"
            )
        if self._refused_by is not None:
            reason = f"{self._refused_by} has no room"
        elif not self._log_has_space:
            reason = "the commit log has no space for another segment"
        else:
            reason = f"{self.free_bytes} bytes are free, and the reserve is {self._reserve_bytes}"
        allowed = "reads and deletes" if self.space is Space.SHORT else "reads"
        return (
            f"{self._where} {SHORT_OF_SPACE} {reason}; free some space there, and writes are"
            f" accepted again; {allowed} go on"
        )

    def _update(self) -> None:
        free, reserve = self.free_bytes, self._reserve_bytes
        enough = reserve if self.space is Space.ENOUGH else reserve + reserve // 4
        if self._refused_by is not None or self.is_full or self.missing_file:
            self.space = Space.NONE
        elif not self._log_has_space or (free is not None and free < enough):
            self.space = Space.SHORT
        else:
            self.space = Space.ENOUGH
