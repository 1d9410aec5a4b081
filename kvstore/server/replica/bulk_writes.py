"""Keeps a leader's bulk writes from delaying the small writes of other clients.

A write commits only after all earlier entries of its log. If a leader proposed bulk writes faster
than a thin link carries them, a small write would wait for the whole backlog, and time out. So bulk
writes wait outside the log, where the small writes of other clients overtake them.

The limit on uncommitted bulk writes is what the node has recently committed in about half a second.
This window is shared by all groups, as the node's link is.
"""

from collections import deque
from collections.abc import Callable
from typing import Final

from kvstore.cluster.ids import GroupId, Index
from kvstore.codec.command import CLIENT_KINDS, STEP_KINDS, client_of, kinds_of
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import WriteRequest

SMALL_BYTES_MAX: Final = 16 << 10
"""A command of up to this size never waits for the window."""
WINDOW_BYTES_MIN: Final = 256 << 10
_MEASURED_TICKS: Final = 20
"""The window is half of the bytes that were committed in this many ticks."""
STUCK_TICKS: Final = 60
"""A group that commits nothing for this long no longer counts, so that other groups go on."""
_OVERTAKING_KINDS: Final = CLIENT_KINDS + STEP_KINDS


class BulkWindow:
    """Counts the uncommitted bytes of bulk writes, and measures how fast they commit."""

    def __init__(self, may_commit: Callable[[Replica], bool]) -> None:
        """`may_commit` returns whether a majority of a replica's group can store entries."""
        self._may_commit = may_commit
        self._uncommitted: dict[GroupId, tuple[Replica, deque[tuple[Index, int]]]] = {}
        """By group: the replica, and the index and size of each bulk write that it has proposed."""
        self._uncommitted_bytes = 0
        self._ticks = 0
        self._last_commits: dict[GroupId, tuple[Index, int]] = {}
        """By group: its commit index, and the tick at which that index was first seen."""
        self._committed_bytes: deque[int] = deque([0], _MEASURED_TICKS)
        """By tick, the current tick last."""

    def is_full(self) -> bool:
        """Returns whether bulk writes must wait."""
        if self._uncommitted_bytes < WINDOW_BYTES_MIN:
            return False
        self._release()
        return self._uncommitted_bytes >= max(WINDOW_BYTES_MIN, sum(self._committed_bytes) // 2)

    def add(self, replica: Replica, index: Index, size: int) -> None:
        """Counts a bulk write of `size` bytes that `replica` proposes at `index`."""
        self._uncommitted.setdefault(replica.group, (replica, deque()))[1].append((index, size))
        self._uncommitted_bytes += size

    def tick(self) -> None:
        """Advances time, and stops counting groups that cannot commit, so that others go on."""
        self._release()
        self._committed_bytes.append(0)
        self._ticks += 1
        before, self._last_commits = self._last_commits, {}
        for group, (replica, _) in list(self._uncommitted.items()):
            last = before.get(group)
            if last is None or last[0] != replica.core.commit:
                last = replica.core.commit, self._ticks
            is_stuck = self._ticks - last[1] >= STUCK_TICKS
            if is_stuck or not replica.is_leader or not self._may_commit(replica):
                self.drop(group)
            else:
                self._last_commits[group] = last

    def drop(self, group: GroupId) -> None:
        """Stops counting the writes of `group`."""
        if group in self._uncommitted:
            self._uncommitted_bytes -= sum([size for _, size in self._uncommitted.pop(group)[1]])

    def _release(self) -> None:
        for replica, writes in list(self._uncommitted.values()):
            while writes and writes[0][0] <= replica.core.commit:
                size = writes.popleft()[1]
                self._uncommitted_bytes -= size
                self._committed_bytes[-1] += size
            if not writes:
                del self._uncommitted[replica.group]


def let_small_writes_overtake(waiting: deque[WriteRequest], small_bytes_max: int) -> bool:
    """Moves writes of up to `small_bytes_max` ahead of the bulk write that heads `waiting`. Returns
    whether any have moved.

    The writes of one client keep their order, which the pieces of a transaction need, and a node's
    own commands stay in place. Each call examines only the writes that arrived since the last one.
    """
    first = waiting[0]
    if len(waiting) < 2 or len(first.command) <= small_bytes_max:
        return False
    examined, clients_behind = first.queued_behind or (1, {client_of(first.command)})
    arrivals = [waiting.pop() for _ in range(len(waiting) - examined)]
    ahead: list[WriteRequest] = []
    for write in reversed(arrivals):
        if write.is_settled:
            continue
        client = client_of(write.command)
        if (
            len(write.command) <= small_bytes_max
            and client not in clients_behind
            and not kinds_of(write.command).translate(None, _OVERTAKING_KINDS)
        ):
            ahead.append(write)
        else:
            write.queued_behind = None  # the positions that it recorded have changed
            waiting.append(write)
            clients_behind.add(client)
    first.queued_behind = len(waiting), clients_behind
    waiting.extendleft(reversed(ahead))
    return bool(ahead)
