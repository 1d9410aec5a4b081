"""An engine briefly rejects writes. Requests that wait for the rejected entries complete as soon as
it accepts writes again, with any number of replicas."""

from collections.abc import Callable

import pytest

from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.codec.scan import Scan, ViewAction
from kvstore.errors import ResourceExhausted
from kvstore.server.replica.requests import ReadRequest, SectionStatus
from tests.replica.world import LONG_TICKS, RecordedReply, World

GROUP = GroupId(1)
REFUSED_TICKS = 1


def scan(world: World, leader: ReplicaId, action: ViewAction) -> RecordedReply:
    reply = RecordedReply()
    query = Scan(b"", None, 10, 1 << 20, view_action=action, view=1)
    world.members[leader].host.read(GROUP, ReadRequest(reply, 0, query), LONG_TICKS)
    return reply


REQUESTS: dict[str, Callable[[World, ReplicaId], RecordedReply]] = {
    "get": lambda world, leader: world.get(b"key", at=leader),
    "scan": lambda world, leader: scan(world, leader, ViewAction.NONE),
    "consistent scan": lambda world, leader: scan(world, leader, ViewAction.OPEN),
    "session read": lambda world, leader: world.session_get(
        b"key", leader, world.members[leader].host.replicas[GROUP].core.commit
    ),
    "stale read": lambda world, leader: world.stale_get(b"key", leader, 0.0),
    "put": lambda world, leader: world.put(b"other", b"value", at=leader),
}


@pytest.mark.parametrize("size", [1, 3])
@pytest.mark.parametrize("kind", REQUESTS)
def test_waiting_requests_complete_once_the_engine_accepts_writes_again(
    kind: str, size: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = World(size=size, partitions=1)
    world.until(world.serves)
    world.tick(60)
    leader = world.leader_of(GROUP)
    assert leader is not None

    def refuse(_batch: object) -> None:
        raise ResourceExhausted("the engine cannot keep up")

    with monkeypatch.context() as patched:
        patched.setattr(world.members[leader].engine, "write", refuse)
        written = world.put(b"key", b"value")
        world.run()
        pending = REQUESTS[kind](world, leader)
        world.run()
        world.tick(REFUSED_TICKS)
        assert written.status is pending.status is None
    world.tick(1 if kind != "put" else 2)  # puts are proposed only then
    assert written.status is pending.status is SectionStatus.OK
