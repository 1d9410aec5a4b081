"""An operation that cannot be accepted fails alone, whoever shares its section or its call."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from itertools import pairwise
from typing import Any

import pytest

from kvstore import AsyncClient, InvalidArgument, RefusedByProxy, Stale, Unavailable
from kvstore.client.dispatch import call_size
from kvstore.client.dispatch import dispatcher as dispatch
from kvstore.codec.change import ChangeResult, ChangeStatus, encode_change_result
from kvstore.codec.command import OperationKind, decode_command
from kvstore.codec.results import encode_results
from kvstore.codec.steps import StepResult, StepStatus, decode_step_result, encode_step_result
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.http2.error_statuses import non_grpc_status
from kvstore.net.status import CallFailed
from tests.client.fake_cluster import FakeNode
from tests.client.memory_world import CallFault, World

PROXY_BYTES_MAX = 100_000


class ProxiedWorld(World):
    """One node behind a proxy that limits requests. The node refuses what contains "bad"."""

    def __init__(self, *fates: CallFault) -> None:
        super().__init__(iter(fates), nodes=1)
        self.sizes: list[int] = []
        self.bytes_max = PROXY_BYTES_MAX

    async def batch(
        self, node: FakeNode, request: kv_pb2.BatchRequest, timeout_s: float
    ) -> kv_pb2.BatchResponse:
        self.sizes.append(request.ByteSize())
        if request.ByteSize() > self.bytes_max:
            raise CallFailed(*non_grpc_status({":status": "413"}))
        if any(b"bad" in body for body in request.bodies):
            return self._all_sections(request, kv_pb2.SECTION_STATUS_INVALID)
        return await super().batch(node, request, timeout_s)


def outcomes(world: World, calls: Callable[[AsyncClient], Sequence[Awaitable[Any]]]) -> list[Any]:
    found: list[Any] = []

    async def main() -> None:
        async with world.client() as kv:
            await kv.cluster_map()
            found.extend(await asyncio.gather(*calls(kv), return_exceptions=True))

    world.run(main)
    return found


def failures(found: list[Any]) -> dict[int, type]:
    return {
        position: type(each) for position, each in enumerate(found) if isinstance(each, Exception)
    }


@pytest.mark.parametrize("call", ["increment", "get"])
@pytest.mark.parametrize("bad", [{0}, {99}, {3, 4, 50}, set(range(100))], ids=len)
def test_operations_that_a_node_refuses_fail_alone(call: str, bad: set[int]) -> None:
    world = ProxiedWorld()
    keys = [f"{{t}}{'bad' if number in bad else 'good'}{number}" for number in range(100)]
    found = outcomes(world, lambda kv: [getattr(kv, call)(key) for key in keys])
    assert failures(found) == dict.fromkeys(bad, InvalidArgument)
    assert list(world.cluster.data.values()) == [b"1"] * (100 - len(bad)) * (call == "increment")
    assert len(world.sizes) <= min(15 * len(bad), 2 * len(keys))


def test_an_operation_that_cannot_be_encoded_fails_alone() -> None:
    async def unchecked(kv: AsyncClient) -> Any:
        dispatcher, deadline_s = await kv._core.begin(None)
        return await dispatcher.write(OperationKind.TRANSACTION, b"0", b"nonsense", deadline_s)

    found = outcomes(
        ProxiedWorld(), lambda kv: [unchecked(kv), *(kv.put(str(n), "") for n in range(20))]
    )
    assert failures(found) == {0: InvalidArgument}


def test_a_read_that_no_replica_is_fresh_enough_for_fails_alone() -> None:
    world = World(iter(()))
    for partition in world.cluster.partitions:
        partition.leader = 0

    def gets(kv: AsyncClient) -> list[Awaitable[Any]]:
        return [kv.get("key", consistency=Stale(age_s), timeout_s=5) for age_s in (9, 0, 0.002, 1)]

    assert failures(outcomes(world, gets)) == {1: Unavailable, 2: Unavailable}


def test_small_writes_pass_a_proxy_that_refuses_large_calls() -> None:
    world = ProxiedWorld()
    found = outcomes(world, lambda kv: [kv.append(str(n), bytes(20_000)) for n in range(100)])
    assert found == [20_000] * 100
    assert sum(size > PROXY_BYTES_MAX for size in world.sizes) <= 5


def test_small_reads_pass_a_proxy_that_refuses_large_calls() -> None:
    assert not any(outcomes(ProxiedWorld(), lambda kv: [kv.get(f"{n:4000}") for n in range(100)]))


@pytest.mark.parametrize("large", [0, 7, 19])
def test_a_write_that_is_too_large_for_a_proxy_fails_alone(large: int) -> None:
    def puts(kv: AsyncClient) -> list[Awaitable[int]]:
        return [kv.put(str(n), bytes(PROXY_BYTES_MAX * (n == large))) for n in range(20)]

    found = outcomes(ProxiedWorld(), puts)
    assert failures(found) == {large: RefusedByProxy}
    assert "413" in str(found[large])


def test_writes_in_doubt_keep_their_request_ids_in_smaller_calls(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(dispatch, "backoff_s", lambda *_: 0.0)  # so they are sent again together
    world = ProxiedWorld(CallFault.LOST)

    keys = [key for partition in range(4) for key in world.cluster.keys_of(partition, 1)]

    async def later(kv: AsyncClient) -> None:
        await asyncio.sleep(0.0005)  # the first call is in flight
        world.bytes_max = 30_000
        await asyncio.gather(*(kv.touch(key, None) for key in keys))

    found = outcomes(world, lambda kv: [later(kv), *(kv.append(k, bytes(20_000)) for k in keys)])
    assert found == [None, *[20_000] * 4]
    assert max(world.sizes[1:]) > world.bytes_max
    assert set(map(len, world.cluster.data.values())) == {20_000}


def test_the_call_size_limit_recovers_some_time_after_a_proxy_refused_a_call() -> None:
    world = ProxiedWorld()

    async def twice(kv: AsyncClient) -> None:
        items = dict.fromkeys(map(str, range(20)), bytes(20_000))
        await kv.put_many(items)
        world.bytes_max *= 10
        await asyncio.sleep(call_size.SMALL_CALLS_S)
        await kv.put_many(items)
        await kv.put_many(items)

    assert outcomes(world, lambda kv: [twice(kv)]) == [None]
    assert world.sizes[-1] > 400_000


class ScriptedWorld(World):
    """One node, which responds to each command with the extras that a callback returns for the
    command's number of operations."""

    def __init__(self, answer: Callable[[int], list[bytes]]) -> None:
        super().__init__(iter(()), nodes=1)
        self._answer = answer
        self.times_s: list[float] = []

    async def batch(
        self, node: FakeNode, request: kv_pb2.BatchRequest, timeout_s: float
    ) -> kv_pb2.BatchResponse:
        self.times_s.append(self.loop.time())
        (body,) = request.bodies
        count = len(decode_command(body).keys)
        response = self._all_sections(request, kv_pb2.SECTION_STATUS_OK)
        response.results[0] = encode_results([0] * count, self._answer(count))
        return response


def test_a_transaction_step_rejected_as_busy_is_retried() -> None:
    done = encode_step_result(StepResult(StepStatus.DONE))
    refusal = encode_change_result(ChangeResult(ChangeStatus.BUSY))
    busy = encode_step_result(StepResult(StepStatus.FAILED, rest=refusal))

    async def prepare(kv: AsyncClient) -> StepStatus:
        dispatcher, deadline_s = await kv._core.begin(None)
        _, answer = await dispatcher.write(OperationKind.PREPARE, b"key", b"", deadline_s)
        return decode_step_result(answer).status

    world = ScriptedWorld(lambda count: [done] + [busy] * (count - 1))
    assert outcomes(world, lambda kv: [prepare(kv) for _ in range(3)]) == [StepStatus.DONE] * 3


def test_a_write_blocked_by_an_intent_is_retried_within_50_ms() -> None:
    world = ScriptedWorld(
        lambda count: [encode_change_result(ChangeResult(ChangeStatus.HELD))] * count
    )
    outcomes(world, lambda kv: [kv.put("key", "", timeout_s=1)])
    assert world.times_s[-1] > 0.9
    assert max(later - earlier for earlier, later in pairwise(world.times_s)) <= 0.05
