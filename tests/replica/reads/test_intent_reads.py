"""What reads see of transactions over several partitions, and that reads are not starved."""

import math

import pytest

from kvstore.cluster.ids import Index, replica_of
from kvstore.cluster.raft.messages import AppendResponse
from kvstore.codec.change import Action, Mutation, encode_change
from kvstore.codec.command import OperationKind
from kvstore.codec.read_level import split_bound
from kvstore.codec.record import record_value
from kvstore.codec.scan import Scan, ViewAction, decode_page
from kvstore.codec.steps import Resolve, encode_resolve
from kvstore.server.replica.reads.write_pauses import PAUSE_S_MAX
from kvstore.server.replica.requests import ReadRequest, SectionStatus, SessionRead, StaleRead
from tests.replica.participant import GROUP, Participant, command_of, prepare, resolve
from tests.replica.world import RAFT, TICK_S, NetworkTap, stale_value_of, value_of
from tests.storage.apply.partition import put
from tests.storage.apply.test_pieces import piece

PAGE = Scan(b"", None, limit=100, bytes_max=1 << 20)
VIEW = Scan(b"", None, limit=100, bytes_max=1 << 20, view=7, view_action=ViewAction.OPEN)


@pytest.fixture
def world():
    world = Participant()
    world.do(put(b"data", b"old"))
    world.step(prepare(b"T", put(b"data", b"new")))
    return world


def scan(world, query=PAGE):
    return world.read(lambda reply: ReadRequest(reply, 0, query))


def rows(result):
    page = decode_page(result)
    return dict(zip(page.keys, map(record_value, page.records), strict=True))


@pytest.mark.parametrize("query", [PAGE, VIEW], ids=["page", "view"])
def test_a_scan_does_not_show_a_write_without_the_transaction_before_it(world, query):
    scanned = scan(world, query)
    world.do(put(b"flag", b"set"))  # T has committed after its primary sent this response:
    world.report_txn_status(b"T", committed=False)
    assert scanned.status is None
    world.report_txn_status(b"T", committed=True)
    assert rows(scanned.response.result) == {b"data": b"new", b"flag": b"set"}


def test_a_scan_without_concurrent_writes_checks_txn_status_once_and_pauses_nothing(world):
    scanned = scan(world)
    assert not world.replica.is_paused
    world.report_txn_status(b"T", committed=False)
    assert rows(scanned.response.result) == {b"data": b"old"}


def test_a_prepare_during_the_status_checks_of_a_scan_makes_them_begin_again(world):
    scanned = scan(world)
    world.step(prepare(b"U", put(b"later", b"new")))
    world.report_txn_status(b"T", committed=False)
    assert world.replica.is_paused
    world.report_txn_status(b"T", committed=False)
    world.report_txn_status(b"U", committed=False)
    assert rows(scanned.response.result) == {b"data": b"old"}


def paused_by_a_scan(world):
    scanned = scan(world)
    world.do(put(b"flag", b"1"))
    world.report_txn_status(b"T", committed=False)
    return scanned, world.send(put(b"flag", b"2"))


def test_writes_are_paused_while_a_scan_rechecks_txn_status(world):
    scanned, written = paused_by_a_scan(world)
    assert written.status is None
    world.report_txn_status(b"T", committed=False)
    assert rows(scanned.response.result) == {b"data": b"old", b"flag": b"1"}
    assert written.status is SectionStatus.OK


def test_a_write_pause_times_out_and_then_writers_have_their_turn(world):
    scanned, written = paused_by_a_scan(world)
    world.tick(math.ceil(PAUSE_S_MAX / TICK_S) + 1)
    assert written.status is SectionStatus.OK
    world.report_txn_status(b"T", committed=False)
    assert world.send(put(b"flag", b"3")).status is SectionStatus.OK
    assert scanned.status is None


def test_a_get_does_not_wait_for_transactions_that_came_after_it(world):
    found = world.read(lambda reply: ReadRequest(reply, 0, [b"data", b"later"]))
    world.do(put(b"flag", b"set"), prepare(b"U", put(b"later", b"new")))
    world.report_txn_status(b"T", committed=False)
    assert value_of(found) == b"old"


def stale(world, at, query, within_s=5.0):
    return world.read(lambda reply: StaleRead(reply, 0, query, within_s), at)


def test_a_stale_scan_ignores_intents_that_are_newer_than_its_reported_age():
    world = Participant()
    world.do(put(b"data", b"old"))
    assert stale(world, world.follower, PAGE).status is SectionStatus.OK
    world.step(prepare(b"T", put(b"data", b"new")))
    world.tick(10)
    age_ms, page = split_bound(stale(world, world.follower, PAGE).response.result)
    assert rows(page) == {b"data": b"old"}
    assert age_ms >= 10 * TICK_S * 1000


