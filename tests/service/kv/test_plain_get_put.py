"""Gets and puts without a task respond exactly as those with one, and end as cleanly."""

import asyncio
import time
from contextlib import AsyncExitStack
from random import Random

import pytest

from kvstore import AsyncClient
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.status import CallFailed, Code
from kvstore.security.caller import Caller
from kvstore.server.service.auth import user_clients
from kvstore.server.service.auth.caller_context import CALLER_CONTEXT, CallerContext
from kvstore.server.service.auth.user_clients import UserClients
from kvstore.server.service.callers import CallerTracker
from kvstore.server.service.kv.plain_calls import PlainCalls
from kvstore.server.service.kv.plain_get_put import GetPutCalls
from kvstore.server.service.kv.quotas import SMALL_BYTES, ResponseQuota
from kvstore.server.service.rpc.handlers import KV, service_methods, with_begin_hooks
from tests.client.fake_cluster import dispatcher_of, every_section, hang, running
from tests.service.local_server import LocalServer, link_of
from tests.support.waiting import until


class CountedCalls(PlainCalls):
    """Counts the gets and puts that take the main path."""

    __slots__ = ("count",)

    def get(self, request, context):
        self.count += 1
        return super().get(request, context)

    def put(self, request, context):
        self.count += 1
        return super().put(request, context)


class PlainServer:
    """A node's server in front of a fake cluster of one node."""

    async def open(self, stack, *, is_fast):
        self.cluster = await stack.enter_async_context(running(nodes=1))
        self.leader = self.cluster.lead_all(1)
        self.client = AsyncClient(self.cluster.endpoints, random=Random(1))
        await stack.enter_async_context(self.client)
        await self.client.cluster_map()
        quota = ResponseQuota()
        while not quota.expects_small:
            quota.record_response(0)
        self.main = CountedCalls(lambda: self.client, quota)
        self.main.count = 0
        methods = service_methods(KV, self.main)
        if is_fast:
            fast = GetPutCalls(lambda: self.client, quota, CallerTracker(time.monotonic))
            methods = with_begin_hooks(methods, Get=fast.begin_get, Put=fast.begin_put)
        self.door = await stack.enter_async_context(LocalServer(more=[methods]))
        dialer = self.door.dialer()
        stack.push_async_callback(dialer.close)
        self.link = await link_of(dialer)
        return self

    def call(self, request):
        name = type(request).__name__.removesuffix("Request")
        decode = getattr(pb, f"{name}Response").FromString
        return self.link.unary(f"/kvstore.v1.KV/{name}", request.SerializeToString(), 30, decode)

    async def outcome(self, request):
        try:
            return await self.call(request)
        except CallFailed as end:
            details = end.details.replace(self.leader.address, "ADDRESS")
            return end.code, details, end.trailers["kvstore-outcome"]

    @property
    def running_calls(self):
        return sum(len(link.tasks) for link in self.door.server.links)


@pytest.fixture
async def stack():
    async with AsyncExitStack() as opened:
        yield opened


@pytest.fixture
async def fast(stack):
    return await PlainServer().open(stack, is_fast=True)


@pytest.fixture
async def main(stack):
    return await PlainServer().open(stack, is_fast=False)


GET, PUT = pb.GetRequest(key=b"k"), pb.PutRequest(key=b"k", value=b"v")
LARGE = bytes(2 * SMALL_BYTES)
REQUESTS = [
    (GET, "fast"),
    (PUT, "fast"),
    (pb.PutRequest(key=b"k"), "fast"),
    (pb.GetRequest(key=b"k", consistency=pb.CONSISTENCY_LINEARIZABLE), "fast"),
    (pb.PutRequest(key=b"k", value=b"v", ttl_ms=60_000), "main"),
    (GET, "fast"),
    (pb.PutRequest(key=b"k", ttl_ms=0), "main"),
    (pb.PutRequest(key=b"k", value=b"v", if_absent=True), "main"),
    (pb.PutRequest(key=b"k", value=b"v", if_revision=0), "main"),
    (pb.PutRequest(key=b"k", if_value=b""), "main"),
    (pb.PutRequest(key=b"k", value=b"w", return_previous=True), "main"),
    (pb.PutRequest(key=b"k", fence=pb.Fence()), "main"),
    (pb.PutRequest(value=b"v"), "main"),
    (pb.GetRequest(), "main"),
    (pb.GetRequest(key=bytes(5000)), "main"),
    (pb.GetRequest(key=b"k", consistency=pb.CONSISTENCY_SESSION), "fast"),
    (pb.GetRequest(key=b"k", consistency=pb.CONSISTENCY_STALE, max_staleness_ms=900), "fast"),
    (pb.GetRequest(key=b"k", consistency=77), "main"),
    (pb.PutRequest(key=b"large", value=LARGE), "main"),
    (pb.GetRequest(key=b"large"), "main"),
    (GET, "main"),  # after a large response, gets wait for quota
]


async def test_both_paths_give_the_same_responses(fast, main):
    for request, path in REQUESTS:
        before = fast.main.count
        assert await fast.outcome(request) == await main.outcome(request), request
        assert path == ("main" if fast.main.count > before else "fast"), request
    assert fast.cluster.data == main.cluster.data
    await until(lambda: not fast.running_calls)


@pytest.mark.parametrize("request_", [GET, PUT], ids=["get", "put"])
@pytest.mark.parametrize("status", [pb.SECTION_STATUS_DENIED, pb.SECTION_STATUS_INVALID])
async def test_both_paths_report_the_refusal_of_a_leader_alike(fast, main, request_, status):
    fast.leader.always = main.leader.always = every_section(status)
    found = await fast.outcome(request_)
    assert found == await main.outcome(request_)
    assert found[0] in (Code.PERMISSION_DENIED, Code.INVALID_ARGUMENT)
    assert not fast.main.count


async def test_a_cancelled_call_cancels_its_operation(fast):
    fast.leader.always = hang
    put = fast.call(PUT)
    await until(lambda: fast.leader.calls)
    (operation,) = [future for link in fast.door.server.links for future in link.tasks]
    put.cancel()
    await until(lambda: not fast.running_calls)
    assert operation.cancelled()


async def test_a_stopping_node_reports_that_a_put_may_have_been_applied(fast):
    fast.leader.always = hang
    put = asyncio.ensure_future(fast.outcome(PUT))
    await until(lambda: fast.leader.calls)
    await fast.door.server.stop(None)
    assert await put == (Code.UNAVAILABLE, "the node is stopping", "unknown")


async def test_a_users_client_stays_open_for_a_put_without_a_task(fast, monkeypatch):
    monkeypatch.setattr(user_clients, "CLIENTS_MAX", 1)
    others = AsyncClient(fast.cluster.endpoints)
    of_alice_and_bob = iter([fast.client, others])
    clients = UserClients(others, lambda _login: next(of_alice_and_bob))

    async def call_as(user):
        CALLER_CONTEXT.set(CallerContext(Caller("", user=user), object(), None, None))
        clients.for_caller()

    await asyncio.create_task(call_as("alice"))
    fast.leader.always = hang
    put = fast.call(PUT)
    await until(lambda: fast.leader.calls)
    await asyncio.create_task(call_as("bob"))
    await asyncio.sleep(0)
    fast.leader.release.set()
    assert (await put).revision == 1
    assert not dispatcher_of(fast.client).closed
    await clients.close()
