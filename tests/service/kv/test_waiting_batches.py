"""`Batch` calls that wait for a later turn of the event loop."""

import asyncio
import gc
import weakref
from typing import cast

import pytest

from kvstore import AsyncClient
from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.codec.command import OperationKind, encode_command
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.status import CallFailed
from kvstore.security.access import Access
from kvstore.server.service.kv.kv_service import KVService
from kvstore.server.service.rpc.handlers import CallRefused, Context
from tests.replica.world import World
from tests.service.kv.contexts import KEY, ME, Call, context_of
from tests.service.kv.test_batches import write_to

CALLS = 100


class Burst:
    """More writes than a node starts in one turn, which have just arrived."""

    def __init__(self) -> None:
        self.world = world = World(size=1)
        world.until(world.serves)
        this_node = context_of(world)
        self.host, self.limiter = world.members[ME].host, this_node.overload.batch_limiter
        self.service = service = KVService(this_node, AsyncClient, tick_ms=50)
        request = write_to(world.partition_of(KEY))
        self.calls = [service.begin_batch(request, cast("Context", Call())) for _ in range(CALLS)]
        world.run()
        self.started = [each for each in self.calls if each.future.done()]
        self.waiting = self.calls[len(self.started) :]
        assert 0 < len(self.started) < CALLS / 2

    async def finish(self) -> None:
        while self.limiter.is_full:
            await asyncio.sleep(0)
            self.world.run()

    def assert_rest_is_refused(self, reason: str) -> None:
        for call in self.waiting:
            with pytest.raises(CallFailed, match=reason) as raised:
                call.response()
            assert classify_error(raised.value).verdict is RetryVerdict.AGAIN
        assert self.host.admission.requests == len(self.started)


async def test_the_calls_of_a_burst_are_applied_in_their_order() -> None:
    burst = Burst()
    assert burst.host.admission.requests == CALLS  # so its limits bound the waiting calls too
    await burst.finish()
    responses = [each.response() for each in burst.calls]
    assert {each.statuses[0] for each in responses} == {pb.SECTION_STATUS_OK}
    indexes = [each.indexes[0] for each in responses]
    assert indexes == sorted(set(indexes))
    assert burst.host.admission.requests == 0


async def test_a_call_whose_turn_comes_too_late_is_refused_with_a_known_outcome() -> None:
    burst = Burst()
    burst.world.true_s += Call().time_remaining() - 1.2
    burst.limiter.tick(0.0)
    burst.assert_rest_is_refused("overloaded")
    await burst.finish()


@pytest.mark.parametrize("value_bytes", [1, 1 << 20])
async def test_a_refused_call_frees_its_memory_without_the_garbage_collector(value_bytes) -> None:
    burst, context = Burst(), cast("Context", Call())
    request = write_to(burst.world.partition_of(KEY))
    request.bodies[0] = encode_command(bytes((OperationKind.PUT,)), [KEY], [bytes(value_bytes)])

    async def be_refused(context: Context) -> None:
        try:
            await burst.service.batch(request, context)
        except CallFailed, CallRefused:
            return
        pytest.fail("the call was served")

    refused, kept = asyncio.create_task(be_refused(context)), weakref.ref(context)
    del context  # whatever refers to the request also refers to its context
    await asyncio.sleep(0)
    gc.disable()
    try:
        burst.world.true_s += Call().time_remaining()
        burst.limiter.tick(0.0)
        await refused
        assert kept() is None
    finally:
        gc.enable()
    await burst.finish()
    errors = [call.future.exception() for call in burst.waiting if call.future.done()]
    assert any(errors)


async def test_a_waiting_call_is_not_started_with_the_rights_of_earlier_users() -> None:
    burst = Burst()
    burst.host.meta.access = Access()
    await burst.finish()
    burst.assert_rest_is_refused("users or roles have changed")


async def test_a_cancelled_call_is_never_started() -> None:
    burst = Burst()
    for call in burst.waiting[:-1]:
        call.future.cancel()
    await burst.finish()
    assert burst.calls[-1].response().indexes[0] == burst.started[-1].response().indexes[0] + 1


@pytest.mark.parametrize("is_idle", [False, True], ids=["active", "quiescent"])
def test_a_node_keeps_its_leaderships_through_a_turn_of_several_election_timeouts(is_idle) -> None:
    world = World()
    world.until(world.serves)
    world.tick(100 * is_idle)
    busy = world.members[ME].host
    led = [group for group, replica in busy.replicas.items() if replica.is_leader]
    assert led
    others = [each.host for me, each in world.members.items() if me != ME]
    if not is_idle:
        busy.on_peer_connected(others[0].admission.me)  # wakes the groups that it leads
        world.tick(busy.config.heartbeat_ticks - 1)
    for _ in range(4 * busy.config.election_ticks_max):
        world.true_s += 0.05
        busy.send_overdue_heartbeats()
        for host in others:
            host.tick()
        world.run()
    assert [world.leader_of(group) for group in led] == [ME] * len(led)
