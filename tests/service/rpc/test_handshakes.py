"""In a storm of TLS connections, peers get in first, and no turn goes to a client that gave up."""

import asyncio

from kvstore.server.service.rpc import handshakes
from kvstore.server.service.rpc.handshakes import TlsHandshakeQueue


async def storm(names, before_leaving=lambda _tasks: None):
    """Returns the order in which connections are served, after all arrived at a busy node."""
    queue, served = TlsHandshakeQueue(), []

    async def arrive(name):
        if await queue.acquire(is_peer=name == "peer"):
            served.append(name)
            queue.release()

    assert await queue.acquire(is_peer=False)
    tasks = [asyncio.create_task(arrive(name)) for name in names]
    await asyncio.sleep(0)
    before_leaving(tasks)
    queue.release()
    await asyncio.wait(tasks)
    await arrive("later")
    return served


async def test_peers_go_first_and_then_the_newest_client(monkeypatch):
    monkeypatch.setattr(handshakes, "WAIT_S_MAX", 3600)
    assert await storm(["old", "peer", "new"]) == ["peer", "new", "old", "later"]


async def test_a_connection_that_waited_too_long_is_dropped(monkeypatch):
    monkeypatch.setattr(handshakes, "WAIT_S_MAX", -1)
    assert await storm(["old", "peer"]) == ["later"]


async def test_a_cancelled_connection_does_not_block_the_others(monkeypatch):
    monkeypatch.setattr(handshakes, "WAIT_S_MAX", 3600)
    assert await storm(["old", "new"], lambda tasks: tasks[1].cancel()) == ["old", "later"]
