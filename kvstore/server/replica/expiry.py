"""Key expiry on leaders: advances each partition's clock, and removes keys whose TTL has passed.

A partition's clock is recorded in its log (storage/state/expiry.py). The leader advances it by the
node's monotonic clock, so a key expires early only if that clock runs fast or jumps. Without a
leader the clock stands still, and a new leader resumes from the time in the log. A leader therefore
logs the time periodically, as long as any key has a TTL. After a long downtime, a new leader skips
to a later time (log/downtime.py).

Many keys may expire at once, and they are removed gradually. No request waits for that backlog: if
a read or a write depends on an expired key, that key's expiry is logged first. The response is then
valid on every replica, whatever its clock says and whether or not it hides expired keys.
"""

import contextlib
from collections import deque
from collections.abc import Callable, Container, Sequence
from dataclasses import dataclass, field
from struct import Struct
from typing import Final

from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import GroupId, Index, Term
from kvstore.codec.command import (
    OperationKind,
    decode_command,
    encode_command,
    is_timed,
    reads_keys,
    with_clock,
)
from kvstore.codec.record import HEADER_BYTES, is_expired, record_expiry_ms, with_time_left
from kvstore.codec.steps import keys_of
from kvstore.errors import ResourceExhausted
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.disk.allowance import TickAllowance
from kvstore.server.replica.log.downtime import Downtimes
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.pending_ttls import KeyExpiry, PendingTtls, prepared_expiries
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import ReadRequest
from kvstore.server.replica.reservations import Reservations
from kvstore.server.replica.space import Space
from kvstore.server.storage.state.expiry import unexpired_records
from kvstore.server.storage.state.partition_state import PartitionState

EXPIRED_PER_TICK_MAX: Final = 256
"""The number of keys that a node expires per tick. Partitions take turns, each with one expiry
entry in flight, so client requests are served no matter how many keys expire at once."""

LATE_MS: Final = 30_000
"""If keys have waited this long for removal, a tick removes twice as many; after twice this time,
three times as many. This keeps the backlog from growing forever.
"""
_LATE_MAX: Final = 15

CLOCK_BEHIND_MS_MAX: Final = 5000
"""How far the time in the Raft log may lag behind the leader's clock while any key has a TTL."""

_EARLY_CLOCKS_MAX: Final = 16
"""When a partition logs its time, up to this many others log theirs early. They then share a sync
of the commit log, now and in the future. Each sync writes at least a disk block."""

_EXPIRY: Final = Struct("<Q")


@dataclass(slots=True)
class _TermExpiries:
    """A leader's key expiry state for one partition and one term.

    It holds the partition's clock, and the expiries that were proposed but not yet applied.
    """

    term: Term
    clock_ms: int
    """The partition's clock when the node's clock was at `since_ms`."""
    since_ms: int
    proposed_at: dict[KeyExpiry, Index] = field(default_factory=dict)
    """The log index of each proposed expiry that is not yet applied, to avoid proposing
    it twice."""
    entries: deque[tuple[Index, Sequence[KeyExpiry]]] = field(default_factory=deque)
    """The contents of `proposed_at`, grouped by entry, in log order."""
    last_of_tick: Index = Index(0)
    """The index of the last entry that `tick` proposed."""


