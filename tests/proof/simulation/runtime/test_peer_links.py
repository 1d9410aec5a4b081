"""Simulated peer links try addresses as the real ones in service/peer/peer_transport.py do."""

from itertools import count
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from kvstore.cluster.ids import ReplicaId
from kvstore.net.wire.peer import PeerHandshake
from kvstore.proof.simulation.runtime.peers import SimulatedLinks
from kvstore.server.service.peer.peer_transport import PING_TIMEOUT_S

PEER = ReplicaId(2)


class World:
    """A node whose peer has two addresses, of which the first is unreachable."""

    def __init__(self) -> None:
        self.now_s = 0.0
        self.sent_to: list[str] = []
        kernel = SimpleNamespace(record=lambda *_fields: None)
        loop = SimpleNamespace(time=lambda: self.now_s, kernel=kernel, is_dead=False)
        route = SimpleNamespace(is_plain=True, count=lambda _size: None)
        network = SimpleNamespace(send_batch=self._send_batch, route=lambda _machines: route)
        directory = SimpleNamespace(
            machine_at=lambda address: address,
            server_on=lambda name: SimpleNamespace(
                loop=SimpleNamespace(is_paused=name == "paused")
            ),
        )
        self.links = SimulatedLinks(
            loop=cast("Any", loop),
            network=cast("Any", network),
            directory=cast("Any", directory),
            machine="a",
            on_send=lambda _to, _messages: None,
            new_stream=count().__next__,
            me=ReplicaId(1),
            introduce=lambda _to: PeerHandshake("c", 1, 0, ""),
            on_refused=lambda _reason: None,
            random=Random(1),
        )

    def _send_batch(self, _source: str, target: str, _deliver: object) -> str:
        self.sent_to.append(target)
        return "cut" if target == "cut" else ""

    def send_keep_alives(self, seconds: float) -> None:
        for _ in range(int(seconds * 10)):
            self.now_s += 0.1
            self.links.send(PEER, ())


@pytest.mark.parametrize("first", ["cut", "paused"])
def test_a_link_fails_over_from_an_unreachable_address_to_the_next(first: str) -> None:
    world = World()
    world.links.set_peers({PEER: (first, "open")})
    world.send_keep_alives(PING_TIMEOUT_S - 0.2)
    assert set(world.sent_to) == {first}
    world.send_keep_alives(1.0)
    world.sent_to.clear()
    world.send_keep_alives(10 * PING_TIMEOUT_S)
    assert set(world.sent_to) == {"open"}
