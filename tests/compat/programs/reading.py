"""Programs with scans, snapshots, watches and the near cache."""

import asyncio
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from itertools import islice

from kvstore import AsyncClient, Client, Codec


def paginate(url):
    with Client.from_url(url) as kv:
        kv.put_many(dict.fromkeys("abcdefg", ""))
        pages = []
        scan = kv.scan_keys(limit=3, reverse=True)
        while page := b"".join(scan):
            pages.append(page.decode())
            scan = kv.scan_keys(cursor=scan.cursor, limit=3)
        return [pages, next(kv.scan_keys()).decode()]


async def migrate_while_scanning(url):
    async with AsyncClient.from_url(url) as kv:
        await kv.put_many({name: name for name in "abcd"})
        async with aclosing(kv.scan_records(consistent=True)) as rows:
            async for key, record in rows:
                if key == b"d":
                    break
                await kv.put(key, record.value.upper(), if_revision=record.mod_revision)
        return [[r.value.decode(), r.version] async for _, r in kv.scan_records()]


def report_from_snapshot(url):
    with Client.from_url(url) as kv, ThreadPoolExecutor(2) as pool:
        kv.put_many({"sales/a": "1", "sales/b": "2"})
        with kv.snapshot() as then:
            deleted = kv.delete_range(prefix="sales/")
            sales = then.prefixed("sales/").with_codec(Codec.JSON)
            return [deleted, list(pool.map(sales.get, "abc")), sales.count(), kv.count()]


def resume_watch(url):
    with Client.from_url(url) as kv, kv.watch("state") as changes:
        for state in ("new", "paid", "sent"):
            kv.put("state", state)
        seen = [next(changes)]
        cursor = changes.cursor
    with Client.from_url(url) as kv, kv.watch(cursor=cursor) as changes:
        seen += islice(changes, 2)
    return [[change.kind.value, change.value.decode()] for change in seen]


async def mirror_settings(url):
    async with AsyncClient.from_url(url) as kv, asyncio.timeout(120):
        settings = kv.with_codec(Codec.JSON)
        await settings.put("{s}debug", False)
        async with settings.snapshot_and_watch(prefix="{s}") as changes:
            seen = [await anext(changes)]
            await settings.put("{s}debug", True)
            await settings.delete("{s}debug")
            while len(seen) < 3:
                seen += await changes.take()
        return [[c.kind.value, c.key.decode(), c.value, c.is_snapshot] for c in seen]


def listener_thread(url):
    def listen(changes):
        for change in changes:
            kv.put("reply", change.value.upper())
        return "stopped"

    with Client.from_url(url) as kv, ThreadPoolExecutor(1) as pool:
        with kv.watch("request") as changes:
            listener = pool.submit(listen, changes)
            kv.put("request", "ping")
            reply = kv.wait_for("reply")
        return [reply.value.decode(), listener.result(60)]


def cached_flags(url):
    with Client.from_url(url, near_cache_bytes=1 << 20) as kv:
        flags = kv.with_codec(Codec.JSON)
        flags.put("on", ["a"])
        deadline = time.monotonic() + 60
        while not kv.near_cache_status().hits and time.monotonic() < deadline:
            flags.get("on", consistency="session").append("only here")
        before = flags.get("on", consistency="session")
        flags.put("on", ["b"])
        return [before, flags.get("on", consistency="session"), kv.near_cache_status().hits > 0]


async def session_token_from_blocking_code(url):
    with Client.from_url(url) as writer:
        async with AsyncClient.from_url(url, near_cache_bytes=1 << 20) as reader:
            before = await reader.get("name", consistency="session")
            await asyncio.to_thread(writer.put, "name", "Ada")
            await reader.merge_token(writer.token())
            return [before, (await reader.get("name", consistency="session")).decode()]
