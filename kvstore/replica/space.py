"""Whether there is room on the disk for what clients write: only decisions.

```
 free  ├──────────────┼───────────────────┼──────────────────────────▶
       0       reserve / 2             reserve
          NONE              SHORT                 ENOUGH
```

Votes, bounds and entries under way need room, too, and so does the engine when it writes its memory
to disk. So a node refuses new writes while there still is some room. When space is SHORT, a leader
takes only deletes, which make room, and keys still expire. When there is NONE, a leader takes no
writes at all. A follower takes no entries either, and its leader sends them again later. Reads and
elections go on.
"""

from __future__ import annotations

from enum import IntEnum, unique

from kvstore.codec.deletes import only_deletes


@unique
class Space(IntEnum):
    """See the module."""

    ENOUGH = 0
    SHORT = 1
    NONE = 2


class SpaceWatch:
    """See the module. Leaves SHORT only when a quarter more than the reserve is free. Otherwise it
    would go to and fro with the engine's short-lived files."""

    def __init__(self, reserve_bytes: int, where: str) -> None:
        """`where`: of which node and disk this is, for people."""
        self._where = where
        self._reserve_bytes = reserve_bytes
        self._log_has_room = True
        self._refused_by: str | None = None
        self._shortage = ""
        self.free_bytes: int | None = None
        """As measured last; None: not yet."""
        self.space = Space.ENOUGH
        """As of the last call."""

    def measured(self, free_bytes: int, *, log_has_room: bool) -> None:
        """`log_has_room`: the log is sure of room for its next segment."""
        self.free_bytes = free_bytes
        self._log_has_room = log_has_room
        self._judge()

    def refused(self, by: str | None, shortage: str = "") -> None:
        """`by` had no room for a write and waits to repeat it; None: nobody does. `shortage` names
        what the log lacks, if that is not room."""
        self._shortage = shortage
        if by != self._refused_by:
            self._refused_by = by
            self._judge()

    def accepts(self, command: bytes) -> bool:
        """Whether there is room for `command`, a valid write of a client."""
        return self.space is Space.ENOUGH or (self.space is Space.SHORT and only_deletes(command))

    @property
    def is_full(self) -> bool:
        """Whether hardly anything is free on the disk, whoever has filled it."""
        return self.free_bytes is not None and self.free_bytes < self._reserve_bytes // 2

    @property
    def has_room_to_flush(self) -> bool:
        """Whether the engine may write its memory to disk. That lets the log release segments, so
        it goes on for a while after the disk counts as full."""
        return self.free_bytes is None or self.free_bytes >= self._reserve_bytes // 4

    @property
    def reason(self) -> str:
        """A sentence for people: why there is too little space, where, and what to do."""
        if self._shortage and (self._refused_by is not None or not self._log_has_room):
            return (
                f"{self._where} takes no writes for now: {self._shortage}; it tries again by"
                " itself, and reads go on"
            )
        if self._refused_by is not None:
            reason = f"{self._refused_by} has no room"
        elif not self._log_has_room:
            reason = "the commit log has no room for another segment"
        else:
            reason = f"{self.free_bytes} bytes are free, of {self._reserve_bytes} to be kept back"
        allowed = "reads and deletes" if self.space is Space.SHORT else "reads"
        return (
            f"{self._where} is short of space: {reason}; make room there, and writes are taken"
            f" again; {allowed} go on"
        )

    def _judge(self) -> None:
        free, reserve = self.free_bytes, self._reserve_bytes
        enough = reserve if self.space is Space.ENOUGH else reserve + reserve // 4
        if self._refused_by is not None or self.is_full:
            self.space = Space.NONE
        elif not self._log_has_room or (free is not None and free < enough):
            self.space = Space.SHORT
        else:
            self.space = Space.ENOUGH
