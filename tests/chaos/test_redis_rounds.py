"""Clients of two Redis gateways, while nodes and gateways are killed. Prints what it counted."""

import itertools
import json
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from random import Random
from threading import Event
from typing import Any

import pytest
import redis

from kvstore import LocalCluster
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.proof.judge.operation import SEPARATOR, Operation, OpKind, OpOutcome, TxnStep
from kvstore.proof.judge.serializability.transactions import judge_transactions
from tests.redis.processes import gateway

pytestmark = [pytest.mark.chaos, pytest.mark.process, pytest.mark.timeout(1800)]

CLIENTS = 6
REPLIES_PER_PHASE = 100

Client = Callable[[int, redis.Redis, Random], bool]
"""Sends one request as the numbered client, and returns whether it has succeeded."""


def connect(port: int) -> redis.Redis:
    """Returns a Redis client that never retries a command."""
    return redis.Redis.from_url(f"redis://{HOST}:{port}", socket_timeout=150)


def attempt(request: Callable[[], Any]) -> tuple[OpOutcome, Any]:
    try:
        return OpOutcome.OK, request()
    except redis.BusyLoadingError, redis.exceptions.TryAgainError:
        return OpOutcome.FAIL, None
    except redis.ConnectionError, redis.TimeoutError:
        time.sleep(0.2)
        return OpOutcome.UNKNOWN, None
    except redis.ResponseError as error:
        if "UNKNOWN" not in str(error):
            raise
        return OpOutcome.UNKNOWN, None


class Rounds:
    """Runs clients while it kills each node once, and a gateway with each."""

    def __init__(self, cluster: LocalCluster, stack: ExitStack) -> None:
        self._cluster, self._stack = cluster, stack
        self.ports = free_ports(HOST, 2)
        self._gateways = [self._start_gateway(port) for port in self.ports]
        self._successes = [0] * CLIENTS
        self._is_over = Event()

    def _start_gateway(self, port: int) -> Any:
        flags = f"--endpoints={self._cluster.endpoints}", f"--listen={HOST}:{port}"
        return self._stack.enter_context(gateway(*flags))[0]

    def run(self, client: Client) -> None:
        with ThreadPoolExecutor(CLIENTS) as threads:
            running = [
                threads.submit(self._run_client, client, number) for number in range(CLIENTS)
            ]
            try:
                self._inject_faults(running)
            finally:
                self._is_over.set()
            for each in running:
                each.result()

    def _run_client(self, client: Client, number: int) -> None:
        random = Random(number)
        with connect(self.ports[number % 2]) as connection:
            while not self._is_over.is_set():
                self._successes[number] += client(number, connection, random)

    def _inject_faults(self, running: Sequence[Future[None]]) -> None:
        for number, node in enumerate(self._cluster.node_ids):
            self._wait_for_replies(running)
            self._cluster.kill(node)
            self._wait_for_replies(running)
            self._gateways[number % 2].kill()
            self._wait_for_replies(running)
            self._gateways[number % 2] = self._start_gateway(self.ports[number % 2])
            self._cluster.up()
        self._wait_for_replies(running)

    def _wait_for_replies(self, running: Sequence[Future[None]]) -> None:
        goal = sum(self._successes) + REPLIES_PER_PHASE
        while sum(self._successes) < goal and not any(each.done() for each in running):
            time.sleep(0.02)


@pytest.fixture
def rounds(tmp_path: Path) -> Iterator[Rounds]:
    with LocalCluster(partitions=4, data_dir=tmp_path / "cluster") as cluster, ExitStack() as stack:
        yield Rounds(cluster, stack)


# Each argument is a command. The keys are not declared.
SCRIPT = """
local replies = {}
for i, command in ipairs(ARGV) do replies[i] = redis.call(unpack(cjson.decode(command))) end
return replies
"""


