"""Programs that each make one kind of call in a loop, and record how long every call takes."""

import asyncio
from collections import defaultdict
from itertools import count

from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.routing import key_hash
from kvstore.security.access import Role
from tests.simulation.access.site import Site

PARTITIONS = 8
BUSY_PAUSE_S = 0.04
QUIET_PAUSE_S = 0.6
"""With this mean pause between its calls, a caller leaves most partitions quiet."""
KINDS = ("put", "get", "transaction", "listing", "watch", "renewal")


def one_key_in_each_partition(prefix: str) -> list[str]:
    keys = {}
    for number in count():
        key = f"{prefix}{number}"
        keys.setdefault(partition_of_hash(key_hash(key.encode()), PARTITIONS), key)
        if len(keys) == PARTITIONS:
            break
    return list(keys.values())


class Callers:
    """One program for each of KINDS. Each has its own client, and so learns of no change from the
    calls of another. A call that fails also fails the test."""

    def __init__(self, site: Site, pause_s: float) -> None:
        self._site, self._pause_s = site, pause_s
        self._random = site.cluster.kernel.random("callers")
        self._durations_s = defaultdict(list)
        token = site.add_user(Role("app", read=(b"",), write=(b"",)))
        self.programs = [site.program(token) for _ in KINDS]
        self._writer = site.program(token)
        self._tasks = [
            program.start(getattr(self, f"_{kind}")(program.kv))
            for kind, program in zip(KINDS, self.programs, strict=True)
        ]
        site.until(lambda: len(self._durations_s) == len(KINDS))

    def take_longest_s(self) -> dict[str, float]:
        """Waits until each caller has ended another call, and returns the longest call of each kind
        since the last time."""
        counts = {kind: len(self._durations_s[kind]) for kind in KINDS}
        self._site.until(
            lambda: (
                any(task.done() for task in self._tasks)
                or all(len(self._durations_s[kind]) > counts[kind] for kind in KINDS)
            )
        )
        for task in self._tasks:
            assert not task.done(), task.result()
        durations_s, self._durations_s = self._durations_s, defaultdict(list)
        return {kind: round(max(durations_s[kind]), 3) for kind in KINDS}

    async def _repeat(self, kind, call, choices) -> None:
        while True:
            began_s = self._site.cluster.now_s
            await call(self._random.choice(choices))
            self._durations_s[kind].append(self._site.cluster.now_s - began_s)
            await asyncio.sleep(self._random.uniform(0, 2 * self._pause_s))

    async def _put(self, kv) -> None:
        await self._repeat("put", lambda key: kv.put(key, "x"), one_key_in_each_partition("put/"))

    async def _get(self, kv) -> None:
        await self._repeat("get", kv.get, one_key_in_each_partition("put/"))

    async def _transaction(self, kv) -> None:
        keys = one_key_in_each_partition("account/")

        async def transfer(pair):
            async def move(txn):
                await txn.get(pair[0])
                txn.increment(pair[0], -1)
                txn.increment(pair[1], 1)

            await kv.run(move)

        await self._repeat("transaction", transfer, list(zip(keys, reversed(keys), strict=True)))

    async def _listing(self, kv) -> None:
        async def list_keys(prefix):
            return [key async for key in kv.scan_keys(prefix=prefix)]

        await self._repeat("listing", list_keys, ["put/"])

    async def _watch(self, kv) -> None:
        """Times each change from the start of its put, which another client makes."""
        keys = one_key_in_each_partition("watched/")

        async with kv.watch(prefix="watched/") as watch:

            async def write_and_receive(key):
                self._writer.start(self._writer.kv.put(key, "x"))
                assert (await anext(watch)).key == key.encode()

            await self._repeat("watch", write_and_receive, keys)

    async def _renewal(self, kv) -> None:
        locks = [kv.lock(key, ttl=3600) for key in one_key_in_each_partition("lock/")]
        for lock in locks:
            await lock.acquire()

        async def renew(lock):
            # What the lock does in the background after each third of its TTL.
            assert await lock._renew(5.0)

        await self._repeat("renewal", renew, locks)
