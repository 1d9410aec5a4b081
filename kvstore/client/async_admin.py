"""The part of AsyncClient for operators: cluster status, backups, scrubs and placement."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Collection, Sequence
from contextlib import aclosing, suppress
from functools import partial
from typing import TYPE_CHECKING

from kvstore.client.base import ClientBase
from kvstore.client.values import V
from kvstore.cluster.ids import META_GROUP, GroupId, PartitionId, group_of
from kvstore.cluster.partition.map import ClusterMap, ClusterSettings
from kvstore.errors import InvalidArgument, ReadOnly
from kvstore.operations.arguments import as_bytes

if TYPE_CHECKING:
    from kvstore.client.admin.backup import BackupEvent
    from kvstore.client.admin.callers import Caller
    from kvstore.client.admin.hot_keys import HotBy, HotKey
    from kvstore.client.admin.leaders import LeaderPlacement
    from kvstore.client.admin.node_metrics import NodeMetrics
    from kvstore.client.admin.reshaping import ShapeChange
    from kvstore.client.admin.scrub import GroupScrub, ScrubProgress
    from kvstore.client.admin.status import ClusterStatus, Location


class AsyncAdmin(ClientBase[V]):
    """The methods of AsyncClient, its subclass, that inspect and operate the cluster."""

    async def locate(self, key: bytes | str, *, timeout_s: float | None = None) -> Location:
        """Returns the partition of `key`, with its current leader and replicas."""
        from kvstore.client.admin.status import Location  # noqa: PLC0415 - loaded when it is called

        full = self._full_key(key)
        dispatcher, deadline_s = await self._core.begin_with_fresh_map(timeout_s)
        cluster = dispatcher.cluster
        cluster.limits.check_key(full)
        partition = dispatcher.partition_of(full)
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline_s):
                await cluster.ask_for_leader(partition)
        nodes, known = cluster.nodes, cluster.leader_of(partition)
        leader = None if known is None else nodes[known].node_id
        replicas = tuple(nodes[replica].node_id for replica in cluster.replicas_of(partition))
        return Location(as_bytes("key", key), partition, leader, replicas)

    async def status(self, *, timeout_s: float | None = None) -> ClusterStatus:
        """Returns the status of all nodes and partitions. Unreachable nodes are marked as such."""
        from kvstore.client.admin.status_fetch import fetch_own_status  # noqa: PLC0415 - loaded when called

        return await fetch_own_status(self._core, self._core.checked_timeout_s(timeout_s))

    async def hot_keys(
        self, by: HotBy = "reads", *, limit: int = 10, timeout_s: float | None = None
    ) -> tuple[HotKey, ...]:
        """Returns the most heavily used keys, hottest first.

        `by` is "reads", "writes" or "bytes", or "scans" for the prefixes that scans read most.
        `limit` is at most 64. The rates are estimates over the last minute or two. Reads served by
        a near cache do not count.
        """
        self._usage.whole_cluster("hot_keys")
        from kvstore.client.admin.hot_keys import fetch_hot_keys  # noqa: PLC0415 - loaded when it is called

        dispatcher, deadline_s = await self._core.begin_with_fresh_map(timeout_s)
        remaining_s = max(0.001, deadline_s - dispatcher.loop.time())
        cluster_map = dispatcher.cluster.map
        return await fetch_hot_keys(
            dispatcher.cluster.connections, cluster_map, by, limit, remaining_s
        )

    async def callers(
        self, *, limit: int = 10, timeout_s: float | None = None
    ) -> tuple[Caller, ...]:
        """Returns the programs that have caused the most load in the last minute, busiest first.

        `limit` is at most 64. A user who is no admin gets only the callers of that user.
        """
        self._usage.whole_cluster("callers")
        from kvstore.client.admin.callers import fetch_callers  # noqa: PLC0415 - loaded when it is called

        dispatcher, deadline_s = await self._core.begin_with_fresh_map(timeout_s)
        cluster = dispatcher.cluster
        remaining_s = max(0.001, deadline_s - dispatcher.loop.time())
        return await fetch_callers(cluster.connections, cluster.map, limit, remaining_s)

    async def node_metrics(self, *, timeout_s: float | None = None) -> tuple[NodeMetrics, ...]:
        """Returns each node's metrics (docs/reference/metrics.md). Unreachable nodes are marked."""
        from kvstore.client.admin.node_metrics import fetch_metrics  # noqa: PLC0415 - loaded when called

        dispatcher, deadline_s = await self._core.begin_with_fresh_map(timeout_s)
        remaining_s = max(0.001, deadline_s - dispatcher.loop.time())
        return await fetch_metrics(
            dispatcher.cluster.connections, dispatcher.cluster.map, remaining_s
        )

    async def cluster_map(self, *, timeout_s: float | None = None) -> ClusterMap:
        """Returns the current cluster map: all nodes, and the partitions that they hold."""
        dispatcher, _ = await self._core.begin_with_fresh_map(timeout_s)
        return dispatcher.cluster.map

    async def backup(
        self, partition: int, *, timeout_s: float | None = None
    ) -> AsyncGenerator[BackupEvent]:
        """Yields a point-in-time snapshot of one partition, for a backup.

        The snapshot includes every write that was acknowledged before the call. `timeout_s` applies
        to the start, and to each chunk.
        """
        self._usage.whole_cluster("backup")
        from kvstore.client.admin.backup import partition_events  # noqa: PLC0415 - loaded when it is called

        partition_id = PartitionId(partition)
        async with aclosing(partition_events(self._core, partition_id, timeout_s)) as events:
            async for event in events:
                yield event

    async def scrub(
        self,
        partitions: Sequence[int] | None = None,
        *,
        timeout_s: float | None = None,
        progress: ScrubProgress = lambda _done, _of: None,
    ) -> tuple[GroupScrub, ...]:
        """Compares the replicas of `partitions`; by default, of all partitions and the meta group.

        Each replica hashes all its data as of the same log index, which takes as long as reading
        the data. `timeout_s` does not limit that time. It limits the wait for a group's leader to
        start or restart the scrub; after that, the result lists the group as not compared. The call
        raises InvalidArgument if a partition does not exist.
        """
        from kvstore.client.admin.scrub import ScrubRun  # noqa: PLC0415 - loaded when it is called

        dispatcher, _ = await self._core.begin_with_fresh_map(timeout_s)
        cluster_map = dispatcher.cluster.map
        run = ScrubRun(
            dispatcher.cluster.connections,
            cluster_map,
            _groups_to_scrub(partitions, len(cluster_map.partitions)),
            newest_map=partial(self.cluster_map, timeout_s=timeout_s),
            timeout_s=self._core.checked_timeout_s(timeout_s),
            progress=progress,
        )
        return await run.run()

    async def gather_leaders(
        self, node_id: str, *, timeout_s: float | None = None
    ) -> LeaderPlacement:
        """Makes `node_id` the leader of every partition that it holds, and waits until it is.

        If no node has that name, it names a zone, whose nodes then share the leaders evenly.
        The preference is stored in the cluster map, and survives restarts and moves until you call
        `spread_leaders`. Other nodes lead while the preferred one cannot.
        The result lists as `unsettled` the partitions whose leader did not move within `timeout_s`.
        The call raises InvalidArgument if there is no such node or zone.
        """
        if not node_id:
            raise InvalidArgument("node_id is empty; it must be the name of a node or a zone")
        return await self._place_leaders(node_id, timeout_s)

    async def spread_leaders(self, *, timeout_s: float | None = None) -> LeaderPlacement:
        """Spreads the partition leaders evenly over all nodes.

        Partitions that are hot now get different leaders, as far as even counts allow.
        """
        return await self._place_leaders("", timeout_s)

    async def reshape(
        self,
        change: ShapeChange,
        node_id: str = "",
        *,
        dry_run: bool = False,
        timeout_s: float | None = None,
    ) -> bool:
        """Drains or removes a node, or pauses rebalancing.

        "drain" moves all of the node's partitions to other nodes, and "undrain" cancels that.
        "remove" removes a node that holds nothing, and "remove-dead" a node that will not come
        back. If the cluster has no such node, "remove" changes nothing and returns True, whereas
        "remove-dead" fails. "pause" stops moves that only improve balance, until "resume".

        The call returns once the cluster has accepted the change. Partitions move afterwards, and
        `status().shape` shows the progress. The call returns False while other nodes are still
        taking over a dead node's partitions; in that case, call it again. With `dry_run`, nothing
        changes. The call raises InvalidArgument if the change is not possible.
        """
        from kvstore.client.admin.reshaping import ReshapeCall  # noqa: PLC0415 - loaded when it is called

        dispatcher, deadline_s = await self._core.begin_with_fresh_map(timeout_s)
        newest_map = partial(self.cluster_map, timeout_s=timeout_s)
        run = ReshapeCall(dispatcher.cluster.connections, newest_map, deadline_s)
        return await run.run(change, node_id, dry_run=dry_run)

    async def configure(
        self,
        *,
        replicas: int | None = None,
        value_bytes_max: int | None = None,
        timeout_s: float | None = None,
    ) -> ClusterSettings:
        """Changes the given settings of the cluster, and returns all its settings.

        `value_bytes_max` can only rise. Partitions gain or lose `replicas` after the call has
        returned, and `status().shape` shows the progress. The call raises InvalidArgument if the
        change is not possible.
        """
        from kvstore.client.admin.reshaping import ConfigureCall  # noqa: PLC0415 - loaded when it is called

        dispatcher, deadline_s = await self._core.begin_with_fresh_map(timeout_s)
        if replicas is None and value_bytes_max is None:
            return dispatcher.cluster.map.settings
        newest_map = partial(self.cluster_map, timeout_s=timeout_s)
        call = ConfigureCall(dispatcher.cluster.connections, newest_map, deadline_s)
        return await call.run(replicas, value_bytes_max)

    async def _place_leaders(self, node_id: str, timeout_s: float | None) -> LeaderPlacement:
        from kvstore.client.admin.leaders import PreferLeadersCall  # noqa: PLC0415 - loaded when it is called

        dispatcher, deadline_s = await self._core.begin_with_fresh_map(timeout_s)
        newest_map = partial(self.cluster_map, timeout_s=timeout_s)
        return await PreferLeadersCall(dispatcher.cluster.connections, newest_map, deadline_s).run(
            node_id
        )

    async def _lasting_read_only(self, keys: Collection[bytes]) -> dict[bytes, ReadOnly]:
        """Implements `gateway_hooks.lasting_read_only`."""
        from kvstore.client.admin.read_only import lasting_refusals  # noqa: PLC0415 - loaded when called

        return await lasting_refusals(self, keys)


def _groups_to_scrub(partitions: Sequence[int] | None, count: int) -> list[GroupId]:
    """Returns the Raft groups of `partitions`.

    If `partitions` is None, returns the meta group and the groups of all `count`
    partitions.
    """
    if partitions is None:
        return [META_GROUP, *(group_of(PartitionId(number)) for number in range(count))]
    for number in partitions:
        if not 0 <= number < count:
            raise InvalidArgument(f"partition is {number}; it must be 0 to {count - 1}")
    return [group_of(PartitionId(number)) for number in dict.fromkeys(partitions)]
