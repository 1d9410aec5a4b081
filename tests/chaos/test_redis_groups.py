"""A consumer group on two gateways, while nodes, gateways and consumers are killed."""

import itertools
import socket
from collections import Counter
from random import Random

import pytest
import redis

from kvstore.local.plan import HOST
from kvstore.proof.judge.operation import OpOutcome
from tests.chaos.test_redis_rounds import Rounds, attempt, connect, rounds  # noqa: F401 - a fixture

pytestmark = [pytest.mark.chaos, pytest.mark.process, pytest.mark.timeout(1800)]


class Workers:
    """Producers and consumers. A consumer may die before or after a reply, and others claim."""

    def __init__(self, ports: list[int]) -> None:
        self.added: list[bytes] = []
        self.delivered_as_new: list[bytes] = []
        self.acks: list[tuple[bytes, OpOutcome, int | None]] = []
        self._ports = ports
        self._names = itertools.count()

    def __call__(self, number: int, connection: redis.Redis, random: Random) -> bool:
        draw, name = random.random(), f"worker{number}"
        if draw < 0.5:
            outcome, entry_id = attempt(lambda: connection.xadd("jobs", {"f": "x" * 100}))
            self.added += [entry_id] if entry_id else []
            return outcome is OpOutcome.OK
        if draw < 0.55:
            self._die_while_reading(random)
            return False
        if draw < 0.65:
            outcome, reply = attempt(lambda: connection.xautoclaim("jobs", "g", name, 500, count=3))
            ids = [entry_id for entry_id, _ in reply[1]] if reply else []
        else:
            ids = self._read_new(connection, name)
        if random.random() < 0.7:  # otherwise the consumer dies before it acknowledges
            for entry_id in ids:
                self._acknowledge(connection, entry_id)
        return bool(ids)

    def _read_new(self, connection: redis.Redis, name: str) -> list[bytes]:
        _, reply = attempt(lambda: connection.xreadgroup("g", name, {"jobs": ">"}, 2, block=200))
        ids = [entry_id for _key, entries in reply or [] for entry_id, _ in entries]
        self.delivered_as_new += ids
        return ids

    def _acknowledge(self, connection: redis.Redis, entry_id: bytes) -> None:
        self.acks.append((entry_id, *attempt(lambda: connection.xack("jobs", "g", entry_id))))

    def _die_while_reading(self, random: Random) -> None:
        request = f"XREADGROUP GROUP g dying{next(self._names)} COUNT 2 BLOCK 0 STREAMS jobs >\r\n"
        try:
            with socket.create_connection((HOST, random.choice(self._ports))) as doomed:
                doomed.sendall(request.encode())
                doomed.settimeout(random.uniform(0.001, 0.05))
                doomed.recv(1)
        except OSError:
            pass  # the gateway is down, or had no reply in time


def test_every_entry_is_acknowledged_or_pending_and_is_new_to_one_consumer(
    rounds: Rounds,  # noqa: F811
) -> None:
    workers = Workers(rounds.ports)
    with connect(rounds.ports[0]) as connection:
        connection.xgroup_create("jobs", "g", "0", mkstream=True)
    rounds.run(workers)
    with connect(rounds.ports[1]) as connection:
        for _key, entries in connection.xreadgroup("g", "last", {"jobs": ">"}):
            workers.delivered_as_new += [entry_id for entry_id, _ in entries]
        stored = {entry_id for entry_id, _ in connection.xrange("jobs")}
        rows = connection.xpending_range("jobs", "g", "-", "+", len(stored))
        owners = {each["name"]: each["pending"] for each in connection.xinfo_consumers("jobs", "g")}
    pending = {row["message_id"] for row in rows}
    acknowledged = {each for each, outcome, _ in workers.acks if outcome is OpOutcome.OK}
    uncertain = {each for each, outcome, _ in workers.acks if outcome is OpOutcome.UNKNOWN}
    print(f"\n{len(stored)} entries, {len(acknowledged)} acknowledged, {len(pending)} pending")
    assert set(workers.added) <= stored
    assert stored == pending | acknowledged | uncertain
    assert acknowledged
    assert not acknowledged & pending
    assert max(Counter(workers.delivered_as_new).values()) == 1
    assert max(Counter(each for each, _, count in workers.acks if count).values()) == 1
    assert Counter(row["consumer"] for row in rows) == +Counter(owners)
