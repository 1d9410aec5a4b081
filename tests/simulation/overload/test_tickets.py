"""The rules of tickets and of stretched timers, at idle nodes that claim to be overloaded."""

import asyncio
from contextlib import suppress

import pytest

from kvstore import ConditionFailed, Put, Unavailable
from kvstore.cluster.overload import TicketRate
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.methods import Method
from kvstore.server.service.overload import OverloadControl
from tests.simulation.stage import a_stage, key_in

KEY, OTHER = key_in(0), key_in(1)


class Overload:
    """Makes nodes report `delay_s`. Together they issue only the `tickets` that a test allows."""

    def __init__(self, stage, patch):
        self.stage, self.tickets, self.delay_s = stage, 0, 0.9
        self._hosts = []

        def tick(control, now_s, _lag_s):
            if control._host in self._hosts:
                control._on_delay(now_s, self.delay_s)

        def take(_rate, wanted, _work_s):
            granted = min(wanted, self.tickets)
            self.tickets -= granted
            return granted

        patch.setattr(OverloadControl, "tick", tick)
        patch.setattr(TicketRate, "take", take)

    def begin(self, *nodes, tickets=0):
        """Overloads `nodes`, or else all. Returns a program that has heard of that."""
        self._hosts = [node.host for node in nodes or self.stage.cluster.nodes]
        self.tickets = tickets
        self.stage.wait(0.2)
        program = self.stage.program()
        program.run(program.kv.put_many({key_in(each): b"old" for each in range(4)}))
        return program

    def slow_down(self, program, round_trip_s):
        for node in self.stage.cluster.nodes:
            self.stage.cluster.network.link(node.name, program.name).distance_s = round_trip_s


@pytest.fixture
def overload(monkeypatch):
    with a_stage() as stage:
        yield Overload(stage, monkeypatch)


def update(kv, key=KEY, **options):
    return kv.update(key, lambda _old: b"new", **options)


async def slow_update(kv, seconds, **options):
    async with kv.begin(**options) as txn:
        await txn.get(KEY)
        await asyncio.sleep(seconds)


async def listing(kv):
    assert [each async for each in kv.scan(prefix="key/")]


async def lock(kv):
    async with kv.lock("lock"):
        pass


async def rejected(kv):
    with pytest.raises(ConditionFailed):
        async with kv.begin() as txn:
            txn.put(KEY, await txn.get(OTHER), if_absent=True)


async def raising(kv):
    with pytest.raises(ZeroDivisionError):
        await kv.update(KEY, lambda _old: 1 / 0)


WORK = {
    "update": update,
    "read-only": lambda kv: slow_update(kv, 0),
    "transaction": lambda kv: kv.transaction([], [Put(KEY, b"1"), Put(OTHER, b"2")]),
    "rejected": rejected,
    "raising": raising,
    "listing": listing,
    "count": lambda kv: kv.count(prefix="key/"),
    "delete_range": lambda kv: kv.delete_range(prefix="none/"),
    "lock": lock,
}


def assert_refused(program, work):
    with pytest.raises(Unavailable, match="no capacity"):
        program.run(work)


def test_each_kind_of_work_needs_a_ticket_and_earns_the_next_for_a_while(overload):
    program = overload.begin()
    for work in WORK.values():
        assert_refused(program, work(program.kv))
        overload.tickets = 1
        overload.stage.wait(4)
        for _ in range(3):
            program.run(work(program.kv))
        overload.stage.wait(3)


def test_a_plain_grpc_transaction_earns_the_next_ticket(overload):
    program, cluster = overload.begin(tickets=1), overload.stage.cluster
    puts = [{"put": {"key": key.encode(), "value": b"1"}} for key in (KEY, OTHER)]
    method = Method(kv_pb2.TransactionRequest, kv_pb2.TransactionResponse)

    async def transact():
        channel = program.open_channel(cluster, cluster.endpoints[0])
        await channel.connected(1)
        for _ in range(5):
            assert (await channel.call(method, kv_pb2.TransactionRequest(then=puts), 5)).succeeded

    program.run(transact())


def test_an_earned_ticket_goes_to_a_waiter_unless_work_was_just_refused(overload):
    program = overload.begin(tickets=1)
    for task in [program.start(slow_update(program.kv, 0.3)) for _ in range(5)]:
        overload.stage.result(task)
    program.start(slow_update(program.kv, 2.5))
    assert_refused(program, update(program.kv, OTHER))
    assert_refused(program, update(program.kv, OTHER))


def test_work_on_a_healthy_node_earns_no_ticket_for_a_hot_one(overload):
    assert overload.stage.leader(0) is not overload.stage.leader(1)
    program = overload.begin(overload.stage.leader(0))
    program.run(update(program.kv, OTHER))
    assert_refused(program, update(program.kv))


def test_cancelled_work_earns_no_ticket(overload):
    program = overload.begin(tickets=1)
    with suppress(TimeoutError):
        program.run(asyncio.wait_for(slow_update(program.kv, 3), 1))
    assert_refused(program, update(program.kv))


