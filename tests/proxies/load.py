"""Counters, a lock and followers in every language, and what they must add up to."""

import asyncio
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from itertools import count
from random import Random

import grpc.aio

from kvstore import AsyncClient, Client, Fenced, KVStoreError
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.generated.kvstore.v1.kv_pb2_grpc import KVStub
from tests.net.http2.support import OPTIONS
from tests.proxies.programs import LANGUAGES, LOCK_TTL_S, Program, program
from tests.proxies.rig import Rig, printed
from tests.support.waiting import until

TAG = "{shop}"
LOCK, LAST_INVOICE, CONFIG = f"{TAG}lock", f"{TAG}last", "config/"
PATIENT_S = 60
HASTY_S = (0.3, 0.4, 0.5, 0.7, 1)
"""These calls time out during a fault, so the client must say whether they were applied."""
ALLOWED = {"ok": [b"1"], "definite": [None], "unknown": [None, b"1"]}
Step = Callable[[], Awaitable[None]]


class Load:
    """What the clients have done and seen."""

    def __init__(self, rig: Rig) -> None:
        self._judge = rig.judge
        self._random = Random(1)
        self._numbers = count()
        self.workers: list[asyncio.Task[None]] = []
        self._is_running = True
        self.outcomes: dict[str, str] = {}
        """The outcome of the only increment of each key."""
        self.counters: Counter[str] = Counter()
        self.invoices: list[int] = []
        self.fenced = 0
        self.slowest_s = 0.0
        self.follower_delays_s: list[float] = []
        self.followers: dict[str, Callable[[], dict[str, str]]] = {}

    @property
    def operations(self) -> int:
        """The number of writes that have succeeded."""
        return Counter(self.outcomes.values())["ok"] + self.counters.total() + len(self.invoices)

    async def repeat(self, step: Step) -> None:
        while self._is_running:
            await step()
            await asyncio.sleep(self._random.uniform(0, 0.08))

    async def increment(self, call: Callable[..., Awaitable[object]], timeout_s: float) -> None:
        key, began_s = f"{TAG}{next(self._numbers)}", time.monotonic()
        try:
            await call(key, timeout_s=timeout_s)
            self.outcomes[key] = "ok"
            self.slowest_s = max(self.slowest_s, time.monotonic() - began_s)
        except KVStoreError as error:
            if timeout_s == PATIENT_S:
                raise
            self.outcomes[key] = error.outcome.value
        except grpc.aio.AioRpcError as error:
            self.outcomes[key] = error.trailing_metadata().get("kvstore-outcome") or "unknown"

    async def increment_by_recipe(self, example: Program) -> None:
        key = self._random.choice([f"{TAG}visits", "visits"])  # in one partition, or across two
        assert await example.run(f"increment {key}") == "ok"
        self.counters[key] += 1

    async def _next_invoice(self) -> int:
        number = int(await self._judge.get(LAST_INVOICE) or 0) + 1
        if self._random.random() < 0.15:
            await asyncio.sleep(1.4 * LOCK_TTL_S)
        return number

    async def invoice_by_recipe(self, example: Program) -> None:
        assert await example.run(f"lock {LOCK}") == "ok"
        number = await self._next_invoice()
        if await example.run(f"put {LAST_INVOICE} {number}") == "ok":
            self.invoices.append(number)
        else:
            self.fenced += 1
        assert await example.run("unlock") == "ok"

    async def invoice(self, kv: AsyncClient) -> None:
        lock = kv.lock(LOCK, ttl=LOCK_TTL_S)
        while not await lock.acquire(blocking=False):  # the recipes would overtake a queued waiter
            await asyncio.sleep(0.15)
        fence, number = lock.fence, await self._next_invoice()
        try:
            await kv.put(LAST_INVOICE, str(number), fence=fence)
            self.invoices.append(number)
        except Fenced:
            self.fenced += 1
        await lock.release()

    async def change_config(self) -> None:
        key = f"{CONFIG}{self._random.randrange(200)}"
        if self._random.random() < 0.4:
            await self._judge.delete(key)
        else:
            await self._judge.put(key, str(next(self._numbers)))
        await asyncio.sleep(0.1)

    async def reach_followers(self, *names: str) -> float:
        """Makes a change, and returns the seconds until these followers have it."""
        key, now_s = f"{CONFIG}mark/{next(self._numbers)}", asyncio.get_running_loop().time
        await self._judge.put(key, "")
        written_s = now_s()
        await until(
            lambda: all(key in self.followers[each]() for each in names), within_s=60, every_s=0.05
        )
        return now_s() - written_s

    async def stop_and_check(self) -> None:
        self._is_running = False
        await asyncio.gather(*self.workers)
        stored = {key.decode(): value async for key, value in self._judge.scan()}
        wrong = {
            key: (outcome, stored.get(key))
            for key, outcome in self.outcomes.items()
            if stored.get(key) not in ALLOWED[outcome]
        }
        assert not wrong, f"applied twice, lost, or applied despite a definite failure: {wrong}"
        assert {key: int(stored[key]) for key in self.counters} == self.counters
        assert sorted(self.invoices) == list(range(1, int(stored[LAST_INVOICE]) + 1))
        config = {key: value.decode() for key, value in stored.items() if key.startswith(CONFIG)}
        await until(lambda: all(each() == config for each in self.followers.values()), every_s=0.1)


