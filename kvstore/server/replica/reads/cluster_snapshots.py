"""A node's part in cluster-wide snapshots: pausing writes, and opening point-in-time views.

A client pauses all leaders, has each leader open a view of its partitions, and resumes them
(docs/internals/protocols.md). While a partition is paused, its leader proposes nothing that changes
what readers see, except to resolve transactions that have committed.

The views stay on this node even if it stops leading. They pin disk space and memory, so their
number, their idle time and their age are limited.
"""

import contextlib
from collections.abc import Sequence
from functools import partial
from typing import Final

from kvstore.cluster.ids import GroupId, Index, Term
from kvstore.codec.scan import Scan, encode_page
from kvstore.errors import ResourceExhausted, SnapshotExpired, Unavailable
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.reads.pause_budget import PauseBudget
from kvstore.server.replica.reads.read_server import encode_until_full, read_until_full
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import ReadRequest, SectionResult, SectionStatus, SnapshotRead
from kvstore.server.storage.state.partition_view import EXPIRED_SKIPPED_MAX, PartitionView

PAUSE_S_MAX: Final = 0.5
"""A pause ends automatically after this long, so that a dead client or node costs little."""
PAUSE_ROUND_TRIPS_MAX: Final = 10
"""With distant nodes or slow disks, a pause ends after this many round trips, each with a sync.
Beside transactions it needs six."""
DISTANT_PAUSE_S_MAX: Final = 3.0
"""No distance or disk extends a pause beyond this."""
USER_COOLDOWN_FACTOR: Final = 7
"""The break after one user's write pause, as a multiple of the pause. That user's snapshots thus
pause writes for at most an eighth of the time."""
COOLDOWN_FACTOR: Final = 5
"""The break after any write pause, as a multiple of the pause. The snapshots of all users thus
pause writes for at most a sixth of the time."""
EARLY_S_MAX: Final = 1.0
"""A pause may begin this long before the required break between pauses has ended; the remainder is
added to a later break. Without this tolerance, concurrent clients would each be admitted by some
nodes and refused by others."""
SNAPSHOTS_MAX: Final = 16
"""A node's limit on open snapshots per user. Without permissions, all callers are one user."""
SNAPSHOTS_TOTAL_MAX: Final = 64
IDLE_S_MAX: Final = 30.0
AGE_S_MAX: Final = 6 * 3600.0
KEYS_MAX: Final = 512
"""The most keys that one request reads from a partition, which takes a few milliseconds. Clients
request the remaining keys again."""

_GONE: Final = (
    "this node no longer has the snapshot: the node restarted or ran short of disk space, or the "
    f"snapshot was closed, unused for {IDLE_S_MAX:g} s, or older than {AGE_S_MAX / 3600:g} hours"
)


class LocalSnapshot:
    """This node's part of a cluster-wide snapshot.

    The node first pauses writes to some of its partitions. It then holds a point-in-time
    view of each of these partitions.
    """

    def __init__(
        self, user: str, pause_id: int, replicas: Sequence[Replica], now_s: float, pause_s: float
    ) -> None:
        self.user: Final = user
        self.pause_id: Final = pause_id
        """Identifies the pause. A delayed copy of the request may start another pause with the same
        snapshot id."""
        self.replicas: Final = replicas
        self.terms: Final[list[Term]] = [replica.core.term for replica in replicas]
        """The term in which each replica was paused."""
        self.pause_s: Final = pause_s
        """The time after which the pause ends automatically."""
        self.began_s = now_s
        self.used_s = now_s
        self.is_pausing = True
        self.had_space = False
        """Whether the disk has had enough space while the views were open."""
        self.views: Final[dict[GroupId, PartitionView]] = {}

    @property
    def has_same_terms(self) -> bool:
        """Whether every replica is still in the Raft term in which its writes were paused."""
        return [replica.core.term for replica in self.replicas] == self.terms


