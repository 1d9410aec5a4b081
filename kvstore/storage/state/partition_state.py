"""The applied state of one partition: what reads are served from."""

from __future__ import annotations

from collections.abc import Sequence
from struct import Struct
from typing import Final

from kvstore.cluster.ids import GroupId, Index
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.routing import key_hash
from kvstore.codec.scan import Page, Scan
from kvstore.codec.steps import (
    Holder,
    TxnStatus,
    TxnStatusKind,
    encode_holder,
    encode_txn_status,
    shown_name,
)
from kvstore.errors import CorruptionError
from kvstore.storage.engine.engine import Engine, WriteBatch
from kvstore.storage.engine.keys import Section, section_end, section_prefix
from kvstore.storage.state.expiry import ExpiryIndex, living_records
from kvstore.storage.state.history import History
from kvstore.storage.state.intents import Intents, TxnStatuses
from kvstore.storage.state.partition_view import PartitionView, read_page
from kvstore.storage.state.position import load_position
from kvstore.storage.state.sessions import SESSIONS_MAX, SessionTable

_TOKEN: Final = Struct("<Q")


class PartitionState:
    """Reads one partition, and knows how far it is applied.

    The engine holds `applied_index`, `revision`, `term` and `clock_ms` beside the data. Only the
    applier moves them, after the engine took the write. Raises CorruptionError if unreadable.
    """

    def __init__(self, engine: Engine, group: GroupId, sessions_max: int = SESSIONS_MAX) -> None:
        self.engine = engine
        self.sessions_max = sessions_max
        """Sessions that it keeps: the same on all replicas, for good."""
        self.group = group
        self.reload()

    def reload(self) -> None:
        """Reads everything anew: another generation may have become the current one."""
        group = self.group
        position = load_position(self.engine, group)
        self.generation = position.generation
        self.applied_index = position.applied_index
        """The last log entry whose effects are in the engine; 0: none."""
        self.revision = position.revision
        """The revision of the last write that changed something; 0: none."""
        self.term = position.term
        """The term of the entry at `applied_index`; 0: not known (Position)."""
        self.clock_ms = position.clock_ms
        """The latest time in an applied entry; see storage/state/expiry.py."""
        self._forgotten_through = position.forgotten_through
        self._sessions: SessionTable | None = None
        self.expiries = ExpiryIndex(self.engine, group, position.generation)
        self.history = History(self.engine, group, position.generation)
        """The latest changes, for those who follow them."""
        self.intents = Intents(self.engine, group, position.generation)
        """Transactions over several partitions that hold keys of this one."""
        self.txn_statuses = TxnStatuses(self.engine, group, position.generation)
        """How those ended that this partition has decided."""
        self._fence_prefix = section_prefix(group, position.generation, Section.FENCES)
        self.state_key = section_prefix(group, position.generation, Section.STATE)
        self.configuration_key = section_prefix(group, position.generation, Section.CONFIGURATION)
        self.data_prefix = section_prefix(group, position.generation, Section.DATA)
        self._data_end = section_end(group, position.generation, Section.DATA)

    @property
    def settled_index(self) -> Index:
        """The last applied entry, or an earlier one: after it, a transaction over several
        partitions may have committed whose writes are not here yet."""
        first = self.intents.first_writer if len(self.intents) else 0
        return min(self.applied_index, Index(first - 1)) if first else self.applied_index

    @property
    def sessions(self) -> SessionTable:
        """Those of its clients; read when they are first needed."""
        if self._sessions is None:
            self._sessions = SessionTable(
                self.engine,
                self.group,
                self.generation,
                self._forgotten_through,
                self.sessions_max,
            )
        return self._sessions

    @property
    def sessions_read(self) -> SessionTable | None:
        """The same; None while they are not needed yet."""
        return self._sessions

    @property
    def forgotten_through(self) -> Index:
        """No session that is forgotten by now has written after this entry; see SessionTable."""
        sessions = self._sessions
        return self._forgotten_through if sessions is None else sessions.forgotten_through

    def write_tables(self, batch: WriteBatch) -> None:
        """Puts into `batch` what a round did to sessions, holds and fates."""
        if self._sessions is not None:
            self._sessions.write(batch)
        self.intents.write(batch)
        self.txn_statuses.write(batch)

    def commit_tables(self) -> None:
        """The engine took it."""
        if self._sessions is not None:
            self._sessions.commit()
        self.intents.commit()
        self.txn_statuses.commit()

    def roll_back(self) -> None:
        """It did not."""
        if self._sessions is not None:
            self._sessions.rollback()
        self.intents.rollback()
        self.txn_statuses.rollback()

    def fence_key(self, lock: bytes) -> bytes:
        """Where the highest token seen of `lock` is kept."""
        return self._fence_prefix + lock

    def fence_tokens(self, locks: Sequence[bytes]) -> list[int | None]:
        """The highest token seen of each of `locks`; None: none."""
        stored = self.engine.get_many([self.fence_key(lock) for lock in locks])
        if any(token is not None and len(token) != _TOKEN.size for token in stored):
            raise CorruptionError(f"a token of the locks {locks!r} is unreadable")
        return [None if token is None else _TOKEN.unpack(token)[0] for token in stored]

    def txn_statuses_of(self, names: Sequence[bytes]) -> list[bytes | None]:
        """What is known of the transactions `names` (codec/steps.py); None: nothing."""
        txn_statuses: list[TxnStatus | None] = []
        for name in names:
            intent = self.intents.get(name)
            txn_statuses.append(
                self.txn_statuses.get(name)
                if intent is None
                else TxnStatus(TxnStatusKind.HELD, intent.number)
            )
        return [
            None if txn_status is None else encode_txn_status(txn_status)
            for txn_status in txn_statuses
        ]

    def holders_of(
        self, keys: Sequence[bytes], clock_ms: int, partitions: int
    ) -> list[bytes | None]:
        """The transactions that hold `keys` at `clock_ms` (codec/steps.py); None: nobody does."""
        found = [self.intents.holder(key) for key in keys]
        return [
            None
            if intent is None
            else encode_holder(
                Holder(
                    shown_name(intent.step.id),
                    clock_ms - intent.clock_ms,
                    partition_of_hash(key_hash(intent.step.home), partitions),
                )
            )
            for intent in found
        ]

    def get_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The stored records of `keys` (codec/record.py), None where there is none."""
        prefix = self.data_prefix
        return self.engine.get_many([prefix + key for key in keys])

    def living_many(self, keys: Sequence[bytes]) -> list[bytes | None]:
        """The same, as readers find them: without those whose lifetime is over."""
        records = self.get_many(keys)
        if self.expiries.may_be_due(self.clock_ms):
            return living_records(keys, records, self.clock_ms, self.intents)
        return records

    def scan(self, scan: Scan, passed_max: int | None = None) -> Page:
        """A page of stored records that answers `scan`, or their count, without those whose
        lifetime is over. `more`: the range was not read to its end (`read_page`)."""
        prefix = self.data_prefix
        end = self._data_end if scan.end is None else prefix + scan.end
        return read_page(
            self.engine,
            prefix,
            end,
            scan,
            over_ms=self._over_ms(),
            held=self.intents,
            passed_max=passed_max,
        )

    def view(self, start: bytes = b"", end: bytes | None = None) -> PartitionView:
        """A view of the keys start ≤ key < end (None: the last) as they are now. To be closed."""
        prefix = self.data_prefix
        last = self._data_end if end is None else max(prefix + start, prefix + end)
        return PartitionView(
            self.engine.view(prefix + start, last),
            prefix,
            applied_index=self.applied_index,
            term=self.term,
            revision=self.revision,
            clock_ms=self.clock_ms,
            over_ms=self._over_ms(),
            held=self.intents.held_keys(),
        )

    def _over_ms(self) -> int:
        """The clock, if keys are over and not removed; else 0, and no reader looks at lifetimes."""
        return self.clock_ms if self.expiries.due(self.clock_ms, 1) else 0
