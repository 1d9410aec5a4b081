"""Many keys expire at once and are removed gradually. No request sees one that awaits removal."""

from dataclasses import replace

import pytest

from kvstore.cluster.ids import PartitionId, ReplicaId, group_of
from kvstore.codec.change import (
    Action,
    Mutation,
    decode_change_result,
    encode_change,
    increment_operand,
)
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.results import Results, decode_results
from kvstore.codec.scan import Page, Scan, ViewAction, decode_page
from kvstore.codec.transaction import (
    Branch,
    Comparison,
    Operations,
    PartitionTransaction,
    Relation,
    Subject,
    decode_branch_result,
    encode_transaction,
    number_operand,
)
from kvstore.server.replica import expiry as expirer
from kvstore.server.replica.expiry import LATE_MS
from kvstore.server.replica.reads import read_server
from kvstore.server.replica.requests import ReadRequest, SectionStatus
from kvstore.server.storage.state import partition_view
from kvstore.server.storage.state.partition_state import PartitionState
from tests.replica.world import LONG_TICKS, RAFT, TICK_MS, TICK_S, RecordedReply, World, value_of

GROUP = group_of(PartitionId(0))
LATE = b"\xff late"
"""Removed after all the others."""
TTL_TICKS = 50
PER_TICK = 64
"""The keys removed per tick: fewer than by default, so that the tests need fewer keys."""
KEYS = 12 * PER_TICK
ALL = Scan(b"", None, 0, 1 << 30)


@pytest.fixture
def world(monkeypatch: pytest.MonkeyPatch) -> World:
    """A cluster with more expired keys than it can remove within a few ticks."""
    monkeypatch.setattr(expirer, "EXPIRED_PER_TICK_MAX", PER_TICK)
    world = World(partitions=1)
    world.until(world.serves)
    world.tick(RAFT.election_ticks_max)
    put = encode_change(Mutation(Action.PUT, b"1", ttl_ms=TTL_TICKS * TICK_MS))
    keys = [b"%06d" % number for number in range(KEYS)]
    assert write(world, OperationKind.CHANGE, keys, put).revisions[-1]
    write(world, OperationKind.CHANGE, [LATE], put)
    world.put(b"for ever", b"here")
    world.tick(TTL_TICKS + 2)
    assert state_of(world, leader(world)).get_many([LATE]) != [None], "not removed yet"
    return world


def leader(world: World) -> ReplicaId:
    found = world.leader_of(GROUP)
    assert found is not None
    return found


def state_of(world: World, at: ReplicaId) -> PartitionState:
    state = world.members[at].host.replicas[GROUP].state
    assert state is not None
    return state


def write(world: World, kind: OperationKind, keys: list[bytes], argument: bytes = b"") -> Results:
    command = encode_command(bytes([kind]) * len(keys), keys, [argument] * len(keys), timed=True)
    written = world.write(GROUP, command, leader(world))
    world.run()
    assert written.response is not None
    assert written.response.status is SectionStatus.OK
    results = decode_results(written.response.result)
    assert isinstance(results, Results)
    return results


def scanned(world: World, scan: Scan) -> Page:
    reply = RecordedReply()
    world.members[leader(world)].host.read(GROUP, ReadRequest(reply, 0, scan), LONG_TICKS)
    world.run()
    assert reply.response is not None
    return decode_page(reply.response.result)


def get(world: World, key: bytes = LATE) -> bytes | None:
    found = world.get(key)
    world.run()
    return value_of(found)


def test_a_read_does_not_find_an_expired_key(world: World) -> None:
    assert get(world) is None
    assert get(world, b"for ever") == b"here"


def test_a_key_that_a_read_found_expired_is_removed_on_every_replica(world: World) -> None:
    """The key is then also gone for nodes that do not check TTLs when they read."""
    assert get(world) is None
    world.tick(5)
    assert {tuple(state_of(world, at).get_many([LATE])) for at in world.members} == {(None,)}
    assert state_of(world, leader(world)).expiries.due(1 << 40, 1), "others wait for their removal"


def test_many_reads_of_one_expired_key_cost_one_log_entry(world: World) -> None:
    host = world.members[leader(world)].host
    before = host.replicas[GROUP].core.last_index
    asked = [world.get(LATE) for _ in range(1000)]
    world.run()
    asked += [world.get(LATE) for _ in range(1000)]
    world.run()
    assert {value_of(each) for each in asked} == {None}
    assert host.replicas[GROUP].core.last_index == before + 1


def test_a_read_of_other_keys_does_not_wait_for_the_removal_of_an_expired_key(world: World) -> None:
    workers = [member.worker for member in world.members.values()]
    for worker in workers:
        worker.is_holding = True
    gone = world.get(LATE)
    world.run()
    assert get(world, b"for ever") == b"here"
    assert gone.response is None
    for worker in workers:
        worker.is_holding = False
        worker.release()
    world.run()
    assert value_of(gone) is None


def test_an_expired_lock_can_be_acquired(world: World) -> None:
    take = encode_change(Mutation(Action.PUT, b"mine", if_absent=True, ttl_ms=60_000))
    assert write(world, OperationKind.CHANGE, [LATE], take).revisions != [0]
    assert get(world) == b"mine"


