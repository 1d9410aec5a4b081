"""Programs with transactions."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from functools import partial

from kvstore import AsyncClient, Client, Codec, Compare, Get, Increment, Put, TransactionConflict


def bank_with_threads(url):
    def move(amount, txn):
        txn.put("ann", txn.get("ann") - amount)
        txn.increment("bob", amount)

    with Client.from_url(url) as kv, ThreadPoolExecutor(4) as pool:
        bank = kv.with_codec(Codec.JSON)
        bank.put("ann", 100)
        list(pool.map(bank.run, [partial(move, n) for n in range(8)]))
        return [bank.get("ann"), bank.get("bob")]


async def book_two_seats(url):
    async def book(txn, guest):
        if await txn.count(prefix="{room}/") >= 2:
            return False
        txn.put(f"{{room}}/{guest}", "booked")
        return True

    async with AsyncClient.from_url(url) as kv:
        return sorted(await asyncio.gather(*(kv.run(lambda t, g=g: book(t, g)) for g in "abcd")))


async def checkout_with_helper_tasks(url):
    async def reserve(txn, item):
        stock = await txn.get(item)
        stock["left"] -= 1
        txn.put(item, stock)
        return stock["price"]

    async def checkout(txn):
        return sum(await asyncio.gather(reserve(txn, "tea"), reserve(txn, "jam")))

    async with AsyncClient.from_url(url) as kv:
        shop = kv.with_codec(Codec.JSON)
        await shop.put_many({"tea": {"left": 3, "price": 2}, "jam": {"left": 1, "price": 5}})
        return [await shop.run(checkout), [stock async for _, stock in shop.scan()]]


def refused_order_is_audited(url):
    with Client.from_url(url) as kv:

        def order(txn):
            kv.put("audit", "tried")  # meant to outlive a rollback
            txn.put("order", "tea")
            if not txn.exists("stock"):
                raise LookupError("sold out")

        try:
            return kv.run(order)
        except LookupError as error:
            return [str(error), kv.exists("audit"), kv.exists("order")]


def two_editors(url):
    with Client.from_url(url) as kv:
        kv.put("page", "draft")
        try:
            with kv.begin() as txn:
                text = txn.get("page")
                kv.append("page", " by Bob")
                txn.put("page", text + b" by Ann")
        except TransactionConflict as conflict:
            return [conflict.key.decode(), kv.get("page").decode()]
        return "no conflict"


def unique_signup(url):
    with Client.from_url(url) as kv:
        users = kv.prefixed("{users}/").with_codec(Codec.JSON)
        first, second = (
            users.transaction(
                [Compare.absent("ada")],
                [Put("ada", users.encode({"id": n})), Increment("count")],
                [Get("ada")],
            )
            for n in (1, 2)
        )
        return [first.succeeded, first.results[1], second.succeeded, users.decode(*second.results)]


def drain_queue(url):
    def pop(txn):
        for key, job in txn.scan(prefix="{q}/", limit=1):
            txn.delete(key)
            return job.decode()
        return None

    with Client.from_url(url) as kv:
        kv.put_many({f"{{q}}/{n}": f"job {n}" for n in range(4)})
        return list(iter(lambda: kv.run(pop), None))


async def replace_table(url):
    async with AsyncClient.from_url(url) as kv:
        table = kv.with_codec(Codec.JSON)
        await table.put_many({"row/old": {}, "version": 1})
        version = await table.get_record("version")
        async with table.begin() as txn:
            txn.expect("version", version)
            txn.delete_range(prefix="row/")
            row = {}
            for n in range(3):
                row["n"] = n
                txn.put(f"row/{n}", row)
            txn.increment("version")
            await txn.commit()
        await txn.wait_until_applied()
        return {key.decode(): value async for key, value in table.scan()}
