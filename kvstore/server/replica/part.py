"""The base class for the parts of a host."""

from kvstore.cluster.ids import GroupId


class HostPart:
    """Base class for the components of the host, the object that runs all replicas of a node.

    A subclass overrides the lifecycle hooks that it needs. The host calls them in the order of
    `HostParts.in_order`.
    """

    def tick(self) -> None:
        """Advances the part's timers by one tick."""

    def drop(self, group: GroupId) -> None:
        """Forgets `group`, whose replica has closed."""

    def close(self) -> None:
        """Releases this part's engine snapshots and waiting requests once the host has stopped."""
