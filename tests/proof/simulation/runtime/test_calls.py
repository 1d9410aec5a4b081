"""Calls between simulated processes succeed and fail as gRPC calls do."""

import asyncio
from collections.abc import Awaitable, Callable
from types import SimpleNamespace
from typing import Any

import pytest

from kvstore.client.transport.channel import KEEP_ALIVE_TIMEOUT_S
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code
from kvstore.proof.simulation.runtime.channel import SimulatedChannel
from kvstore.proof.simulation.runtime.kernel import NS_PER_S, Kernel
from kvstore.proof.simulation.runtime.network import (
    STREAM_TIMEOUT_S,
    NetworkConditions,
    SimulatedNetwork,
)
from kvstore.proof.simulation.runtime.process_loop import ProcessLoop
from kvstore.proof.simulation.runtime.rpc import CallerCredentials, SimulatedServer
from kvstore.proof.simulation.runtime.trace import RunTrace
from kvstore.security.caller import Caller
from kvstore.server.service.rpc.handlers import KV, service_methods

Handler = Callable[[kv_pb2.GetRequest, Any], Awaitable[kv_pb2.GetResponse]]
GET = Method(kv_pb2.GetRequest, kv_pb2.GetResponse)


class World:
    """A client process and a server process with one method."""

    def __init__(self, handler: Handler) -> None:
        self.kernel = Kernel(1, RunTrace())
        self.network = SimulatedNetwork(self.kernel, NetworkConditions())
        self.server_is_on = True
        self.owner = "server"
        """The machine that has the server's address."""
        self.client = self._process("client")
        self.handler = handler
        self.server: SimulatedServer | None = None
        self.start_server()
        self.relay = SimulatedServer(self._process("relay"), "relay")
        self.channel = self.open_channel("server:1")
        self.outcome: kv_pb2.GetResponse | CallFailed | None = None

    def open_channel(self, address: str) -> SimulatedChannel:
        return SimulatedChannel(
            address,
            loop=self.client,
            network=self.network,
            directory=self,
            machine="client",
            credentials=CallerCredentials(Caller("client:1")),
            random=self.kernel.random("channel"),
            open_channel=self.open_channel,
        )

    def _process(self, name: str) -> ProcessLoop:
        loop = ProcessLoop(self.kernel, name)
        self.kernel.processes.append(loop)
        return loop

    def start_server(self) -> None:
        self.server_loop = self._process("server")
        self.server = SimulatedServer(self.server_loop, "server")
        answers = service_methods(KV, SimpleNamespace(get=self.handler))
        self.server_loop.spawn(self.server.start([answers]))
        self.kernel.run_until(self.kernel.now_ns)

    # Directory

    def machine_at(self, address: str) -> str:
        return {"server:1": self.owner, "relay:1": "relay"}[address]

    def has_power(self, machine: str) -> bool:
        return self.server_is_on

    def server_on(self, machine: str) -> SimulatedServer | None:
        return self.relay if machine == "relay" else self.server

    def relayed_address(self, relay: str, node_id: str) -> str | None:
        return "server:1" if node_id == "server" else None

    # Helpers for tests

    def call(self, timeout_s: float = 1.0) -> asyncio.Task[None]:
        async def ask() -> None:
            try:
                self.outcome = await self.channel.call(GET, kv_pb2.GetRequest(key=b"k"), timeout_s)
            except CallFailed as problem:
                self.outcome = problem

        return self.client.spawn(ask())

    def run_for(self, seconds: float) -> None:
        self.kernel.run_until(self.kernel.now_ns + int(seconds * NS_PER_S))

    @property
    def code(self) -> Code:
        assert isinstance(self.outcome, CallFailed)
        return self.outcome.code


async def echo_key(request: kv_pb2.GetRequest, _context: Any) -> kv_pb2.GetResponse:
    return kv_pb2.GetResponse(record=kv_pb2.Record(key=request.key))


class HangingHandler:
    """A handler that hangs, and counts how often it was started and cancelled."""

    def __init__(self) -> None:
        self.begun = 0
        self.cancelled = 0

    async def __call__(self, _request: kv_pb2.GetRequest, _context: Any) -> kv_pb2.GetResponse:
        self.begun += 1
        try:
            await asyncio.sleep(1000)
        except asyncio.CancelledError:
            self.cancelled += 1
            raise
        return kv_pb2.GetResponse()


