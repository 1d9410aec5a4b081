"""As in Redis, a SUBSCRIBE counts from its arrival, even if its reply has not been read."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from kvstore.gateways.redis.notifications import setting
from kvstore.gateways.redis.notifications.watches import WatchGroup
from kvstore.gateways.redis.subscribers import subscribes_in_progress
from tests.redis.comparison.conftest import Connection, connected, gateway_port
from tests.redis.comparison.test_replies import in_memory


class Gateway:
    """A gateway whose subscriptions take until `may_finish` is set."""

    def __init__(self, port: int, writer: Connection) -> None:
        self.port, self.writer = port, writer
        self.has_begun, self.may_finish = asyncio.Event(), asyncio.Event()

    async def subscribe(self, *lines: bytes) -> asyncio.StreamReader:
        """Sends the commands, and returns once the first has begun."""
        reader, self.subscriber = await asyncio.open_connection("127.0.0.1", self.port)
        self.subscriber.write(b"".join(line + b"\r\n" for line in lines))
        await self.has_begun.wait()
        return reader


@pytest.fixture
async def gateway(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Gateway]:
    async def start_slowly(group: WatchGroup) -> None:
        gateway.has_begun.set()
        await gateway.may_finish.wait()
        await asyncio.sleep(0.01)
        await start(group)

    start = WatchGroup.wait_started
    monkeypatch.setattr(setting, "SPREAD_S", 0)
    async with gateway_port(in_memory()) as port, connected(port, 2) as writer:
        await writer(b"CONFIG", b"SET", b"notify-keyspace-events", b"E$")
        gateway = Gateway(port, writer)
        monkeypatch.setattr(WatchGroup, "wait_started", start_slowly)
        yield gateway
        gateway.may_finish.set()
        gateway.subscriber.close()


@pytest.mark.parametrize(
    ("subscribes", "command", "reply"),
    [
        ([b"SUBSCRIBE news"], b"PUBLISH news first", ":1"),
        ([b"SUBSCRIBE other", b"PSUBSCRIBE n*"], b"PUBLISH news first", ":1"),
        ([b"SSUBSCRIBE news"], b"SPUBLISH news first", ":1"),
        ([b"SUBSCRIBE news"], b"EVAL return(redis.call('PUBLISH','news','first')) 0", ":1"),
        ([b"SUBSCRIBE news"], b"PUBSUB NUMSUB news", ["*", b"news", ":1"]),
        ([b"SUBSCRIBE __keyevent@0__:set"], b"SET first 1", "+OK"),
    ],
)
async def test_a_later_command_does_not_overtake_a_subscribe(
    gateway: Gateway,
    monkeypatch: pytest.MonkeyPatch,
    subscribes: list[bytes],
    command: bytes,
    reply: object,
) -> None:
    monkeypatch.setattr(subscribes_in_progress, "WAIT_S_MAX", 60)
    messages = await gateway.subscribe(*subscribes)
    running = asyncio.ensure_future(gateway.writer(*command.split()))
    assert not (await asyncio.wait([running], timeout=0.1))[0]
    gateway.may_finish.set()
    assert await running == reply
    if b"first" in command:
        await asyncio.wait_for(messages.readuntil(b"first"), 60)


async def test_a_subscribe_that_hangs_holds_up_messages_only_briefly(
    gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subscribes_in_progress, "WAIT_S_MAX", 0.05)
    await gateway.subscribe(b"SUBSCRIBE news")
    assert await gateway.writer(b"PUBLISH", b"news", b"first") == ":0"


async def test_a_transaction_waits_for_a_subscribe_only_if_it_may_publish(
    gateway: Gateway, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subscribes_in_progress, "WAIT_S_MAX", 60)
    async with connected(gateway.port, 2) as reader:
        for connection, command in (gateway.writer, b"PUBLISH news first"), (reader, b"GET key"):
            await connection(b"MULTI")
            await connection(*command.split())
        await gateway.subscribe(b"SUBSCRIBE news")
        publishing = asyncio.ensure_future(gateway.writer(b"EXEC"))
        await asyncio.wait_for(reader(b"EXEC"), 30)
    assert not publishing.done()
    gateway.may_finish.set()
    assert await publishing == ["*", ":1"]
