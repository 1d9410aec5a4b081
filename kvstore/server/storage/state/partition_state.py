"""The applied state of one partition, from which reads are served."""

from collections.abc import Sequence
from struct import Struct
from typing import Final

from kvstore.cluster.ids import GroupId, Index
from kvstore.codec.limits import KEYS_PER_READ_MAX
from kvstore.codec.routing import partition_for
from kvstore.codec.scan import Page, Scan, without_pattern
from kvstore.codec.steps import (
    Holder,
    TxnStatus,
    TxnStatusKind,
    encode_holder,
    encode_txn_status,
)
from kvstore.codec.watch.events import public_txn_name
from kvstore.errors import CorruptionError
from kvstore.server.storage.engine.engine import Engine, WriteBatch
from kvstore.server.storage.engine.keys import Keyspace, keyspace_end, keyspace_prefix
from kvstore.server.storage.state.expiry import ExpiryIndex, unexpired_records
from kvstore.server.storage.state.history import ChangeHistory
from kvstore.server.storage.state.intents import Intents, TxnStatuses
from kvstore.server.storage.state.partition_view import PartitionView, read_matching, read_page
from kvstore.server.storage.state.position import load_position
from kvstore.server.storage.state.read_only import ReadOnlyPrefixes
from kvstore.server.storage.state.sessions import SESSIONS_MAX, SessionTable

_TOKEN: Final = Struct("<Q")