def test_a_call_returns_the_response_of_its_handler() -> None:
    world = World(echo_key)
    world.call()
    world.run_for(1.0)
    assert isinstance(world.outcome, kv_pb2.GetResponse)
    assert world.outcome.record.key == b"k"
    assert world.channel.is_ready()


def test_a_connection_breaks_when_its_address_moves_to_another_machine() -> None:
    world = World(echo_key)
    assert not world.channel.is_ready()  # this starts a connection attempt
    world.owner = "other"
    world.call()
    world.run_for(1.0)
    assert world.code is Code.UNAVAILABLE


def test_the_status_details_and_trailers_of_a_handler_reach_the_caller() -> None:
    async def refuse(_request: kv_pb2.GetRequest, _context: Any) -> kv_pb2.GetResponse:
        raise CallFailed(Code.UNAVAILABLE, "not here", {"outcome": "definite"})

    world = World(refuse)
    world.call()
    world.run_for(1.0)
    assert world.code is Code.UNAVAILABLE
    assert isinstance(world.outcome, CallFailed)
    assert world.outcome.details == "not here"
    assert world.outcome.trailers == {"outcome": "definite"}


def test_a_deadline_ends_the_call_on_both_sides() -> None:
    handler = HangingHandler()
    world = World(handler)
    world.call(timeout_s=0.5)
    world.run_for(1.0)
    assert world.code is Code.DEADLINE_EXCEEDED
    assert (handler.begun, handler.cancelled) == (1, 1)


def test_cancelling_a_call_cancels_its_handler() -> None:
    handler = HangingHandler()
    world = World(handler)
    task = world.call(timeout_s=100.0)
    world.run_for(0.5)
    task.cancel()
    world.run_for(0.5)
    assert (handler.begun, handler.cancelled) == (1, 1)


def test_a_cancellation_reaches_the_handler_only_after_a_cut_link_heals() -> None:
    handler = HangingHandler()
    world = World(handler)
    task = world.call(timeout_s=100.0)
    world.run_for(0.5)
    world.network.cut("client", "server")
    task.cancel()
    world.run_for(1.0)
    assert handler.cancelled == 0
    world.network.heal("client", "server")
    world.run_for(2.0)
    assert handler.cancelled == 1


def test_a_request_may_arrive_after_its_deadline_has_passed() -> None:
    handler = HangingHandler()
    world = World(handler)
    world.call()
    world.run_for(2.0)
    world.network.cut("client", "server")
    world.call(timeout_s=0.5)
    world.run_for(1.0)
    assert world.code is Code.DEADLINE_EXCEEDED
    world.network.heal("client", "server")
    world.run_for(2.0)
    assert handler.begun == 2


def test_a_killed_server_fails_calls_at_once_and_the_channel_reconnects_later() -> None:
    world = World(HangingHandler())
    world.call(timeout_s=10.0)
    world.run_for(0.5)
    assert world.server is not None
    ended, world.server = world.server, None
    world.server_loop.kill()
    ended.end_connections()
    world.run_for(0.1)
    assert world.code is Code.UNAVAILABLE
    world.call(timeout_s=0.2)
    world.run_for(0.2)
    assert world.channel.is_down(), "the connection was refused"
    world.handler = echo_key
    world.start_server()
    world.run_for(2.0)
    world.call()
    world.run_for(0.5)
    assert isinstance(world.outcome, kv_pb2.GetResponse)


def test_a_call_to_a_powered_off_machine_fails_after_the_stream_timeout() -> None:
    world = World(echo_key)
    world.call()
    world.run_for(0.5)
    world.server_loop.kill()
    world.server, world.server_is_on = None, False
    world.call(timeout_s=2 * STREAM_TIMEOUT_S)
    world.run_for(STREAM_TIMEOUT_S - 0.5)
    assert isinstance(world.outcome, kv_pb2.GetResponse), "still the response to the first call"
    world.run_for(1.0)
    assert world.code is Code.UNAVAILABLE


