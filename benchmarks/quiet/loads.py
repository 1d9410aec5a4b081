"""The load of a small team, on kvstore and on etcd.

Each load is a context manager that starts what runs all the time, and yields periodic tasks.
"""

import json
import os
import subprocess
import sys
from base64 import b64encode
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from functools import partial
from http.client import HTTPConnection
from queue import SimpleQueue
from threading import Thread
from typing import Any, Final, NamedTuple

import redis

from kvstore import Client

_TIMEOUT_S: Final = 30
_VALUE_BYTES: Final = 1000
_LOCKS: Final = 3
_LOCK_TTL_S: Final = 10
_SERVICES: Final = 5
_SERVICE_TTL_S: Final = 30
_SESSION_TTL_S: Final = 600
_SESSION_BYTES: Final = 500
_LOCK_EVERY_S: Final = 5
_SESSION_EVERY_S: Final = 2
_COMMAND_EVERY_S: Final = 10
_JOB_EVERY_S: Final = 5


class Task(NamedTuple):
    """Work that repeats. `run` gets the number of the second, and raises if a request fails."""

    name: str
    every_s: int
    run: Callable[[int], object]


def _data(megabytes: int, at_once: int) -> Iterator[dict[str, bytes]]:
    """Yields incompressible data that the load never touches, `at_once` keys at a time."""
    for first in range(0, megabytes * 1_000_000 // _VALUE_BYTES, at_once):
        yield {f"user/{n:08}": os.urandom(_VALUE_BYTES) for n in range(first, first + at_once)}


def _in_background(items: Iterator[object]) -> Callable[[], object]:
    """Consumes `items` in a thread. The result returns the next item, or raises queue.Empty."""
    arrived: SimpleQueue[object] = SimpleQueue()

    def consume() -> None:
        with suppress(Exception):  # the next item is then missing, which counts as a failure
            for item in items:
                arrived.put(item)

    Thread(target=consume, daemon=True).start()
    return partial(arrived.get, timeout=_TIMEOUT_S)


@contextmanager
def kvstore_load(endpoints: str, megabytes: int) -> Iterator[list[Task]]:
    """Locks, registrations, sessions with TTLs, a watcher, and short-lived commands."""
    with ExitStack() as stack:
        kv = stack.enter_context(Client(endpoints, timeout_s=_TIMEOUT_S))
        for items in _data(megabytes, 1000):
            kv.put_many(items)
        for number in range(_SERVICES):
            stack.enter_context(kv.register(f"service/{number}", "10.0.0.1", ttl=_SERVICE_TTL_S))
        next_change = _in_background(iter(stack.enter_context(kv.watch(prefix="config/"))))

        def lock(second: int) -> None:
            with kv.lock(f"cron/{second // _LOCK_EVERY_S % _LOCKS}", ttl=_LOCK_TTL_S):
                pass

        def session(second: int) -> None:
            kv.put(f"session/{second}", os.urandom(_SESSION_BYTES), ttl=_SESSION_TTL_S)

        def command(second: int) -> None:
            put = ("put", f"--endpoints={endpoints}", f"--timeout={_TIMEOUT_S}", "config/a")
            line = (sys.executable, "-m", "kvstore", *put, str(second))
            subprocess.run(line, check=True, stdout=subprocess.DEVNULL)
            next_change()

        def discover(_second: int) -> None:
            if (found := kv.count(prefix="service/")) != _SERVICES:
                raise LookupError(f"{found} of {_SERVICES} services are registered")

        yield [
            Task("lock", _LOCK_EVERY_S, lock),
            Task("session", _SESSION_EVERY_S, session),
            Task("command", _COMMAND_EVERY_S, command),
            Task("registrations", _SERVICE_TTL_S // 3, discover),
        ]


@contextmanager
def queue_load(url: str) -> Iterator[list[Task]]:
    """A job queue with one waiting worker, through the Redis gateway."""
    with redis.Redis.from_url(url, socket_timeout=2 * _TIMEOUT_S) as server:

        def work() -> Iterator[object]:
            while True:
                if job := server.blmove("waiting", "active", _TIMEOUT_S):
                    server.pipeline().lrem("active", 1, job).delete(job).execute()
                    yield job

        next_finished = _in_background(work())

        def submit(second: int) -> None:
            job = f"job:{second}"
            server.pipeline().hset(job, "task", "send mail").rpush("waiting", job).execute()
            next_finished()

        yield [Task("job", _JOB_EVERY_S, submit)]


class _Etcd:
    """One connection to the JSON gateway of an etcd node."""

    def __init__(self, address: str, timeout_s: float | None = _TIMEOUT_S) -> None:
        self._connection = HTTPConnection(address, timeout=timeout_s)

    def close(self) -> None:
        self._connection.close()

    def call(self, method: str, **request: object) -> Any:
        (response,) = self.stream(method, **request)
        return response

    def stream(self, method: str, **request: object) -> Iterator[Any]:
        self._connection.request("POST", f"/v3/{method}", json.dumps(request))
        with self._connection.getresponse() as response:
            if response.status != 200:
                raise ConnectionError(f"etcd refused {method}: {response.read()!r}")
            yield from map(json.loads, response)

    def put(self, key: str, value: bytes, lease: str = "0") -> None:
        self.call("kv/put", key=_base64(key), value=_base64(value), lease=lease)

    def lease(self, ttl_s: int) -> str:
        return str(self.call("lease/grant", TTL=ttl_s)["ID"])


def _base64(data: str | bytes) -> str:
    return b64encode(data.encode() if isinstance(data, str) else data).decode()


@contextmanager
def etcd_load(address: str, megabytes: int) -> Iterator[list[Task]]:
    """The counterpart of `kvstore_load`. A command is one put on a new connection."""
    with closing(_Etcd(address)) as etcd:
        for items in _data(megabytes, 100):
            puts = [{"key": _base64(key), "value": _base64(items[key])} for key in items]
            etcd.call("kv/txn", success=[{"request_put": put} for put in puts])
        leases = [etcd.lease(_SERVICE_TTL_S) for _ in range(_SERVICES)]
        for number, lease in enumerate(leases):
            etcd.put(f"service/{number}", b"10.0.0.1", lease)
        watch = _Etcd(address, None).stream("watch", create_request={"key": _base64("config/a")})
        next_change = _in_background(watch)
        next_change()  # the watch has been created

        def lock(second: int) -> None:
            name, lease = f"cron/{second // _LOCK_EVERY_S % _LOCKS}", etcd.lease(_LOCK_TTL_S)
            etcd.call("lock/lock", name=_base64(name), lease=lease)
            etcd.call("lease/revoke", ID=lease)

        def session(second: int) -> None:
            etcd.put(f"session/{second}", os.urandom(_SESSION_BYTES), etcd.lease(_SESSION_TTL_S))

        def command(second: int) -> None:
            with closing(_Etcd(address)) as other:
                other.put("config/a", b"%d" % second)
            next_change()

        def renew_and_discover(_second: int) -> None:
            for lease in leases:
                etcd.call("lease/keepalive", ID=lease)
            etcd.call("kv/range", key=_base64("service/"), range_end=_base64("service0"))

        yield [
            Task("lock", _LOCK_EVERY_S, lock),
            Task("session", _SESSION_EVERY_S, session),
            Task("command", _COMMAND_EVERY_S, command),
            Task("registrations", _SERVICE_TTL_S // 3, renew_and_discover),
        ]