def test_an_expired_counter_restarts_from_its_initial_value(world: World) -> None:
    add = encode_change(Mutation(Action.INCREMENT, increment_operand(1, 0)))
    (answer,) = write(world, OperationKind.CHANGE, [LATE], add).extras or ()
    assert decode_change_result(answer or b"").number == 1
    world.tick(2 * KEYS // PER_TICK)
    assert get(world) == b"1", "the old TTL no longer applies"


def test_a_delete_does_not_count_an_expired_key(world: World) -> None:
    assert write(world, OperationKind.DELETE, [LATE, b"for ever"]).revisions[0] == 0


def test_a_transaction_does_not_find_an_expired_key(world: World) -> None:
    absent = Comparison(LATE, Subject.VERSION, Relation.EQUAL, number_operand(0))
    then = Operations(bytes([OperationKind.PUT]), [b"other"], [b"done"])
    argument = encode_transaction(PartitionTransaction([absent], then, Operations()))
    (answer,) = write(world, OperationKind.TRANSACTION, [b"other"], argument).extras or ()
    assert decode_branch_result(answer or b"").branch is Branch.THEN


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("view", [ViewAction.NONE, ViewAction.OPEN])
def test_scans_and_counts_skip_expired_keys(world: World, view: ViewAction, reverse: bool) -> None:
    asked = replace(ALL, reverse=reverse, view_action=view, view=7 if view else 0)
    assert scanned(world, replace(asked, limit=1)).keys == [b"for ever"]
    found = scanned(world, replace(asked, keys_only=True))
    assert (found.keys, found.records, found.more) == ([b"for ever"], [], False)
    assert scanned(world, replace(asked, count=True)).count == 1


@pytest.mark.parametrize(
    ("scan", "found"),
    [(ALL, [b"for ever"]), (replace(ALL, end=b"a", reverse=True), [])],
    ids=["forward", "reverse"],
)
def test_a_scan_over_many_expired_keys_spans_turns_and_stays_consistent(
    world: World, monkeypatch: pytest.MonkeyPatch, scan: Scan, found: list[bytes]
) -> None:
    monkeypatch.setattr(partition_view, "KEYS_PER_READ", 100)
    monkeypatch.setattr(read_server, "EXPIRED_SKIPPED_MAX", 200)
    asked = RecordedReply()
    request = ReadRequest(asked, 0, replace(scan, limit=3))
    world.members[leader(world)].host.read(GROUP, request, LONG_TICKS)
    while request.view is None:
        world.soon.popleft()()
    written = [world.put(key, b"since then") for key in (b" first", b"last")]
    world.run()
    assert {each.status for each in written} == {SectionStatus.OK}
    assert asked.response is not None
    assert decode_page(asked.response.result).keys == found


def test_a_backup_view_omits_expired_keys(world: World) -> None:
    view = state_of(world, leader(world)).view()
    assert view.scan(Scan(b"", None, 0, 1 << 16)).keys == [b"for ever"]


def test_followers_hide_expired_keys_too(world: World) -> None:
    world.tick(5)  # they apply the clock entry of the leader
    for at in world.members:
        found = world.session_get(LATE, at)
        world.run()
        assert value_of(found) is None


def test_expired_keys_stay_hidden_under_a_leader_whose_clock_is_behind(world: World) -> None:
    assert scanned(world, ALL).keys == [b"for ever"]
    old = leader(world)
    world.crash(old)
    for at in world.members:
        world.clock_offsets_s[at] -= 1000 * TICK_S
    world.until(lambda: world.leader_of(GROUP) is not None)
    assert get(world) is None
    assert scanned(world, ALL).keys == [b"for ever"]


def test_a_read_that_waits_for_a_key_s_removal_fails_when_leadership_is_lost(world: World) -> None:
    old = leader(world)
    replica = world.members[old].host.replicas[GROUP]
    asked = world.get(LATE)
    while not replica.confirmed_reads:
        world.soon.popleft()()
    world.soon.popleft()()
    world.isolate(old)
    world.until(lambda: asked.response is not None)
    assert asked.status is SectionStatus.NOT_LEADER


def test_reads_continue_and_hide_expired_keys_on_a_full_disk(world: World) -> None:
    for member in world.members.values():
        member.files.capacity_bytes = member.files.used_bytes
    world.tick(3)
    assert get(world) is None, "the key had already expired by the clock in the log"
    assert get(world, b"for ever") == b"here"


def test_the_removal_rate_of_expired_keys_grows_with_the_age_of_the_backlog(world: World) -> None:
    """Otherwise the backlog would grow forever if keys expire faster than they are removed."""
    state = state_of(world, leader(world))

    def removed_with_a_tick() -> int:
        before = len(state.expiries.due(1 << 40, KEYS))
        world.tick()
        return before - len(state.expiries.due(1 << 40, KEYS))

    assert removed_with_a_tick() == PER_TICK
    world.clock_offsets_s[leader(world)] += 2 * LATE_MS / 1000
    world.tick()
    assert removed_with_a_tick() == 3 * PER_TICK