def test_a_follower_reports_that_a_transaction_blocks_a_stale_read(world):
    found = stale(world, world.follower, [b"data"])
    world.tick(RAFT.heartbeat_ticks + 2)
    assert found.status is SectionStatus.BEHIND
    assert "transaction" in found.response.detail
    assert "leader" not in found.response.detail


@pytest.mark.parametrize(("committed", "value"), [(True, b"new"), (False, b"old")])
def test_the_leader_queries_the_primary_partition_for_stale_and_session_reads(
    world, committed, value
):
    index = Index(world.replica.state.applied_index)
    of_session = world.read(lambda reply: SessionRead(reply, 0, [b"data"], index), world.leader)
    fresh = stale(world, world.leader, [b"data"], 0.0)
    world.report_txn_status(b"T", committed=committed)
    assert value_of(of_session) == value
    assert stale_value_of(fresh) == (0.0, value)


def test_a_response_never_has_only_some_pieces_of_a_large_transaction(world):
    found = world.read(lambda reply: ReadRequest(reply, 0, [b"data", b"one", b"two"]))
    large = b"L" * 16
    for number, key in enumerate([b"one", b"two"], 1):
        world.step((OperationKind.PREPARE, key, piece(number, put(key, b"new"), name=large)))
    first = world.replica.state.intents.first_of(large)
    world.step((OperationKind.RESOLVE, b"one", encode_resolve(Resolve(large, first.index, 2))))
    world.report_txn_status(b"T", committed=False)
    assert found.status is None


def replace_leader(world):
    """Cuts the leader off, and lets the next one apply T, whose primary may then forget T."""
    intent = world.status_requests[b"T"]
    world.isolate(world.leader)
    successors = [each for each in world.nodes if each.host is not world.host]
    while not (leaders := [each for each in successors if each.host.replicas[GROUP].is_leader]):
        world.true_s += TICK_S
        for each in successors:  # the old leader is paused
            each.host.tick()
        world.run()
    leaders[0].host.propose(
        leaders[0].host.replicas[GROUP], command_of(resolve(b"T", intent.index))
    )
    world.run()


def test_a_deposed_leader_does_not_take_a_forgotten_commit_for_undecided(world):
    found = world.read(lambda reply: ReadRequest(reply, 0, [b"data"]))
    replace_leader(world)
    world.report_txn_status(b"T", committed=False)
    assert found.status is not SectionStatus.OK


def test_an_earlier_resolve_does_not_confirm_the_leadership_after_a_status_check(world):
    other = world.step(prepare(b"U", put(b"other", b"new"))).number
    found = world.read(lambda reply: ReadRequest(reply, 0, [b"data", b"other"]))
    tap = NetworkTap(world)
    tap.should_drop = lambda message: isinstance(message, AppendResponse)
    resolved_at = world.host.propose(world.replica, command_of(resolve(b"U", other)))
    world.run()
    late, tap.should_drop = tap.messages_of(AppendResponse), lambda _message: False
    replace_leader(world)
    world.report_txn_status(b"T", committed=False)
    reads = world.host.parts.intent_reads
    intent = world.status_requests[b"U"]
    reads.resume(world.replica, intent, reads.take_waiting(GROUP, intent.step.id), resolved_at)
    for message in late:
        world.host.receive(replica_of(message.sender), ((GROUP, message),))
    world.run()
    assert world.replica.core.applied == resolved_at
    assert found.status is not SectionStatus.OK


@pytest.mark.parametrize("query", [PAGE, VIEW], ids=["page", "view"])
@pytest.mark.parametrize(
    "lock", [(OperationKind.GET, b"lease", b""), put(b"lease", b"")], ids=["shared", "exclusive"]
)
def test_a_scan_notices_that_the_end_of_a_lock_has_hidden_an_expired_key(world, query, lock):
    change = encode_change(Mutation(Action.PUT, b"held", ttl_ms=1))
    world.do((OperationKind.CHANGE, b"lease", change))
    world.step(prepare(b"U", lock))
    world.tick(3)
    scanned = scan(world, query)
    world.step(resolve(b"U"))  # T has committed before this, but after its primary responded:
    for name in list(world.status_requests):
        world.report_txn_status(name, committed=False)
    assert scanned.status is None
    world.report_txn_status(b"T", committed=True)
    assert rows(scanned.response.result) == {b"data": b"new"}


def test_a_node_that_cannot_ask_for_a_status_refuses_to_read_a_locked_key(world):
    world.host.parts.intent_reads.check_status = None
    read = world.read(lambda reply: ReadRequest(reply, 0, [b"data"]))
    assert read.status is SectionStatus.UNAVAILABLE
