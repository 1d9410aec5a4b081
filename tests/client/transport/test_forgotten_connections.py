"""A firewall between client and nodes forgets connections and silently drops their packets."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from random import Random

import pytest

from kvstore import AsyncClient
from kvstore.client.transport.channel import DirectChannel
from kvstore.net.http2 import dialer, keep_alive
from tests.client.fake_cluster import FakeCluster


class Firewall:
    """Forwards connections until it is told to forget them. New connections work again."""

    def __init__(self) -> None:
        self.listen_addresses: dict[str, str] = {}
        """The firewall's listening address for each node address."""
        self._known: set[asyncio.StreamWriter] = set()
        self._writers: list[asyncio.StreamWriter] = []

    def forget(self) -> None:
        self._known.clear()

    async def open(self, address: str, stack: AsyncExitStack) -> None:
        async def meet(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            there, to = await asyncio.open_connection(*address.split(":"))
            self._known |= {writer, to}
            self._writers += [writer, to]
            await asyncio.gather(self._pass(reader, to), self._pass(there, writer))

        server = await stack.enter_async_context(await asyncio.start_server(meet, "127.0.0.1", 0))
        self.listen_addresses[address] = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"

    async def _pass(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            while data := await reader.read(1 << 16):
                if writer in self._known:
                    writer.write(data)
        except ConnectionError:
            pass
        if writer in self._known:
            writer.close()

    async def close(self) -> None:
        for writer in self._writers:
            writer.close()


@pytest.fixture
async def firewall(cluster: FakeCluster) -> AsyncIterator[Firewall]:
    firewall = Firewall()
    async with AsyncExitStack() as stack:
        for address in cluster.endpoints:
            await firewall.open(address, stack)
        yield firewall
        await firewall.close()


async def test_a_call_succeeds_in_time_after_a_firewall_silently_drops_the_connection(
    cluster: FakeCluster, firewall: Firewall, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(keep_alive, "CHECK_INTERVAL_S", 0.02)
    monkeypatch.setattr(keep_alive, "PONG_WAIT_S", 0.1)
    monkeypatch.setattr(dialer, "GRACE_S", 0.1)
    kv = AsyncClient(
        cluster.endpoints,
        random=Random(1),
        open_channel=lambda address: DirectChannel(firewall.listen_addresses[address]),
    )
    async with kv:
        for partition in range(len(cluster.partitions)):
            key = cluster.keys_of(partition, 1)[0]
            await kv.put(key, "before")
            firewall.forget()
            assert await kv.get(key, timeout_s=4) == b"before", "before the ping times out"
            firewall.forget()
            await kv.put(key, "after")
            await asyncio.sleep(0.1)
