"""A light load on kvstore, as a process. `load.go` does the same to etcd.

The process reads a `Load` as one line of JSON, and reports that it is ready. For each further line,
it prints the longest call and the number of failed calls since the last.
"""

import asyncio
import http.client
import json
import random
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from kvstore import AsyncClient, Client, KVStoreError, Tls

KEYS: Final = 20_000
VALUE_BYTES: Final = 256
TASKS: Final = 8
TASK_PAUSE_S: Final = 0.02
THREAD_PAUSE_S: Final = 0.01
_WARM_UP_S: Final = 1.0


@dataclass(frozen=True, slots=True)
class Load:
    """Who calls which address. `ca` and `token` are set for a cluster that requires a login."""

    caller: str
    address: str
    ca: str = ""
    token: str | None = None

    @property
    def tls(self) -> Tls | None:
        """The TLS settings of a client."""
        return Tls(Path(self.ca)) if self.ca else None


def initial_keys() -> dict[str, bytes]:
    """Returns the keys that the callers use, with a value for each."""
    return {_key(number): random.randbytes(VALUE_BYTES) for number in range(KEYS)}


def _key(number: int) -> str:
    return f"bench/{number:08d}"


class _Timer:
    """Times the calls of all tasks or threads of this process."""

    def __init__(self) -> None:
        self._longest_s, self._failed = 0.0, 0
        self._began_s: dict[object, float] = {}

    @contextmanager
    def call(self, *errors: type[Exception]) -> Iterator[tuple[str, bool]]:
        """Yields a random key and whether to put it, and counts `errors` as a failed call."""
        call = object()
        self._began_s[call] = time.monotonic()
        try:
            yield _key(random.randrange(KEYS)), random.random() < 0.5
        except errors:
            self._failed += 1
        self._longest_s = max(self._longest_s, time.monotonic() - self._began_s.pop(call))

    def take(self) -> dict[str, float]:
        """Returns the figures since the last time, including the calls that still wait."""
        waiting_s = [time.monotonic() - each for each in self._began_s.copy().values()]
        figures = {"longest_s": max([self._longest_s, *waiting_s]), "failed": self._failed}
        self._longest_s, self._failed = 0.0, 0
        return figures


def _async_client(load: Load, timer: _Timer) -> None:
    async def keep_calling(kv: AsyncClient) -> None:
        while True:
            with timer.call(KVStoreError) as (key, is_put):
                await (kv.put(key, random.randbytes(VALUE_BYTES)) if is_put else kv.get(key))
            await asyncio.sleep(TASK_PAUSE_S)

    async def run() -> None:
        async with AsyncClient(load.address, tls=load.tls, token=load.token) as kv:
            await asyncio.gather(*(keep_calling(kv) for _ in range(TASKS)))

    asyncio.run(run())


def _keep_calling(
    timer: _Timer,
    put: Callable[[str, bytes], object],
    get: Callable[[str], object],
    *errors: type[Exception],
) -> None:
    while True:
        with timer.call(*errors) as (key, is_put):
            put(key, random.randbytes(VALUE_BYTES)) if is_put else get(key)
        time.sleep(THREAD_PAUSE_S)


def _client(load: Load, timer: _Timer) -> None:
    with Client(load.address, tls=load.tls, token=load.token) as kv:
        _keep_calling(timer, kv.put, kv.get, KVStoreError)


def _redis(load: Load, timer: _Timer) -> None:
    import redis  # noqa: PLC0415 - only this caller needs it

    with redis.Redis.from_url(load.address, password=load.token) as gateway:
        _keep_calling(timer, gateway.set, gateway.get, redis.RedisError)


def _http(load: Load, timer: _Timer) -> None:
    connection = http.client.HTTPConnection(load.address.removeprefix("http://"))
    headers = {"Authorization": f"Bearer {load.token}"} if load.token else {}

    def request(key: str, value: bytes | None = None) -> None:
        connection.request("GET" if value is None else "PUT", f"/v1/kv/{key}", value, headers)
        with connection.getresponse() as response:
            body = response.read()
        if response.status >= http.HTTPStatus.BAD_REQUEST:
            raise http.client.HTTPException(body)

    _keep_calling(timer, request, request, http.client.HTTPException)


CALLERS: Final = {"AsyncClient": _async_client, "Client": _client, "Redis": _redis, "HTTP": _http}


def _main() -> None:
    load, timer = Load(**json.loads(sys.stdin.readline())), _Timer()
    caller = threading.Thread(target=CALLERS[load.caller], args=(load, timer), daemon=True)
    caller.start()
    time.sleep(_WARM_UP_S)
    print(json.dumps({"ready": True}), flush=True)
    for _ in sys.stdin:
        if not caller.is_alive():
            raise SystemExit(f"the caller {load.caller} has ended")
        print(json.dumps(timer.take()), flush=True)


if __name__ == "__main__":
    _main()
