"""Leaders leave a node whose links are much worse than the others', and for no other reason."""

from collections import Counter, defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from functools import partial

import pytest

from kvstore.cluster.fitness.verdict import RECOVERY_PERIODS
from kvstore.cluster.flapping import FORGIVE_PERIODS
from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.cluster.links import LinkProbe
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import SetPreferredLeaders
from kvstore.cluster.partition.placement import concentrate_leaders
from kvstore.cluster.raft.messages import TimeoutNow
from kvstore.server.control.fitness_guard import FitnessGuard
from kvstore.server.replica.context import has_payload
from kvstore.server.replica.requests import SectionStatus
from kvstore.system.environment import GroupMessage
from tests.replica.world import RAFT, TICK_S, World

ONE, TWO, THREE = ReplicaId(1), ReplicaId(2), ReplicaId(3)
PERIOD = RAFT.election_ticks_min
LONG = 45 * PERIOD
Route = tuple[ReplicaId, ReplicaId]


@dataclass
class Network(World):
    """A world whose links deliver in order, as TCP does, but may be slow."""

    partitions: int = 3
    has_zones: bool = False
    delay_ticks: Callable[[Route], int] = lambda route: 0
    passes: Callable[[Route, object], bool] = lambda route, message: True
    now: int = 0
    in_flight: dict[Route, deque[tuple[int, tuple[GroupMessage, ...]]]] = field(
        default_factory=lambda: defaultdict(deque)
    )

    def first_map(self) -> ClusterMap:
        first = super().first_map()
        zoned = tuple(replace(node, zone=f"zone{node.replica}") for node in first.nodes)
        return replace(first, nodes=zoned) if self.has_zones else first

    def deliver(self, sender: ReplicaId, to: ReplicaId, messages: tuple[GroupMessage, ...]) -> None:
        route = (sender, to)
        passing = tuple(each for each in messages if self.passes(route, each[1]))
        self.in_flight[route].append((self.now + self.delay_ticks(route), passing))
        self._deliver_due(route)

    def _deliver_due(self, route: Route) -> None:
        queue = self.in_flight[route]
        while queue and queue[0][0] <= self.now:
            super().deliver(*route, queue.popleft()[1])

    def tick_without_running(self) -> None:
        self.now += 1
        super().tick_without_running()
        for route in list(self.in_flight):
            self._deliver_due(route)

    def settle(self) -> None:
        self.until(self.serves)
        self.until(lambda: all(self.leads(me) for me in self.members))

    def lose_packets(self, is_lossy: Callable[[Route], bool]) -> None:
        """Holds up every tenth message, and all behind it, until its retransmission."""
        self.delay_ticks = lambda route: (
            PERIOD // 2 if is_lossy(route) and self.random.random() < 0.1 else 0
        )

    def delay(self, node: ReplicaId) -> None:
        """Gives the links of `node` a round trip of over half an election timeout."""
        self.delay_ticks = lambda route: PERIOD // 4 + 1 if node in route else 0

    def move_bulk(self, node: ReplicaId, loss: Callable[[Route], float] = lambda route: 0) -> None:
        """Makes a node's connections move 1 MB a second, and retransmit the share `loss`."""
        member = self.members[node]
        member.fitness_guard = FitnessGuard(
            member.host,
            member.disk_guard,
            lambda: (int(self.now * TICK_S * 1e6),) * 2,
            lambda peer: (30 * self.now, int(30 * self.now * loss((node, peer)))),
        )

    def leads(self, node: ReplicaId) -> int:
        return Counter(self.leader_of(GroupId(each)) for each in range(self.partitions + 1))[node]

    def unfit(self) -> list[ReplicaId]:
        return [me for me, member in self.members.items() if member.fitness_guard.unfit_reason]

    def assert_all_stay_fit(self, ticks: int = LONG) -> None:
        for _ in range(ticks):
            self.tick()
            assert not self.unfit()


@pytest.fixture
def world() -> Network:
    world = Network()
    world.settle()
    return world


def test_a_lossy_node_hands_over_and_gets_nothing_back(world: Network) -> None:
    world.lose_packets(lambda route: ONE in route)
    world.until(lambda: world.unfit() == [ONE] and not world.leads(ONE), LONG)
    assert "stalls" in world.members[ONE].fitness_guard.unfit_reason
    for _ in range(2 * LONG):
        world.tick()
        assert (world.unfit(), world.leads(ONE)) == ([ONE], 0)


