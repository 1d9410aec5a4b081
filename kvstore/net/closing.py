"""Closes an asyncio server without leaking a connection."""

import asyncio
from contextlib import suppress


async def close_server(server: asyncio.Server) -> None:
    """Stops listening. Connections that were already accepted still reach their handler.

    asyncio accepts a connection in one turn of the loop, and builds its transport in the next. If
    `Server.close` comes in between, that connection is neither served nor closed.
    """
    loop = asyncio.get_running_loop()
    try:
        for listening in server.sockets:
            with suppress(NotImplementedError):  # on Windows
                loop.remove_reader(listening.fileno())
        await asyncio.sleep(0)
    finally:
        server.close()