class PartitionState:
    """Reads one partition's data, and tracks how far its log is applied.

    The engine stores `applied_index`, `revision`, `term` and `clock_ms` with the data. Only the
    applier advances them, after its write has succeeded. Raises CorruptionError if the state is
    unreadable.
    """

    def __init__(
        self,
        engine: Engine,
        group: GroupId,
        sessions_max: int = SESSIONS_MAX,
        unpacked_max: int = SESSIONS_MAX,
    ) -> None:
        self.engine = engine
        self._unpacked_max = unpacked_max
        """The most sessions to keep unpacked. That affects only memory and speed."""
        self.sessions_max = sessions_max
        """The session limit. It must be the same on all replicas, and never change."""
        self.group = group
        self.keys_per_read = KEYS_PER_READ_MAX
        """The most keys to pass to `get_many` at once (`Limits.keys_per_read`)."""
        self.reload()

    def reload(self) -> None:
        """Reloads the state from the engine, for example after a snapshot was installed."""
        group = self.group
        position = load_position(self.engine, group)
        self.generation = position.generation
        self.applied_index = position.applied_index
        """The last log entry whose effects are in the engine; 0: none."""
        self.revision = position.revision
        """The revision of the last write that changed something; 0: none."""
        self.term = position.term
        """The term of the entry at `applied_index`; 0 if an older release wrote the state."""
        self.clock_ms = position.clock_ms
        """The partition clock: the latest time in an applied entry (expiry.py)."""
        self._forgotten_through = position.forgotten_through
        self._sessions: SessionTable | None = None
        self.expiries = ExpiryIndex(self.engine, group, position.generation)
        self.history = ChangeHistory(self.engine, group, position.generation)
        """The recent changes, for watchers."""
        self.intents = Intents(self.engine, group, position.generation)
        """The multi-partition transactions that hold keys in this partition."""
        self.txn_statuses = TxnStatuses(self.engine, group, position.generation)
        """The outcomes of the multi-partition transactions that this partition has decided."""
        self.read_only = ReadOnlyPrefixes(self.engine, group, position.generation)
        self._fence_prefix = keyspace_prefix(group, position.generation, Keyspace.FENCES)
        self.state_key = keyspace_prefix(group, position.generation, Keyspace.STATE)
        self.configuration_key = keyspace_prefix(group, position.generation, Keyspace.CONFIGURATION)
        self.data_prefix = keyspace_prefix(group, position.generation, Keyspace.DATA)
        self._data_end = keyspace_end(group, position.generation, Keyspace.DATA)
        self.is_prefetched = False
        """Whether the records of the next entries were read ahead (apply/cold_reads.py)."""
        self.prefetched: dict[bytes, bytes | None] = {}
        """Some of these records, by user key."""

    def forget_prefetched(self) -> None:
        """Discards the records that were read ahead. Call this whenever entries are applied."""
        self.is_prefetched = False
        self.prefetched = {}

    @property
    def settled_index(self) -> Index:
        """The log index up to which this state is certain to contain every committed write.

        Normally that is the applied index. But a write that is only prepared here (an intent)
        may belong to a transaction that has already committed in another partition. So if there
        are such writes, the result is at most the index just before the oldest one.
        """
        first = self.intents.oldest_writer_index if len(self.intents) else 0
        return min(self.applied_index, Index(first - 1)) if first else self.applied_index

    @property
    def sessions(self) -> SessionTable:
        """The client sessions, loaded on first use."""
        if self._sessions is None:
            self._sessions = SessionTable(
                self.engine,
                self.group,
                self.generation,
                self._forgotten_through,
                self.sessions_max,
                self._unpacked_max,
            )
        return self._sessions

    @property
    def loaded_sessions(self) -> SessionTable | None:
        """The client sessions if they are already loaded; otherwise None."""
        return self._sessions

    @property
    def forgotten_through(self) -> Index:
        """The highest log index written by any client session that has since been evicted.

        See sessions.py.
        """
        sessions = self._sessions
        return self._forgotten_through if sessions is None else sessions.forgotten_through

    def write_tables(self, batch: WriteBatch) -> None:
        """Adds the pending changes of sessions, transactions and read-only prefixes to `batch`."""
        if self._sessions is not None:
            self._sessions.write(batch)
        self.intents.write(batch)
        self.txn_statuses.write(batch)
        self.read_only.write(batch)

    def commit_tables(self) -> None:
        """Makes the pending changes of sessions, transactions and read-only prefixes final.

        Call this after the engine has written those changes.
        """
        if self._sessions is not None:
            self._sessions.commit()
        self.intents.commit()
        self.txn_statuses.commit()
        self.read_only.commit()

    def roll_back(self) -> None:
        """Undoes the pending changes of sessions, transactions and read-only prefixes."""
        if self._sessions is not None:
            self._sessions.rollback()
        self.intents.rollback()
        self.txn_statuses.rollback()
        self.read_only.rollback()

    def fence_key(self, lock: bytes) -> bytes:
        """Returns the engine key of the highest fencing token seen for `lock`."""
        return self._fence_prefix + lock

    def fence_tokens(self, locks: Sequence[bytes]) -> list[int | None]:
        """Returns the highest fencing token seen for each of `locks`; None if there is none."""
        stored = self.engine.get_many([self.fence_key(lock) for lock in locks])
        if any(token is not None and len(token) != _TOKEN.size for token in stored):
            raise CorruptionError(f"a token of the locks {locks!r} is unreadable")
        return [None if token is None else _TOKEN.unpack(token)[0] for token in stored]

    def txn_statuses_of(self, txn_ids: Sequence[bytes], clock_ms: int) -> list[bytes | None]:
        """Returns the encoded status (codec/steps.py) of each transaction; None if unknown.

        A lease counts only if it is running at `clock_ms`.
        """
        txn_statuses: list[TxnStatus | None] = []
        for name in txn_ids:
            intent, stored = self.intents.first_of(name), self.txn_statuses.get(name)
            if stored is not None and not (stored.is_decided or stored.is_leased_at(clock_ms)):
                stored = None
            # The primary partition of a large transaction has both pieces and a status.
            if intent is None or (intent.step.piece and stored is not None):
                txn_statuses.append(stored)
            else:
                txn_statuses.append(TxnStatus(TxnStatusKind.HELD, intent.index))
        return [
            None if txn_status is None else encode_txn_status(txn_status)
            for txn_status in txn_statuses
        ]

    def holders_of(
        self, keys: Sequence[bytes], clock_ms: int, partitions: int
    ) -> list[bytes | None]:
        """Describes the transaction that has locked each key, as an encoded `Holder`
        (codec/steps.py).

        For the key of a distributed lock, that may be a transaction for which its next holder
        waits. A key that is not locked gives None. The age of each lock is measured at `clock_ms`.
        """
        found = [self.intents.holder(key) or self.intents.fenced_by(key) for key in keys]
        return [
            None
            if intent is None
            else encode_holder(
                Holder(
                    public_txn_name(intent.step.id),
                    clock_ms - intent.clock_ms,
                    partition_for(intent.step.primary, partitions),
                )
            )
            for intent in found
        ]

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Returns the stored record (codec/record.py) of each key, even if expired; else None."""
        prefix = self.data_prefix
        return self.engine.get_many([prefix + key for key in keys])

    def get_unexpired(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """Returns the record of each key as readers see it: None if missing or expired."""
        records = self.get_many(keys)
        if self.expiries.may_be_due(self.clock_ms):
            return unexpired_records(keys, records, self.clock_ms, self.intents)
        return records

    def scan(self, scan: Scan, skipped_max: int | None = None) -> Page:
        """Returns a page of unexpired records for `scan`, or their count.

        The page's `more` says that the range was not read to its end. Raises ExpiredRunTooLong
        after `skipped_max` consecutive expired keys.
        """
        if scan.pattern is not None:
            return read_matching(self.engine, self.scan(without_pattern(scan), skipped_max), scan)
        prefix = self.data_prefix
        end = self._data_end if scan.end is None else prefix + scan.end
        return read_page(
            self.engine,
            prefix,
            end,
            scan,
            expiry_clock_ms=self.expiry_clock_ms(),
            locked=self.intents,
            skipped_max=skipped_max,
        )

    def view(self, start: bytes = b"", end: bytes | None = None) -> PartitionView:
        """Opens a point-in-time view of start ≤ key < end, which the caller must close.

        None is unbounded.
        """
        prefix = self.data_prefix
        last = self._data_end if end is None else max(prefix + start, prefix + end)
        return PartitionView(
            self.engine,
            self.engine.view(prefix + start, last),
            prefix,
            applied_index=self.applied_index,
            term=self.term,
            revision=self.revision,
            clock_ms=self.clock_ms,
            expiry_clock_ms=self.expiry_clock_ms(),
            locked=self.intents.locked_keys(),
        )

    def expiry_clock_ms(self) -> int:
        """Returns the time against which reads must check TTLs, or 0 to skip the checks.

        The time is the partition's clock. The checks are needed only while expired keys are
        waiting to be removed.
        """
        return self.clock_ms if self.expiries.due(self.clock_ms, 1) else 0
