"""A tick-based failure detector that tracks when each peer was last heard from.

Its results are guesses that affect only timing: they wake the groups that an unreachable node
leads, and let requests fail early with "no majority". Safety never depends on them.
"""

from collections.abc import Collection, Iterable
from typing import Final

from kvstore.cluster.ids import ReplicaId

UNKNOWN_SILENCE_TICKS: Final = 1 << 60
"""The silence reported for an unknown peer: it has left, or this node does not know it yet."""


class PeerContacts:
    """Records when each peer was last heard from, in host ticks.

    A peer is *suspected* once it has been silent for `suspect_after_ticks` ticks (at least 1). A
    peer that was never heard from counts as silent since tracking began. All replicas on a node
    fail together, so one counter per peer serves every group.

    Only neighbors are tracked (neighbors.py). The other nodes of the cluster are *distant*, and are
    never suspected.
    """

    __slots__ = (
        "_distant",
        "_full_until",
        "_last_contact_at",
        "_me",
        "_now",
        "_observers",
        "_silent_since",
        "_suspect_after_ticks",
        "_unfit_until",
    )

    def __init__(self, me: ReplicaId, peers: Iterable[ReplicaId], suspect_after_ticks: int) -> None:
        if suspect_after_ticks < 1:
            raise ValueError(f"suspect_after_ticks is {suspect_after_ticks}; it must be 1 or more")
        self._me = me
        self._suspect_after_ticks = suspect_after_ticks
        self._now = 0
        self._silent_since: dict[ReplicaId, int] = {}
        self._last_contact_at: dict[ReplicaId, int] = {}
        self._distant: set[ReplicaId] = set()
        self._observers: dict[ReplicaId, None] = {}
        self._unfit_until: dict[ReplicaId, int] = {}
        self._full_until: dict[ReplicaId, int] = {}
        self.set_tracked(peers)

    def set_tracked(self, peers: Iterable[ReplicaId], known: Iterable[ReplicaId] = ()) -> None:
        """Sets the `peers` to monitor for silence, keeping the state of those already monitored.

        The other `known` peers become *distant*: they are not monitored, and so never suspected.
        """
        kept = set(peers) - {self._me}
        self._distant = set(known) - kept - {self._me}
        # A peer that is no longer tracked may still track this node, so keep sending to that peer.
        self._observers = {
            peer: None
            for peer in (*self._observers, *self._silent_since)
            if peer in self._distant and self.is_alive(peer)
        }
        self._silent_since = {
            peer: self._silent_since.get(peer, self._now) for peer in sorted(kept)
        }
        self._last_contact_at = {
            peer: at
            for peer, at in self._last_contact_at.items()
            if peer in kept or peer in self._distant
        }

    def is_alive(self, peer: ReplicaId) -> bool:
        """Returns whether `peer` has sent a message within the last `suspect_after_ticks` ticks."""
        return self.is_reachable(peer, self._suspect_after_ticks)

    @property
    def peers(self) -> Collection[ReplicaId]:
        """The tracked peers, in ascending order."""
        return self._silent_since.keys()

    @property
    def observers(self) -> Collection[ReplicaId]:
        """The peers that monitor this node and so need its keep-alives, although this node does
        not monitor them."""
        return self._observers.keys()

    def record_contact(self, peer: ReplicaId) -> None:
        """Records a message from `peer`. Ignores an unknown peer, which may have left."""
        if peer in self._silent_since:
            self._silent_since[peer] = self._last_contact_at[peer] = self._now
        elif peer in self._distant:
            self._last_contact_at[peer] = self._now
            self._observers[peer] = None

    def remove_observer(self, peer: ReplicaId) -> None:
        """Stops sending keep-alives to `peer`, which has said that it does not monitor this node.

        Otherwise two nodes that once monitored each other would reply to each other forever.
        """
        self._observers.pop(peer, None)

    def record_unfit(self, peer: ReplicaId, *, accepts_entries: bool, for_ticks: int) -> None:
        """Records `peer`'s report that it is unfit to lead (fitness/).

        `accepts_entries` says whether it can still store log entries. The report is valid for
        `for_ticks` ticks, or until the peer sends another.
        """
        self._unfit_until[peer] = self._now + for_ticks
        self._full_until[peer] = self._now if accepts_entries else self._now + for_ticks

    def is_fit_to_lead(self, peer: ReplicaId) -> bool:
        """Returns True unless `peer` recently reported that it is unfit to lead."""
        return self._unfit_until.get(peer, 0) <= self._now

    def accepts_entries(self, peer: ReplicaId) -> bool:
        """Returns True unless `peer` recently reported that it cannot store entries."""
        return self._full_until.get(peer, 0) <= self._now

    def tick(self) -> list[ReplicaId]:
        """Advances by one tick, and returns the peers whose silence has just reached
        `suspect_after_ticks`, in ascending order.

        A peer is returned again only if it has been heard from in between.
        """
        self._now += 1
        if self._observers:
            self._observers = {peer: None for peer in self._observers if self.is_alive(peer)}
        # Time advances by one, so the silence of every peer passes through this exact value.
        begun = self._now - self._suspect_after_ticks
        return [peer for peer, since in self._silent_since.items() if since == begun]

    def silent_ticks(self, peer: ReplicaId) -> int:
        """Returns the ticks since `peer` was last heard from: 0 for a peer that is not
        monitored, and UNKNOWN_SILENCE_TICKS for an unknown one."""
        since = self._silent_since.get(peer)
        if since is None:
            return 0 if peer in self._distant else UNKNOWN_SILENCE_TICKS
        return self._now - since

    def suspects(self, limit_ticks: int | None = None) -> list[ReplicaId]:
        """Returns the peers silent for at least `limit_ticks` (default: `suspect_after_ticks`), in
        ascending order."""
        limit = self._suspect_after_ticks if limit_ticks is None else limit_ticks
        return [peer for peer, since in self._silent_since.items() if self._now - since >= limit]

    def count_reachable(self, replicas: Iterable[ReplicaId], within_ticks: int) -> int:
        """Returns how many of `replicas` were heard from less than `within_ticks` ticks ago."""
        return sum([self.is_reachable(replica, within_ticks) for replica in replicas])

    def is_reachable(self, replica: ReplicaId, within_ticks: int) -> bool:
        """Returns whether `replica` was heard from less than `within_ticks` ticks ago.

        Always True for this node, and always False for a peer that was never heard from.
        """
        if replica == self._me:
            return True
        at = self._last_contact_at.get(replica)
        return at is not None and at > self._now - within_ticks

    def can_store_entries(self, replica: ReplicaId, within_ticks: int) -> bool:
        """Returns whether `replica` is reachable and, by its latest report, can store entries."""
        return self.accepts_entries(replica) and self.is_reachable(replica, within_ticks)
