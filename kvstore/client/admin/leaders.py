"""Says who should lead, and waits until they do."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from functools import partial
from itertools import islice
from typing import Final, TypeVar

from google.protobuf.message import Message

from kvstore.client.admin.status import ask_status
from kvstore.client.transport.connection import Connections
from kvstore.client.transport.retry import Failure, Verdict, judge
from kvstore.cluster.ids import NodeId, PartitionId
from kvstore.cluster.partition.map import ClusterMap, InvalidMap, NodeInfo
from kvstore.errors import InvalidArgument, OutcomeUnknown, Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.http2.connecting import any_succeeds
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code
from kvstore.net.wire.map import map_from_wire

Q = TypeVar("Q", bound=Message)
R = TypeVar("R", bound=Message)
T = TypeVar("T")

PREFER_LEADERS: Final = Method(admin_pb2.PreferLeadersRequest, admin_pb2.PreferLeadersResponse)
POLL_S: Final = 0.2
CALL_TIMEOUT_S: Final = 5.0
_REASONS_MAX: Final = 4
_REFUSALS: Final = (Code.INVALID_ARGUMENT, Code.FAILED_PRECONDITION)
_NOBODY_LEADS: Final = "no node leads the meta group"


@dataclass(frozen=True, slots=True)
class LeaderPlacement:
    """The preferred leader of each partition, and the actual one when the client looked last."""

    preferred: tuple[NodeId, ...]
    leaders: tuple[NodeId | None, ...]
    """None: no node that answered leads it."""

    @property
    def unsettled(self) -> tuple[PartitionId, ...]:
        """The partitions that are not yet led by whom they should be led by."""
        pairs = zip(self.preferred, self.leaders, strict=True)
        return tuple(
            PartitionId(number) for number, (wanted, leader) in enumerate(pairs) if leader != wanted
        )


class ChangeRun:
    """One request to change the cluster, made until it is answered: again changes nothing more."""

    def __init__(
        self,
        connections: Connections,
        newest_map: Callable[[], Awaitable[ClusterMap]],
        deadline_s: float,
    ) -> None:
        """`deadline_s` is on the event loop's clock."""
        self._connections = connections
        self._newest_map = newest_map
        self._deadline_s = deadline_s
        self._loop = asyncio.get_running_loop()
        self._problems: dict[str, None] = {}
        """The reasons that nodes gave in the last try, each once."""
        self._may_be_taken = False

    async def _taken(self, ask: Callable[[ClusterMap], Awaitable[T | None]]) -> T:
        """The answer that `ask` gives in the end; while that is None, another try may do better."""
        while True:
            self._problems.clear()
            answer = await ask(await self._newest_map())
            if answer is not None:
                return answer
            if self._left_s() <= POLL_S:
                problem = "; ".join(islice(self._problems, _REASONS_MAX)) or _NOBODY_LEADS
                if self._may_be_taken:
                    raise OutcomeUnknown(
                        f"{problem}. It may hold from now on; asking again is harmless"
                    )
                raise Unavailable(f"{problem}; nothing was changed")
            await asyncio.sleep(POLL_S)

    async def _answer(self, method: Method[Q, R], request: Q, cluster_map: ClusterMap) -> R | None:
        """The first answer; None: no node has given one. Raises InvalidArgument where the cluster
        says that it cannot be done.

        While one node takes long, the next one is asked, too: it may be that all are slow. So a
        request may come late, and the epoch that it has seen keeps it from undoing a later one.
        """
        answers: list[R] = []

        async def attempt(node: NodeInfo) -> bool:
            answer = await self._answer_of(node, method, request, self._left_s())
            if answer is not None:
                answers.append(answer)
            return answer is not None

        nodes = cluster_map.nodes
        attempts = [partial(attempt, node) for node in nodes]
        return answers[0] if await any_succeeds(attempts, self._left_s() / len(nodes)) else None

    async def _answer_of(
        self, node: NodeInfo, method: Method[Q, R], request: Q, timeout_s: float
    ) -> R | None:
        """None: it has failed."""
        timeout_s = max(0.001, min(CALL_TIMEOUT_S, timeout_s))
        try:
            return await self._connections.to(node.address).call(method, request, timeout_s)
        except CallFailed as error:
            if error.code in _REFUSALS:
                raise InvalidArgument(error.details) from None
            if error.code is Code.UNIMPLEMENTED:
                self._note(Failure(f"node {node.node_id} runs an older release: upgrade it"))
            else:
                self._note(judge(error))
        return None

    def _note(self, failure: Failure) -> None:
        """Raises its error where the user may not do that: other nodes say the same."""
        if failure.verdict in (Verdict.STRANGER, Verdict.DENIED):
            raise failure.error()
        self._problems[failure.detail] = None
        self._may_be_taken |= failure.verdict is Verdict.UNKNOWN

    def _left_s(self) -> float:
        return max(0.001, self._deadline_s - self._loop.time())


class LeaderRun(ChangeRun):
    """One request to gather leaders, or to spread them."""

    async def run(self, node_id: str) -> LeaderPlacement:
        """Has `node_id` lead all that it holds; empty: spreads leaders over all nodes."""
        request = admin_pb2.PreferLeadersRequest(node_id=node_id)
        cluster_map = await self._taken(partial(self._ask, request))
        while True:
            placement = await self._look(cluster_map)
            if not placement.unsettled or self._left_s() <= POLL_S:
                return placement
            await asyncio.sleep(POLL_S)

    async def _ask(
        self, request: admin_pb2.PreferLeadersRequest, cluster_map: ClusterMap
    ) -> ClusterMap | None:
        """The map that says so, from who leads the meta group."""
        status = await ask_status(self._connections, cluster_map, self._left_s())
        node = None if status.meta.leader is None else cluster_map.node(status.meta.leader)
        if node is None:
            return None
        timeout_s = min(CALL_TIMEOUT_S, self._left_s())
        try:
            connection = self._connections.to(node.address)
            return map_from_wire((await connection.call(PREFER_LEADERS, request, timeout_s)).map)
        except CallFailed as error:
            failure = judge(error)
        except InvalidMap as problem:
            failure = Failure(f"{node.address} answered no map: {problem}", Verdict.UNKNOWN)
        if failure.is_final:
            raise failure.error()
        self._note(failure)
        return None

    async def _look(self, cluster_map: ClusterMap) -> LeaderPlacement:
        status = await ask_status(self._connections, cluster_map, self._left_s())
        names = {node.replica: node.node_id for node in cluster_map.nodes}
        return LeaderPlacement(
            tuple(names[info.preferred_leader] for info in cluster_map.partitions),
            tuple(group.leader for group in status.partitions),
        )
