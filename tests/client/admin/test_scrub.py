"""Which scrub result the client accepts as the result of its request."""

from types import SimpleNamespace
from typing import Any, cast

from kvstore.client.admin.scrub import SCRUB, GroupScrub, ScrubRun, ScrubVerdict
from kvstore.client.transport.channel import STATUS
from kvstore.client.transport.connection import ConnectionPool
from kvstore.cluster.ids import GroupId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.status import CallFailed, Code
from tests.cluster.partition.maps import map_of
from tests.support.virtual_time import run

GROUP = GroupId(1)
AGREED, DIVERGED = pb.SCRUB_OUTCOME_AGREED, pb.SCRUB_OUTCOME_DIVERGED


class Leader:
    """Three fake nodes, of which the first leads the group. Each request to begin a scrub compares
    the replicas at the next index, and yields the next of `outcomes`."""

    def __init__(self, *outcomes: pb.ScrubOutcome, lost_responses: int = 0) -> None:
        self.map: ClusterMap = map_of(3, 1)
        self.last_index = 29
        self.result = pb.ScrubResult(index=20, outcome=AGREED)
        self._outcomes = list(outcomes)
        self._lost_responses = lost_responses

    def to(self, address: str) -> Any:
        node = next(node for node in self.map.nodes if node.address == address)
        leads = node == self.map.nodes[0]

        async def status(_request: pb.StatusRequest, _timeout_s: float) -> pb.StatusResponse:
            replica = pb.ReplicaStatus(
                group_id=GROUP,
                role="leader" if leads else "follower",
                term=1,
                commit_index=self.last_index,
            )
            return pb.StatusResponse(replica_id=node.replica, replicas=[replica])

        async def scrub(request: pb.ScrubRequest, _timeout_s: float) -> pb.ScrubResponse:
            assert leads, "only the leader is asked"
            answer = pb.ScrubProgress(
                group_id=GROUP,
                is_leader=True,
                is_under_way=request.begin,
                last_index=self.last_index,
                result=self.result,
            )
            if request.begin:
                self.last_index += 1
                self.result = pb.ScrubResult(index=self.last_index, outcome=self._outcomes.pop(0))
                if self._lost_responses:
                    self._lost_responses -= 1
                    raise CallFailed(Code.DEADLINE_EXCEEDED, "late")
            return pb.ScrubResponse(groups=[answer])

        answers: dict[Any, Any] = {STATUS: status, SCRUB: scrub}
        return SimpleNamespace(call=lambda method, *asked: answers[method](*asked))

    async def newest_map(self) -> ClusterMap:
        return self.map

    def scrub(self) -> GroupScrub:
        async def asking() -> tuple[GroupScrub, ...]:
            return await ScrubRun(
                cast("ConnectionPool", self),
                self.map,
                [GROUP],
                newest_map=self.newest_map,
                timeout_s=10.0,
                progress=lambda _done, _of: None,
            ).run()

        (found,) = run(asking())
        return found


def test_the_result_of_an_earlier_scrub_is_not_mistaken_for_the_requested_one() -> None:
    found = Leader(DIVERGED).scrub()
    assert (found.verdict, found.index) == (ScrubVerdict.DIVERGED, 30)


def test_the_requested_scrub_counts_although_the_leaders_response_was_lost() -> None:
    """A second scrub would compare data that was repaired meanwhile, and find no divergence."""
    found = Leader(DIVERGED, AGREED, lost_responses=1).scrub()
    assert (found.verdict, found.index) == (ScrubVerdict.DIVERGED, 30)
