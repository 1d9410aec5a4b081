"""The core of the Admin service: node status, the cluster map, scrubs and preferred leaders."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import asdict
from typing import Final

from kvstore.client.transport.channel import OpenChannel
from kvstore.cluster.ids import (
    META_GROUP,
    GroupId,
    NodeId,
    PartitionId,
    partition_of,
    replica_of,
)
from kvstore.cluster.levels import BASE_LEVEL
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import GatherLeaders, SetPreferredLeaders
from kvstore.cluster.partition.placement import concentrate_leaders, spread_leaders
from kvstore.cluster.raft.ready import Role
from kvstore.cluster.scrub import Outcome
from kvstore.errors import InvalidArgument, OutcomeUnknown, Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.security.login import Login
from kvstore.server.control.rebalancer import ready_members
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.scrub.comparisons import ScrubResult
from kvstore.server.replica.space import Space
from kvstore.server.service.admin.meta_calls import MetaCalls
from kvstore.server.service.admin.read_only_service import (
    ReadOnlyService,
    led_states,
    visible_prefixes,
)
from kvstore.server.service.admin.rejoin import RejoinService
from kvstore.server.service.auth.caller_context import current_user
from kvstore.server.service.node_context import NodeContext, is_unused
from kvstore.server.service.rpc.handlers import ADMIN, Context, Methods, service_methods
from kvstore.system.machine import installed_build

_PREFER_TIMEOUT_S: Final = 3.0
_SYNC_TIMEOUT_S: Final = 2.0
"""A little less than the time after which a disk counts as stuck, and takes no entries."""
_ROLES = {
    Role.LEADER: "leader",
    Role.FOLLOWER: "follower",
    Role.CANDIDATE: "candidate",
    Role.PRE_CANDIDATE: "pre-candidate",
}
_OUTCOMES = {
    Outcome.AGREED: pb.SCRUB_OUTCOME_AGREED,
    Outcome.PARTIAL: pb.SCRUB_OUTCOME_PARTIAL,
    Outcome.DIVERGED: pb.SCRUB_OUTCOME_DIVERGED,
    Outcome.UNDECIDED: pb.SCRUB_OUTCOME_UNDECIDED,
}


class AdminService:
    """Serves Admin.Status, GetMap, Scrub and PreferLeaders, and assembles the whole service."""

    def __init__(
        self,
        this_node: NodeContext,
        open_channel: OpenChannel,
        tick_s: float,
        data_bytes: Callable[[], int] = lambda: 0,
        opener_for_user: Callable[[Login], OpenChannel] | None = None,
    ) -> None:
        """Creates the admin service of a node.

        `data_bytes` estimates the size of the engine's data. `opener_for_user(login)` returns a
        channel opener, which this node uses to forward calls on behalf of a user.
        """
        self._this_node = this_node
        self._data_bytes = data_bytes
        self.meta_calls: Final = MetaCalls(this_node, open_channel, tick_s, opener_for_user)
        """Routes calls to the leader of the meta group."""
        self._rejoin_service = RejoinService(
            this_node, self.own_status, open_channel, self.meta_calls
        )
        self._shape: Callable[[], pb.Shape | None] = lambda: None
        self._hot_partitions: Callable[[], Awaitable[Sequence[PartitionId]]] | None = None

    def handler(self, *others: object) -> Methods:
        """Returns the RPC handlers. `others` implement the remaining Admin methods."""
        return service_methods(
            ADMIN, self, self._rejoin_service, ReadOnlyService(self._this_node), *others
        )

    def set_shape_source(self, shape: Callable[[], pb.Shape | None]) -> None:
        """Sets the callback that supplies the `shape` field of the node's status: the placement of
        partitions on nodes, and the pending moves."""
        self._shape = shape

    def set_hot_partitions_source(
        self, hot: Callable[[], Awaitable[Sequence[PartitionId]]]
    ) -> None:
        """Sets the callback that finds the partitions which a spread of leaders separates."""
        self._hot_partitions = hot

    async def status(self, request: pb.StatusRequest, _context: Context) -> pb.StatusResponse:
        """Returns the status of this node and its replicas."""
        if request.sync_disk:
            await self._sync_disk()
        status = self.own_status()
        status.read_only.extend(
            visible_prefixes(led_states(self._this_node.host.replicas.values()))
        )
        return status

    async def _sync_disk(self) -> None:
        """Waits for a log write that begins after this call. Raises Unavailable if it is late."""
        host, clock = self._this_node.host, asyncio.get_running_loop().time
        begun, end_s = host.parts.pipeline.syncs, clock() + _SYNC_TIMEOUT_S
        while host.parts.pipeline.writes_ended <= begun and host.space.space is Space.ENOUGH:
            if host.is_stopped or clock() > end_s:
                raise Unavailable(f"the disk did not finish a sync within {_SYNC_TIMEOUT_S:g} s")
            host.parts.pipeline.test_disk()
            await asyncio.sleep(self._ticks_to_s(1))

    def own_status(self) -> pb.StatusResponse:
        """Builds the status of this node and its replicas, without an RPC."""
        this_node = self._this_node
        host = this_node.host
        scrubber, progress = host.parts.scrubber, this_node.log_progress()
        return pb.StatusResponse(
            node_id=this_node.node_id,
            replica_id=this_node.me,
            cluster_id=this_node.cluster_id,
            version=this_node.version,
            form=installed_build(),
            tls=this_node.requirements.tls,
            auth=this_node.requirements.auth,
            map_epoch=this_node.epoch,
            uptime_s=this_node.uptime_s(),
            replicas=[self._replica_status(replica) for replica in host.replicas.values()],
            rounds=host.rounds,
            log_syncs=host.parts.pipeline.syncs,
            messages_sent=host.messages_sent,
            log_bytes=this_node.log_bytes(),
            log_runs={run.id: run.first_batch for run in progress.runs},
            synced_batch=progress.synced_batch,
            short_of_space=host.space.lacks_space,
            free_bytes=host.space.free_bytes or 0,
            loop_lag_ms_p99=1000 * this_node.loop_lag.p99_s,
            loop_lag_ms_max=1000 * this_node.loop_lag.max_s,
            round_ms_p99=1000 * this_node.round_times.p99_s,
            round_ms_max=1000 * this_node.round_times.max_s,
            log_write_ms_max=1000 * this_node.slowest_log_write_s(),
            unfit_reason=this_node.unfit_reason(),
            links=[pb.LinkStatus(**asdict(link)) for link in this_node.links()],
            unfit_peers={
                peer: probe.unfit_reason
                for peer, probe in host.links.live_probes.items()
                if probe.unfit_reason
            },
            disk_wait_share=host.parts.disk_waits.share,
            overload_ms=host.links.overload_ms,
            scrubs=scrubber.finished,
            scrub_mismatches=scrubber.mismatches,
            scrub_age_s=self._ticks_to_s(scrubber.ticks_since_last or 0),
            scrubbed_replicas=scrubber.agreed,
            rebuilds=this_node.rebuilds(),
            level=this_node.level,
            cluster_level=this_node.cluster_level,
            data_bytes=self._data_bytes(),
            shape=self._shape(),
            warnings=this_node.warnings(),
            machine=this_node.machine,
            zone=this_node.zone,
            weight=this_node.weight,
            access_epoch=host.meta.access.epoch,
            open_transactions=sum(
                len(replica.state.intents.transactions_on_keys())
                for replica in host.replicas.values()
                if replica.is_leader and replica.state is not None
            ),
        )

    async def get_map(self, request: pb.GetMapRequest, context: Context) -> pb.GetMapResponse:
        """Returns the cluster map, with the leaders and log indexes that this node knows."""
        message = self._this_node.map_message(is_current=request.with_current_addresses)
        cluster_map = self._this_node.host.meta.map
        if cluster_map is None:
            raise Unavailable("the cluster is still starting")
        voters = cluster_map.voters if request.with_current_addresses else ()
        applied, forgotten = [0] * len(cluster_map.partitions), [0] * len(cluster_map.partitions)
        for group, replica in self._this_node.host.replicas.items():
            if group != META_GROUP and (state := replica.state) is not None:
                applied[partition_of(group)] = state.applied_index
                forgotten[partition_of(group)] = state.forgotten_through
        return pb.GetMapResponse(
            map=message,
            meta_voter_ids=voters,
            is_founded_by_mistake=self._this_node.is_founded_by_mistake(),
            is_unused=is_unused(self._this_node.host),
            applied_indexes=applied,
            forgotten_through=forgotten,
            delay_ms=self._this_node.overload.delay_ms,
            is_overloaded=self._this_node.overload.is_overloaded,
        )

    async def scrub(self, request: pb.ScrubRequest, _context: Context) -> pb.ScrubResponse:
        """Reports scrub progress of the groups that this node leads, and starts scrubs if asked."""
        groups = [GroupId(group) for group in request.group_ids]
        return pb.ScrubResponse(
            groups=[self._scrub_progress(group, request.begin) for group in groups]
        )

    async def prefer_leaders(
        self, request: pb.PreferLeadersRequest, _context: Context
    ) -> pb.PreferLeadersResponse:
        """Sets the preferred leaders, and returns once a majority has the change.

        The preference is part of the cluster map, so it survives restarts. Leadership then follows
        the map (`kvstore/server/control/leader_balancer.py`).
        """
        try:
            async with asyncio.timeout(_PREFER_TIMEOUT_S):
                await self._set_preferred_leaders(request.node_id)
        except TimeoutError:
            raise OutcomeUnknown(
                "no majority answered in time: the change may or may not have taken effect; retry"
            ) from None
        return pb.PreferLeadersResponse(map=self._this_node.map_message())

    async def _set_preferred_leaders(self, name: str) -> None:
        """Proposes that the node or zone `name` leads its partitions or, if it is empty, an even
        spread of leaders. Waits until the cluster map shows the change."""
        host = self._this_node.host
        if not host.replicas[META_GROUP].is_leader:
            raise Unavailable("this node does not lead the meta group")
        if host.meta.map is None or host.meta.map.level < BASE_LEVEL:
            raise Unavailable("the cluster is still starting")
        if current_user():  # a new leader may have yet to apply the user's revocation
            await self.meta_calls.confirm_caller()
        is_spread = host.meta.map.node(NodeId(name)) is None
        hot = await self._hot_partitions() if is_spread and self._hot_partitions else ()
        command = _leaders_command(host.meta.map, name, hot)
        if command is None:
            return

        def is_applied(newest: ClusterMap) -> bool:
            wanted = command.leaders.items()
            is_set = all(newest.replicas_of(partition)[0] == each for partition, each in wanted)
            return is_set and not _leaders_command(newest, name)

        await self.meta_calls.propose(command, lambda newest: is_applied(newest) or None)

    def _scrub_progress(self, group: GroupId, begin: bool) -> pb.ScrubProgress:
        """Returns the progress of the scrub (comparison of replicas) of `group`. With `begin`,
        first requests a new scrub. The result is empty unless this node leads the group."""
        host = self._this_node.host
        replica, comparisons = host.replicas.get(group), host.parts.scrubber.comparisons
        if replica is None or not replica.is_leader:
            return pb.ScrubProgress(group_id=group)
        if begin and not host.is_stopped:
            comparisons.request(group)
        result = comparisons.result(group)
        return pb.ScrubProgress(
            group_id=group,
            is_leader=True,
            is_under_way=comparisons.is_in_progress(group),
            last_index=replica.core.last_index,
            result=None if result is None else _scrub_result(result),
        )

    def _replica_status(self, replica: Replica) -> pb.ReplicaStatus:
        core = replica.core
        status = pb.ReplicaStatus(
            group_id=replica.group,
            role=_ROLES[core.role],
            term=core.term,
            leader_replica_id=replica.leader or 0,
            last_index=core.last_index,
            commit_index=core.commit,
            applied_index=core.applied,
            lags=[
                pb.ReplicaLag(
                    replica_id=replica_of(peer.replica), entries=core.last_index - peer.match
                )
                for peer in core.status().peers
            ],
            voter_ids=sorted(map(replica_of, core.configuration.voters)),
            outgoing_voter_ids=sorted(map(replica_of, core.configuration.outgoing)),
            is_changing_members=core.is_changing_members,
        )
        if replica.is_leader:
            may_commit = self._this_node.host.admission.may_commit(replica)
            status.is_stalled = self._this_node.is_disk_stuck() or not may_commit
            status.voter_member_ids.extend(sorted(core.configuration.voters))
            status.ready_member_ids.extend(sorted(ready_members(self._this_node.host, replica)))
        if replica.group != META_GROUP:
            now_s = self._this_node.host.monotonic_s()
            rates = self._this_node.load.rates(partition_of(replica.group), now_s)
            status.reads_per_s, status.writes_per_s, status.bytes_per_s = rates
        scrubber = self._this_node.host.parts.scrubber
        last = scrubber.records.get(replica.group)
        if last is not None:
            status.scrub_index = last.index
            status.scrub_outcome = _OUTCOMES[last.outcome]
            status.scrub_age_s = self._ticks_to_s(scrubber.age_ticks(last))
        return status

    def _ticks_to_s(self, ticks: int) -> float:
        return ticks * self._this_node.tick_ms / 1000


def _scrub_result(result: ScrubResult) -> pb.ScrubResult:
    verdict = result.verdict
    return pb.ScrubResult(
        index=result.index,
        outcome=_OUTCOMES[verdict.outcome],
        hash=verdict.hash or 0,
        answers=[
            pb.ScrubAnswer(
                replica_id=replica_of(member),
                has_answered=member in result.hashes,
                is_readable=result.hashes.get(member) is not None,
                hash=result.hashes.get(member) or 0,
                is_named=member in verdict.suspects,
            )
            for member in result.members
        ],
    )


def _leaders_command(
    cluster_map: ClusterMap, name: str, hot: Sequence[PartitionId] = ()
) -> GatherLeaders | SetPreferredLeaders | None:
    """Returns the command that gathers the leaders on the node or in the zone `name` or, if that is
    empty, spreads them evenly and separates the `hot` partitions. Returns None if the map already
    says so."""
    named, node = cluster_map.replicas_named(name), cluster_map.node(NodeId(name))
    if name and not named:
        nodes = ", ".join(sorted(each.node_id for each in cluster_map.nodes))
        zones = ", ".join(sorted({each.zone for each in cluster_map.nodes} - {""}))
        raise InvalidArgument(
            f"no node or zone is called {name!r}; the cluster has the nodes {nodes}, and "
            + (f"the zones {zones}" if zones else "no zones (see kvstore serve --zone)")
        )
    changes = (
        concentrate_leaders(cluster_map, node.replica)
        if node
        else spread_leaders(cluster_map, named, hot)
    )
    if name != cluster_map.gathered_on:
        return GatherLeaders(changes, name)
    return SetPreferredLeaders(changes) if changes else None