def test_patient_work_earns_no_ticket_at_a_delay_that_other_work_cannot_bear(overload):
    program = overload.begin(tickets=1)
    program.run(slow_update(program.kv, 6, timeout_s=30))
    overload.delay_s = 2.0
    program.run(slow_update(program.kv, 6, timeout_s=30))
    assert_refused(program, update(program.kv))


def test_patient_and_urgent_work_take_turns(overload):
    patient, urgent = [overload.begin() for _ in range(4)], [overload.begin() for _ in range(4)]
    tasks = [each.start(slow_update(each.kv, 0, timeout_s=60)) for each in patient]
    overload.stage.wait(0.2)
    tasks += [each.start(slow_update(each.kv, 0)) for each in urgent]
    overload.stage.wait(0.2)
    overload.tickets = 4
    overload.stage.wait(0.2)
    assert [sum(task.done() for task in half) for half in (tasks[:4], tasks[4:])] == [2, 2]


def test_a_waiter_follows_its_partition_to_a_new_leader(overload):
    stage = overload.stage
    hot = stage.leader(0)
    program = overload.begin(hot)
    waiting = program.start(update(program.kv, timeout_s=30))
    stage.wait(0.2)
    stage.transfer(0, stage.others(hot)[0])
    program.run(program.kv.get(KEY))
    stage.wait(0.1)
    assert waiting.result() == b"new"


@pytest.mark.parametrize("call", ["get", "update"])
def test_the_report_of_a_hung_node_does_not_delay_a_failover(overload, call):
    hot = overload.stage.leader(0)
    program = overload.begin(hot)
    hot.pause()
    kv = program.kv
    keys = [key_in(0, f"{number}/") for number in range(10)]
    calls = [kv.get(KEY, timeout_s=2)] if call == "get" else [update(kv, key) for key in keys]
    for task in [program.start(each) for each in calls]:
        assert overload.stage.result(task)


def test_a_client_that_asked_for_leaders_before_the_election_soon_asks_again(overload):
    program = overload.begin(hot := overload.stage.leader(0))
    hot.pause()
    reading = program.start(program.kv.get(KEY, timeout_s=1.4))
    overload.stage.wait(0.3)

    async def ask():
        dispatcher = program.kv._core.dispatcher
        await dispatcher.refresher.request(*dispatcher.health.overloaded())

    program.run(ask())
    assert overload.stage.result(reading) == b"old"


def test_a_map_refresh_in_a_deep_overload_leaves_later_calls_time_for_theirs(overload):
    overload.delay_s = 5.0
    program = overload.begin()
    program.run(program.kv.cluster_map())
    assert program.run(program.kv.cluster_map(timeout_s=3)).nodes


def test_all_calls_leave_a_hung_node_once_the_first_has_found_a_new_leader(overload):
    overload.delay_s = 0.51  # the second call is sent just before the new map arrives
    program = overload.begin(hot := overload.stage.leader(0))
    overload.slow_down(program, 0.2)
    hot.pause()
    first = program.start(program.kv.get(KEY, timeout_s=3))
    overload.stage.wait(0.1)
    queued = program.start(program.kv.get(key_in(0, "other/"), timeout_s=3))
    overload.stage.result(first)
    overload.stage.wait(0.5)
    assert queued.done()


@pytest.mark.xfail(
    raises=Unavailable, reason="only a client with several waiters looks for leaders"
)
def test_a_single_waiter_leaves_a_node_that_has_hung(overload):
    program = overload.begin(hot := overload.stage.leader(0))
    hot.pause()
    program.run(update(program.kv))


def test_no_ticket_is_earned_beside_a_crowd_of_waiting_clients(overload):
    crowd, program = [overload.begin() for _ in range(25)], overload.begin(tickets=1)
    served = program.start(slow_update(program.kv, 0.5))
    overload.stage.wait(0.2)
    waiting = [each.start(update(each.kv, timeout_s=7)) for each in crowd]
    overload.stage.result(served)
    assert_refused(program, update(program.kv))
    assert not any(each.done() for each in waiting)


def test_a_write_that_needs_no_ticket_earns_none(overload):
    async def write():
        async with program.kv.begin() as txn:
            txn.put(KEY, b"new")

    program = overload.begin()
    program.run(write())
    assert_refused(program, update(program.kv))


def test_the_delay_of_a_hot_node_makes_no_further_calls(overload):
    program = overload.begin(overload.stage.leader(0))
    overload.slow_down(program, 2.0)
    program.sent.clear()
    program.run(program.kv.get(KEY))
    assert len(program.sent) == 1


def test_a_watch_starts_although_each_poll_takes_seconds(overload):
    async def watch():
        async with program.kv.watch(KEY, timeout_s=15) as changes:
            await program.kv.put(KEY, b"new")
            return (await anext(changes)).value

    program = overload.begin()
    overload.slow_down(program, 1.5)
    assert program.run(watch()) == b"new"


def test_a_slow_release_still_hands_the_lock_over(overload):
    holder, waiter = overload.begin(), overload.begin(tickets=2)
    held = holder.kv.lock("lock", ttl=60)
    holder.run(held.acquire())
    waiting = waiter.start(waiter.kv.lock("lock", timeout_s=10).acquire())
    overload.stage.wait(1)
    overload.slow_down(holder, 1.2)
    holder.run(held.release())
    overload.stage.result(waiting)
