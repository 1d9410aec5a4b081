"""The users and roles that a node enforces after a restart."""

from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.partition.map import ClusterMap
from kvstore.security.access import Access
from kvstore.server.node.recovery.logged_meta import LoggedMetaState
from kvstore.server.replica.host import Host


class RestartedMeta:
    """The meta group's applied state, but with the users of the node's log until it has caught up.

    After a crash, a node has applied only what it had flushed, and needs a leader to apply more.
    Without its log, it would accept tokens that it had already refused. The last changes in the log
    may never commit, but an admin has asked for them, and was not told that they had failed.
    """

    def __init__(self, host: Host) -> None:
        self._host = host
        self._started_s = host.monotonic_s()
        log = host.replicas[META_GROUP].log
        self._logged: Access | None = LoggedMetaState(host.meta, log).access

    @property
    def map(self) -> ClusterMap | None:
        """The applied cluster map."""
        return self._host.meta.map

    @property
    def access(self) -> Access:
        """The newest users and roles that this node knows."""
        host, logged = self._host, self._logged
        if logged is not None:
            is_ahead = logged.epoch > host.meta.access.epoch
            if is_ahead and not host.parts.follower_reads.has_map_as_of(self._started_s):
                return logged
            self._logged = None
        return host.meta.access
