"""Redis clients with local caches, and rounds that judge those caches under faults.

Writers use both gateways and the native client. Most keys are written rarely, so that a later
invalidation does not hide a missing one.
"""

import asyncio
from collections import deque
from contextlib import suppress
from functools import partial
from random import Random

from kvstore import KVStoreError
from kvstore.proof.judge.finding import Violation
from tests.redis.server.conftest import Peer
from tests.simulation.gateways.faults import FAULTS, lost_requests, lost_responses
from tests.simulation.gateways.site import Connection, Gateway, a_stage_for_gateways, as_text

TIMEOUT_S = 1.0
SETTLE_S = 3.0
KEYS = 6
JUDGED_MIN = 21
_REPEATS_MAX = 3
MODES = (
    "ON",
    "ON OPTIN",
    "ON NOLOOP",
    "ON BCAST PREFIX s PREFIX l",
    "ON REDIRECT",
)
WRITER_MODES = ("ON BCAST NOLOOP", "ON BCAST REDIRECT")
LAST_WRITES = ("INCR s-last", "INCR s-last", "SET s-last {n}")
"""A round ends with writes of one key that meet, and whose mistakes no later write hides."""
READS = ("GET s{a}", "GET s{a}", "LLEN l{a}", "LINDEX l{a} 0")
WRITES = (
    *("SET s{a} {n}", "SET s{a} {n} PX {ttl}", "INCR s{a}", "MSET s{a} {n} s{b} {n}", "DEL s{a}"),
    *("RENAME s{a} s{b}", "RPUSH l{a} {n}~ {n}~ {n}~", "LSET l{a} 0 {n}~", "PEXPIRE l{a} {ttl}"),
    "BLMOVE l{a} l{b} LEFT RIGHT 0.02",
)


class TrackingConnection(Connection):
    """Keeps invalidations apart from replies, and hands over both in the order of their arrival."""

    def __init__(self, gateway):
        super().__init__(gateway)
        self.invalidations = []
        self.on_invalidation = self.invalidations.append
        self.on_replies = deque()

    def write(self, data):
        Peer.write(self, data)
        while not self.replies.empty():
            match reply := as_text(self.replies.get_nowait()):
                case ["invalidate", names] | ["message", "__redis__:invalidate", names]:
                    self.on_invalidation(names)
                case _:
                    self.arrivals.append((self._cluster.now_s, reply))
                    if self.on_replies:
                        self.on_replies.popleft()(reply)
        self._has_news.set()


class CachingClient:
    """Caches each reply as it arrives. With REDIRECT, a second connection gets the invalidations,
    and with BCAST too, only that connection tracks."""

    def __init__(self, gateway, mode):
        self.gateway, self.mode = gateway, mode
        self.cache = {}
        """The reply to each command, whose second word is its key."""

    async def connect(self):
        mode = self.mode
        tracker = listener = self._connection = TrackingConnection(self.gateway)
        if "REDIRECT" in mode:
            listener = TrackingConnection(self.gateway)
            mode += f" {await listener.ask('CLIENT ID')}"
            tracker = listener if "BCAST" in mode else tracker
        else:
            await tracker.ask("HELLO 3")
        listener.on_invalidation = self._invalidate
        assert await tracker.ask(f"CLIENT TRACKING {mode}") == "OK"
        if "REDIRECT" in mode:
            await listener.ask("SUBSCRIBE __redis__:invalidate")

    async def read(self, line):
        def store(reply):
            if not str(reply).startswith("-"):
                self.cache[line] = reply[0] if isinstance(reply, list) else reply

        lines = ["CLIENT CACHING yes", "MULTI", line, "EXEC"] if "OPTIN" in self.mode else [line]
        if line not in self.cache:
            self._connection.on_replies.extend([lambda _reply: None] * (len(lines) - 1) + [store])
            await self._connection.ask(*lines)

    async def write(self, line):
        await self._connection.ask(line)
        if "NOLOOP" in self.mode:
            self._invalidate(line.split()[1:4])
        if "REDIRECT" not in self.mode and line.startswith("SET"):
            was_applied = self._connection.arrivals[-1][1] == "OK"
            if was_applied and f"GET {line.split()[1]}" in self.cache:
                raise Violation("a connection's own write invalidates with its reply", line)

    def _invalidate(self, names):
        kept = (
            [] if names is None else [each for each in self.cache if each.split()[1] not in names]
        )
        self.cache = {line: self.cache[line] for line in kept}


