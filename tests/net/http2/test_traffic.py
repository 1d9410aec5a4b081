"""The counters by which a node judges its links."""

import asyncio
import socket
import sys

import pytest

from kvstore.net.http2.traffic import count_packets
from kvstore.system.machine import new_event_loop


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts packets")
@pytest.mark.parametrize("new_loop", [asyncio.new_event_loop, new_event_loop])
def test_a_socket_counts_its_packets_until_it_is_closed(new_loop) -> None:
    async def scenario() -> None:
        with socket.create_server(("127.0.0.1", 0)) as server:
            _, writer = await asyncio.open_connection(*server.getsockname())
            assert count_packets(writer.transport) == (0, 0)
            writer.write(b"x")
            await writer.drain()
            await asyncio.sleep(0)
            sent, retransmitted = count_packets(writer.transport)
            assert sent - retransmitted == 1
            writer.close()
            await writer.wait_closed()
            assert count_packets(writer.transport) == (0, 0)

    with asyncio.Runner(loop_factory=new_loop) as runner:
        runner.run(scenario())
