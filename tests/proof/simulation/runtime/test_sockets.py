"""Simulated sockets share the bandwidth of their machines, and stall as TCP does."""

import pytest

from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.network import NetworkConditions, SimulatedNetwork
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.sockets import Outgoing, SimulatedSocket
from kvstore.proof.simulation.runtime.trace import RunTrace

MB = 1_000_000
WITH_HEADERS = 1.048


class World:
    def __init__(self, bytes_per_s: float | None = MB) -> None:
        self.kernel = Kernel(1, RunTrace())
        self.network = SimulatedNetwork(self.kernel, NetworkConditions(bytes_per_s=bytes_per_s))
        self.left_s: dict[object, float] = {}
        """When each message left, by name."""

    def socket(self, route: str) -> SimulatedSocket:
        """Each letter of `route` is a machine."""
        return SimulatedSocket(self.network, ProcessLoop(self.kernel, route[0]), route)

    def write(
        self, socket: SimulatedSocket, name: object, size: int, *, overtakes: bool = False
    ) -> Outgoing | None:
        def on_sent() -> None:
            self.left_s[name] = self.kernel.now_ns / NS_PER_S

        return socket.write(size, on_sent, overtakes=overtakes)

    def run_for(self, seconds: float) -> None:
        self.kernel.run_until(self.kernel.now_ns + int(seconds * NS_PER_S))


def test_without_a_limit_a_message_leaves_at_once_and_is_counted() -> None:
    world = World(None)
    world.write(world.socket("ab"), "large", 100 * MB)
    assert world.left_s == {"large": 0.0}
    assert world.network.link("a", "b").sent_bytes == 100 * MB


@pytest.mark.parametrize(
    ("routes", "seconds"),
    [
        (["ab"], 1),
        (["ab", "ab"], 2),
        (["ab", "ac"], 2),
        (["ac", "bc"], 2),
        (["ab", "ba"], 1),
        (["ab", "cd"], 1),
        (["abc", "bd"], 2),
    ],
)
def test_connections_share_each_direction_of_a_machine_evenly(
    routes: list[str], seconds: float
) -> None:
    world = World()
    for number, route in enumerate(routes):
        world.write(world.socket(route), number, MB)
    world.run_for(10)
    expected = [pytest.approx(seconds * WITH_HEADERS, rel=0.02)] * len(routes)
    assert list(world.left_s.values()) == expected


def test_the_thinner_end_sets_the_speed() -> None:
    world = World(None)
    world.network.throttle("b", MB / 2)
    world.write(world.socket("ab"), "large", MB)
    world.run_for(10)
    assert world.left_s["large"] == pytest.approx(2 * WITH_HEADERS, rel=0.02)


def test_a_small_message_waits_behind_a_large_one_unless_it_overtakes() -> None:
    world = World()
    socket = world.socket("ab")
    world.write(socket, "large", MB)
    world.write(socket, "in order", 10)
    world.write(socket, "urgent", 10, overtakes=True)
    world.run_for(10)
    assert list(world.left_s) == ["urgent", "large", "in order"]
    assert world.left_s["urgent"] < 0.05


def test_the_rest_of_a_withdrawn_message_is_not_sent() -> None:
    world = World()
    socket = world.socket("ab")
    message = world.write(socket, "large", MB)
    world.run_for(0.1)
    socket.withdraw(message)
    world.run_for(10)
    assert (world.left_s, socket.unsent_bytes) == ({}, 0)
    assert world.network.link("a", "b").sent_bytes < MB / 8


def test_a_black_hole_passes_small_messages_until_a_large_one_blocks_the_connection() -> None:
    world = World(None)
    world.network.impair(("a", "b"), is_black_hole=True)
    socket, stalls = world.socket("ab"), []
    socket.on_stalled = stalls.append
    for name, size in (("before", 100), ("large", 2000), ("after", 100)):
        world.write(socket, name, size, overtakes=True)
    world.run_for(2)
    assert list(world.left_s) == ["before"]
    assert stalls == pytest.approx([0.2, 0.6, 1.4])
    world.network.impair(("a", "b"))
    world.run_for(2)
    assert list(world.left_s) == ["before", "large", "after"]


def test_packet_loss_delays_messages_but_loses_and_reorders_none() -> None:
    world = World(None)
    world.network.impair(("a", "b"), packet_loss=0.2)
    socket = world.socket("ab")
    for number in range(100):
        world.write(socket, number, 10_000)
    world.run_for(100)
    assert list(world.left_s) == list(range(100))
    assert world.left_s[99] > 2
