"""Tunnels through real nodes with TLS and users. The client's route to one node leads nowhere."""

import asyncio
import os
import socket
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from unittest.mock import AsyncMock, Mock

import pytest
from structlog.testing import capture_logs

from kvstore import AsyncClient, PermissionDenied
from kvstore.client.transport.channel import STATUS, DirectChannel
from kvstore.client.transport.connection import ConnectionPool
from kvstore.client.transport.relays import RelayedRoute, RelaySearch
from kvstore.net.http2 import frames
from kvstore.net.http2.calls import ClientConnection
from kvstore.net.http2.tunnel import TUNNEL, TunnelTransport
from kvstore.net.status import CallFailed, Code
from kvstore.security.access import Role
from kvstore.security.login import NO_LOGIN, Login, with_token
from kvstore.security.tls import TlsCredentials
from kvstore.server.service import relay
from tests.client.fake_cluster import FakeCluster, free_port
from tests.support.guarded import AuthCluster, auth_cluster

pytestmark = pytest.mark.process

KEYS = [f"app/{number}" for number in range(16)]


@pytest.fixture
async def nodes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[AuthCluster]:
    monkeypatch.setattr(relay, "TUNNELS_MAX", 4)
    async with auth_cluster(tmp_path) as cluster:
        await cluster.create_user("app", Role("app", read=(b"app/",), write=(b"app/",)))
        yield cluster


def channel_to(nodes: AuthCluster, address: str, login: Login = NO_LOGIN) -> DirectChannel:
    return DirectChannel(address, TlsCredentials(nodes.tls()), login)


async def test_every_feature_works_through_a_relay_with_the_users_own_rights(
    nodes: AuthCluster, caplog: pytest.LogCaptureFixture
) -> None:
    port, reservation = free_port()
    blocked = nodes.addresses[nodes.leader_of(0)]  # type: ignore[arg-type]

    def open_channel(address: str, login: Login) -> Any:
        return channel_to(nodes, f"127.0.0.1:{port}" if address == blocked else address, login)

    async def write_all_partitions(transaction: Any) -> None:
        for key in KEYS:
            transaction.put(f"{key}/copy", "x")

    with reservation:
        options: Any = {"open_channel": open_channel, "timeout_s": 30}
        async with AsyncClient(nodes.endpoints, token=nodes.tokens["app"], **options) as kv:
            values = {key.encode(): os.urandom(300_000) for key in KEYS}
            async with kv.watch(prefix="app/") as watch:
                await asyncio.gather(*(kv.put(key, value) for key, value in values.items()))
                assert {(await anext(watch)).key for _ in KEYS} == set(values)
            await kv.run(write_all_partitions)
            async with kv.snapshot() as snapshot:
                assert {key: await snapshot.get(key) for key in values} == values
            assert (await kv.status()).is_healthy
            for number in range(16):
                with pytest.raises(PermissionDenied):
                    await kv.put(f"web/{number}", "x")
    assert f"{blocked} is reached through node" in caplog.text


async def test_a_relay_serves_only_users_and_only_other_nodes_and_only_so_many(
    nodes: AuthCluster,
) -> None:
    anonymous = channel_to(nodes, nodes.addresses["n1"])
    user = channel_to(nodes, nodes.addresses["n1"], with_token(nodes.tokens["app"]))

    async def refusal(channel: DirectChannel, node_id: str) -> Code:
        with pytest.raises(CallFailed) as raised:
            await channel.call(TUNNEL, TUNNEL.request(node_id=node_id), 30)
        return raised.value.code

    assert await refusal(anonymous, "n2") is Code.UNAUTHENTICATED
    for node_id in ("n1", "n9", "", nodes.addresses["n2"]):
        assert await refusal(user, node_id) is Code.NOT_FOUND
    tunnels = [await user.open_tunnel("n2") for _ in range(2)]
    assert (await tunnels[0].call(STATUS, STATUS.request(), 30)).node_id == "n2"
    assert await refusal(user, "n2") is Code.RESOURCE_EXHAUSTED
    await nodes.stop("n2")
    while await refusal(user, "n2") is Code.RESOURCE_EXHAUSTED:  # until the tunnels have ended
        await asyncio.sleep(0.01)
    assert await refusal(user, "n2") is Code.UNAVAILABLE
    for channel in (anonymous, user, *tunnels):
        await channel.close()


