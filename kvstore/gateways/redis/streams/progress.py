"""How far a consumer group has read: the `entries-read` and the `lag` of XINFO.

`entries-read` counts entries that were ever added, so a deletion in the middle of the stream can
make it unknown, in the same cases as in Redis 7.0. The lag is counted in the stream's tree.
"""

from collections.abc import Iterable
from typing import NamedTuple

from kvstore.gateways.redis.core.numbers import INT_MAX
from kvstore.gateways.redis.streams.groups import UNKNOWN, ConsumerGroup
from kvstore.gateways.redis.structures.stream import RedisStream, StreamMetadata


class StreamHistory(NamedTuple):
    """What a stream knows about the entries that were added to it and removed from it."""

    metadata: StreamMetadata
    length: int
    first_id: int
    """The id of the oldest entry, or 0 if the stream is empty."""

    def entries_read_after(self, read: int, ids: Iterable[int]) -> int:
        """Returns the `entries_read` of a group that was at `read`, and has then read `ids`."""
        for entry_id in ids:
            if read != UNKNOWN and not self._has_gap_from(entry_id):
                read = min(read + 1, INT_MAX)
            elif self.metadata.entries_added:
                read = self._added_until(entry_id)
        return read

    def _has_gap_from(self, entry_id: int) -> bool:
        """Returns whether XDEL has removed an entry at or after `entry_id`, and after the first."""
        return self.length > 0 and self.metadata.max_deleted_id >= max(entry_id, self.first_id)

    def _added_until(self, entry_id: int) -> int:
        """Returns how many entries were added up to `entry_id`, or UNKNOWN."""
        last_id, max_deleted_id, added = self.metadata
        if not added or entry_id == last_id or (not self.length and entry_id < last_id):
            return added
        if entry_id > min(last_id, self.first_id) or max_deleted_id >= self.first_id:
            return UNKNOWN
        return added - self.length + (entry_id == self.first_id)


async def count_lag(group: ConsumerGroup) -> int:
    """Returns how many entries `group` has yet to read."""
    return len(group.stream) - await group.stream.count_below(group.last_id + 1)


async def read_history(stream: RedisStream) -> StreamHistory:
    """Returns the history of `stream`."""
    oldest = await stream.slice(0, 1)
    return StreamHistory(stream.metadata, len(stream), oldest[0].id if oldest else 0)
