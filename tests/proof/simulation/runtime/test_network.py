"""Delivery over the simulated network: loss, duplication, reordering, delays and cut links."""

from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.network import (
    DELAY_S_MAX,
    STREAM_TIMEOUT_S,
    NetworkConditions,
    SimulatedNetwork,
)
from kvstore.proof.simulation.runtime.trace import RunTrace

A, B = "a", "b"
MANY = 500


class World:
    """Two machines, and the messages that have arrived at the second."""

    def __init__(self, **conditions: float) -> None:
        self.kernel = Kernel(1, RunTrace())
        self.network = SimulatedNetwork(self.kernel, NetworkConditions(**conditions))
        self.arrived: list[int] = []
        self.broken: list[int] = []

    def send_rounds(self, count: int = MANY) -> None:
        for number in range(count):
            self.network.send_batch(A, B, lambda number=number: self.arrived.append(number))  # type: ignore[misc]
            self.run_for(0.0001)

    def send_on_stream(self, number: int) -> None:
        self.network.send_on_stream(
            A,
            B,
            lambda: self.arrived.append(number),
            lambda: self.broken.append(number),
        )

    def run_for(self, seconds: float) -> None:
        self.kernel.run_until(self.kernel.now_ns + int(seconds * NS_PER_S))


def test_rounds_arrive_once_and_in_order_on_a_fault_free_link() -> None:
    world = World()
    world.send_rounds()
    world.run_for(1.0)
    assert world.arrived == list(range(MANY))


def test_a_lossy_link_drops_some_rounds_and_keeps_the_rest_in_order() -> None:
    world = World(loss=0.2)
    world.send_rounds()
    world.run_for(1.0)
    assert MANY / 2 < len(world.arrived) < MANY
    assert world.arrived == sorted(world.arrived)


def test_a_duplicating_link_delivers_some_rounds_more_than_once() -> None:
    world = World(duplication=0.2)
    world.send_rounds()
    world.run_for(DELAY_S_MAX)
    assert MANY < len(world.arrived) < 2 * MANY
    assert set(world.arrived) == set(range(MANY))


def test_a_reordering_link_delivers_all_rounds_but_out_of_order() -> None:
    world = World(reordering=0.2)
    world.send_rounds()
    world.run_for(DELAY_S_MAX)
    assert sorted(world.arrived) == list(range(MANY))
    assert world.arrived != sorted(world.arrived)


def test_a_cut_link_carries_nothing_one_way_until_every_cut_is_healed() -> None:
    world = World()
    world.network.cut(A, B)
    world.network.cut(A, B)
    world.network.heal(A, B)
    assert world.network.send_batch(A, B, lambda: None) == "cut"
    back: list[int] = []
    world.network.send_batch(B, A, lambda: back.append(1))
    world.network.heal(A, B)
    world.send_rounds(1)
    world.run_for(1.0)
    assert (world.arrived, back) == ([0], [1])


def test_the_delay_of_a_slow_link_is_bounded() -> None:
    world = World()
    world.network.link(A, B).slowness = 1e9
    world.send_rounds(3)
    world.run_for(0.5)
    assert world.arrived == []
    world.run_for(DELAY_S_MAX)
    assert world.arrived == [0, 1, 2]


def test_a_stream_loses_nothing_on_a_lossy_link() -> None:
    world = World(loss=0.3)
    for number in range(MANY):
        world.send_on_stream(number)
    world.run_for(5.0)
    assert sorted(world.arrived) == list(range(MANY))


def test_a_stream_delivers_after_a_short_cut() -> None:
    world = World()
    world.network.cut(A, B)
    world.send_on_stream(1)
    world.run_for(2.0)
    assert world.arrived == []
    world.network.heal(A, B)
    world.run_for(2.0)
    assert (world.arrived, world.broken) == ([1], [])


def test_a_stream_breaks_when_a_cut_outlasts_its_timeout() -> None:
    world = World()
    world.network.cut(A, B)
    world.send_on_stream(1)
    world.run_for(STREAM_TIMEOUT_S + 0.1)
    world.network.heal(A, B)
    world.run_for(5.0)
    assert (world.arrived, world.broken) == ([], [1])
