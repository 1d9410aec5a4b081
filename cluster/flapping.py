"""Flap damping: delays the return of leaderships to a node that keeps going silent.

Each node keeps its own record of its peers, in its own ticks. So a pause of all nodes at once
counts against none of them. Neither does a graceful stop, because the node leads nothing by then.
Only the return to a preferred leader waits: the node may still win an election, or take over from a
node that stops.
"""

from dataclasses import dataclass
from typing import Final

from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.membership import PeerContacts

WAIT_PERIODS: Final = (0, 0, 0, 16, 32, 64, 128, 256)
"""How long a peer must be heard without a gap, by its number of flaps. A period is the minimum
election timeout."""
FORGIVE_PERIODS: Final = 50
"""Each such time after the wait takes one flap off the record."""


@dataclass(slots=True)
class _Record:
    flaps: int = 0
    good_ticks: int = 0


class FlapDamping:
    """Counts how often each peer has recently gone silent while it led a group."""

    def __init__(self, contacts: PeerContacts, period_ticks: int) -> None:
        self._contacts = contacts
        self._period_ticks = period_ticks
        self._records: dict[ReplicaId, _Record] = {}

    def on_leader_silent(self, peer: ReplicaId) -> None:
        """Records that `peer` has gone silent while it led a group."""
        if not self.must_wait(peer):
            flaps = self._records.get(peer, _Record()).flaps
            self._records[peer] = _Record(min(flaps + 1, len(WAIT_PERIODS) - 1))

    def tick(self) -> None:
        """Advances by one tick. Silence starts a peer's wait again."""
        for peer, record in list(self._records.items()):
            is_interrupted = self.must_wait(peer) and not self._contacts.is_alive(peer)
            record.good_ticks = 0 if is_interrupted else record.good_ticks + 1
            if record.good_ticks >= self._wait_ticks(record) + FORGIVE_PERIODS * self._period_ticks:
                record.flaps -= 1
                record.good_ticks = self._wait_ticks(record)
            if not record.flaps or peer not in self._contacts.peers:
                del self._records[peer]

    def must_wait(self, peer: ReplicaId, within_periods: int = WAIT_PERIODS[-1]) -> bool:
        """Returns whether `peer` may not have its leaderships back yet, and was last silent less
        than `within_periods` ago."""
        record = self._records.get(peer)
        return record is not None and record.good_ticks < min(
            self._wait_ticks(record), within_periods * self._period_ticks
        )

    def _wait_ticks(self, record: _Record) -> int:
        return WAIT_PERIODS[record.flaps] * self._period_ticks
