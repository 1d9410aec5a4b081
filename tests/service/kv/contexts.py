"""The contexts that a service needs, of its node and of a call, for a host in a `World`."""

from kvstore.cluster.ids import NodeId, ReplicaId
from kvstore.cluster.levels import LEVEL
from kvstore.server.replica.log.times import TickTimes
from kvstore.server.service.load import LoadTracker
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.overload import OverloadControl
from tests.replica.world import World

ME = ReplicaId(1)
KEY = b"key"


class Call:
    """The parts of a gRPC context that the handlers use."""

    def __init__(self, peer: str = "[::1]:1") -> None:
        self._peer = peer
        self.headers: dict[str, str] = {}

    def peer(self) -> str:
        return self._peer

    def time_remaining(self) -> float:
        return 30.0


def context_of(world: World) -> NodeContext:
    return NodeContext(
        host=world.members[ME].host,
        node_id=NodeId("n1"),
        me=ME,
        version="1",
        level=LEVEL,
        uptime_s=lambda: 0.0,
        log_bytes=lambda: 0,
        tick_ms=50,
        loop_lag=TickTimes(1),
        round_times=TickTimes(1),
        slowest_log_write_s=lambda: 0.0,
        unfit_reason=lambda: "",
        rebuilds=lambda: 0,
        overload=OverloadControl(world.members[ME].host, LoadTracker(), lambda _delay_ms: None),
    )
