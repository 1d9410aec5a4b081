"""Optional lease reads (dissertation 6.4.1): a leader with a valid lease reads without a quorum.

A voter that responds to a heartbeat promises not to help elect another leader during the
*protection* period, which is the minimum election timeout on the voter's clock. Once a majority has
responded to the heartbeats of one leadership check, no other leader can exist during the *lease*.
The lease starts when that check was handed out, and lasts for the protection period less the
possible clock drift. Reads fall back to ReadIndex whenever there is no valid lease.

Times are microseconds on the host's clock, which must keep running during process pauses and system
sleep, must never be set, and must drift by at most `drift_ppm`. The host passes times in, and they
are never compared across replicas. Ticks cannot be used, because a paused host misses some.

The length of the lease and the events that could cut a promise short are the subject of invariants
R3 and R4 in docs/internals/protocols.md.
"""

from collections import deque
from dataclasses import dataclass
from typing import Final

from kvstore.cluster.errors import InvariantViolation
from kvstore.cluster.ids import MemberId

_MILLION: Final = 1_000_000
_CHECKS_MAX: Final = 64


@dataclass(frozen=True, slots=True)
class LeaseConfig:
    """The clock assumptions that leases depend on. Raises ValueError if they are out of range."""

    tick_us: int
    """The nominal duration of a host tick."""
    drift_ppm: int
    """The maximum drift of any host's clock from true time, in parts per million."""

    def __post_init__(self) -> None:
        if self.tick_us < 1:
            raise ValueError(f"tick_us is {self.tick_us}; it has to be 1 or more")
        if not 0 <= self.drift_ppm < _MILLION:
            raise ValueError(f"drift_ppm is {self.drift_ppm}; it has to be in [0, {_MILLION})")

    def protection_us(self, election_ticks_min: int) -> int:
        """Returns how long a voter refuses to help replace a leader that it responded to."""
        return election_ticks_min * self.tick_us

    def lease_us(self, election_ticks_min: int) -> int:
        """Returns the lease duration: the protection period, reduced for clock drift."""
        protection_us = self.protection_us(election_ticks_min)
        return protection_us * (_MILLION - self.drift_ppm) // (_MILLION + self.drift_ppm)


class LeasePromise:
    """A voter's promise not to help replace the leader that it last responded to, for a set
    time."""

    __slots__ = ("_leader", "_now_us", "_until_us", "duration_us")

    def __init__(self, duration_us: int, *, may_have_promised: bool) -> None:
        self.duration_us = duration_us
        self._now_us = 0
        self._leader: MemberId | None = None
        # None means that the period starts at the next tick, when the time is next known. Starting
        # it after the leader was heard only makes it longer, which is safe.
        self._until_us: int | None = None if may_have_promised else 0

    def renew(self, leader: MemberId) -> None:
        """Renews the promise not to help replace `leader`, after a message from it."""
        self._leader = leader
        self._until_us = None

    def tick(self, now_us: int) -> None:
        """Records the current time. If the promise was renewed since the last tick, its duration
        is counted from now.
        """
        if now_us < self._now_us:
            raise InvariantViolation(f"the clock went back from {self._now_us} to {now_us} us")
        self._now_us = now_us
        if self._until_us is None:
            self._until_us = now_us + self.duration_us

    def forbids_vote_for(self, candidate: MemberId) -> bool:
        """Returns whether this voter's lease promise forbids helping to elect `candidate`."""
        until_us = self._until_us
        return candidate != self._leader and (until_us is None or self._now_us < until_us)


class Lease:
    """A leader's lease within one term: the time until which no other replica can be elected."""

    __slots__ = ("_checks", "_duration_us", "_now_us", "_until_us")

    def __init__(self, duration_us: int) -> None:
        self._duration_us = duration_us
        self._now_us = 0
        self._until_us = 0
        self._checks: deque[tuple[int, int]] = deque()
        """Unconfirmed leadership checks, as (check, time at which it was passed to the host)."""

    def begin_check(self, number: int, now_us: int) -> None:
        """Records that leadership check `number` is sent at `now_us`. If a majority confirms that
        check, the lease counts from this time."""
        self._observe(now_us)
        if len(self._checks) < _CHECKS_MAX:
            self._checks.append((number, now_us))

    def confirm(self, confirmed: int) -> None:
        """Extends the lease, now that a majority has responded to leadership check `confirmed`, or
        to a later one.

        Enforces invariant R3 of docs/internals/protocols.md.
        """
        checks = self._checks
        while checks and checks[0][0] <= confirmed:
            self._until_us = checks.popleft()[1] + self._duration_us

    def is_valid(self, now_us: int) -> bool:
        """Returns whether the lease is valid at `now_us`."""
        self._observe(now_us)
        return now_us < self._until_us

    def drop(self) -> None:
        """Ends the lease. Responses to heartbeats that were already sent cannot renew it."""
        self._checks.clear()
        self._until_us = 0

    def _observe(self, now_us: int) -> None:
        if now_us < self._now_us:
            raise InvariantViolation(f"the clock went back from {self._now_us} to {now_us} us")
        self._now_us = now_us