class ClusterSnapshots(HostPart):
    """Manages this node's part of each open cluster-wide snapshot, by user and snapshot id."""

    def __init__(self, shared: HostContext) -> None:
        self._shared = shared
        self._monotonic_s = shared.monotonic_s
        self._snapshots: dict[tuple[str, int], LocalSnapshot] = {}
        self._budget = PauseBudget(COOLDOWN_FACTOR)
        self._user_budgets: dict[str, PauseBudget] = {}

    def __len__(self) -> int:
        """Returns the number of open snapshots."""
        return len(self._snapshots)

    # Taking a snapshot

    def cooldown_s(self, user: str) -> float:
        """Returns how long `user` should wait before taking another snapshot.

        Each snapshot pauses writes, so writes need time to run freely between snapshots.
        """
        now_s, own = self._monotonic_s(), self._user_budgets.get(user)
        return max(self._budget.cooldown_s(now_s), 0.0 if own is None else own.cooldown_s(now_s))

    def require_capacity(self, user: str) -> None:
        """Raises ResourceExhausted if `user` may not open another snapshot."""
        if sum([owner == user for owner, _id in self._snapshots]) >= SNAPSHOTS_MAX:
            whose = f"user {user} has" if user else "callers have"
            raise ResourceExhausted(
                f"{whose} {SNAPSHOTS_MAX} snapshots open, which is the limit per user; close some"
            )
        if len(self._snapshots) >= SNAPSHOTS_TOTAL_MAX:
            raise ResourceExhausted(
                f"{SNAPSHOTS_TOTAL_MAX} snapshots are open, which is the limit for all users "
                "together; try again later"
            )

    def pause(
        self, user: str, snapshot_id: int, pause_id: int, groups: Sequence[GroupId]
    ) -> LocalSnapshot:
        """Starts this node's part of a cluster-wide snapshot by pausing the writes of `groups`.

        `pause_id` identifies this pause, because a delayed copy of the request could start
        another pause with the same `snapshot_id`. Raises Unavailable if this node does not lead
        all of `groups` or if the id is in use. Raises ResourceExhausted if a limit is reached.
        """
        replicas = [self._leader_replica(group) for group in groups]
        if (user, snapshot_id) in self._snapshots:
            raise Unavailable("a snapshot with this id exists; each attempt needs a new id")
        self.require_capacity(user)
        if self.cooldown_s(user) > EARLY_S_MAX:
            raise ResourceExhausted("snapshots have used up their share of time; writes come first")
        now_s, commit_s = self._monotonic_s(), self._commit_s()
        pause_s = min(DISTANT_PAUSE_S_MAX, max(PAUSE_S_MAX, PAUSE_ROUND_TRIPS_MAX * commit_s))
        snapshot = LocalSnapshot(user, pause_id, replicas, now_s, pause_s)
        self._snapshots[user, snapshot_id] = snapshot
        own_budget = self._user_budgets.setdefault(user, PauseBudget(USER_COOLDOWN_FACTOR))
        for budget in (self._budget, own_budget):
            budget.begin(now_s, pause_s / PAUSE_S_MAX)
        for replica in replicas:
            replica.snapshot_pauses += 1
        return snapshot

    def _commit_s(self) -> float:
        """Estimates the time of a commit: a round trip, and a sync on most disks."""
        links = self._shared.links
        peers_s = [each.sync_s for each in links.live_probes.values() if each.sync_s is not None]
        syncs_s = sorted([links.sync_s or 0.0, *peers_s])
        return links.longest_round_trip_s + syncs_s[len(syncs_s) // 2]

    def _leader_replica(self, group: GroupId) -> Replica:
        replica = self._shared.replicas.get(group)
        if replica is None or not replica.is_leader or self._shared.guard.is_stopped:
            raise Unavailable("a leader changed while the snapshot was taken")
        return replica

    def require_paused(self, user: str, snapshot_id: int, pause_id: int) -> LocalSnapshot:
        """Returns the snapshot if its write pause was never interrupted; otherwise raises
        Unavailable."""
        snapshot = self._snapshots.get((user, snapshot_id))
        if snapshot is None or not snapshot.is_pausing or snapshot.pause_id != pause_id:
            raise Unavailable("writes pause only briefly, and the snapshot took longer")
        for replica in snapshot.replicas:
            if self._leader_replica(replica.group) is not replica:
                raise Unavailable("a partition moved while the snapshot was taken")
        return snapshot

    def await_applied(
        self, replica: Replica, index: Index, request: ReadRequest, expires_in_ticks: int
    ) -> None:
        """Completes `request` once the leader `replica` has applied `index`.

        The request reads no keys, and only serves to wait. It fails if the replica has lost its
        leadership or that entry, because later reads would queue behind it.
        """
        if index <= replica.core.applied:
            request.settle(SectionResult(SectionStatus.OK))
            return
        if not replica.is_leader or index > replica.core.last_index:
            request.settle(SectionResult(SectionStatus.NOT_LEADER, leader=replica.leader))
            return
        self._shared.admission.expire_in(request, expires_in_ticks)
        replica.defer_read(index, request)
        self._shared.scheduler.mark_dirty(replica)

    def open_views(self, snapshot: LocalSnapshot) -> None:
        """Opens a point-in-time view of each partition of `snapshot`, while their writes are
        paused.

        Views that are already open are kept. Raises Unavailable.
        """
        with self._shared.guard, contextlib.suppress(ResourceExhausted):
            for replica in snapshot.replicas:
                if replica.state is not None and replica.group not in snapshot.views:
                    snapshot.views[replica.group] = replica.state.view()
        if len(snapshot.views) < len(snapshot.replicas):
            raise Unavailable("the node cannot read its data now")

    def resume(self, snapshot: LocalSnapshot) -> None:
        """Resumes the writes that `snapshot` has paused, unless they have already resumed."""
        if not snapshot.is_pausing:
            return
        snapshot.is_pausing = False
        now_s = self._monotonic_s()
        self._budget.end(now_s)
        self._user_budgets[snapshot.user].end(now_s)
        for replica in snapshot.replicas:
            replica.snapshot_pauses -= 1
        self._shared.scheduler.schedule()

    # Reading

    def keep_alive(self, user: str, snapshot_id: int) -> LocalSnapshot:
        """Restarts the idle timeout of a snapshot, and returns it. Raises SnapshotExpired."""
        snapshot = self._snapshots.get((user, snapshot_id))
        if snapshot is None:
            raise SnapshotExpired(_GONE)
        snapshot.used_s = self._monotonic_s()
        return snapshot

    def view(self, user: str, snapshot_id: int, group: GroupId) -> PartitionView:
        """Returns a snapshot's point-in-time view of `group`. Raises SnapshotExpired.

        The view may be closed after this turn of the event loop, so do not keep it.
        """
        view = self.keep_alive(user, snapshot_id).views.get(group)
        if view is None:
            raise SnapshotExpired("the partition has moved off this node, and its view is closed")
        return view

    def read(self, group: GroupId, request: SnapshotRead) -> SectionResult:
        """Serves a get or a page of a scan from the cluster-wide snapshot that `request` names."""
        try:
            view = self.view(request.user, request.snapshot_id, group)
            if request.scan is None:
                read, engine = partial(_read_records, view), self._shared.stores.engine
                result = encode_until_full(
                    read_until_full(engine, read, request.keys[:KEYS_MAX], 1)
                )
            else:
                result = encode_page(view.scan(request.scan, EXPIRED_SKIPPED_MAX))
        except SnapshotExpired as problem:
            return SectionResult(SectionStatus.EXPIRED, detail=str(problem))
        except ResourceExhausted as problem:
            return SectionResult(SectionStatus.OVERLOADED, detail=str(problem))
        return SectionResult(
            SectionStatus.OK, result, "", None, view.applied_index, view.term, view.revision
        )

    # Closing

    def release(self, user: str, snapshot_id: int) -> None:
        """Ends a cluster snapshot's write pause, and closes its engine snapshots (views).

        Ignores an unknown snapshot.
        """
        snapshot = self._snapshots.pop((user, snapshot_id), None)
        if snapshot is not None:
            self.resume(snapshot)
            while snapshot.views:
                snapshot.views.popitem()[1].close()

    def drop(self, group: GroupId) -> None:
        """Closes the engine snapshots (views) of `group`, whose replica has closed."""
        for snapshot in self._snapshots.values():
            if group in snapshot.views:
                snapshot.views.pop(group).close()

    def tick(self) -> None:
        """Releases the snapshots that have timed out, or were open when disk space ran short."""
        if not self._snapshots and not self._user_budgets:
            return
        now_s, has_space = self._monotonic_s(), not self._shared.space.is_short
        for (user, snapshot_id), snapshot in list(self._snapshots.items()):
            snapshot.had_space |= has_space
            age_s_max = snapshot.pause_s if snapshot.is_pausing else AGE_S_MAX
            is_expired = (
                now_s - snapshot.began_s >= age_s_max or now_s - snapshot.used_s >= IDLE_S_MAX
            )
            # Views opened before the disk filled up may be the cause, so close them. Later views
            # stay open, so that operators can back up a full node.
            if is_expired or (snapshot.had_space and not has_space):
                self.release(user, snapshot_id)
        budgets = self._user_budgets.items()
        self._user_budgets = {user: each for user, each in budgets if not each.is_idle(now_s)}

    def close(self) -> None:
        """Releases all snapshots."""
        for user, snapshot_id in list(self._snapshots):
            self.release(user, snapshot_id)


def _read_records(view: PartitionView, keys: Sequence[bytes]) -> list[bytes | None]:
    pages = [view.scan(Scan(key, key + b"\0", 1, 1)) for key in keys]
    return [page.records[0] if page.records else None for page in pages]
