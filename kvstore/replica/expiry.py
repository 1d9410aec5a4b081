"""The end of keys: leaders let the clocks of their partitions run, and end keys whose time is over.

The clock of a partition stands in its log (storage/state/expiry.py). Its leader lets the clock go
on from there by the node's monotonic clock. So a key ends early only if that clock runs too fast,
or jumps. Without a leader the clock stands still. A new leader goes on from the time in the log. So
a leader puts the time into the log now and then, as long as there are keys that end.

Many keys may end at once, and are removed bit by bit. Nobody waits for that: the end of a key that
a read finds, or that a write looks at, goes into the log first. So the answer holds on every
replica, whatever its clock says and whether or not it hides keys that are over.
"""

from __future__ import annotations

import contextlib
from collections import deque
from collections.abc import Container, Sequence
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
    looks_at_keys,
    with_clock,
)
from kvstore.codec.record import HEADER_BYTES, is_over, record_expiry_ms, with_time_left
from kvstore.codec.steps import keys_of
from kvstore.replica.context import Shared
from kvstore.replica.replica import Replica
from kvstore.replica.requests import ReadRequest
from kvstore.replica.reservations import Reservations
from kvstore.storage.state.expiry import living_records

Due = tuple[bytes, int]
"""A key, and when its lifetime ends."""

ENDED_PER_TICK_MAX: Final = 256
"""A node ends so many keys with one tick. Its partitions take turns, and each has one such entry
under way. So clients' requests find room between, however many keys end at once."""

LATE_MS: Final = 30_000
"""Where keys have waited this long for their removal, a tick removes twice as many; after twice the
time, three times as many. So the number of keys that wait does not grow for ever."""
_LATE_MAX: Final = 15

CLOCK_BEHIND_MS_MAX: Final = 5000
"""How far the clock in the log may be behind the leader's, where keys are to end."""

_LOOKED_UP_AT_ONCE: Final = 64
"""Records in one read: they may be large."""

_EXPIRY: Final = Struct("<Q")


@dataclass(slots=True)
class _Reign:
    """The clock and the ends of keys of one partition, while this node leads it in one term."""

    term: Term
    clock_ms: int
    """The partition's clock when the node's clock was at `since_ms`."""
    since_ms: int
    places: dict[Due, Index] = field(default_factory=dict)
    """The entries that end keys and are not yet applied, by key: each key ends once."""
    entries: deque[tuple[Index, Sequence[Due]]] = field(default_factory=deque)
    """The same by entry, in order."""
    last_of_tick: Index = Index(0)
    """The last entry by which `tick` ended keys."""


