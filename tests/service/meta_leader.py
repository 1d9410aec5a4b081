"""A fake leader of the meta group (replica 1), for tests of the admin services."""

from types import SimpleNamespace
from typing import Any, cast

from kvstore.client.transport.channel import Channel
from kvstore.cluster.ids import META_GROUP, GroupId, ReplicaId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import MetaCommand, apply
from kvstore.cluster.raft.configuration import Configuration
from kvstore.codec.limits import Limits
from kvstore.net.status import CallFailed
from kvstore.net.wire.map import map_to_wire
from kvstore.server.replica.requests import ReadRequest, SectionResult, SectionStatus
from kvstore.server.service.admin.meta_calls import MetaCalls
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import with_error_status


class MetaLeader:
    """A stand-in for the leader of the meta group. Commands are applied at once."""

    def __init__(self, cluster_map: ClusterMap) -> None:
        self.map = cluster_map
        self.silent: set[int] = set()
        self.proposed: list[MetaCommand] = []
        self.is_leader = True
        self.was_deposed = False
        """Whether another node has become the leader without this one knowing."""
        self.applied = self.last_index = 7
        self.is_changing_members = False
        self.configuration = Configuration(frozenset())
        host = SimpleNamespace(
            replicas={META_GROUP: self},
            meta=self,
            admission=SimpleNamespace(
                is_silent=self.silent.__contains__,
                silence_ticks=lambda replica: 10_000 * (replica in self.silent),
            ),
            propose_meta=self._propose,
            read=self._read,
        )
        self.this_node = cast(
            "NodeContext",
            SimpleNamespace(host=host, me=ReplicaId(1), tick_ms=50, map_message=self._map_message),
        )
        self.calls = MetaCalls(self.this_node, self._no_channel, 0.0)

    @property
    def core(self) -> MetaLeader:
        """Stands in for the Raft core of its replica."""
        return self

    def _read(self, _group: GroupId, request: ReadRequest, _ticks: int) -> None:
        request.settle(
            SectionResult(SectionStatus.NOT_LEADER if self.was_deposed else SectionStatus.OK)
        )

    def _propose(self, command: MetaCommand) -> None:
        self.proposed.append(command)
        state = apply(self.map, command).state
        assert state is not None
        self.map = state

    def _map_message(self) -> Any:
        return map_to_wire(self.map, Limits(), {})

    def _no_channel(self, address: str) -> Channel:
        raise AssertionError(f"nobody is to be asked at {address}")


async def call_handler(method: Any, request: Any) -> Any:
    """Calls the handler `method` with `request`. Returns its response, or the error as text."""
    try:
        return await with_error_status(method)(request, object())
    except CallFailed as end:
        return str(end)
