"""Holds a partition's idle client sessions in a sixth of the memory that objects would take.

A partition remembers thousands of clients that have left, and a node may have a thousand
partitions. This format exists only in memory; sessions.py describes the stored one.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from struct import Struct
from typing import Final

from kvstore.codec.command import CLIENT_ID_BYTES

_ROW: Final = Struct(f"<{CLIENT_ID_BYTES}sQQQB")
"""One stored result: client id, last index, lowest, sequence number, and 1 if it has extras or 2 if
it is also large."""
_ROW_BYTES: Final = _ROW.size


@dataclass(init=False, slots=True)  # as in cluster.raft.messages
class Session:
    """What a partition remembers of one client, apart from the results themselves."""

    lowest: int
    last_index: int
    kept: list[int]
    """The sequence numbers with a stored result, in the order in which they were applied."""
    large: tuple[int, ...]
    """The sequence numbers in `kept` whose results are large."""
    detailed: tuple[int, ...]
    """The sequence numbers in `kept` whose results have extras. They include `large`."""

    def __init__(
        self,
        lowest: int = 1,
        last_index: int = 0,
        kept: list[int] | None = None,
        large: tuple[int, ...] = (),
        detailed: tuple[int, ...] = (),
    ) -> None:
        self.lowest = lowest
        self.last_index = last_index
        self.kept = [] if kept is None else kept
        self.large = large
        self.detailed = detailed

    def copy(self) -> Session:
        """Returns a copy that later changes do not affect."""
        return Session(self.lowest, self.last_index, list(self.kept), self.large, self.detailed)


class PackedSessions:
    """Sessions as rows of one byte array, least recently written first.

    A session has a row for each of its results, and these rows are adjacent. There is no index:
    searching all rows takes about 15 µs.
    """

    def __init__(self, sessions: Sequence[tuple[bytes, Session]] = ()) -> None:
        """Packs clients with their `sessions`, which must be in the order of `last_index`."""
        self._rows = bytearray(_pack(sessions))
        self._count = len(sessions)
        self._last: tuple[bytes, int, int, Session | None] | None = None
        """The last search: client, offsets and session. A write looks its client up twice."""

    def __len__(self) -> int:
        return self._count

    @property
    def oldest(self) -> bytes:
        """The client whose session was written least recently. There must be a session."""
        return bytes(self._rows[:CLIENT_ID_BYTES])

    @property
    def results_max(self) -> int:
        """The largest number of results in any session."""
        return max(Counter([row[0] for row in _ROW.iter_unpack(self._rows)]).values(), default=0)

    def lowest_sequences(self) -> dict[bytes, int]:
        """Returns `Session.lowest` by client."""
        return {row[0]: row[2] for row in _ROW.iter_unpack(self._rows)}

    def add(self, client: bytes, session: Session) -> None:
        """Adds a session that has at least one result, in the order of `last_index`."""
        at = len(self._rows)
        if at and self._last_index(at - _ROW_BYTES) > session.last_index:
            offsets = range(0, at, _ROW_BYTES)
            at = bisect_right(offsets, session.last_index, key=self._last_index) * _ROW_BYTES
        self._rows[at:at] = _pack([(client, session)])
        self._count += 1
        self._last = None

    def get(self, client: bytes) -> Session | None:
        """Returns the session of `client`, which must not be changed; None if there is none."""
        return self._look_up(client)[3]

    def pop(self, client: bytes) -> Session | None:
        """Removes and returns the session of `client`; None if there is none."""
        _, start, end, session = self._look_up(client)
        if session is not None:
            del self._rows[start:end]
            self._count -= 1
            self._last = None
        return session

    def with_extras(self, through: int, *, any_size: bool) -> list[bytes]:
        """Returns the clients that have no write after the index `through`, and a result with
        extras that is large, or of `any_size`."""
        least = 1 if any_size else 2
        if max(self._rows[_ROW_BYTES - 1 :: _ROW_BYTES], default=0) < least:
            return []
        rows = _ROW.iter_unpack(self._rows)
        return list(dict.fromkeys([e[0] for e in rows if e[4] >= least and e[1] <= through]))

    def _look_up(self, client: bytes) -> tuple[bytes, int, int, Session | None]:
        if self._last is None or self._last[0] != client:
            start, end = self._find(client)
            self._last = client, start, end, self._unpack(start, end)
        return self._last

    def _find(self, client: bytes) -> tuple[int, int]:
        """Returns the offsets of the start and the end of a client's rows; equal if it has none."""
        rows = self._rows
        start = 0 if rows.startswith(client) else rows.rfind(client)
        while start > 0 and start % _ROW_BYTES:  # these bytes only look like the client's id
            start = rows.rfind(client, 0, start - start % _ROW_BYTES + CLIENT_ID_BYTES)
        if start < 0:
            return 0, 0
        end = start
        while rows.startswith(client, end):
            end += _ROW_BYTES
        while start and rows.startswith(client, start - _ROW_BYTES):
            start -= _ROW_BYTES
        return start, end

    def _unpack(self, start: int, end: int) -> Session | None:
        if start == end:
            return None
        rows = list(_ROW.iter_unpack(self._rows[start:end]))
        large = tuple([row[3] for row in rows if row[4] == 2])
        detailed = tuple([row[3] for row in rows if row[4]])
        return Session(rows[0][2], rows[0][1], [row[3] for row in rows], large, detailed)

    def _last_index(self, offset: int) -> int:
        last_index: int = _ROW.unpack_from(self._rows, offset)[1]
        return last_index


def _pack(sessions: Sequence[tuple[bytes, Session]]) -> bytes:
    return b"".join(
        [
            _ROW.pack(
                client,
                session.last_index,
                session.lowest,
                each,
                (each in session.detailed) + (each in session.large),
            )
            for client, session in sessions
            for each in session.kept
        ]
    )
