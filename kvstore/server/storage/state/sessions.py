"""Client sessions: the stored results that make a retried write apply exactly once.

```
key      keyspace prefix | 16 bytes client id | u64 sequence, big-endian
value    u64 index | u64 lowest | result                                        little-endian
```

A session consists of all stored results of one client (Raft dissertation, 6.3). Each result is kept
until the client says that it will not retry that command. When there are too many sessions, the
least recently written one is evicted. Eviction depends only on the log and the stored state, so a
restarted replica evicts the same sessions.

No evicted session has written after the log index `forgotten_through`. That tells the first command
of a new session from the retry of an evicted one (docs/internals/protocols.md, invariant E2).

A leader can log an entry that replaces those results of idle sessions that may contain values with
the error result FORGOTTEN (replica/old_results.py). The session itself remains, so a retried
command is still not applied twice.
"""

from collections.abc import Sequence
from itertools import islice
from struct import Struct
from typing import Final

from kvstore.cluster.ids import GroupId, Index
from kvstore.codec.command import CLIENT_ID_BYTES, RequestId
from kvstore.codec.results import CommandOutcome, encode_refusal, is_large, may_hold_values
from kvstore.errors import CorruptionError
from kvstore.server.storage.engine.engine import Engine, WriteBatch
from kvstore.server.storage.engine.keys import Keyspace, keyspace_end, keyspace_prefix
from kvstore.server.storage.state.packed_sessions import PackedSessions, Session

SESSIONS_MAX: Final = 2048
"""The limit on sessions per partition. It must be the same on all nodes and never change: a replica
with another limit would reach a different state.
"""
WINDOW: Final = 256
"""The limit on results kept per session."""

_SEQUENCE: Final = Struct(">Q")
_VALUE: Final = Struct("<QQ")
_KEY_BYTES: Final = CLIENT_ID_BYTES + _SEQUENCE.size
_PAGE_KEYS: Final = 4096
_PAGE_BYTES: Final = 4 << 20