def test_a_node_returns_slowly_once_its_links_are_good(world: Network) -> None:
    world.lose_packets(lambda route: ONE in route)
    world.until(lambda: world.unfit() == [ONE] and not world.leads(ONE), LONG)
    world.lose_packets(lambda route: False)
    world.tick((RECOVERY_PERIODS - 1) * PERIOD)
    assert not world.leads(ONE)
    world.until(lambda: not world.unfit() and world.leads(ONE) > 0, LONG)


def test_a_leader_whose_transfers_all_expire_steps_down(world: Network) -> None:
    world.passes = lambda route, message: not isinstance(message, TimeoutNow)
    world.delay(ONE)
    world.until(lambda: world.unfit() == [ONE], LONG)
    world.until(lambda: world.serves() and not world.leads(ONE), LONG)


def test_an_unfit_node_still_votes(world: Network) -> None:
    world.delay(ONE)
    world.until(lambda: world.unfit() == [ONE] and not world.leads(ONE), LONG)
    world.crash(TWO)
    world.until(lambda: world.leads(ONE) + world.leads(THREE) == world.partitions + 1, LONG)


def test_delay_does_not_override_a_gather_but_loss_does(world: Network) -> None:
    meta = world.members[world.leader_of(GroupId(0))].host
    changes = concentrate_leaders(meta.meta.map, ONE)
    meta.propose_meta(SetPreferredLeaders(changes))
    world.until(lambda: world.leads(ONE) >= world.partitions)
    world.delay(ONE)
    world.assert_all_stay_fit()
    world.lose_packets(lambda route: ONE in route)
    world.until(lambda: world.unfit() == [ONE] and not world.leads(ONE), LONG)


def test_a_distant_zone_keeps_its_leaders() -> None:
    world = Network(has_zones=True)
    world.delay(ONE)
    world.until(world.serves, LONG)
    world.assert_all_stay_fit()


def test_delay_that_is_added_between_zones_is_a_fault() -> None:
    world = Network(has_zones=True)
    world.settle()
    world.tick(2 * PERIOD)
    world.delay(ONE)
    world.until(lambda: world.unfit() == [ONE] and not world.leads(ONE), LONG)
    assert "n1 -> n2 has a round trip of" in world.members[ONE].fitness_guard.unfit_reason


@pytest.mark.parametrize(
    "is_lossy", [lambda route: True, lambda route: THREE not in route], ids=["all", "one link"]
)
def test_loss_that_no_other_leader_would_avoid_moves_nothing(
    world: Network, is_lossy: Callable[[Route], bool]
) -> None:
    world.lose_packets(is_lossy)
    world.assert_all_stay_fit()


def test_delay_that_hits_all_links_at_once_moves_nothing(world: Network) -> None:
    world.tick(20 * PERIOD)
    world.delay_ticks = lambda route: PERIOD // 4 + 1
    world.assert_all_stay_fit()
    world.delay_ticks = lambda route: 0
    world.assert_all_stay_fit(5 * PERIOD)


def test_the_queue_of_a_node_that_sends_in_bulk_is_no_fault(world: Network) -> None:
    world.move_bulk(ONE)
    world.tick(2 * PERIOD)
    world.delay_ticks = lambda route: PERIOD // 2 + world.now % 3 if route[0] == ONE else 0
    world.assert_all_stay_fit()
    assert not all_faults(world)


@pytest.mark.parametrize("delivers", [True, False], ids=["full link", "lossy link"])
def test_long_stalls_under_load_count_only_if_little_gets_through(
    world: Network, delivers: bool
) -> None:
    for node in (ONE, TWO, THREE) if delivers else (TWO, THREE):
        world.move_bulk(node)
    world.tick(2 * PERIOD)
    world.delay_ticks = lambda route: -world.now % (2 * PERIOD) if ONE in route else 0
    if delivers:
        world.assert_all_stay_fit()
    else:
        world.until(lambda: world.unfit() == [ONE], LONG)