class KeyExpirer:
    """See the module."""

    def __init__(self, shared: Shared, reservations: Reservations) -> None:
        self._reservations = reservations
        self._replicas = shared.replicas
        self._monotonic_s = shared.monotonic_s
        self._scheduler = shared.scheduler
        self._admission = shared.admission
        self._reigns: dict[GroupId, _Reign] = {}
        self._late_ms = 0
        """How long the last key that was removed had waited for its removal."""
        self._may_propose = True
        self._turn = 0
        """The place of the replica that is asked first with the next tick; may be past the last."""

    def _reign(self, replica: Replica) -> _Reign:
        """The reign of `replica`, which leads, with the clock as it is now."""
        stands_at_ms = 0 if replica.state is None else replica.state.clock_ms
        now_ms, term = int(self._monotonic_s() * 1000), replica.core.term
        reign = self._reigns.get(replica.group)
        if reign is None or reign.term != term:
            reign = self._reigns[replica.group] = _Reign(term, stands_at_ms, now_ms)
        # It may have applied what an earlier leader had put into the log.
        reign.clock_ms = max(stands_at_ms, reign.clock_ms + now_ms - reign.since_ms)
        reign.since_ms = now_ms
        return reign

    def clock_ms(self, replica: Replica) -> int:
        """What the clock of the partition of `replica`, which leads, shows now."""
        return self._reign(replica).clock_ms

    def _end(self, replica: Replica, due: Sequence[Due], clock_ms: int) -> Index:
        """Proposes to end the keys in `due`, unless that is proposed already. Returns an index:
        once that is applied, all of them are gone.

        An empty `due` only puts the time into the log. Raises ProposalRefused.
        """
        core, reign = replica.core, self._reign(replica)
        places, entries = reign.places, reign.entries
        while entries and entries[0][0] <= core.applied:
            applied, ended = entries.popleft()
            for each in ended:
                if places.get(each) == applied:
                    del places[each]
        held: Container[bytes] = ()
        if replica.state is not None:
            held = replica.state.intents
            self._reservations.note_expiries(replica.state, [key for key, _ in due])
        # An entry under way does not end a key that is held. The hold may end right after it.
        fresh = [each for each in dict.fromkeys(due) if each not in places or each[0] in held]
        if due and not fresh:
            return max([places[each] for each in due])
        command = encode_command(
            bytes([OperationKind.EXPIRE]) * len(fresh),
            [key for key, _ in fresh],
            [_EXPIRY.pack(expiry_ms) for _, expiry_ms in fresh],
            timed=True,
        )
        index = core.propose(with_clock(command, clock_ms))
        places.update(dict.fromkeys(fresh, index))
        entries.append((index, fresh))
        self._scheduler.touch(replica)
        return index

    def drop(self, group: GroupId) -> None:
        """The replica of `group` is closed."""
        self._reigns.pop(group, None)

    # Requests of clients

    def prepared(self, replica: Replica, command: bytes) -> bytes:
        """Prepares `command` to be proposed next: adds the time if it needs that, and first ends
        the keys that it looks at. Raises ProposalRefused."""
        state = replica.state
        if state is not None and not state.expiries.is_empty and looks_at_keys(command):
            self._end_before(replica, command)
        return with_clock(command, self._reign(replica).clock_ms) if is_timed(command) else command

    def _end_before(self, replica: Replica, command: bytes) -> None:
        state = replica.state
        if state is None:
            return
        if state.term != replica.core.term:
            # Earlier leaders may have committed later times, by which more keys are over.
            raise ProposalRefused("the state is not yet that of this leadership")
        clock_ms = self._reign(replica).clock_ms
        if not state.expiries.may_be_due(clock_ms):
            return
        keys = keys_of(decode_command(command))
        due: list[Due] = []
        for start in range(0, len(keys), _LOOKED_UP_AT_ONCE):
            some = keys[start : start + _LOOKED_UP_AT_ONCE]
            # Held keys, too: an entry under way may end their hold before this command.
            due += _due(some, state.get_many(some), clock_ms, ())
        if due:
            self._end(replica, due, clock_ms)

    def over_ms(self, replica: Replica) -> int:
        """The time at which readers of `replica` judge lifetimes; 0: no lifetime is over."""
        state = replica.state
        if state is None or state.expiries.is_empty:
            return 0
        clock_ms = self._reign(replica).clock_ms if replica.is_leader else state.clock_ms
        return clock_ms if state.expiries.may_be_due(clock_ms) else 0

    def left(self, replica: Replica, records: Sequence[bytes | None]) -> list[bytes | None]:
        """`records` without values, each with its remaining lifetime in place of its expiry."""
        if replica.is_leader:
            clock_ms = self._reign(replica).clock_ms
        else:
            clock_ms = 0 if replica.state is None else replica.state.clock_ms
        return [
            None if each is None else with_time_left(each[:HEADER_BYTES], clock_ms)
            for each in records
        ]

    def living(
        self,
        replica: Replica,
        request: ReadRequest,
        records: list[bytes | None],
        over_ms: int,
    ) -> list[bytes | None] | None:
        """The answer to `request`, which has found `records` under its first keys. None: some are
        over at `over_ms`; the request waits until the log has ended them, and then reads again."""
        state = replica.state
        held: Container[bytes] = () if state is None else state.intents
        due = _due(request.keys, records, over_ms, held)
        if not due:
            return records
        if replica.is_leader and self._may_propose and self._admission.may_commit(replica):
            with contextlib.suppress(ProposalRefused):
                replica.wait_for(self._end(replica, due, over_ms), request)
                return None
        # The log cannot end them now, but the time that stands in it holds all the same.
        clock_ms = 0 if state is None else state.clock_ms
        return living_records(request.keys, records, clock_ms, held)

    # Keys that nobody asks for

    def tick(self, *, may_propose: bool) -> None:
        """Time passes: proposes to end what has ended, in every partition that is led here."""
        self._may_propose = may_propose
        replicas = list(self._replicas.values())
        first = self._turn % max(1, len(replicas))
        room = ENDED_PER_TICK_MAX * (1 + min(self._late_ms // LATE_MS, _LATE_MAX))
        self._late_ms = 0
        for place, replica in enumerate(replicas[first:] + replicas[:first], first):
            state = replica.state
            if state is None or state.expiries.is_empty or not replica.is_leader:
                continue
            reign = self._reign(replica)
            clock_ms = reign.clock_ms
            is_ending = reign.last_of_tick > replica.core.applied
            if is_ending or replica.is_paused:
                continue
            if not may_propose or not self._admission.may_commit(replica):
                continue
            due = state.expiries.due(clock_ms, room) if room else []
            is_behind = clock_ms - state.clock_ms >= CLOCK_BEHIND_MS_MAX
            # Where others have taken the room, the time alone hides from readers what is over.
            if due or is_behind or (not room and state.expiries.may_be_due(clock_ms)):
                with contextlib.suppress(ProposalRefused):
                    reign.last_of_tick = self._end(replica, due, clock_ms)
            if due:
                self._late_ms = max(self._late_ms, clock_ms - due[0][1])
            if due and len(due) == room:
                self._turn = place + 1
            room -= len(due)


def _due(
    keys: Sequence[bytes], records: Sequence[bytes | None], clock_ms: int, held: Container[bytes]
) -> list[Due]:
    """Which of `keys` are over, by the first of their `records`. Those that are `held` live on."""
    return [
        (keys[at], record_expiry_ms(record))
        for at, record in enumerate(records)
        if record is not None and is_over(record, clock_ms) and keys[at] not in held
    ]
