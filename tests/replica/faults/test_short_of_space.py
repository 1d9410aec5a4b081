"""A cluster that is short of disk space accepts writes that free space, and rejects the others."""

import pytest

from kvstore.cluster.ids import GroupId
from kvstore.codec.change import Action, Mutation, encode_change
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.steps import Prepare, encode_abort, encode_prepare
from kvstore.codec.transaction import Operations, PartitionTransaction, encode_transaction
from kvstore.server.replica.requests import SectionStatus
from kvstore.server.replica.space import Space
from tests.replica.world import World, value_of
from tests.storage.commands import Operation, delete, put

GROUP = GroupId(1)
KEY = b"key"
RESERVE_BYTES = 1 << 20


def change(action: Action, operand: bytes = b"", ttl_ms: int | None = None) -> Operation:
    argument = encode_change(Mutation(action, operand, ttl_ms=ttl_ms, if_value=b"old"))
    return OperationKind.CHANGE, KEY, argument


def branch(operation: Operation) -> Operations:
    return Operations(bytes([operation[0]]), [operation[1]], [operation[2]])


def transaction(then: Operation, otherwise: Operation) -> Operation:
    argument = encode_transaction(PartitionTransaction([], branch(then), branch(otherwise)))
    return OperationKind.TRANSACTION, KEY, argument


def prepare(operation: Operation) -> Operation:
    step = Prepare(
        b"t" * 16, 1000, b"home", PartitionTransaction([], branch(operation), Operations())
    )
    return OperationKind.PREPARE, KEY, encode_prepare(step)


def write(world: World, *operations: Operation) -> SectionStatus | None:
    kinds, keys, arguments = zip(*operations, strict=True)
    leader = world.leader_of(GROUP)
    assert leader is not None
    written = world.write(GROUP, encode_command(bytes(kinds), keys, arguments, timed=True), leader)
    world.run()
    return written.status


def leave_free(world: World, free_bytes: int, space: Space) -> None:
    for member in world.nodes:
        member.files.capacity_bytes = member.files.used_bytes + free_bytes
    world.until(lambda: all(member.host.space.space is space for member in world.nodes))
    world.tick(50)  # the nodes notify each other, and try to transfer their leaderships


@pytest.fixture
def world() -> World:
    world = World(partitions=1, disk_reserve_bytes=RESERVE_BYTES)
    world.until(world.serves)
    assert write(world, put(KEY, b"old")) is SectionStatus.OK
    return world


@pytest.mark.parametrize(
    "deletion",
    [delete(KEY), change(Action.DELETE), transaction(delete(KEY), change(Action.DELETE))],
    ids=["plain", "conditional", "transaction"],
)
def test_deletes_are_applied_while_space_is_short(world: World, deletion: Operation) -> None:
    leave_free(world, RESERVE_BYTES * 3 // 4, Space.SHORT)
    assert write(world, deletion) is SectionStatus.OK
    found = world.get(KEY)
    world.run()
    assert value_of(found) is None


def test_a_transaction_over_partitions_may_prepare_deletes_and_abort(world: World) -> None:
    leave_free(world, RESERVE_BYTES * 3 // 4, Space.SHORT)
    assert write(world, prepare(delete(KEY))) is SectionStatus.OK
    assert write(world, (OperationKind.ABORT, KEY, encode_abort(b"t" * 16))) is SectionStatus.OK


def test_a_command_that_stores_a_value_is_rejected_even_if_it_also_deletes(world: World) -> None:
    leave_free(world, RESERVE_BYTES * 3 // 4, Space.SHORT)
    for storing in (
        put(KEY),
        change(Action.PUT, b"new"),
        transaction(delete(KEY), put(KEY, b"new")),
        transaction(change(Action.PUT, b"new"), delete(KEY)),
        prepare(put(KEY, b"new")),
    ):
        assert write(world, delete(b"other"), storing) is SectionStatus.OVERLOADED


def test_keys_still_expire_while_space_is_short(world: World) -> None:
    assert write(world, change(Action.PUT, b"new", ttl_ms=8000)) is SectionStatus.OK
    leave_free(world, RESERVE_BYTES * 3 // 4, Space.SHORT)
    state = world.nodes[0].host.replicas[GROUP].state
    assert state is not None
    assert state.get_many([KEY]) != [None]
    world.until(lambda: state.get_many([KEY]) == [None])


@pytest.mark.parametrize("eighths", [3, 6], ids=["below half of the reserve", "below the reserve"])
def test_the_engine_is_flushed_although_nothing_is_written(world: World, eighths: int) -> None:
    leave_free(world, RESERVE_BYTES * eighths // 8, Space.NONE if eighths < 4 else Space.SHORT)
    worker = world.nodes[0].flush_worker
    worker.is_holding = True
    world.until(lambda: bool(worker.held))


def test_below_half_of_the_reserve_deletes_are_refused_too(world: World) -> None:
    leave_free(world, RESERVE_BYTES // 4, Space.NONE)
    assert write(world, delete(KEY)) is SectionStatus.OVERLOADED


def replace(*operations: Operation) -> Operation:
    kinds, keys, arguments = zip(*operations, strict=True)
    then = Operations(bytes(kinds), list(keys), list(arguments))
    argument = encode_transaction(PartitionTransaction([], then, Operations()))
    return OperationKind.TRANSACTION, KEY, argument


@pytest.mark.parametrize(
    ("operation", "status"),
    [
        (change(Action.PUT, b"o"), SectionStatus.OK),
        (replace(put(KEY, b"longer"), delete(b"page")), SectionStatus.OK),
        (replace(put(KEY, b"o"), put(b"new", b"")), SectionStatus.OVERLOADED),
        (replace(put(KEY, bytes(200)), delete(b"page"), delete(b"page")), SectionStatus.OVERLOADED),
    ],
    ids=["shorter value", "merged pages", "new key", "repeated delete"],
)
def test_a_write_is_applied_while_space_is_short_if_it_shrinks_the_data(
    world: World, operation: Operation, status: SectionStatus
) -> None:
    assert write(world, put(b"page", bytes(100))) is SectionStatus.OK
    leave_free(world, RESERVE_BYTES * 3 // 4, Space.SHORT)
    assert write(world, operation) is status
