"""The load on kvstore, as a process. `load.go` does the same to etcd.

The process reads a `Load` and the endpoints as one line of JSON, connects, reports that it is
ready, waits for "go", and at the end prints its requests.
"""

import asyncio
import json
import os
import sys
import time
from dataclasses import dataclass
from typing import Final, NamedTuple

from kvstore import AsyncClient, KVStoreError
from kvstore.proof.bench.workloads import key_of

_CONNECTING_GETS: Final = 100
_PAUSE_AFTER_FAILURE_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Load:
    """What one client does."""

    seconds: float
    timeout_s: float
    keys: int
    value_bytes: int
    rate: float
    """Puts and gets per second, in turn. If 0, each key has a caller that keeps putting it."""


class Request(NamedTuple):
    """One request. `due_s` counts from the start of the load, and `took_s` from `due_s`."""

    due_s: float
    took_s: float
    succeeded: bool


class _Sender:
    def __init__(self, client: AsyncClient, load: Load) -> None:
        self.requests: list[Request] = []
        self._client = client
        self._load = load
        self._started_s = time.monotonic()

    async def at_fixed_rate(self) -> None:
        load = self._load
        async with asyncio.TaskGroup() as group:
            for number in range(int(load.seconds * load.rate)):
                due_s = number / load.rate
                await asyncio.sleep(due_s - self._elapsed_s())
                key = key_of(number // 2 % load.keys)
                group.create_task(self._request(key, due_s, is_put=number % 2 == 0))

    async def in_bulk(self) -> None:
        async def keep_putting(key: bytes) -> None:
            while True:
                if not await self._request(key, self._elapsed_s(), is_put=True):
                    await asyncio.sleep(_PAUSE_AFTER_FAILURE_S)

        async with asyncio.TaskGroup() as group:
            tasks = [
                group.create_task(keep_putting(b"bulk/%d" % n)) for n in range(self._load.keys)
            ]
            await asyncio.sleep(self._load.seconds)
            for task in tasks:
                task.cancel()

    async def _request(self, key: bytes, due_s: float, *, is_put: bool) -> bool:
        succeeded = True
        try:
            if is_put:
                await self._client.put(key, os.urandom(self._load.value_bytes))
            else:
                await self._client.get(key)
        except KVStoreError:
            succeeded = False
        self.requests.append(Request(due_s, self._elapsed_s() - due_s, succeeded))
        return succeeded

    def _elapsed_s(self) -> float:
        return time.monotonic() - self._started_s


async def _run(endpoints: str, load: Load) -> None:
    async with AsyncClient(endpoints, timeout_s=load.timeout_s) as client:
        for number in range(_CONNECTING_GETS):
            await client.get(key_of(number))
        print(json.dumps({"ready": True}), flush=True)
        if await asyncio.to_thread(sys.stdin.readline) == "go\n":
            sender = _Sender(client, load)
            await (sender.at_fixed_rate() if load.rate else sender.in_bulk())
            print(json.dumps({"requests": sender.requests}), flush=True)


if __name__ == "__main__":
    plan = json.loads(sys.stdin.readline())
    asyncio.run(_run(plan.pop("endpoints"), Load(**plan)))
