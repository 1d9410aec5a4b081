"""A program that uses transactions, deletes, TTLs, locks, Redis hashes and messages."""

import time
from itertools import count
from random import Random

import redis

from kvstore import Client, Transaction
from kvstore.client.lock.holder import new_owner
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from tests.drills.commands import TIMEOUT_S, Shell
from tests.drills.ledger import REDIS, UNREADABLE, Ledger, State, Value
from tests.drills.site import Site
from tests.support.waiting import block_until

FLASH_TTL_S = 2
"""The TTL of the sessions that end during a drill."""
_HOUR_S = 3600
_FIELDS = 300
"""Enough for several pages."""
_HASHES = [f"hash{number}" for number in range(8)]
_CHANNEL = "news"


class Connection:
    """A client of a site, and a new Redis gateway, which has no pages in its cache."""

    def __init__(self, shell: Shell, site: Site, token_file: str) -> None:
        token = (shell.folder / token_file).read_text().strip()
        (port,) = free_ports(HOST, 1)
        self._gateway = shell.start(f"redis --listen {HOST}:{port} {site.flags}")
        self.kv = Client(site.endpoints, tls=site.tls, token=token, timeout_s=TIMEOUT_S)
        self.redis = redis.Redis(HOST, port, password=token, socket_timeout=TIMEOUT_S, retry=None)
        block_until(self._has_gateway, "the gateway serves", within_s=TIMEOUT_S)

    def _has_gateway(self) -> bool:
        assert not self._gateway.has_ended(), self._gateway
        try:
            return bool(self.redis.ping())
        except redis.RedisError:
            return False

    def close(self) -> None:
        self.redis.close()
        self.kv.close()
        self._gateway.stop()

    def read_hash(self, name: str) -> Value | None:
        try:
            return frozenset(self.redis.hgetall(name).items()) or None
        except redis.ResponseError as problem:
            if "missing or damaged" not in str(problem):
                raise
            return UNREADABLE

    def read(self) -> State:
        """Returns the application's data. Requires that exactly the sessions have a TTL."""
        state: dict[str, Value] = {}
        for key, record in self.kv.scan_records(prefix="app/"):
            assert bool(record.expiry_ms) == key.startswith(b"app/session/"), (key, record)
            state[key.decode()] = record.value
        hashes = {REDIS + name: self.read_hash(name) for name in _HASHES}
        return state | {key: value for key, value in hashes.items() if value is not None}


class Application:
    """Makes one atomic write at a time, and records each in its `ledger`."""

    def __init__(self, random: Random) -> None:
        self.ledger = Ledger()
        self.connection: Connection | None = None
        self._random = random
        self._numbers = count()
        self._token = 0
        self.flashes_end_s = 0.0
        """The Unix time by which the keys under `flash/` have ended."""

    @property
    def kv(self) -> Client:
        assert self.connection is not None
        return self.connection.kv

    @property
    def redis(self) -> redis.Redis:
        assert self.connection is not None
        return self.connection.redis

    def start(self, connection: Connection) -> None:
        self.stop()
        self.connection = connection

    def stop(self) -> None:
        if self.connection is not None:
            self.connection.close()
            self.connection = None

    def read(self) -> State:
        assert self.connection is not None
        return self.connection.read()

    def fill(self) -> None:
        """Writes the first data."""
        for _ in range(6):
            self._create_hash()
        self._rename_hash()
        for _ in range(40):
            self._put()

    def work(self, steps: int = 30) -> None:
        """Makes `steps` random writes. Requires that fencing tokens rise."""
        with self.kv.lock("lock/leader", ttl=15, timeout_s=TIMEOUT_S) as lock:
            assert lock.fence.token > self._token, "a fencing token has not risen"
            self._token = lock.fence.token
        for _ in range(steps):
            self._step()

    def leave_traces(self) -> None:
        """Writes keys that no repair may bring back: a message, keys that soon expire, and locks
        as a crashed holder leaves them."""
        number = next(self._numbers)
        owner = new_owner(self._random, is_named=False)
        self.kv.put_many({f"lock/{number}/{n}": owner for n in range(8)}, ttl=_HOUR_S)
        self.kv.put_many({f"flash/{number}/{n}": "soon gone" for n in range(8)}, ttl=FLASH_TTL_S)
        self.flashes_end_s = time.time() + FLASH_TTL_S
        self.redis.publish(_CHANNEL, f"message {number}")

    def _step(self) -> None:
        steps = {
            self._put: 6,
            self._delete: 4,
            self._transfer: 3,
            self._edit_hash: 7,
            self._create_hash: 1,
            self._rename_hash: 1,
            self._delete_hash: 0.5,
        }
        self._random.choices(list(steps), list(steps.values()))[0]()

    def _choose(self, prefix: str) -> str | None:
        keys = [
            key
            for key, value in sorted(self.ledger.state.items())
            if key.startswith(prefix) and value != UNREADABLE
        ]
        return self._random.choice(keys) if keys else None

    def _put(self) -> None:
        kind = self._random.choice(("order", "session"))
        key, value = f"app/{kind}/{self._random.randrange(30)}", b"%d" % next(self._numbers)
        began_s = time.time()
        self.kv.put(key, value, ttl=_HOUR_S if kind == "session" else None)
        self.ledger.record(began_s, {key: value})

    def _delete(self) -> None:
        if key := self._choose("app/"):
            began_s = time.time()
            self.kv.delete(key)
            self.ledger.record(began_s, {key: None})

    def _transfer(self) -> None:
        keys = [f"app/account/{number}" for number in self._random.sample(range(8), 2)]

        def transfer(txn: Transaction) -> dict[str, Value | None]:
            changes: dict[str, Value | None] = {}
            for key, amount in zip(keys, (-7, 7), strict=True):
                changes[key] = balance = b"%d" % (int(txn.get(key) or 0) + amount)
                txn.put(key, balance)
            return changes

        self.ledger.record(time.time(), self.kv.run(transfer))

    def _write_fields(self, name: str, fields: list[int]) -> None:
        assert self.connection is not None
        began_s, value = time.time(), f"{next(self._numbers):040d}"
        self.redis.hset(name, mapping={f"field{each:03d}": value for each in fields})
        self.ledger.record(began_s, {REDIS + name: self.connection.read_hash(name)})

    def _free_name(self) -> str | None:
        names = [name for name in _HASHES if REDIS + name not in self.ledger.state]
        return self._random.choice(names) if names else None

    def _create_hash(self) -> None:
        if name := self._free_name():
            self._write_fields(name, list(range(self._random.choice((3, *[_FIELDS] * 4)))))

    def _edit_hash(self) -> None:
        if key := self._choose(REDIS):
            self._write_fields(key.removeprefix(REDIS), [self._random.randrange(_FIELDS)])

    def _rename_hash(self) -> None:
        """Leaves the pages in the partition of the old name."""
        key, name = self._choose(REDIS), self._free_name()
        if key and name:
            began_s = time.time()
            self.redis.rename(key.removeprefix(REDIS), name)
            self.ledger.record(began_s, {key: None, REDIS + name: self.ledger.state[key]})

    def _delete_hash(self) -> None:
        if key := self._choose(REDIS):
            began_s = time.time()
            self.redis.delete(key.removeprefix(REDIS))
            self.ledger.record(began_s, {key: None})
