"""The clients of the manual's table of outages. Each repeats one step in a thread of its own."""

import asyncio
import json
import os
import subprocess
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from threading import Event
from typing import Any, NamedTuple

import grpc
import redis

from kvstore import AsyncClient, Client, OutcomeUnknown, Unavailable
from kvstore.client.sync.background import BackgroundLoop
from kvstore.generated.kvstore.v1 import kv_pb2, kv_pb2_grpc
from tests.proxies.programs import NODE_MODULES
from tests.support.warm_commands import warm_program

TIMEOUT_S = 7
TAG = "{channels}"
"""The hash tag of the gateway's channels, so that one partition serves all clients."""
NEWS = f"news/{TAG}"
JOBS = 100


class Step(NamedTuple):
    began_s: float
    ended_s: float
    result: Any

    @property
    def has_failed(self) -> bool:
        return isinstance(self.result, Exception)


@dataclass
class Probe:
    row: str
    name: str
    step: Callable[[], Any]
    is_idle: bool = False
    """Whether the client takes a step only when it is woken."""
    counter: str = ""
    """The key that each step writes once."""
    is_sequence: bool = False
    """Whether the steps must return consecutive numbers."""
    steps: list[Step] = field(default_factory=list)
    wake: Event = field(default_factory=Event)

    def run(self, stop: Event) -> None:
        while not stop.is_set():
            if self.wake.wait(0.2) or not self.is_idle:
                self.wake.clear()
                began_s = time.monotonic()
                try:
                    result = self.step()
                except Exception as problem:
                    result = problem
                self.steps.append(Step(began_s, time.monotonic(), result))


def writers(stack: ExitStack, endpoints: str) -> Iterator[Probe]:
    loop = BackgroundLoop()
    stack.callback(lambda: loop.close(asyncio.sleep(0)))

    def connect(kind: type, owner: ExitStack) -> Callable[[str], int]:
        kv = kind(endpoints, timeout_s=TIMEOUT_S)
        if kind is Client:
            return owner.enter_context(kv).increment
        owner.callback(lambda: loop.run(kv.aclose()))
        return lambda key: loop.run(kv.increment(key))

    def write_once(kind: type, key: str) -> int:
        with ExitStack() as owner:
            return connect(kind, owner)(key)

    def put() -> None:
        flags = f"--endpoints={endpoints}", f"--timeout={TIMEOUT_S}"
        command = [warm_program(), "put", f"{TAG}put", "1", *flags]
        done = subprocess.run(command, capture_output=True, check=False)
        if done.returncode:
            raise {3: Unavailable, 4: OutcomeUnknown}[done.returncode](done.stderr.decode())

    row = "`Client` or `AsyncClient`: busy, idle or new"
    for kind in (Client, AsyncClient):
        for habit in ("busy", "idle", "new"):
            write = partial(write_once, kind) if habit == "new" else connect(kind, stack)
            for _ in range(10 if habit == "idle" else 0):  # a Client then uses its own socket
                write(f"{TAG}warm")
            name = f"{habit} {kind.__name__}"
            yield Probe(row, name, partial(write, TAG + name), habit != "busy", TAG + name)
    yield Probe("`kvstore put`", "put", put, is_idle=True, counter=f"{TAG}put")


def watchers(stack: ExitStack, endpoints: str, follower_address: str) -> Iterator[Probe]:
    kv = stack.enter_context(Client(endpoints, timeout_s=TIMEOUT_S))
    watch, live = stack.enter_context(kv.watch(NEWS)), stack.enter_context(kv.live(prefix=NEWS))
    channel = grpc.insecure_channel(follower_address, [("grpc.enable_http_proxy", 0)])
    stub, stream, cursor = kv_pb2_grpc.KVStub(stack.enter_context(channel)), None, ""

    def follow() -> None:
        nonlocal stream, cursor
        stream = stream or stub.Watch(kv_pb2.WatchRequest(prefix=b"news/", cursor=cursor))
        try:
            for response in stream:
                cursor = response.cursor
                if any(change.key != NEWS.encode() for change in response.changes):
                    return
        except grpc.RpcError:
            stream = None
            raise

    def lock() -> None:
        with kv.lock(f"{TAG}lock", ttl=TIMEOUT_S):
            pass

    yield Probe("acquiring a lock", "lock", lock, is_idle=True)
    yield Probe("a watch, or `live`", "watch", lambda: next(watch).value, is_sequence=True)
    yield Probe("a watch, or `live`", "live", live.wait_for_change)
    yield Probe("a gRPC follower of all partitions", "follower", follow)


def redis_py(stack: ExitStack, url: str) -> Callable[..., Any]:
    client = stack.enter_context(redis.Redis.from_url(url, socket_timeout=None))
    pubsub = stack.enter_context(client.pubsub())

    def run(*commands: list[Any]) -> Any:
        name, *words = commands[0]
        if name.endswith("subscribe"):
            getattr(pubsub, name)(*words)
        if name.endswith(("subscribe", "message")):
            return next(each for each in pubsub.listen() if each["type"] == name)
        if len(commands) == 1:
            return getattr(client, name)(*words)
        pipeline = client.pipeline(transaction=False)
        for command in commands:
            pipeline.execute_command(*command)
        return pipeline.execute()[-1]

    return run


def ioredis(stack: ExitStack, url: str) -> Callable[..., Any]:
    process = subprocess.Popen(
        ["node", Path(__file__).with_name("ioredis.cjs"), url],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env=os.environ | {"NODE_PATH": str(NODE_MODULES)},
    )
    stack.callback(stack.enter_context(process).kill)

    def run(*commands: list[Any]) -> Any:
        print(json.dumps(commands), file=process.stdin, flush=True)
        result = json.loads(process.stdout.readline())
        if "error" in result:
            raise redis.ResponseError(result["error"])
        return result["reply"]

    return run


def redis_clients(stack: ExitStack, url: str, library: Any, other_key: str) -> Iterator[Probe]:
    reader, other, pipeline, old, new, worker = (library(stack, url) for _ in range(6))
    name = library.__name__
    old(["subscribe", "news"])
    worker(["rpush", f"{TAG}{name}/jobs", *range(JOBS)])

    def subscribe() -> None:
        for command in ("subscribe", "message", "unsubscribe"):
            new([command, "news"])

    def work() -> Any:
        return worker(["blpop", f"{TAG}{name}/jobs", 120])[1]

    write = partial(pipeline, ["set", f"{TAG}{name}/seen", 1, "NX"], ["incr", TAG + name])
    yield Probe("Redis: a cache read", name, partial(reader, ["get", TAG]))
    yield Probe("Redis: a read in another partition", name, partial(other, ["get", other_key]))
    yield Probe("Redis: a pipeline", name, write, counter=f"redis/0/{TAG}{name}")
    yield Probe("Redis: a subscriber, old or new", f"old {name}", partial(old, ["message"]))
    yield Probe("Redis: a subscriber, old or new", f"new {name}", subscribe, is_idle=True)
    yield Probe("Redis: a blocked worker", name, work, is_idle=True, is_sequence=True)
