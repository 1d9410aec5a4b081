"""For each line of input, writes the line through one gateway, and reads it through the other
until cashews serves it from its local cache. The reader has written the key before.

Usage: python cashews_cache.py READER_URL WRITER_URL
"""

import asyncio
import sys

import redis
from cashews import Cache


async def main(urls: list[str]) -> None:
    reader, writer = Cache(), Cache()
    for cache, url in zip((reader, writer), urls, strict=True):
        cache.setup(f"{url}?protocol=2", client_side=True, suppress=False, socket_timeout=150)
        await cache.init()
    gateway = redis.Redis.from_url(urls[0], socket_timeout=150)

    async def is_cached(wanted: str) -> bool:
        before = gateway.info("commandstats").get("cmdstat_get")
        found = await reader.get("key")
        return found == wanted and gateway.info("commandstats").get("cmdstat_get") == before

    while wanted := (await asyncio.to_thread(sys.stdin.readline)).strip():
        await reader.set("key", "the reader's own")
        await writer.set("key", wanted)
        async with asyncio.timeout(200):
            while not await is_cached(wanted):
                await asyncio.sleep(0.02)
        print(wanted, flush=True)  # noqa: T201


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