@pytest.mark.parametrize(("loss", "is_fault"), [(0.05, False), (0.2, True)], ids=["full", "lossy"])
@pytest.mark.parametrize("end", [0, 1], ids=["outgoing", "incoming"])
def test_stalls_between_busy_nodes_count_if_tcp_retransmits_much(
    world: Network, loss: float, is_fault: bool, end: int
) -> None:
    for node in world.members:
        world.move_bulk(node, lambda route: loss * (route[end] == ONE))
    world.tick(2 * PERIOD)
    world.lose_packets(lambda route: route[end] == ONE)
    if is_fault:
        world.until(lambda: world.unfit() == [ONE] and not world.leads(ONE), LONG)
    else:
        world.assert_all_stay_fit()
        assert not all_faults(world)


def test_the_packets_that_a_link_drops_when_it_fills_up_are_no_fault(world: Network) -> None:
    for node in world.members:
        world.move_bulk(node)
    began = world.now
    for node in (TWO, THREE):
        world.members[node].fitness_guard._packets = lambda peer: (
            30 * world.now,
            30 * min(world.now - began, 14 * PERIOD) * (peer == ONE),
        )
    world.lose_packets(lambda route: ONE in route)
    world.assert_all_stay_fit()


def test_one_outage_does_not_make_a_node_unfit(world: Network) -> None:
    world.isolate(ONE)
    world.assert_all_stay_fit(10 * PERIOD)
    world.heal()
    world.assert_all_stay_fit()
    assert world.leads(ONE)


