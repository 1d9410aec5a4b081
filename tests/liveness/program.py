"""Makes all calls of one column at once, with the release of kvstore that this Python has.

Usage: program.py PLACE SILENCE_FILE ENDPOINTS..., with the endpoints of each row. It prints the
leader of the keys, waits for a line that says that the fault has begun, and prints the outcomes as
JSON. Its name lookups hang once SILENCE_FILE exists.
"""

import asyncio
import json
import os
import socket
import sys
import threading
from functools import partial
from pathlib import Path

from table import CALLS, HOME, TIMEOUT_S, Caller

from kvstore import AsyncClient

START_S = 90
NODES = 3


def look_up(place: str, silence_file: Path, name, port, *_arguments, **_options):
    """Stands in for `getaddrinfo`. Behind the proxy, the name of the nodes does not exist."""
    if name == "localhost" and place == "proxy":
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    if name == "localhost" and silence_file.exists():
        threading.Event().wait()
    return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", ("127.0.0.1", port or 0))]


async def key_of_another_leader(kv: AsyncClient) -> str:
    """Waits until each node leads a partition, so that no leader moves later."""
    while True:
        leaders = {key: (await kv.locate(key)).leader for key in (HOME, *map(str, range(20)))}
        if None not in leaders.values() and len(set(leaders.values())) == NODES:
            return next(key for key, leader in leaders.items() if leader != leaders[HOME])
        await asyncio.sleep(0.3)


async def main(place: str, silence_file: str, *endpoints: str) -> None:
    socket.getaddrinfo = partial(look_up, place, Path(silence_file))
    async with AsyncClient(endpoints[0], timeout_s=START_S) as kv:
        await kv.count()
        away, leader = await key_of_another_leader(kv), (await kv.locate(HOME)).leader
    callers = [
        Caller(AsyncClient(its_endpoints, timeout_s=TIMEOUT_S), call, away)
        for call, its_endpoints in zip(CALLS, endpoints, strict=True)
    ]
    for caller in callers:
        # A consistent scan connects to all nodes.
        await anext(caller.kv.scan(prefix="none/", consistent=True, timeout_s=START_S), None)
        await caller.prepare()
    await asyncio.sleep(1)  # for the background writes of the transaction
    print(leader, flush=True)  # noqa: T201
    await asyncio.to_thread(sys.stdin.readline)
    outcomes = await asyncio.gather(*(caller.outcome() for caller in callers))
    print(json.dumps(dict(zip(CALLS, outcomes, strict=True))), flush=True)  # noqa: T201
    os._exit(0)  # lookups may hang for ever


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
