"""Heavy commands and reads take one turn each, over all partitions, and other work runs between."""

from itertools import count, pairwise

import pytest

from kvstore.cluster.ids import ReplicaId, group_of
from kvstore.codec.change import Action, Mutation, encode_change
from kvstore.codec.command import OperationKind, encode_command
from kvstore.server.replica.apply_queue import DELAY_TICKS, TURN_BYTES_MAX
from kvstore.server.replica.byte_budget import PAUSE_ROUNDS
from kvstore.server.replica.host import Host
from kvstore.server.replica.reads.read_server import TURN_READ_BYTES_MAX
from kvstore.server.replica.requests import SectionStatus
from kvstore.server.storage.apply import applier
from tests.replica.world import World, value_of

HEAVY = bytes(TURN_BYTES_MAX)
LEADER = ReplicaId(1)


@pytest.fixture(params=[1, 3])
def world(request: pytest.FixtureRequest) -> World:
    """One node leads all partitions."""
    world = World(size=request.param, segment_bytes=1 << 24)
    world.until(world.serves)
    world.balancers_paused = True
    for key in keys_of(world):
        group = group_of(world.partition_of(key))
        leader = world.leader_of(group)
        if leader is not None and leader != LEADER:
            world.members[leader].host.transfer_leadership(group, LEADER)
    world.tick(2 * DELAY_TICKS)
    return world


def keys_of(world: World) -> list[bytes]:
    """One key of each partition."""
    return [
        next(key for n in count() if world.partition_of(key := b"%d" % n) == partition)
        for partition in range(world.partitions)
    ]


def step(world: World) -> bool:
    """Runs the next callback; False if there is none."""
    if not world.soon:
        return False
    world.soon.popleft()()
    return True


def are_apart(rounds: list[int]) -> bool:
    return all(later - earlier > PAUSE_ROUNDS for earlier, later in pairwise(rounds))


def test_every_node_applies_one_heavy_command_per_turn_and_keeps_up(world: World) -> None:
    hosts: list[Host] = [member.host for member in world.members.values()]
    applied = {host: host.parts.applies.entries_applied for host in hosts}
    rounds: dict[Host, list[int]] = {host: [] for host in hosts}
    puts = [world.put(key, HEAVY, LEADER) for key in keys_of(world) * 3]
    for _ in range(DELAY_TICKS):
        while step(world):
            for host in hosts:
                rounds[host] += [host.rounds] * (host.parts.applies.entries_applied - applied[host])
                applied[host] = host.parts.applies.entries_applied
                assert host.parts.applies._bytes < 2 * world.partitions * len(HEAVY)
        assert {put.status for put in puts} == {SectionStatus.OK}, "no tick is needed"
        world.tick_without_running()
    for host in hosts:
        assert len(rounds[host]) == len(puts)
        assert are_apart(rounds[host])


def test_a_read_behind_postponed_commands_is_served_without_a_tick(world: World) -> None:
    keys = keys_of(world)
    puts = [world.put(key, HEAVY, LEADER) for key in keys]
    while not any(put.status for put in puts):
        assert step(world)
    gets = [world.get(key, LEADER) for key in keys]
    world.run()
    assert [get.status for get in gets] == [SectionStatus.OK] * len(keys)


def test_one_heavy_read_is_served_per_turn(world: World) -> None:
    keys, value = keys_of(world), bytes(TURN_READ_BYTES_MAX)
    for key in keys:
        world.put(key, value, LEADER)
    world.tick(DELAY_TICKS)
    host = world.members[LEADER].host
    gets = [world.get(key, LEADER) for key in keys]
    rounds: list[int] = []
    while step(world):
        rounds += [host.rounds] * (sum(get.status is not None for get in gets) - len(rounds))
    assert [value_of(get) == value for get in gets] == [True] * len(keys)
    assert are_apart(rounds)


def test_small_commands_that_rewrite_large_values_take_several_turns(
    world: World, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(applier, "BATCH_WORK_BYTES", 1000)
    keys, host = keys_of(world), world.members[LEADER].host
    for key in keys:
        world.put(key, bytes(1000), LEADER)
    world.run()
    touch, kinds = encode_change(Mutation(Action.TOUCH)), bytes([OperationKind.CHANGE])
    touches = [
        world.write(
            group_of(world.partition_of(key)), encode_command(kinds, [key], [touch]), LEADER
        )
        for key in keys
    ]
    rounds: list[int] = []
    while step(world):
        rounds += [host.rounds] * (
            sum(each.status is SectionStatus.OK for each in touches) - len(rounds)
        )
    assert len(rounds) == len(keys)
    assert are_apart(rounds)
