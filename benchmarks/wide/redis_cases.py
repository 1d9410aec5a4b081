"""Redis commands through the gateway, beside one Valkey that syncs every write."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from typing import Any, Final, NamedTuple

import redis

from benchmarks.redis.servers import durable_redis
from benchmarks.support.local import gateway_pid, pids
from benchmarks.wide.timing import VALUE, Interface, Pair, time_call
from kvstore import LocalCluster
from kvstore.local.gateways import REDIS

_AT_ONCE: Final = 1000
_TIMEOUT_S: Final = 120.0
_SCRIPT: Final = "for i = 1, ARGV[1] do redis.call('HGET', KEYS[1], 'f' .. (i - 1)) end"


class Caller:
    """Sends commands to one server, whose collections have `size` elements each."""

    def __init__(self, url: str, size: int) -> None:
        self.client: Any = redis.Redis.from_url(url, socket_timeout=_TIMEOUT_S)
        self.size = size
        self.many = range(min(size, _AT_ONCE))
        """The numbers of the keys or elements that a call on many of them uses."""
        self._random = Random(0)
        self._serials = count()

    def send(self, *words: object) -> object:
        """Sends a command, and returns its reply. Raises an error reply."""
        return self.client.execute_command(*words)

    def pipeline(self, commands: Iterable[tuple[object, ...]], *, is_multi: bool = False) -> object:
        """Sends `commands` at once, and returns their replies."""
        with self.client.pipeline(transaction=is_multi) as pipeline:
            for words in commands:
                pipeline.execute_command(*words)
            return pipeline.execute()

    def write_if_absent(self) -> object:
        """Watches keys that are absent, and then writes another key in a transaction."""
        with self.client.pipeline() as pipeline:
            pipeline.watch(*(f"absent{n}" for n in self.many))
            pipeline.multi()
            return pipeline.set("guarded", self.new_value()).execute()

    def subscribe_briefly(self) -> None:
        """Subscribes to channels, unsubscribes again, and waits for all confirmations."""
        with self.client.pubsub() as subscriber:
            for change in (subscriber.subscribe, subscriber.unsubscribe):
                change(*(f"channel{n}" for n in self.many))
                for _ in self.many:
                    subscriber.parse_response()

    def pick(self, prefix: str) -> str:
        """Returns the name of a random key or element that exists."""
        return f"{prefix}{self._random.randrange(self.size)}"

    def new_value(self) -> str:
        """Returns a value that no earlier call has written, so that a write changes something."""
        return f"{next(self._serials):0{len(VALUE)}}"

    def fill(self) -> None:
        """Writes `size` strings, and the collections."""
        for first in range(0, self.size, _AT_ONCE):
            part = range(first, min(self.size, first + _AT_ONCE))
            self.client.mset({f"k{n}": VALUE for n in part})
            self.client.hset("hash", mapping={f"f{n}": VALUE for n in part})
            self.client.rpush("list", *(VALUE for _ in part))
            self.client.sadd("set", *(f"m{n}" for n in part))
            self.client.sadd("even", *(f"m{2 * n}" for n in part))
            self.client.zadd("sorted", {f"m{n}": n * 7919 % self.size for n in part})
            self.pipeline(("XADD", "stream", "*", "v", VALUE) for _ in part)


CALLS: Final[dict[str, Callable[[Caller], object]]] = {
    "GET": lambda c: c.send("GET", c.pick("k")),
    "SET": lambda c: c.send("SET", c.pick("k"), VALUE),
    "MGET": lambda c: c.client.mget([f"k{n}" for n in c.many]),
    "MSET": lambda c: c.client.mset({f"k{n}": VALUE for n in c.many}),
    "pipeline-GET": lambda c: c.pipeline(("GET", f"k{n}") for n in c.many),
    "pipeline-SET": lambda c: c.pipeline(("SET", f"k{n}", VALUE) for n in c.many),
    "pipeline-INCR": lambda c: c.pipeline(("INCR", f"counter{n}") for n in c.many),
    "MULTI-SET": lambda c: c.pipeline((("SET", f"k{n}", VALUE) for n in c.many), is_multi=True),
    "script-HGET": lambda c: c.send("EVAL", _SCRIPT, 1, "hash", len(c.many)),
    "SCAN": lambda c: list(c.client.scan_iter("k*", count=_AT_ONCE)),
    "KEYS-match": lambda c: c.send("KEYS", "k*77"),
    "WATCH-absent": Caller.write_if_absent,
    "SUBSCRIBE": Caller.subscribe_briefly,
    "HGET": lambda c: c.send("HGET", "hash", c.pick("f")),
    "HSET": lambda c: c.send("HSET", "hash", c.pick("f"), c.new_value()),
    "HMGET": lambda c: c.send("HMGET", "hash", *(c.pick("f") for _ in c.many)),
    "HGETALL": lambda c: c.send("HGETALL", "hash"),
    "RPUSH-LPOP": lambda c: (c.send("RPUSH", "list", VALUE), c.send("LPOP", "list")),
    "LRANGE": lambda c: c.send("LRANGE", "list", 0, -1),
    "LREM": lambda c: c.send("LREM", "list", 1, "absent"),
    "SISMEMBER": lambda c: c.send("SISMEMBER", "set", c.pick("m")),
    "SMEMBERS": lambda c: c.send("SMEMBERS", "set"),
    "SINTER": lambda c: c.send("SINTER", "set", "even"),
    "ZINCRBY": lambda c: c.send("ZINCRBY", "sorted", 3, c.pick("m")),
    "ZRANK": lambda c: c.send("ZRANK", "sorted", c.pick("m")),
    "ZRANGE-10": lambda c: c.send("ZRANGE", "sorted", 0, 9, "REV"),
    "ZRANGE": lambda c: c.send("ZRANGE", "sorted", 0, -1),
    "ZUNIONSTORE": lambda c: c.send("ZUNIONSTORE", "union", 2, "sorted", "even"),
    "XADD": lambda c: c.send("XADD", "stream", "MAXLEN", c.size, "*", "v", VALUE),
    "XRANGE": lambda c: c.send("XRANGE", "stream", "-", "+"),
    "PFADD": lambda c: c.send("PFADD", "sketch", *(c.new_value() for _ in c.many)),
}


class _Stores(NamedTuple):
    ours: Caller
    theirs: Caller
    nodes: list[int]
    gateway: int


@contextmanager
def _start(folder: Path, size: int) -> Iterator[_Stores]:
    with LocalCluster() as cluster, durable_redis(folder, "valkey-server") as valkey:
        ours, theirs = Caller(cluster.start_redis(), size), Caller(f"redis://{valkey}", size)
        with ours.client, theirs.client:
            ours.fill()
            theirs.fill()
            yield _Stores(ours, theirs, pids(cluster), gateway_pid(cluster, REDIS))


def _pair(call: Callable[[Caller], object], stores: _Stores) -> Pair:
    ours = partial(time_call, partial(call, stores.ours), stores.nodes, [stores.gateway])
    return Pair(ours, partial(time_call, partial(call, stores.theirs)), "Valkey")


INTERFACE: Final = Interface(
    ("valkey-server",),
    {"small": 10, "large": 20_000},
    _start,
    {name: partial(_pair, call) for name, call in CALLS.items()},
)