async def test_the_audit_log_traces_a_relayed_login_to_its_client(nodes: AuthCluster) -> None:
    user = channel_to(nodes, nodes.addresses["n1"], with_token(nodes.tokens["app"]))
    with capture_logs() as lines:
        tunnel = await user.open_tunnel("n2")
        assert (await tunnel.call(STATUS, STATUS.request(), 30)).node_id == "n2"
    for channel in (tunnel, user):
        await channel.close()
    *direct, relayed = [line["peer"] for line in lines if line["event"] == "login"]
    (entry,) = [line for line in lines if line["event"] == "tunnel" and line["source"] == relayed]
    assert (entry["user"], entry["to"]) == ("app", "n2")
    assert entry["peer"] in direct


async def test_a_node_with_relay_off_opens_no_tunnel(nodes: AuthCluster) -> None:
    await nodes.stop("n1")
    await nodes.start("n1", relay="off")
    channel = DirectChannel(nodes.addresses["n1"], TlsCredentials(nodes.tls("n2")))
    assert (await channel.call(STATUS, STATUS.request(), 30)).node_id == "n1"
    with pytest.raises(CallFailed, match="UNIMPLEMENTED"):
        await channel.open_tunnel("n2")
    await channel.close()


async def test_a_client_says_when_the_relays_are_full() -> None:
    full = CallFailed(Code.RESOURCE_EXHAUSTED, "n2 relays as many connections as it may")
    refused = AsyncMock(side_effect=CallFailed(Code.UNAVAILABLE, ""))
    blocked = Mock(is_ready=lambda: False, connected=AsyncMock(return_value=False), call=refused)
    blocked.configure_mock(problem="", lookup_problem="", is_handshaking=False, close=AsyncMock())
    other = Mock(open_tunnel=AsyncMock(side_effect=full), close=AsyncMock())
    pool = ConnectionPool(open_channel=Mock(side_effect=[blocked, other]))
    pool.fallback_routes.node_at = lambda address: address.partition(":")[0]
    connection, _ = pool.to("n1:7000"), pool.to("n2:7000")
    with pytest.raises(CallFailed):
        await connection.call(STATUS, STATUS.request(), 30)
    assert connection.advice == f"; {full.details}"
    await pool.close()


async def test_a_node_of_an_earlier_release_refuses_to_relay_and_keeps_serving(
    cluster: FakeCluster,
) -> None:
    channel = DirectChannel(cluster.endpoints[0])
    with pytest.raises(CallFailed, match="UNIMPLEMENTED"):
        await channel.open_tunnel("n2")
    assert (await channel.call(STATUS, STATUS.request(), 30)).node_id == "n1"
    await channel.close()


async def test_a_relay_responds_once_to_a_client_that_only_asks_for_a_node() -> None:
    """The question is a unary call, so the node's greeting must not follow the response."""

    async def read_the_end_late() -> None:
        for _ in range(20):
            await asyncio.sleep(0)

    reader, context = asyncio.StreamReader(), AsyncMock(read=read_the_end_late)
    reader.feed_data(b"the node's settings")
    await relay._copy_both_ways(context, reader, Mock())
    assert [call.args[0].data for call in context.write.await_args_list] == [b""]


async def test_a_silent_connection_is_replaced_although_the_first_search_for_a_relay_fails(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def channel() -> Mock:
        return Mock(call=AsyncMock(side_effect=CallFailed(Code.UNAVAILABLE, "")), close=AsyncMock())

    route = RelayedRoute("n2", "n1:7000", channel(), "n1")
    monkeypatch.setattr(RelaySearch, "find", AsyncMock(side_effect=[None, route]))
    silent, is_closed = channel(), asyncio.Event()
    silent.close.side_effect = is_closed.set
    pool = ConnectionPool(open_channel=Mock(side_effect=[silent, channel()]))
    connection = pool.to("n1:7000")
    on_silence, _identities = silent.attach.call_args.args
    on_silence(lambda: True)
    await asyncio.wait_for(is_closed.wait(), 30)
    assert connection.endpoint == route.endpoint
    await pool.close()


async def test_a_large_write_to_a_relay_that_has_just_died_ends_the_tunnel_without_warnings(
    caplog: pytest.LogCaptureFixture,
) -> None:
    ours, theirs = socket.socketpair()
    _, link = await asyncio.get_running_loop().create_connection(
        lambda: ClientConnection("relay"), sock=ours
    )
    window = frames.window_update(0, 1 << 20)
    sizes = [
        (frames.Setting.INITIAL_WINDOW_SIZE, 1 << 20),
        (frames.Setting.MAX_FRAME_SIZE, 1 << 20),
    ]
    theirs.send(frames.settings(sizes) + window)
    await link.opened
    is_lost = asyncio.Event()
    tunnel = TunnelTransport(link, "n2", (), Mock(connection_lost=lambda _: is_lost.set()))
    theirs.close()
    tunnel.write(bytes(512 << 10))
    await asyncio.wait_for(is_lost.wait(), 30)
    assert not caplog.text
