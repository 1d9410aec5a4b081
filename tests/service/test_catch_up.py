"""A node has caught up when every group that depends on it can count on its vote and its log."""

import asyncio
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kvstore.cluster.ids import META_GROUP, PartitionId, ReplicaId, group_of
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import CallFailed, Code
from kvstore.server.service.catch_up import STARTING, lag_reason, watch_catch_up
from kvstore.server.service.node_context import NodeContext
from tests.support import virtual_time

ME, LEADER = ReplicaId(4), ReplicaId(1)
GROUP, OTHER_GROUP = group_of(PartitionId(0)), group_of(PartitionId(1))
WITH_ME, WITHOUT_ME = [1, 2, 4], [1, 2, 3]


def reason(
    *, applied: int = 9, meta_applied: int = 5, is_coming: bool = False, **leader: Any
) -> str:
    """Returns the lag reason of a node that is a learner of the meta group and holds one partition,
    committed up to index 9."""

    def follower(index: int) -> SimpleNamespace:
        return SimpleNamespace(is_leader=False, core=SimpleNamespace(applied=index))

    cluster_map = SimpleNamespace(
        voters=WITHOUT_ME,
        partitions=[SimpleNamespace(settled=(1, 2) if is_coming else WITH_ME)],
        partitions_of=lambda _replica: [PartitionId(0)],
    )
    replicas = {META_GROUP: follower(meta_applied), GROUP: follower(applied)}
    host = SimpleNamespace(meta=SimpleNamespace(map=cluster_map), replicas=replicas)
    leaders = {META_GROUP: (LEADER, pb.ReplicaStatus(commit_index=5, voter_ids=WITHOUT_ME))}
    if leader:
        leaders[GROUP] = LEADER, pb.ReplicaStatus(commit_index=9, **leader)
    return lag_reason(cast("NodeContext", SimpleNamespace(me=ME, host=host)), leaders)


def test_a_voter_that_has_applied_the_commit_index_has_caught_up() -> None:
    assert reason(voter_ids=WITH_ME) == ""


def test_a_node_that_lacks_one_entry_has_not_caught_up() -> None:
    assert reason(voter_ids=WITH_ME, applied=8) == "partition 0 is catching up"
    assert reason(voter_ids=WITH_ME, meta_applied=4) == "the meta group is catching up"


@pytest.mark.parametrize(
    "leader", [{"voter_ids": WITHOUT_ME}, {"voter_ids": WITH_ME, "is_changing_members": True}]
)
def test_a_node_that_replaces_lost_data_needs_its_vote_back(leader: dict[str, Any]) -> None:
    assert reason(**leader) == "partition 0 has not made this node a voter yet"


def test_a_node_has_not_caught_up_while_a_leader_does_not_respond() -> None:
    assert reason() == "the leader of partition 0 does not respond"


def test_a_partition_that_is_moving_here_counts_only_once_the_node_votes() -> None:
    assert reason(is_coming=True, applied=0, voter_ids=WITHOUT_ME) == ""
    assert reason(is_coming=True, applied=0, voter_ids=WITH_ME) == "partition 0 is catching up"


class FiveNodes:
    """Node 4 of five, with a partition on nodes 1, 2 and 4, and another on nodes 3, 4 and 5.

    The first voter that is up leads a group, if a majority is up and no election is under way.
    """

    def __init__(self, *down: int) -> None:
        self.down, self.electing, self.requests = set(down), set(), 0
        self.reason = STARTING
        self._voters = {META_GROUP: (1, 2, 3), GROUP: (1, 2, 4), OTHER_GROUP: (3, 5, 4)}
        self._map = SimpleNamespace(
            voters=self._voters[META_GROUP],
            nodes=[SimpleNamespace(replica=each, node_id=f"n{each}") for each in range(1, 6)],
            partitions=[
                SimpleNamespace(settled=self._voters[group], is_moving=False)
                for group in (GROUP, OTHER_GROUP)
            ],
            partitions_of=lambda _replica: [0, 1],
            replica=lambda replica: replica,
        )
        self.me, self.meta = ME, SimpleNamespace(map=self._map)
        self.host = self

    def _leader(self, group: int) -> int | None:
        up = [voter for voter in self._voters[group] if voter not in self.down]
        return up[0] if len(up) >= 2 and group not in self.electing else None

    @property
    def replicas(self) -> dict[int, Any]:
        core = SimpleNamespace(applied=9)
        return {
            group: SimpleNamespace(leader=self._leader(group), is_leader=False, core=core)
            for group in self._voters
        }

    leaders = NodeContext.leaders

    def addresses(self) -> dict[int, str]:
        return {replica: str(replica) for replica in range(1, 6)}

    def _channel(self, address: str) -> Any:
        async def call(*_request: object) -> pb.StatusResponse:
            self.requests += 1
            if int(address) in self.down:
                raise CallFailed(Code.UNAVAILABLE, "connection refused")
            led = [
                pb.ReplicaStatus(group_id=group, role="leader", commit_index=9, voter_ids=voters)
                for group, voters in self._voters.items()
                if self._leader(group) == int(address)
            ]
            return pb.StatusResponse(replica_id=int(address), replicas=led)

        return SimpleNamespace(call=call, close=lambda: asyncio.sleep(0))

    def watch(self) -> asyncio.Task[None]:
        def report(reason: str) -> None:
            self.reason = reason

        return asyncio.create_task(watch_catch_up(cast("NodeContext", self), self._channel, report))


@pytest.mark.parametrize("is_starting", [True, False], ids=["starting", "running"])
@pytest.mark.parametrize(
    ("down", "electing", "expected"),
    [
        ({3, 5}, set(), ""),
        ({1, 2}, set(), ""),  # also the majority of the meta group
        ({3}, {OTHER_GROUP}, "a partition has no leader"),
        ({3, 5}, {GROUP}, "no majority: no response from n3,n5"),
        ({1, 2, 3, 5}, set(), "no majority: no response from n1,n2,n3,n5"),
    ],
)
def test_a_group_without_a_majority_does_not_count_while_another_partition_works(
    is_starting: bool, down: set[int], electing: set[int], expected: str
) -> None:
    async def scenario() -> str:
        nodes = FiveNodes()
        watch = nodes.watch()
        if not is_starting:
            await asyncio.sleep(10)
        nodes.down, nodes.electing = down, electing
        await asyncio.sleep(2)
        watch.cancel()
        return nodes.reason

    assert virtual_time.run(scenario()) == expected


def test_a_node_that_has_caught_up_sends_no_requests_during_a_partial_outage() -> None:
    async def scenario() -> None:
        nodes = FiveNodes(3, 5)
        watch = nodes.watch()
        await asyncio.sleep(2)
        requests = nodes.requests
        await asyncio.sleep(60)
        watch.cancel()
        assert (nodes.reason, nodes.requests) == ("", requests)

    virtual_time.run(scenario())
