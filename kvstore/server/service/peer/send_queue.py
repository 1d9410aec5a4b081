"""Orders the messages that wait for the link to one peer, so that bulk data delay only their group.

A connection carries two kinds of batches, on a stream each. A *short* batch has the control
messages, such as heartbeats, votes and acknowledgements, and the entries of groups that have little
to send. It overtakes the *bulk* batch that is being written, in which the other groups take turns.
So on a thin link, a large write or a snapshot causes no election.

The entries and snapshot chunks of one group keep their order, since the receiver would reject them
after a gap.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.cluster.raft.messages import AppendRequest
from kvstore.codec.peer.host_messages import SnapshotAck, SnapshotChunk
from kvstore.system.environment import GroupMessage

SHORT_BYTES_MAX: Final = 64 << 10
"""If no bulk data wait, messages of up to this total size form one short batch."""
OVERTAKING_BYTES_MAX: Final = 16 << 10
"""The limit on the entries in a short batch that overtakes bulk data."""
BULK_BYTES_MAX: Final = 256 << 10
"""The size limit of a bulk batch, unless the batch has a single message."""
_MESSAGE_OVERHEAD_BYTES: Final = 256
_ENTRY_OVERHEAD_BYTES: Final = 128


class _GroupQueue:
    """The waiting messages of one group that keep their order, each with its size."""

    __slots__ = ("bytes", "messages")

    def __init__(self) -> None:
        self.messages: deque[tuple[GroupMessage, int]] = deque()
        self.bytes = 0


class SendQueue:
    """The unsent messages to one peer. Sizes are estimates of memory, which exceeds wire size."""

    def __init__(self) -> None:
        self.bytes = 0
        self._short: list[GroupMessage] = []
        self._short_bytes = 0
        self._is_short_due = False
        """Whether a short batch is due even without messages, as a keep-alive."""
        self._groups: dict[GroupId, _GroupQueue] = {}
        """In the order in which the groups get their turn."""
        self._in_bulk: set[GroupId] = set()
        """The groups in the bulk batch that is being written."""

    @property
    def is_empty(self) -> bool:
        """Whether no batch is due."""
        return not (self._is_short_due or self._short or self._groups)

    def holds(self, group: GroupId) -> bool:
        """Returns whether bulk data of `group` wait, or are being written."""
        return group in self._groups or group in self._in_bulk

    def lets_pass(self, messages: Sequence[GroupMessage]) -> bool:
        """Returns whether `messages` would be the whole next short batch, and need no queue."""
        return not (self.bytes or self._in_bulk) and _size(messages) <= SHORT_BYTES_MAX

    def add(self, messages: Sequence[GroupMessage]) -> None:
        """Queues `messages`. An empty sequence asks for an empty batch."""
        size = _size(messages)
        self.bytes += size
        if self.bytes <= SHORT_BYTES_MAX and not self._groups and not self._in_bulk:
            self._is_short_due = True
            self._short.extend(messages)
            self._short_bytes += size
            return
        self._is_short_due = self._is_short_due or not messages
        for message in messages:
            size = _size((message,))
            if not _keeps_order(message):
                self._short.append(message)
                self._short_bytes += size
                continue
            queue = self._groups.get(message[0])
            if queue is None:
                queue = self._groups[message[0]] = _GroupQueue()
            queue.messages.append((message, size))
            queue.bytes += size

    def take_short(self) -> list[GroupMessage] | None:
        """Removes and returns the next short batch; None if none is due."""
        batch, self._short = self._short, []
        self.bytes -= self._short_bytes
        self._short_bytes = 0
        if self._groups:
            room = OVERTAKING_BYTES_MAX
            for group, queue in list(self._groups.items()):
                # Only whole queues overtake. Otherwise many small writes would starve a large one.
                if queue.bytes <= room and group not in self._in_bulk:
                    room -= queue.bytes
                    self.bytes -= queue.bytes
                    batch.extend([message for message, _ in self._groups.pop(group).messages])
        is_due, self._is_short_due = self._is_short_due, False
        return batch if batch or is_due else None

    def take_bulk(self) -> list[GroupMessage]:
        """Removes and returns the next bulk batch, which is empty if no bulk data wait.

        Call `take_short` first, because a short batch may have earlier entries of the same groups.
        """
        batch: list[GroupMessage] = []
        room = BULK_BYTES_MAX
        while self._groups:
            group, queue = next(iter(self._groups.items()))
            if batch and queue.messages[0][1] > room:
                break
            while queue.messages and (not batch or queue.messages[0][1] <= room):
                message, size = queue.messages.popleft()
                batch.append(message)
                room -= size
                self.bytes -= size
                queue.bytes -= size
            self._in_bulk.add(group)
            del self._groups[group]
            if queue.messages:
                self._groups[group] = queue
        return batch

    def on_bulk_written(self) -> None:
        """Records that the socket has taken the last bulk batch, which nothing can overtake now."""
        if self._in_bulk:
            self._in_bulk.clear()

    def clear(self) -> None:
        """Drops the waiting messages. Raft resumes from the peer's next acknowledgement."""
        self._short.clear()
        self._groups.clear()
        self.bytes = self._short_bytes = 0


def _keeps_order(message: GroupMessage) -> bool:
    body = message[1]
    if isinstance(body, SnapshotAck):
        return bool(body.inventory)
    return isinstance(body, (AppendRequest, SnapshotChunk))


def _size(messages: Sequence[GroupMessage]) -> int:
    size = _MESSAGE_OVERHEAD_BYTES * len(messages)
    for _, body in messages:
        if isinstance(body, AppendRequest):
            for entry in body.entries:
                size += _ENTRY_OVERHEAD_BYTES + len(entry.data)
        elif isinstance(body, SnapshotChunk):
            size += len(body.data)
        elif isinstance(body, SnapshotAck):
            size += len(body.inventory)
    return size
