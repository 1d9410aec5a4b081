"""Programs with codecs, batches and TTLs."""

import asyncio
import json
import multiprocessing
import pickle
import zlib
from dataclasses import asdict, dataclass
from datetime import date, timedelta

from kvstore import AsyncClient, Client, Codec, ConditionFailed, Undecodable


@dataclass
class Order:
    item: str
    paid: bool = False


def pickled_results_from_a_child(url):
    with Client.from_url(url) as kv:
        cache = kv.with_codec(Codec(pickle.dumps, pickle.loads))
        cache.put("day", date(2020, 1, 2))
        items = {"text": "x", "raw": b"x", "none": None, "order": Order("tea"), "pair": (1, 2)}
        child = multiprocessing.get_context("fork").Process(target=cache.put_many, args=(items,))
        child.start()
        child.join(120)
        return [child.exitcode, {key.decode(): repr(value) for key, value in cache.scan()}]


async def pay_once_with_own_codec(url):
    codec = Codec(
        encode=lambda order: zlib.compress(json.dumps(asdict(order)).encode()),
        decode=lambda data: Order(**json.loads(zlib.decompress(data))),
    )
    async with AsyncClient.from_url(url) as kv:
        orders = kv.with_codec(codec)
        await orders.put("7", Order("tea"))
        clicks = [orders.put("7", Order("tea", paid=True), if_value=Order("tea")) for _ in range(3)]
        outcomes = await asyncio.gather(*clicks, return_exceptions=True)
        refused = sum(isinstance(outcome, ConditionFailed) for outcome in outcomes)
        return [refused, asdict(await orders.get("7"))]


def everyday_json(url):
    with Client.from_url(url) as kv:
        docs = kv.with_codec(Codec.JSON)
        docs.put("stats", {"who": "Zoë", "at": (1.5, 2), "statuses": {200: 7, 404: 1}})
        docs.put("nothing", None)
        return [docs.get("stats"), kv.get("stats").decode(), docs.exists("nothing")]


def find_bad_rows(url):
    with Client.from_url(url) as kv:
        kv.put_many({"a": "[1]", "b": "{oops", "c": "null"})
        rows = kv.with_codec(Codec.JSON.lenient()).scan()
        return [row.data.decode() if isinstance(row, Undecodable) else row for _, row in rows]


def copy_tenant(url):
    with Client.from_url(url) as kv:
        old, new = kv.prefixed("old/"), kv.prefixed(b"new/")
        old.put_many({f"{n:03}": str(n) for n in range(200)})
        copied = new.put_many(dict(old.scan(end="100")))
        deleted = old.delete_many(old.scan_keys())
        found = new.get_many(f"{n:03}" for n in (99, 150, 7))
        return [len(copied), deleted, [key.decode() for key in found], int(found["007"])]


async def rate_limiter(url):
    hour = timedelta(hours=1)
    async with AsyncClient.from_url(url) as kv:
        async with asyncio.TaskGroup() as group:
            hits = [group.create_task(kv.increment("u", ttl=hour, keep_ttl=True)) for _ in range(5)]
        return [sorted(hit.result() for hit in hits), 3000 < await kv.ttl("u") <= 3601]


def session_expires(url):
    with Client.from_url(url) as kv, kv.watch("session") as changes:
        kv.put("session", "ada", ttl=3600)
        seen = [kv.touch("session", None), kv.ttl("session"), kv.touch("session", 0.05)]
        seen += [kv.wait_for("session", "gone"), kv.ttl("session")]
        return [seen, [next(changes).kind.value for _ in range(4)]]