async def _python_steps(rig: Rig, load: Load, stack: AsyncExitStack) -> list[Step]:
    kv = await stack.enter_async_context(AsyncClient(rig.endpoints, timeout_s=PATIENT_S))
    live = await stack.enter_async_context(kv.live(prefix=CONFIG))
    load.followers["python"] = lambda: {key.decode(): value.decode() for key, value in live.items()}
    steps = [partial(load.increment, kv.increment, each) for each in (*HASTY_S, *[PATIENT_S] * 3)]
    for timeout_s in (0.6, PATIENT_S):  # a Client uses its own sockets if it has only one caller
        blocking = Client(rig.endpoints)
        stack.push_async_callback(asyncio.to_thread, blocking.close)
        in_thread = partial(asyncio.to_thread, blocking.increment)
        steps.append(partial(load.increment, in_thread, timeout_s))
    if rig.setup != "haproxy-http":  # where the manual forbids plain writes
        options = [*OPTIONS, ("grpc.service_config", *printed("json"))]
        channel = grpc.aio.insecure_channel(rig.endpoints[0], options)
        stub = KVStub(await stack.enter_async_context(channel))

        async def plain(key: str, timeout_s: float) -> None:
            request = pb.IncrementRequest(key=key.encode())
            await stub.Increment(request, timeout=timeout_s, wait_for_ready=True)

        steps.append(partial(load.increment, plain, 1))
    return [*steps, partial(load.invoice, kv), load.change_config]


@asynccontextmanager
async def checked_load(rig: Rig) -> AsyncIterator[Load]:
    """Runs all clients during the block, and then checks their results."""
    load = Load(rig)
    async with AsyncExitStack() as stack, asyncio.TaskGroup() as group:
        steps, following = await _python_steps(rig, load, stack), []
        for language in LANGUAGES:
            counter, holder, follower = [
                await stack.enter_async_context(program(language, rig.endpoints)) for _ in range(3)
            ]
            steps.append(partial(load.increment_by_recipe, counter))
            steps.append(partial(load.invoice_by_recipe, holder))
            values: dict[str, str] = {}
            load.followers[language] = values.copy
            following.append(group.create_task(follower.follow(CONFIG, values)))
        load.workers = [group.create_task(load.repeat(each)) for each in steps]
        await load.reach_followers(*load.followers)
        yield load
        await load.stop_and_check()
        for task in following:
            task.cancel()