class Transactions:
    """Reads and appends to a few lists, by MULTI or by a script."""

    KEYS = tuple(f"list{number}" for number in range(6))

    def __init__(self) -> None:
        self.history: list[Operation] = []
        self._elements = itertools.count()

    def __call__(self, number: int, connection: redis.Redis, random: Random) -> bool:
        commands = [self._draw(random) for _ in range(random.randint(2, 4))]
        return self.record(number, connection, commands, is_script=random.random() < 0.5)

    def _draw(self, random: Random) -> list[str]:
        key = random.choice(self.KEYS)
        if random.random() < 0.5:
            return ["LRANGE", key, "0", "-1"]
        return ["RPUSH", key, f"{next(self._elements):040}"]  # long, so that lists get pages

    def record(
        self, number: int, connection: redis.Redis, commands: list[list[str]], *, is_script: bool
    ) -> bool:
        def send() -> Any:
            if is_script:
                return connection.eval(SCRIPT, 0, *map(json.dumps, commands))
            with connection.pipeline() as pipeline:
                for command in commands:
                    pipeline.execute_command(*command)
                return pipeline.execute()

        invoked_ns = time.monotonic_ns()
        outcome, replies = attempt(send)
        returned_ns = None if outcome is OpOutcome.UNKNOWN else time.monotonic_ns()
        steps = []
        for index, (name, key, element, *_) in enumerate(commands):
            if name == "RPUSH":
                steps.append(TxnStep(OpKind.APPEND, key.encode(), element.encode()))
            elif outcome is OpOutcome.OK:
                found = b"".join(each + SEPARATOR for each in replies[index])
                steps.append(TxnStep(OpKind.GET, key.encode(), found or None))
        self.history.append(
            Operation(number, OpKind.TXN, b"lists", invoked_ns, outcome, returned_ns, steps=steps)
        )
        return outcome is OpOutcome.OK


def test_multi_and_scripts_are_strictly_serializable(rounds: Rounds) -> None:
    transactions = Transactions()
    rounds.run(transactions)
    with connect(rounds.ports[0]) as connection:
        reads = [["LRANGE", key, "0", "-1"] for key in transactions.KEYS]
        assert transactions.record(0, connection, reads, is_script=False)
    print(f"\n{Counter(each.outcome.value for each in transactions.history)}")
    assert judge_transactions(transactions.history) == []


class Queue:
    """Pushes and pops. A pop without a reply may have taken an element, so BLMOVE keeps a copy."""

    def __init__(self) -> None:
        self.pushed: dict[bytes, OpOutcome] = {}
        self.popped: list[bytes] = []
        self._elements = itertools.count()

    def __call__(self, _number: int, connection: redis.Redis, random: Random) -> bool:
        if random.random() < 0.55:
            element = b"%d" % next(self._elements)
            outcome = self.pushed[element] = attempt(lambda: connection.lpush("queue", element))[0]
        else:
            outcome, element = attempt(lambda: connection.blmove("queue", "taken", 1, "RIGHT"))
            if element is not None:
                self.popped.append(element)
        return outcome is OpOutcome.OK


def test_no_acknowledged_push_is_lost_and_none_is_popped_twice(rounds: Rounds) -> None:
    queue = Queue()
    rounds.run(queue)
    with connect(rounds.ports[0]) as connection:
        taken, waiting = (
            connection.pipeline().lrange("taken", 0, -1).lrange("queue", 0, -1).execute()
        )
    print(f"\n{Counter(each.value for each in queue.pushed.values())}, {len(queue.popped)} popped")
    acknowledged = {each for each, outcome in queue.pushed.items() if outcome is OpOutcome.OK}
    possible = {each for each, outcome in queue.pushed.items() if outcome is not OpOutcome.FAIL}
    assert acknowledged <= {*taken, *waiting} <= possible
    assert len({*taken, *waiting}) == len(taken) + len(waiting)
    assert len(set(queue.popped)) == len(queue.popped) > 0
    assert set(queue.popped) <= set(taken)
