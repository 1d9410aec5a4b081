"""The views that a node keeps open for consistent scans.

A consistent scan reads from one *view* per partition: a snapshot taken when the scan began. The
client picks a random id for the view, so that a retry after a lost response finds the view that
the first attempt opened. The node closes a view when the client asks, or after an idle timeout,
because clients may vanish. A view stays open if the node loses leadership, but clients that
follow the leader will then go to another node.
"""

from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.codec.scan import Page, Scan, ViewAction, encode_page
from kvstore.server.replica.context import HostContext
from kvstore.server.replica.part import HostPart
from kvstore.server.replica.requests import SectionResult, SectionStatus
from kvstore.server.storage.state.partition_state import PartitionState
from kvstore.server.storage.state.partition_view import EXPIRED_SKIPPED_MAX, PartitionView

VIEWS_MAX: Final = 64
"""A node's limit on open views per user, or two per local partition if that is more. An open view
keeps the disk space of deleted keys from being reclaimed.
"""
VIEW_SHARES: Final = 8
"""The limit on open views for all users together, as a multiple of the per-user limit."""
IDLE_TICKS_MAX: Final = 600
"""A view is closed after this many idle ticks: 30 s at the usual tick of 50 ms."""

VIEW_GONE: Final = SectionResult(
    SectionStatus.EXPIRED,
    detail="the view that the scan reads from is gone: it was idle for too long, the node "
    "restarted, or another one leads now. Restart the scan",
)
_EMPTY_PAGE: Final = Page((), (), more=False)
VIEW_CLOSED: Final = SectionResult(SectionStatus.OK, encode_page(_EMPTY_PAGE))


class ScanViews(HostPart):
    """The engine snapshots (views) that a node keeps open for consistent scans.

    Time is measured in ticks.
    """

    def __init__(self, shared: HostContext) -> None:
        self._replicas = shared.replicas
        self._admission = shared.admission
        self._ticks = 0
        # Each view with the tick of its last use and its user, least recently used first.
        self._views: dict[tuple[GroupId, int], tuple[PartitionView, int, str]] = {}

    def __len__(self) -> int:
        """Returns the number of engine snapshots that are open for scans."""
        return len(self._views)

    def open(self, group: GroupId, state: PartitionState, scan: Scan, user: str) -> SectionResult:
        """Opens an engine snapshot (view) of `state` for the scan, and returns its first page.

        A view that is already open is reused. Call this only when a read of `state` would be
        linearizable.
        """
        if (group, scan.view) not in self._views:
            views_max = max(VIEWS_MAX, 2 * len(self._replicas))
            own = sum([owner == user for _view, _last, owner in self._views.values()])
            if own >= views_max or len(self._views) >= VIEW_SHARES * views_max:
                count = own if own >= views_max else len(self._views)
                whose = f" of user {user}" if user and own >= views_max else ""
                detail = f"{count} views are being read from this node by scans{whose} already"
                return SectionResult(
                    SectionStatus.OVERLOADED, detail=f"{detail}: finish or close some"
                )
            self._views[group, scan.view] = state.view(scan.start, scan.end), self._ticks, user
        return self.serve(group, scan)

    def serve(self, group: GroupId, scan: Scan) -> SectionResult:
        """Serves `scan` from an engine snapshot (view) that was opened earlier.

        If this node is a follower and lacks the view, it redirects the client to the leader.
        The view may still exist there, because a client tries other nodes after a failed call.
        Raises ExpiredRunTooLong.
        """
        key = (group, scan.view)
        found = self._views.pop(key, None)
        if found is None:
            if scan.view_action is ViewAction.CLOSE:
                return VIEW_CLOSED
            replica = self._replicas.get(group)
            leads = replica is not None and replica.is_leader
            return VIEW_GONE if leads else self._admission.not_leader_result(replica)
        view, _last, user = found
        if scan.view_action is ViewAction.CLOSE:
            view.close()
            return VIEW_CLOSED
        self._views[key] = view, self._ticks, user
        wants_page = scan.view_action is not ViewAction.KEEP
        page = view.scan(scan, EXPIRED_SKIPPED_MAX) if wants_page else _EMPTY_PAGE
        # The index lets the client's session continue from what the view has shown.
        where = view.applied_index, view.term, view.revision
        return SectionResult(SectionStatus.OK, encode_page(page), "", None, *where)

    def drop(self, group: GroupId) -> None:
        """Closes the scans' engine snapshots (views) of `group`, whose replica has closed."""
        for key in [key for key in self._views if key[0] == group]:
            self._views.pop(key)[0].close()

    def tick(self) -> None:
        """Closes the scans' engine snapshots (views) that have been idle for too long."""
        self._ticks += 1
        while self._views:
            key, (view, last, _user) = next(iter(self._views.items()))
            if self._ticks - last <= IDLE_TICKS_MAX:
                return
            del self._views[key]
            view.close()

    def close(self) -> None:
        """Closes all engine snapshots (views) that are open for scans."""
        while self._views:
            self._views.popitem()[1][0].close()
