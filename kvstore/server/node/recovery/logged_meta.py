"""The cluster map and the users as of the end of a node's meta log, whether committed or not.

The right to run a recovery is checked against this state. A survivor that crashed has applied only
what it had flushed, and has no leader to tell it what else was committed.
"""

from kvstore.cluster.partition.map import ClusterMap
from kvstore.security.access import Access
from kvstore.server.replica.log.log_store import LogStore, entries_after
from kvstore.server.storage.apply.meta_machine import MetaStateMachine


class LoggedMetaState:
    """A read-only preview of the meta group's state with the node's whole log applied.

    A disaster recovery will apply the whole log, and so reach this state. The state that is
    actually applied may be older: after a crash, a node applies its latest entries only
    when a leader confirms that they are committed, which needs a majority. That older state
    may lack the admin who wants to recover the cluster, or still list a removed admin.
    """

    def __init__(self, meta: MetaStateMachine, log: LogStore) -> None:
        self._meta = meta
        self._log = log
        self._cached_at: tuple[int, tuple[int, int]] | None = None
        self._cached = meta.map, meta.access

    @property
    def map(self) -> ClusterMap | None:
        """The newest cluster map."""
        return self._newest()[0]

    @property
    def access(self) -> Access:
        """The newest users and roles."""
        return self._newest()[1]

    def _newest(self) -> tuple[ClusterMap | None, Access]:
        applied = self._meta.applied_index
        if self._cached_at != (applied, self._log.last_index_and_term()):
            self._cached_at = applied, self._log.last_index_and_term()
            is_installing = applied + 1 < self._log.first_index()  # a snapshot
            batches = () if is_installing else entries_after(self._log, applied)
            self._cached = self._meta.preview(entry for batch in batches for entry in batch)
        return self._cached