def test_a_process_that_is_often_held_up_has_no_bad_links(world: Network) -> None:
    def held_until(tick: int, route: Route) -> int:
        return tick - world.now if route[1] == ONE else 0

    for _ in range(20):
        starved = world.members.pop(ONE)
        world.delay_ticks = partial(held_until, world.now + PERIOD // 2)
        world.tick(PERIOD // 2 - 1)
        world.members[ONE] = starved
        world.delay_ticks = lambda route: 0
        world.assert_all_stay_fit(PERIOD)


def test_peers_that_send_no_probes_prove_nothing() -> None:
    old = Network(passes=lambda route, message: not isinstance(message, LinkProbe))
    old.settle()
    old.lose_packets(lambda route: ONE in route)
    old.assert_all_stay_fit()


# What the status is told


def faults(world: Network, node: ReplicaId) -> set[tuple[str, str, str]]:
    links = world.members[node].fitness_guard.links()
    return {(link.sender, link.receiver, link.fault) for link in links if link.fault}


def all_faults(world: Network) -> set[tuple[str, str, str]]:
    return {fault for node in world.members for fault in faults(world, node)}


def test_a_lossy_link_is_reported_although_it_makes_no_node_unfit(world: Network) -> None:
    world.lose_packets(lambda route: THREE not in route)
    world.move_bulk(ONE, lambda route: 0 if THREE in route else 0.2)
    world.assert_all_stay_fit()
    assert all_faults(world) == {("n1", "n2", "lossy"), ("n2", "n1", "lossy")}


def test_a_link_that_becomes_slow_is_reported_although_it_makes_no_node_unfit(
    world: Network,
) -> None:
    world.tick(2 * PERIOD)
    world.delay_ticks = lambda route: 0 if THREE in route else PERIOD // 4 + 1
    world.assert_all_stay_fit()
    assert all_faults(world) == {("n1", "n2", "slow"), ("n2", "n1", "slow")}


@pytest.mark.parametrize("fault", ["lossy", "slow"])
def test_a_healed_link_is_not_reported_while_its_node_waits_to_lead(
    world: Network, fault: str
) -> None:
    world.lose_packets(lambda route: ONE in route) if fault == "lossy" else world.delay(ONE)
    world.until(lambda: world.unfit() == [ONE] and ("n1", "n2", fault) in all_faults(world), LONG)
    world.delay_ticks = lambda route: 0
    world.tick(10 * PERIOD)
    assert not all_faults(world)
    assert world.members[ONE].fitness_guard.unfit_reason.endswith("between the other nodes")


def test_a_node_that_hears_nothing_names_the_direction(world: Network) -> None:
    world.cut |= {(TWO, ONE), (THREE, ONE)}
    world.tick(6 * PERIOD)
    assert faults(world, ONE) == {("n2", "n1", "cut"), ("n3", "n1", "cut")}
    assert faults(world, TWO) == set()
    world.heal()
    world.tick(PERIOD)
    assert faults(world, ONE) == set()


def test_heartbeats_do_not_hide_entries_that_are_stuck(world: Network) -> None:
    world.passes = lambda route, message: not (route == (TWO, ONE) and has_payload(message))
    keys = [bytes([number]) for number in range(20)]
    written = [world.put(key, b"x") for key in keys]
    world.tick(10 * PERIOD)
    assert all(each.status is SectionStatus.OK for each in written)
    assert faults(world, TWO) == set()
    world.until(lambda: faults(world, TWO) == {("n2", "n1", "stuck")}, LONG)
    world.passes = lambda route, message: True
    world.until(lambda: not faults(world, TWO), LONG)


def test_a_follower_that_lags_but_makes_progress_is_not_stuck(world: Network) -> None:
    world.delay_ticks = lambda route: 4 if route == (TWO, ONE) else 0
    for number in range(LONG // 2):
        world.put(bytes([number % 20]), b"x")
        world.tick(2)
        assert faults(world, TWO) == set()


# Silence


def freeze(world: Network, *nodes: ReplicaId, periods: int = 3) -> None:
    frozen = {node: world.members.pop(node) for node in nodes}
    world.tick(periods * PERIOD)
    world.members.update(frozen)


def periods_until_return(world: Network) -> int:
    """Freezes the first node while it leads, and returns how soon it leads again."""
    freeze(world, ONE)
    began = world.now
    world.tick(2)
    world.until(lambda: world.leads(ONE) > 0, 300 * PERIOD)
    return (world.now - began) // PERIOD


def test_the_wait_for_leaderships_doubles_with_each_flap_and_decays(world: Network) -> None:
    for wait in (0, 0, 16, 32):
        assert wait - 1 <= periods_until_return(world) <= wait + 4
        world.tick(PERIOD)
        assert not all_faults(world)
    world.tick(2 * FORGIVE_PERIODS * PERIOD)
    assert 15 <= periods_until_return(world) <= 20


def test_a_node_that_keeps_freezing_is_named_and_leads_again_soon_after(world: Network) -> None:
    for number in range(12):
        freeze(world, ONE)
        world.tick(5 * PERIOD)
        assert bool(world.leads(ONE)) == (number < 2)
    assert all_faults(world) == {("n1", "n2", "flapping"), ("n1", "n3", "flapping")}
    world.until(lambda: world.leads(ONE) > 0 and not all_faults(world), 16 * PERIOD)


def test_a_machine_that_freezes_with_all_its_nodes_blames_none(world: Network) -> None:
    for _ in range(6):
        freeze(world, ONE, TWO, THREE)
        world.assert_all_stay_fit(5 * PERIOD)
        assert not all_faults(world)
        assert all(world.leads(node) for node in world.members)


def test_a_node_that_waits_still_takes_over_from_one_that_stops(world: Network) -> None:
    for _ in range(3):
        world.until(lambda: world.leads(ONE) > 0)
        world.tick(PERIOD)
        freeze(world, ONE)
        world.tick(PERIOD)
    assert not world.leads(ONE)
    for node in (TWO, THREE):
        world.members[node].leader_balancer.drain()
    world.until(lambda: world.leads(ONE) > 0, PERIOD)


# Cut links


def test_groups_go_to_the_voter_that_reaches_all_others_and_return_later(world: Network) -> None:
    world.cut |= {(ONE, TWO), (TWO, ONE)}
    world.until(lambda: world.leads(THREE) == world.partitions + 1 and world.serves(), LONG)
    for _ in range(LONG):
        world.tick()
        assert world.leads(THREE) == world.partitions + 1
    world.heal()
    world.until(lambda: all(world.leads(node) for node in world.members), 6 * PERIOD)


def test_a_dead_voter_moves_no_group_between_the_others(world: Network) -> None:
    world.crash(THREE)
    world.until(lambda: world.leads(ONE) + world.leads(TWO) == world.partitions + 1)
    leads = world.leads(ONE)
    for _ in range(LONG):
        world.tick()
        assert world.leads(ONE) == leads