class SessionTable:
    """The client sessions of one partition, as of the last applied entry.

    New results are provisional until the next engine write: call `commit` if it succeeds, and
    `rollback` if it fails. Results are read from the engine, and only when a client retries.
    """

    def __init__(
        self,
        engine: Engine,
        group: GroupId,
        generation: int,
        forgotten_through: Index,
        sessions_max: int = SESSIONS_MAX,
        unpacked_max: int = SESSIONS_MAX,
    ) -> None:
        """Loads the sessions; raises CorruptionError if a record is invalid."""
        self._engine = engine
        self._sessions_max = sessions_max
        self._prefix = keyspace_prefix(group, generation, Keyspace.SESSIONS)
        self._recent: dict[bytes, Session] = {}
        """The sessions that wrote last, by client id, least recently written first."""
        self._recent_min = sessions_max // 64
        self._recent_max = min(sessions_max, unpacked_max)
        self._recent_limit = self._recent_min
        """Between batches, all but this many sessions are packed to save memory. Unpacking costs
        CPU time, so the limit rises when clients return, and falls when new ones come."""
        self._packed = PackedSessions()
        """The other sessions. All of them were written before those in `_recent`."""
        self._pending_puts: dict[tuple[bytes, int], bytes] = {}
        """This batch's records that are not in the engine yet, by client and sequence number."""
        self._pending_deletes: list[tuple[bytes, int]] = []
        """The stored records that this batch deletes."""
        self._undo: dict[bytes, Session | None] = {}
        self._undo_forgotten = self.forgotten_through = forgotten_through
        self._load(keyspace_end(group, generation, Keyspace.SESSIONS))

    def __len__(self) -> int:
        return len(self._recent) + len(self._packed)

    @property
    def results_max(self) -> int:
        """The largest number of results in any session. Scans all sessions, so only for checks."""
        return max([self._packed.results_max, *[len(each.kept) for each in self._recent.values()]])

    def lowest_sequences(self) -> dict[bytes, int]:
        """Returns the lowest sequence that each client may still use. Only for checks."""
        recent = {client: each.lowest for client, each in self._recent.items()}
        return self._packed.lowest_sequences() | recent

    # --- a batch

    def commit(self) -> None:
        """Keeps the provisional results after the engine write has succeeded."""
        self._undo = {}
        self._undo_forgotten = self.forgotten_through
        self._pending_puts = {}
        self._pending_deletes = []
        self._pack(self._recent_limit)

    def rollback(self) -> None:
        """Undoes all changes since the last `commit`."""
        if not self._undo:
            return
        self._pack(0)
        for client, session in self._undo.items():
            self._packed.pop(client)
            if session is not None:
                self._packed.add(client, session)
        self.forgotten_through = self._undo_forgotten
        self.commit()

    def lookup(self, request_id: RequestId, applied: Index) -> bytes | None:
        """Checks whether the command with `request_id` is a retry of an earlier command.

        Returns the stored result of the earlier command, an encoded refusal, or None if the
        command is new and must be applied. `applied` is the log index before the command.

        The lookup must not change any state. Nothing is written to disk for a command that is
        not applied, so a replica that restarts would lose such a change.

        Enforces invariants E1 and E2 of docs/internals/protocols.md.
        """
        session = self._recent.get(request_id.client) or self._packed.get(request_id.client)
        if session is None:
            if request_id.opened_after < self.forgotten_through:
                return encode_refusal(CommandOutcome.SESSION_UNKNOWN, applied)
            session = _EMPTY_SESSION
        if request_id.sequence in session.kept:
            return self._stored_result(request_id.client, request_id.sequence)
        if request_id.sequence < session.lowest:
            return encode_refusal(CommandOutcome.FORGOTTEN, applied)
        if request_id.sequence >= max(session.lowest, request_id.lowest) + WINDOW:
            return encode_refusal(CommandOutcome.WINDOW_FULL, applied)
        return None

    def store(self, request_id: RequestId, index: Index, result: bytes) -> None:
        """Stores the `result` of the new command at `index`, so that a retry gets the same result.

        Call this only if `lookup` returned None for `request_id`.
        """
        client = request_id.client
        is_recent = client in self._recent
        session = self._take(client)
        if session is None:
            session = Session()
            self._recent_limit = max(self._recent_limit - 1, self._recent_min)
            if len(self) >= self._sessions_max:
                self._evict_oldest()
        elif not is_recent:
            self._recent_limit = min(self._recent_limit + 1, self._recent_max)
        session.lowest = max(session.lowest, request_id.lowest)
        session.last_index = index
        if session.kept:
            session.kept = self._drop(client, session.kept, session.lowest)
        session.kept.append(request_id.sequence)
        if session.detailed:
            session.detailed = tuple([each for each in session.detailed if each >= session.lowest])
            if session.large:
                session.large = tuple([each for each in session.large if each >= session.lowest])
        if may_hold_values(result):
            _note_extras(session, request_id.sequence, result)
        self._recent[client] = session  # now the most recently written
        self._pending_puts[client, request_id.sequence] = (
            _VALUE.pack(index, session.lowest) + result
        )

    def has_results_to_drop(self, through: Index, *, any_size: bool = False) -> bool:
        """Whether `drop_results` would change anything."""
        return bool(self._packed.with_extras(through, any_size=any_size)) or any(
            (each.detailed if any_size else each.large) and each.last_index <= through
            for each in self._recent.values()
        )

    def drop_results(self, through: Index, *, any_size: bool) -> None:
        """Drops the results with extras of the sessions that have not written after entry
        `through`: the large ones, or those of `any_size`."""
        self._pack(0)
        for client in self._packed.with_extras(through, any_size=any_size):
            if (session := self._take(client)) is not None:
                head = _VALUE.pack(session.last_index, session.lowest)
                record = head + encode_refusal(CommandOutcome.FORGOTTEN, through)
                dropped = session.detailed if any_size else session.large
                for sequence in dropped:
                    # `_drop` may take the new record back.
                    self._pending_deletes.append((client, sequence))
                    self._pending_puts[client, sequence] = record
                session.detailed = tuple([each for each in session.detailed if each not in dropped])
                session.large = ()
                self._packed.add(client, session)

    def write(self, batch: WriteBatch) -> None:
        """Adds the net changes since the last `commit` to `batch`."""
        for client, sequence in self._pending_deletes:
            batch.delete(self._key(client, sequence))
        for (client, sequence), record in self._pending_puts.items():
            batch.put(self._key(client, sequence), record)

    def _drop(self, client: bytes, sequences: Sequence[int], below: int) -> list[int]:
        """Drops a client's stored results with sequence numbers less than `below`. Returns the rest
        of `sequences`."""
        left: list[int] = []
        for sequence in sequences:
            if sequence >= below:
                left.append(sequence)
            elif self._pending_puts.pop((client, sequence), None) is None:
                self._pending_deletes.append((client, sequence))
        return left

    def _evict_oldest(self) -> None:
        client = self._packed.oldest if len(self._packed) else next(iter(self._recent))
        if (session := self._take(client)) is not None:
            self._drop(client, session.kept, max(session.kept, default=0) + 1)
            self.forgotten_through = Index(max(self.forgotten_through, session.last_index))

    def _take(self, client: bytes) -> Session | None:
        """Removes and returns the session of `client`, and saves a copy for `rollback`."""
        session = self._recent.pop(client, None) or self._packed.pop(client)
        if client not in self._undo:
            self._undo[client] = None if session is None else session.copy()
        return session

    def _pack(self, recent_max: int) -> None:
        """Packs all but the `recent_max` most recently written sessions."""
        if len(self._recent) > recent_max:
            for client in list(islice(self._recent, len(self._recent) - recent_max)):
                self._packed.add(client, self._recent.pop(client))

    def _key(self, client: bytes, sequence: int) -> bytes:
        return self._prefix + client + _SEQUENCE.pack(sequence)

    def _stored_result(self, client: bytes, sequence: int) -> bytes:
        value = self._pending_puts.get((client, sequence))
        if value is None:
            (value,) = self._engine.get_many([self._key(client, sequence)])
        if value is None or len(value) < _VALUE.size:
            raise CorruptionError(f"the result of sequence {sequence} is missing from the engine")
        return value[_VALUE.size :]

    # --- loading

    def _load(self, end: bytes) -> None:
        prefix_length = len(self._prefix)
        sessions: dict[bytes, Session] = {}
        start, more = self._prefix, True
        while more:
            page = self._engine.scan(start, end, limit=_PAGE_KEYS, bytes_max=_PAGE_BYTES)
            for key, value in zip(page.keys, page.values, strict=True):
                if len(key) != prefix_length + _KEY_BYTES or len(value) < _VALUE.size:
                    raise CorruptionError(f"the session record under {key!r} is unreadable")
                index, lowest = _VALUE.unpack_from(value)
                client = key[prefix_length : prefix_length + CLIENT_ID_BYTES]
                (sequence,) = _SEQUENCE.unpack_from(key, prefix_length + CLIENT_ID_BYTES)
                if (session := sessions.get(client)) is None:
                    session = sessions[client] = Session(lowest or 1, index, [sequence])
                else:
                    session.lowest = max(session.lowest, lowest)
                    session.last_index = max(session.last_index, index)
                    session.kept.append(sequence)
                if may_hold_values(result := value[_VALUE.size :]):
                    _note_extras(session, sequence, result)
            more = page.more
            start = page.keys[-1] + b"\0" if page.keys else end
        self._packed = PackedSessions(sorted(sessions.items(), key=lambda each: each[1].last_index))


def _note_extras(session: Session, sequence: int, result: bytes) -> None:
    session.detailed += (sequence,)
    if is_large(result):
        session.large += (sequence,)


_EMPTY_SESSION: Final = Session()
"""An empty session for clients that have not written yet. Never modified."""
