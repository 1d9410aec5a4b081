"""What the status concludes from the nodes that do not respond."""

from dataclasses import dataclass, replace
from typing import Any, cast

import pytest

from kvstore.client.admin.health import summarize_health
from kvstore.client.admin.status import ClusterStatus
from kvstore.client.admin.status_fetch import fetch_status
from kvstore.cluster.addresses import placeholder_address
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import CallFailed, Code
from tests.cluster.partition.maps import map_of

MAP = map_of(3, 1)


@dataclass
class Connection:
    response: pb.StatusResponse | None

    async def call(self, *_arguments: object) -> pb.StatusResponse:
        if self.response is None:
            raise CallFailed(Code.DEADLINE_EXCEEDED, "no answer within 1 s")
        return self.response


@dataclass
class Connections:
    """Only the first node responds, if it has a `replica` to report."""

    replica: pb.ReplicaStatus | None

    def to(self, address: str) -> Connection:
        if self.replica is None or address != MAP.nodes[0].address:
            return Connection(None)
        return Connection(pb.StatusResponse(replica_id=1, replicas=[self.replica]))


async def status_of(replica: pb.ReplicaStatus | None) -> ClusterStatus:
    return await fetch_status(cast("Any", Connections(replica)), MAP, 1.0)


@pytest.mark.parametrize(
    ("replica", "is_lost"),
    [
        (None, False),
        (pb.ReplicaStatus(role="follower", leader_replica_id=2, voter_ids=[1, 2, 3]), False),
        (pb.ReplicaStatus(role="pre-candidate", voter_ids=[1, 2, 3]), True),
        (pb.ReplicaStatus(role="follower", leader_replica_id=2, voter_ids=[2, 3]), True),
    ],
    ids=["all are silent", "a voter has a leader", "a voter has none", "a learner remembers one"],
)
async def test_a_recovery_is_advised_only_if_a_node_confirms_the_loss(
    replica: pb.ReplicaStatus | None, is_lost: bool
) -> None:
    status = await status_of(replica)
    assert status.lacks_majority == is_lost
    assert ("kvstore recover" in " ".join(summarize_health(status).more)) == is_lost
    assert not status.is_healthy


@pytest.mark.parametrize(
    ("voters", "is_changing", "pending"),
    [([1, 2, 3], False, ()), ([1, 2], False, ("n3",)), ([1, 2, 3], True, ("n1", "n2", "n3"))],
    ids=["all vote", "one is a learner", "joint consensus"],
)
async def test_the_status_lists_the_members_that_do_not_vote_yet(voters, is_changing, pending):
    leader = pb.ReplicaStatus(role="leader", voter_ids=voters, is_changing_members=is_changing)
    assert (await status_of(leader)).meta.pending_voters == pending


async def test_a_node_whose_address_was_taken_is_not_reported_at_its_placeholder() -> None:
    first, second, third = MAP.nodes
    nodes = (first, second, replace(third, address=placeholder_address(third.replica)))
    status = await fetch_status(cast("Any", Connections(None)), replace(MAP, nodes=nodes), 1.0)
    assert "no answer" in status.nodes[1].problem
    assert status.nodes[2].problem.startswith("another node has taken its address")
    assert [node.address for node in status.nodes] == [first.address, second.address, ""]