class WriteCachingClient(CachingClient):
    """Also caches what SET and INCR have written, when their replies arrive. With NOLOOP, it hears
    nothing of its own writes. Otherwise it skips the key's next invalidation, as cashews does."""

    def __init__(self, gateway, mode):
        super().__init__(gateway, mode)
        self._skipped = set()

    async def write(self, line):
        command, key, *rest = [*line.split(), ""]

        def store(reply):
            if "NOLOOP" in self.mode:
                self._invalidate([key, *rest])
            if command in ("SET", "INCR") and not str(reply).startswith("-"):
                self.cache[f"GET {key}"] = rest[0] if command == "SET" else str(reply)
                if "NOLOOP" not in self.mode:
                    self._skipped.add(key)

        self._connection.on_replies.append(store)
        await self._connection.ask(line)

    def _invalidate(self, names):
        if names is None:
            super()._invalidate(None)
        else:
            super()._invalidate(set(names) - self._skipped)
            self._skipped.difference_update(names)


def run_seed(seed):
    """Returns how many cached replies were judged, or raises Violation."""
    random = Random(seed)
    with a_stage_for_gateways(seed, random.choice((2, 5))) as stage:
        start = partial(Gateway, stage, timeout_s=TIMEOUT_S)
        witness, gateways = start(timeout_s=30), [start(), start(random.choice((0.001, 0.012)))]
        clients = [CachingClient(each, mode) for each in gateways for mode in MODES]
        clients += [WriteCachingClient(each, mode) for each in gateways for mode in WRITER_MODES]
        for client in clients:
            client.gateway.program.run(client.connect())
        judged = 0
        for fault in (random.choice(FAULTS), None, random.choice(FAULTS)):
            clients = [each for each in clients if each.gateway.is_alive]
            if clients:
                judged += _run_round(random, witness, clients, fault)
            # A late FLUSHDB leaves little to judge, so the round without a fault may repeat.
            for _ in range(0 if fault else _REPEATS_MAX):
                if judged < JUDGED_MIN:
                    judged += _run_round(random, witness, clients, fault)
    return judged


def _run_round(random, witness, clients, fault):
    stage, is_over = witness.stage, False

    def draw(templates):
        a, b = random.sample(range(KEYS), 2)
        ttl, n = random.choice((20, 300)), random.randrange(10**6)
        return random.choice(templates).format(a=a, b=b, n=n, ttl=ttl)

    async def use(client):
        while not is_over:
            await asyncio.sleep(random.uniform(0, 0.02))
            chance = random.random()
            if chance < 0.06:
                await client.write("FLUSHDB" if chance < 0.001 else draw(WRITES))
            else:
                await client.read(draw(READS))
        if isinstance(client, WriteCachingClient):
            await client.write(draw(LAST_WRITES))

    async def write_natively():
        while not is_over:
            with suppress(KVStoreError):
                key, ttl = draw(["redis/0/s{a}"]), random.choice((None, 0.2))
                await witness.program.kv.put(key, draw(["{n}"]), ttl=ttl)
            await asyncio.sleep(random.uniform(0, 0.1))

    tasks = {each.gateway.program.start(use(each)): each.gateway for each in clients}
    tasks[witness.program.start(write_natively())] = witness
    stage.wait(0.25)
    victim = random.choice(clients).gateway
    for _ in fault(stage, victim, random.choice(stage.cluster.nodes)) if fault else ():
        stage.wait(0.2)
        is_over = True
        if fault in (lost_requests, lost_responses):
            stage.wait(2 * TIMEOUT_S - 0.2)
            if full := [each.mode for each in clients if each.gateway is victim and each.cache]:
                raise Violation("a cut-off gateway invalidates within two timeouts", str(full))
        else:
            stage.wait(random.choice((0.1, 2.2)) * TIMEOUT_S)
    is_over = True
    stage.until(lambda: all(task.done() or not at.is_alive for task, at in tasks.items()))
    for task, gateway in tasks.items():
        if gateway.is_alive:
            task.result()
    stage.wait(SETTLE_S)
    return _judge(witness, [each for each in clients if each.gateway.is_alive], fault)


def _judge(witness, clients, fault):
    cached = [(each.mode, line, reply) for each in clients for line, reply in each.cache.items()]
    actual = {line: witness.ask(line) for line in sorted({line for _, line, _ in cached})}
    if stale := [(*each, actual[each[1]]) for each in cached if each[2] != actual[each[1]]]:
        raise Violation("no cache stays stale", f"after {fault and fault.__name__}: {stale}")
    return len(cached)
