"""Nodes of 0.1.0 answer health checks only on connections without the DIRECT setting."""

from __future__ import annotations

import asyncio

from kvstore.local.health import HealthProbe
from kvstore.net.http2 import frames
from kvstore.net.http2.frames import Setting


async def test_the_health_probe_does_not_send_the_direct_setting() -> None:
    received: list[bytes] = []

    async def listen(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.append(await reader.read(1 << 16))
        writer.close()

    async with await asyncio.start_server(listen, "127.0.0.1", 0) as server:
        address = f"127.0.0.1:{server.sockets[0].getsockname()[1]}"
        with HealthProbe() as probe:
            assert await asyncio.to_thread(probe.check, address, 10.0) is None
    assert received[0].startswith(frames.PREFACE)
    assert Setting.DIRECT.to_bytes(2, "big") not in received[0]
