"""The handshake, pipelines, limits, and the end of a connection."""

import asyncio
from typing import Any

import pytest

from kvstore.gateways.redis.core import replies
from kvstore.gateways.redis.server import limits
from kvstore.gateways.redis.server.gateway import ALL_COMMANDS, GatewaySettings, RedisGateway
from tests.redis.server.conftest import Peer, encoded


async def test_hello_switches_the_protocol_and_names_the_client(peer: Peer) -> None:
    hello = await peer("HELLO 3 SETNAME worker")
    assert (hello[b"proto"], hello[b"mode"]) == (3, b"standalone")
    assert await peer("CONFIG GET maxmemory-p*") == {b"maxmemory-policy": b"noeviction"}
    assert b" addr=127.0.0.1:5000 laddr=127.0.0.1:5001 name=worker " in await peer("CLIENT INFO")
    assert await peer("HELLO 4") == "-NOPROTO unsupported protocol version"
    assert await peer("RESET") == "RESET"
    assert await peer("CONFIG GET databases") == [b"databases", b"16"]


async def test_an_unknown_or_unsupported_command_gets_a_specific_error(peer: Peer) -> None:
    assert await peer.pipeline("FCALL f 0", "CLIENT PAUSE 1", "FOO a", "CLIENT FOO") == [
        "-ERR unknown command 'FCALL': kvstore does not support functions",
        "-ERR unknown command 'CLIENT PAUSE': kvstore does not support controlling the server",
        "-ERR unknown command 'FOO', with args beginning with: 'a' ",
        "-ERR unknown subcommand 'FOO'. Try CLIENT HELP.",
    ]


async def test_config_accepts_only_settings_without_effect(peer: Peer) -> None:
    assert await peer("CONFIG SET hash-max-ziplist-entries 5") == "OK"
    assert (await peer("CONFIG GET hash-max-listpack-entries"))[1] == b"5"
    assert (await peer("CONFIG SET maxmemory 1")).endswith("not support changing this setting")


async def test_the_command_command_describes_arity_flags_and_keys(peer: Peer) -> None:
    mset, blpop, unknown = await peer("COMMAND INFO mset blpop foo")
    assert mset[:6] == [b"mset", -3, ["write"], 1, -1, 2]
    assert (blpop[3:6], unknown) == ([1, -2, 1], None)
    assert await peer("COMMAND GETKEYS MSET a 1 b 2") == [b"a", b"b"]


async def test_no_command_fails_unexpectedly_on_odd_arguments(gateway: RedisGateway) -> None:
    for command in ALL_COMMANDS:
        for word in ("", "1", "-1", "x"):
            words = max(0, abs(command.arity) - len(command.name.split()))
            peer = Peer(gateway)
            peer.send(command.name, *[word] * words)
            assert "internal error" not in str(await peer.received()), (command.name, word)
            peer.close()


async def test_a_pipeline_runs_in_order_in_one_transaction(peer: Peer, kv: Any) -> None:
    sent = ["SET a 1", "INCR a", "LPUSH a x", "GET", "APPEND a 0", "GET a"]
    responses = await peer.pipeline(*sent[:3])
    assert (responses[:2], responses[2][:10], kv.commits) == (["OK", 2], "-WRONGTYPE", 1)
    assert await peer.pipeline(*sent[3:]) == [
        "-ERR wrong number of arguments for 'get' command",
        2,
        b"20",
    ]