class KeyExpirer(HostPart):
    """Advances the clocks of the partitions led here, and proposes the expiry of their keys."""

    def __init__(
        self,
        shared: HostContext,
        reservations: Reservations,
        downtimes: Downtimes,
        keeps_up: Callable[[], bool],
    ) -> None:
        """`keeps_up` returns whether the log and the engine can take more writes."""
        self._keeps_up = keeps_up
        self._downtimes = downtimes
        self._allowance = TickAllowance(shared.stores.engine)
        self._space = shared.space
        self._headers = shared.stores.headers
        self._reservations = reservations
        self._replicas = shared.replicas
        self._monotonic_s = shared.monotonic_s
        self._scheduler = shared.scheduler
        self._admission = shared.admission
        self._leader_terms: dict[GroupId, _TermExpiries] = {}
        self._pending: dict[GroupId, PendingTtls] = {}
        self._late_ms = 0
        """How long the most overdue key of the last tick had waited for removal."""
        self._may_propose = True
        self._turn = 0
        """The position of the replica that goes first in the next tick, modulo their number."""

    def _leader_term(self, replica: Replica) -> _TermExpiries:
        """Returns the expiry state of the leader `replica` for its current Raft term, with the
        partition's clock advanced to now.

        Enforces invariant X1 of docs/internals/protocols.md.
        """
        applied_clock_ms = 0 if replica.state is None else replica.state.clock_ms
        now_ms, term = int(self._monotonic_s() * 1000), replica.core.term
        leader_term = self._leader_terms.get(replica.group)
        if leader_term is None or leader_term.term != term:
            leader_term = self._leader_terms[replica.group] = _TermExpiries(
                term, applied_clock_ms, now_ms
            )
            if replica.is_newly_elected:
                self._skip_downtime(replica, leader_term)
        # The replica may since have applied a later time that an earlier leader logged.
        leader_term.clock_ms = max(
            applied_clock_ms, leader_term.clock_ms + now_ms - leader_term.since_ms
        )
        leader_term.since_ms = now_ms
        return leader_term

    def clock_ms(self, replica: Replica) -> int:
        """Returns the time by which the partition measures TTLs. `replica` must be the leader."""
        return self._leader_term(replica).clock_ms

    def on_elected(self, replica: Replica) -> None:
        """Starts the clock of the new leader `replica`, which may have a downtime to skip."""
        if self._downtimes.estimate_ms(replica.group):
            self._leader_term(replica)

    def _skip_downtime(self, replica: Replica, leader_term: _TermExpiries) -> None:
        """Advances the clock of the newly elected `replica` past a downtime, and logs the time.

        The entry travels and commits with the term's first one, for which all reads wait.
        """
        first_ms = self._downtimes.first_time_ms(replica.group, leader_term.term)
        if first_ms > leader_term.clock_ms:
            leader_term.clock_ms = first_ms
            with contextlib.suppress(ProposalRefused):
                self._propose_expiry(replica, [], first_ms)

    def _propose_expiry(self, replica: Replica, due: Sequence[KeyExpiry], clock_ms: int) -> Index:
        """Proposes a log entry that expires the keys in `due`.

        Keys whose expiry is already proposed are left out. Returns the log index by which all
        keys in `due` will have been removed. If `due` is empty, the entry only advances the
        partition's clock to `clock_ms`. Raises ProposalRefused.
        """
        core, leader_term = replica.core, self._leader_term(replica)
        proposed_at, entries = leader_term.proposed_at, leader_term.entries
        while entries and entries[0][0] <= core.applied:
            applied, expired = entries.popleft()
            for each in expired:
                if proposed_at.get(each) == applied:
                    del proposed_at[each]
        locked: Container[bytes] = ()
        if replica.state is not None:
            locked = replica.state.intents
            self._reservations.reserve_for_expiry(replica.state, [key for key, _ in due])
        # An entry in flight does not expire a locked key, and the lock may be released right after.
        fresh = [
            each for each in dict.fromkeys(due) if each not in proposed_at or each[0] in locked
        ]
        if due and not fresh:
            return max([proposed_at[each] for each in due])
        command = encode_command(
            bytes([OperationKind.EXPIRE]) * len(fresh),
            [key for key, _ in fresh],
            [_EXPIRY.pack(expiry_ms) for _, expiry_ms in fresh],
            timed=True,
        )
        index = core.propose(with_clock(command, clock_ms))
        proposed_at.update(dict.fromkeys(fresh, index))
        entries.append((index, fresh))
        self._scheduler.mark_dirty(replica)
        return index

    def drop(self, group: GroupId) -> None:
        """Forgets `group`, whose replica has closed."""
        self._leader_terms.pop(group, None)
        self._pending.pop(group, None)

    # Client requests

    def checks_ttls(self, replica: Replica) -> bool:
        """Returns whether `prepare_command` would now look up the TTLs of a command's keys."""
        state = replica.state
        if state is None or state.expiries.is_empty:
            return False
        return state.expiries.may_be_due(self.clock_ms(replica))

    def prepare_command(self, replica: Replica, command: bytes) -> bytes:
        """Returns `command` ready to be proposed: stamped with the partition's clock if it needs
        the time.

        If the command uses keys whose TTL has passed, first proposes their expiry. Raises
        ProposalRefused.
        """
        state = replica.state
        if state is None:
            return command
        has_ttls = not state.expiries.is_empty
        is_new_leader = state.term != replica.core.term
        if is_new_leader:
            self.on_elected(replica)  # a skip precedes the first write
        if has_ttls or is_new_leader or replica.group in self._pending or len(state.intents):
            if not reads_keys(command):
                self._expire_before_puts(replica, state, command)
            elif has_ttls:
                self._expire_before(replica, state, command)
        if not is_timed(command):
            return command
        clock_ms, pending = self._leader_term(replica).clock_ms, self._pending.get(replica.group)
        if pending is None:
            pending = self._pending[replica.group] = PendingTtls()
        pending.add(replica.core.last_index + 1, clock_ms, command)
        return with_clock(command, clock_ms)

    def _expire_before_puts(self, replica: Replica, state: PartitionState, command: bytes) -> None:
        """Proposes the expiry of the expired keys that a command of plain puts replaces.

        The puts would otherwise continue these keys' versions, and no watch would see the expiry.
        """
        log, following = replica.log, Index(state.applied_index + 1)
        is_behind = state.term != replica.core.term and following <= log.last_index()
        if is_behind and log.term(following) != replica.core.term:
            raise ProposalRefused("the leader has not yet applied the entries of earlier terms")
        keys, clock_ms = decode_command(command).keys, self._leader_term(replica).clock_ms
        expiries = prepared_expiries(state.intents, keys) if len(state.intents) else []
        if (pending := self._pending.get(replica.group)) is not None:
            pending.drop_through(state.applied_index)
            expiries += pending.expiries_of(keys)
        if state.expiries.may_be_due(clock_ms):
            try:  # applying the puts needs the same headers, and then finds them cached
                expiries += self._headers.expiries_of(state.engine, state.data_prefix, keys)
            except ResourceExhausted as problem:
                raise ProposalRefused(str(problem)) from problem
        if due := [each for each in expiries if each[1] <= clock_ms]:
            self._propose_expiry(replica, due, clock_ms)

    def _expire_before(self, replica: Replica, state: PartitionState, command: bytes) -> None:
        if state.term != replica.core.term:
            # Earlier leaders may have committed later times, at which more keys have expired.
            raise ProposalRefused("the leader has not yet applied an entry of its own term")
        clock_ms = self._leader_term(replica).clock_ms
        if not state.expiries.may_be_due(clock_ms):
            return
        keys = keys_of(decode_command(command))
        due: list[KeyExpiry] = []
        for start in range(0, len(keys), state.keys_per_read):
            batch = keys[start : start + state.keys_per_read]
            # Include locked keys: an entry in flight may release their intent before this command.
            due += _expired_keys(batch, state.get_many(batch), clock_ms, ())
        if due:
            self._propose_expiry(replica, due, clock_ms)

    def expiry_clock_ms(self, replica: Replica) -> int:
        """Returns the partition's clock, against which reads check TTLs.

        Returns 0 if no key has expired, so that reads can skip the check.
        """
        state = replica.state
        if state is None or state.expiries.is_empty:
            return 0
        clock_ms = self._leader_term(replica).clock_ms if replica.is_leader else state.clock_ms
        return clock_ms if state.expiries.may_be_due(clock_ms) else 0

    def remaining_ttls(
        self, replica: Replica, records: Sequence[bytes | None]
    ) -> list[bytes | None]:
        """Returns the headers of `records`, each with its expiry time replaced by the remaining
        TTL."""
        if replica.is_leader:
            clock_ms = self._leader_term(replica).clock_ms
        else:
            clock_ms = 0 if replica.state is None else replica.state.clock_ms
        return [
            None if each is None else with_time_left(each[:HEADER_BYTES], clock_ms)
            for each in records
        ]

    def filter_expired(
        self,
        replica: Replica,
        request: ReadRequest,
        records: list[bytes | None],
        expiry_clock_ms: int,
    ) -> list[bytes | None] | None:
        """Returns the `records` read by `request`, with each expired record replaced by None.

        Expiry is judged by `expiry_clock_ms`, a time on the partition's clock. If some keys
        have expired and this replica is a leader that can propose their expiry, it does so and
        returns None instead of a list. The request then waits until that log entry is applied,
        and reads again.
        """
        state = replica.state
        locked: Container[bytes] = () if state is None else state.intents
        due = _expired_keys(request.keys, records, expiry_clock_ms, locked)
        if not due:
            return records
        may_propose = self._may_propose and not replica.snapshot_pauses
        if replica.is_leader and may_propose and self._admission.may_commit(replica):
            with contextlib.suppress(ProposalRefused):
                replica.defer_read(self._propose_expiry(replica, due, expiry_clock_ms), request)
                return None
        # The expiry cannot be logged now, but the time already in the log is still valid.
        clock_ms = 0 if state is None else state.clock_ms
        return unexpired_records(request.keys, records, clock_ms, locked)

    # Background expiry

    def tick(self) -> None:
        """Proposes the expiry of overdue keys in the partitions that this node leads."""
        may_propose = self._may_propose = self._keeps_up() and self._space.space is not Space.NONE
        replicas = list(self._replicas.values())
        first = self._turn % max(1, len(replicas))
        budget = EXPIRED_PER_TICK_MAX * (1 + min(self._late_ms // LATE_MS, _LATE_MAX))
        self._late_ms = 0
        self._allowance.renew()
        self._drop_applied_commands()
        early: list[Replica] = []
        logs_clock = False
        for position, replica in enumerate(replicas[first:] + replicas[:first], first):
            state = replica.state
            if state is None or state.expiries.is_empty or not replica.is_leader:
                continue
            if not self._allowance.has_time():
                self._turn = position
                break
            leader_term = self._leader_term(replica)
            clock_ms = leader_term.clock_ms
            is_expiring = leader_term.last_of_tick > replica.core.applied
            if is_expiring or replica.is_paused or replica.snapshot_pauses:
                continue
            is_recent = clock_ms - state.clock_ms < CLOCK_BEHIND_MS_MAX // 2
            if is_recent and not state.expiries.may_be_due(clock_ms):
                continue
            if not may_propose or not self._admission.may_commit(replica):
                continue
            due = state.expiries.due(clock_ms, budget) if budget else []
            is_behind = clock_ms - state.clock_ms >= CLOCK_BEHIND_MS_MAX
            # If other partitions have used up the budget, logging the time still hides expired keys
            # from readers.
            if due or is_behind or (not budget and state.expiries.may_be_due(clock_ms)):
                with contextlib.suppress(ProposalRefused):
                    leader_term.last_of_tick = self._propose_expiry(replica, due, clock_ms)
                logs_clock = logs_clock or is_behind
            elif not is_recent:
                early.append(replica)
            if due:
                since_ms = max(due[0][1], self._downtimes.resumed_ms(replica.group))
                self._late_ms = max(self._late_ms, clock_ms - since_ms)
            if due and len(due) == budget:
                self._turn = position + 1
            budget -= len(due)
        if logs_clock:
            self._log_clocks(early[:_EARLY_CLOCKS_MAX])

    def _drop_applied_commands(self) -> None:
        for group, pending in list(self._pending.items()):
            replica = self._replicas[group]
            pending.drop_through(replica.core.applied)
            if not pending.entries or not replica.is_leader:
                del self._pending[group]

    def _log_clocks(self, replicas: list[Replica]) -> None:
        for replica in replicas:
            leader_term = self._leader_term(replica)
            with contextlib.suppress(ProposalRefused):
                leader_term.last_of_tick = self._propose_expiry(replica, [], leader_term.clock_ms)


def _expired_keys(
    keys: Sequence[bytes], records: Sequence[bytes | None], clock_ms: int, locked: Container[bytes]
) -> list[KeyExpiry]:
    """Returns the keys whose records have expired at `clock_ms`, each with its expiry time.

    Skips keys that a transaction has locked (`locked`). `records` may be shorter than `keys`.
    """
    return [
        (keys[at], record_expiry_ms(record))
        for at, record in enumerate(records)
        if record is not None and is_expired(record, clock_ms) and keys[at] not in locked
    ]
