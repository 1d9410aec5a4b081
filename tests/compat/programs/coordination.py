"""Programs with locks, elections, registrations and forks."""

import asyncio
import multiprocessing
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, suppress

from kvstore import AsyncClient, Client, Codec, Fenced


def invoice_numbers(url):
    with Client.from_url(url) as kv, ThreadPoolExecutor(3) as pool:

        def number(_):
            with kv.lock("{i}lock", ttl=60) as lock:
                following = int(kv.get("{i}last") or 0) + 1
                lock.check()
                kv.put("{i}last", str(following), fence=lock.fence)
                return following

        return sorted(pool.map(number, range(6)))


def cron_job_hands_its_lock_to_a_thread(url):
    with Client.from_url(url) as kv, ThreadPoolExecutor(1) as pool:
        mine, other = (kv.lock("cron", ttl=60, holder=host) for host in "ab")
        seen = [mine.acquire(), other.acquire(blocking=False), other.holder().decode()]
        pool.submit(mine.release).result()
        other.release()
        return [*seen, other.holder()]


async def late_writer_is_fenced(url):
    async with AsyncClient.from_url(url) as kv:
        lock = kv.lock("{r}lock", ttl=60)
        async with lock:
            old = lock.fence
        async with lock:
            await kv.put("{r}report", "new", fence=lock.fence)
            try:
                await kv.put("{r}report", "old", fence=old)
            except Fenced as error:
                return [error.token == lock.token, (await kv.get("{r}report")).decode()]
        return "not fenced"


async def cancelled_leader_is_replaced(url):
    elected = asyncio.Queue()

    async def stand(kv, name):
        async with kv.campaign("leader", name, ttl=60) as terms:
            async for term in terms:
                elected.put_nowait((name, term))
                await term.lost.wait()

    async with AsyncClient.from_url(url) as kv, asyncio.timeout(120):
        tasks = {name: asyncio.create_task(stand(kv, name)) for name in "ab"}
        over = {}
        for _ in tasks:
            name, term = await elected.get()
            tasks[name].cancel()
            with suppress(asyncio.CancelledError):
                await tasks[name]
            over[name] = term.lost.is_set()
        return [sorted(over.items()), await kv.lock("leader").holder()]


def one_job_per_term(url):
    with Client.from_url(url) as kv:
        tokens = set()
        with kv.campaign("{b}leader", "me", ttl=60) as terms:
            for term in terms:
                tokens.add(term.fence.token)
                if kv.increment("{b}runs", fence=term.fence) == 3:
                    break
        return [len(tokens), kv.exists("{b}leader")]


async def service_discovery(url):
    async with AsyncClient.from_url(url) as kv:
        web = kv.with_codec(Codec.JSON).prefixed("web/")
        async with AsyncExitStack() as stack:
            for n in range(3):
                await stack.enter_async_context(web.register(str(n), {"slots": n}, ttl=60))
            live = {key.decode(): value async for key, value in web.scan()}
        return [live, await web.count()]


def prefork_workers(url):
    def work(n):
        with kv.register(f"worker/{n}", "up", ttl=60), kv.lock("turn", ttl=60):
            kv.increment("sum", n)
        kv.close()

    with Client.from_url(url) as kv, kv.register("master", "up", ttl=60), kv.lock("run", ttl=60):
        fork = multiprocessing.get_context("fork")
        workers = [fork.Process(target=work, args=(n,), daemon=True) for n in (1, 2, 3)]
        for worker in workers:
            worker.start()
        for worker in workers:
            worker.join(120)
        left = [key.decode() for key in kv.scan_keys()]
        return [[worker.exitcode for worker in workers], int(kv.get("sum")), left]