async def test_replies_that_are_ready_together_share_a_write(
    peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    writes: list[bytes] = []
    monkeypatch.setattr(peer, "write", writes.append)
    for each in ("MULTI", "INCR a", "INCR a", "EXEC"):
        peer.send(each)
    await peer.received()
    assert writes == [b"+OK\r\n+QUEUED\r\n+QUEUED\r\n", b"*2\r\n:1\r\n:2\r\n"]


async def test_databases_are_separate(peer: Peer) -> None:
    responses = await peer.pipeline("SET a 0", "SELECT 1", "GET a", "SET a 1", "SELECT 16", "GET a")
    assert responses == ["OK", "OK", None, "OK", "-ERR DB index is out of range", b"1"]


async def test_replies_can_be_skipped(peer: Peer) -> None:
    for each in ("CLIENT REPLY SKIP", "ECHO 1", "ECHO 2", "CLIENT REPLY OFF", "ECHO 3"):
        peer.send(each)
    peer.send("CLIENT REPLY ON")
    assert await peer.received() == [b"2", "OK"]


async def test_requests_before_a_protocol_error_are_answered(peer: Peer) -> None:
    peer.protocol.data_received(b"SET a 1\r\nGET a\r\n*1\r\n:5\r\nGET a\r\n")
    assert await peer.received() == ["OK", b"1", "-ERR Protocol error: expected '$', got ':'"]
    assert peer.is_closed


async def test_commands_in_an_http_request_do_not_run(peer: Peer, kv: Any) -> None:
    peer.protocol.data_received(b"POST / HTTP/1.1\r\nHost: here\r\n\r\nSET a 1\r\n")
    assert await peer.received() == ["-ERR Protocol error: this is not an HTTP server"]
    assert not kv.records


async def test_requests_that_arrived_before_the_end_of_input_are_answered(peer: Peer) -> None:
    peer.send("INCR a")
    assert peer.protocol.eof_received()
    assert await peer.received() == [1]
    assert peer.is_closed


async def test_connections_beyond_the_limit_are_refused(kv: Any) -> None:
    async with RedisGateway(lambda _token: kv, GatewaySettings(connections_max=1)) as gateway:
        first = Peer(gateway)
        assert await Peer(gateway).reply() == "-ERR max number of clients reached"
        assert await first("QUIT") == "OK"
        assert await Peer(gateway)("PING") == "PONG"


async def test_a_reply_is_not_built_beyond_its_limit(
    peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(replies, "REPLY_BYTES_MAX", 1 << 20)
    await peer("SET a", bytes(1 << 20))
    assert await peer("MGET" + " a" * 1000) == (
        "-ERR the command has run, but its reply exceeds 1 MiB"
    )


async def test_a_client_that_reads_nothing_is_slowed_and_then_dropped(
    peer: Peer, gateway: RedisGateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PIPELINE_BYTES_MAX", 100_000)
    peer.protocol.pause_writing()
    await peer("PING")
    peer.protocol.data_received(encoded("INCR a") * 10_000)
    assert (peer.is_paused, peer.is_closed) == (True, False)
    assert await peer.received() == []
    await asyncio.sleep(limits.STALL_S_MAX + 1)
    assert peer.is_closed
    assert gateway.shared.input_bytes == 0


async def test_the_reply_that_a_client_is_reading_does_not_count_as_unread_messages(
    peer: Peer, gateway: RedisGateway
) -> None:
    publisher = Peer(gateway)
    await peer.pipeline("HELLO 3", "SUBSCRIBE news")
    peer.protocol.pause_writing()
    peer.unread_bytes = reply_bytes = 2 * limits.SUBSCRIBER_BYTES_MAX
    await peer("PING")
    for message_bytes, is_closed in (0, False), (limits.SUBSCRIBER_BYTES_MAX + 1, True):
        peer.unread_bytes = reply_bytes + message_bytes
        await publisher("PUBLISH news text")
        assert len(await peer.received()) == (not is_closed)
        assert peer.is_closed == is_closed


async def send_before_reading(peer: Peer, requests: int, pause_s: float = 0) -> list[Any]:
    """Sends requests of 100 kB as redis-py does: all of them, and then it reads the replies."""
    await peer("PING")
    peer.protocol.pause_writing()
    for number in range(requests):
        while peer.is_paused and not peer.is_closed:
            await asyncio.sleep(0.1)
        peer.send("SET", number, bytes(100_000))
        await asyncio.sleep(pause_s)
    peer.protocol.resume_writing()
    return await peer.received()


@pytest.mark.parametrize("pause_s", [0, 1])
async def test_a_client_may_send_a_long_pipeline_before_it_reads(
    peer: Peer, monkeypatch: pytest.MonkeyPatch, pause_s: float
) -> None:
    monkeypatch.setattr(limits, "PIPELINE_BYTES_MAX", 100_000)
    assert await send_before_reading(peer, 80, pause_s) == ["OK"] * 80


@pytest.mark.parametrize(
    "limit", [("UNREAD_PIPELINE_BYTES_MAX", 2 << 20), ("INPUT_BYTES_MAX", 4 << 20)]
)
async def test_the_rest_of_a_pipeline_beyond_the_limit_gets_an_error_and_does_not_run(
    peer: Peer, gateway: RedisGateway, kv: Any, monkeypatch: pytest.MonkeyPatch, limit: Any
) -> None:
    monkeypatch.setattr(limits, "PIPELINE_BYTES_MAX", 100_000)
    monkeypatch.setattr(limits, *limit)
    *answered, error = await send_before_reading(peer, 80)
    assert answered == ["OK"] * len(kv.records)
    assert error.startswith("-ERR Protocol error: 2 MiB of requests were sent ahead")
    assert (peer.is_closed, gateway.shared.input_bytes) == (True, 0)


async def test_a_long_pipeline_gives_way_when_others_need_the_memory(
    peer: Peer, gateway: RedisGateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PIPELINE_BYTES_MAX", 700_000)
    monkeypatch.setattr(limits, "INPUT_BYTES_MAX", 2_000_000)
    peer.protocol.pause_writing()
    await peer("PING")
    await asyncio.sleep(2)
    peer.protocol.data_received(encoded("ECHO", bytes(100_000)) * 9)
    others = [Peer(gateway), Peer(gateway)]
    await asyncio.sleep(1)
    for each in others:
        each.send("ECHO", bytes(600_000))
    assert [len(await each.reply()) for each in others] == [600_000] * 2
    peer.protocol.resume_writing()
    assert "requests were sent ahead" in await peer.reply()


async def test_a_client_that_reads_slowly_is_only_slowed(
    peer: Peer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PIPELINE_BYTES_MAX", 100_000)
    peer.unread_bytes = 1000
    peer.protocol.pause_writing()
    await peer("PING")
    peer.protocol.data_received(encoded("INCR a") * 10_000)
    for _ in range(200):
        peer.unread_bytes -= 1
        await asyncio.sleep(0.5)
        assert (peer.is_paused, peer.is_closed) == (True, False)
    peer.close()


async def test_connections_together_buffer_a_limited_amount(
    gateway: RedisGateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "INPUT_BYTES_MAX", 150_000)
    first, second = Peer(gateway), Peer(gateway)
    for each in (first, second):
        await each("PING")
        each.protocol.data_received(encoded("ECHO", bytes(100_000))[:-1])
    assert (first.is_closed, second.is_closed) == (False, True)


async def test_shutdown_replies_to_the_commands_in_flight(kv: Any) -> None:
    async with RedisGateway(lambda _token: kv, GatewaySettings()) as gateway:
        writer, blocked, idle = Peer(gateway), Peer(gateway), Peer(gateway)
        blocked.send("BLPOP jobs 0")
        assert await blocked.received() == []
        writer.send("INCR a")
        await asyncio.sleep(kv.latency_s / 2)
    assert (await writer.received(), await blocked.received()) == ([1], [None])
    assert all(each.is_closed for each in (writer, blocked, idle))
    assert not kv.watches


@pytest.mark.parametrize(("replicas", "replies"), [(1, [0, 0, 0]), (3, [0, 1, 2])])
async def test_wait_claims_only_replicas_that_exist(
    peer: Peer, kv: Any, replicas: int, replies: list[int]
) -> None:
    kv.replicas = replicas
    assert await peer.pipeline("WAIT 0 0", "WAIT 1 0", "WAIT 5 10") == replies


async def test_the_databases_of_one_prefix_are_not_those_of_a_longer_one(kv: Any) -> None:
    async with (
        RedisGateway(lambda _token: kv, GatewaySettings(prefix=b"shop")) as first,
        RedisGateway(lambda _token: kv, GatewaySettings(prefix=b"shop1")) as second,
    ):
        shop, shop1 = Peer(first), Peer(second)
        await shop1("SET order paid")
        await shop("SET a 1")
        for command in "SELECT 10", "MOVE a 10", "COPY a a DB 10":
            assert (await shop(command)).endswith("Append 1 to the prefix to reach this one as 0")
        assert await shop("CONFIG GET databases") == [b"databases", b"10"]
        assert b"db10" not in await shop("INFO keyspace")
        assert await shop.pipeline("SELECT 9", "FLUSHALL") == ["OK", "OK"]
        await shop.pipeline("MULTI", "FLUSHALL", "EXEC")
        assert await shop1.pipeline("KEYS *", "GET order") == [[b"order"], b"paid"]