@pytest.mark.parametrize("way", [("client", "server"), ("server", "client")])
def test_connecting_over_a_cut_link_times_out_and_is_retried(way: tuple[str, str]) -> None:
    world = World(echo_key)
    world.network.cut(*way)
    world.call(timeout_s=3.0)
    world.run_for(0.9)
    assert world.outcome is None
    world.run_for(0.15)
    assert world.code is Code.UNAVAILABLE
    assert world.channel.is_down()
    world.network.heal(*way)
    world.run_for(3.0)
    assert world.channel.is_ready(), "the channel reconnects automatically"


def test_a_paused_server_responds_after_it_resumes() -> None:
    world = World(echo_key)
    world.call()
    world.run_for(0.5)
    world.server_loop.pause()
    world.outcome = None
    world.call(timeout_s=5.0)
    world.run_for(2.0)
    assert world.outcome is None
    world.server_loop.resume()
    world.run_for(0.5)
    assert isinstance(world.outcome, kv_pb2.GetResponse)


def test_closing_a_channel_cancels_its_calls_in_flight() -> None:
    handler = HangingHandler()
    world = World(handler)
    world.call(timeout_s=100.0)
    world.run_for(0.5)
    world.client.spawn(world.channel.close())
    world.run_for(0.5)
    assert world.code is Code.CANCELLED
    assert handler.cancelled == 1


def test_a_call_to_a_paused_server_fails_when_pings_stay_unanswered() -> None:
    world = World(echo_key)
    world.call()
    world.run_for(0.5)
    world.server_loop.pause()
    world.call(timeout_s=100.0)
    world.run_for(KEEP_ALIVE_TIMEOUT_S + 1)
    assert world.code is Code.UNAVAILABLE


async def large_value(_request: kv_pb2.GetRequest, _context: Any) -> kv_pb2.GetResponse:
    return kv_pb2.GetResponse(record=kv_pb2.Record(value=bytes(1_000_000)))


def test_a_response_that_keeps_arriving_outlasts_the_timeout_and_small_ones_overtake_it() -> None:
    handlers = [echo_key, large_value]

    async def large_then_small(request: kv_pb2.GetRequest, context: Any) -> kv_pb2.GetResponse:
        return await handlers.pop()(request, context)

    world = World(large_then_small)
    world.network.throttle("server", 50_000)
    large = world.call(timeout_s=2.0)
    world.run_for(1.0)
    small = world.call(timeout_s=2.0)
    world.run_for(2.0)
    assert (small.done(), large.done()) == (True, False)
    assert isinstance(world.outcome, kv_pb2.GetResponse)
    world.run_for(20.0)
    assert len(world.outcome.record.value) == 1_000_000


def test_a_connection_in_a_black_hole_is_dropped_because_a_new_one_works() -> None:
    world = World(large_value)
    world.network.impair(("server", "client"), is_black_hole=True)
    world.call(timeout_s=100.0)
    world.run_for(2.0)
    assert world.code is Code.UNAVAILABLE
    assert "new connections only" in str(world.outcome)


def open_tunnel(world: World, node_id: str) -> asyncio.Task[SimulatedChannel]:
    task = world.client.create_task(world.open_channel("relay:1").open_tunnel(node_id))
    world.run_for(0.1)
    return task


def test_a_tunnel_goes_around_a_cut_while_its_relay_runs() -> None:
    world = World(echo_key)
    world.network.cut("client", "server")
    world.network.cut("server", "client")
    world.channel = open_tunnel(world, "server").result()
    world.relay.loop.pause()
    call = world.call()
    world.run_for(0.2)
    assert not call.done()
    world.relay.loop.resume()
    world.run_for(0.1)
    assert isinstance(world.outcome, kv_pb2.GetResponse)
    assert world.network.link("relay", "server").sent_bytes > 0
    world.relay.loop.kill()
    world.relay.end_connections()
    world.run_for(0.1)
    assert not world.channel.is_ready()


def test_opening_a_tunnel_fails_if_the_relay_refuses() -> None:
    assert isinstance(open_tunnel(World(echo_key), "unknown").exception(), CallFailed)
