"""While nodes and gateways are killed, requests are linearizable, and a watch misses nothing."""

import json
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from http.client import HTTPException
from pathlib import Path
from random import Random
from threading import Event
from typing import Any

import pytest

from kvstore import Client, LocalCluster
from tests.conftest import Command
from tests.http.support import Gateway, Reply, run_gateway
from tests.support.waiting import block_until

pytestmark = [pytest.mark.chaos, pytest.mark.timeout(1200)]

ROUNDS = 9
OUTCOMES = {200: "ok", 204: "ok", 404: "ok", 412: "ok", 503: "fail", 504: "unknown"}


class Workload:
    def __init__(self, gateways: list[Gateway]) -> None:
        self.gateways = gateways
        self.history: list[dict[str, Any]] = []
        self.statuses = Counter[tuple[str, int]]()
        self.copy: dict[bytes, bytes] = {}
        self.writers_stop, self.follower_stops = Event(), Event()

    def write(self, client: int) -> None:
        """Reads keys and replaces them. Values are unique, so an ETag stands for its value."""
        random, seen = Random(client), {}
        while not self.writers_stop.wait(0.02):
            key, value = f"k{random.randrange(8)}", f"{client}-{time.monotonic_ns()}"
            entry = {"client": client, "key": key, "input": None, "expected": None}
            if key in seen and random.random() < 0.5:
                expected, condition = seen[key]
                entry |= {"op": "cas", "input": value, "expected": expected}
                if reply := self._request(random, entry, "PUT", condition):
                    entry["applied"] = reply.status == 204
            else:
                entry["op"] = "get"
                reply = self._request(random, entry, "GET", {})
                seen[key] = None, {"If-None-Match": "*"}
                if reply and reply.status == 200:
                    entry["output"] = reply.body.decode()
                    seen[key] = entry["output"], {"If-Match": reply.headers["ETag"]}

    def _request(
        self, random: Random, entry: dict[str, Any], method: str, headers: dict[str, str]
    ) -> Reply | None:
        """Records a request in the history, and returns its reply if the outcome is "ok"."""
        entry |= {"output": None, "applied": None, "invoked_ns": time.monotonic_ns()}
        try:
            http = random.choice(self.gateways).http
            reply = http.key(method, entry["key"], entry["input"], **headers)
            self.statuses[method, reply.status] += 1
            outcome = OUTCOMES[reply.status]
        except ConnectionRefusedError:
            outcome = "fail"
        except OSError, HTTPException:
            outcome = "unknown"
        entry["outcome"] = outcome
        entry["returned_ns"] = None if outcome == "unknown" else time.monotonic_ns()
        self.history.append(entry)
        return reply if outcome == "ok" else None

    def follow(self) -> None:
        while not self.follower_stops.wait(0.1):
            with suppress(OSError, HTTPException), self.gateways[0].http.watch("") as events:
                for name, data in events:
                    if name == "reset":
                        self.copy = {}
                    elif name == "put":
                        self.copy[data["key"].encode()] = data["value"].encode()
                    elif name == "delete":
                        del self.copy[data["key"].encode()]

    def wait_for(self, puts: int, status: int) -> None:
        goal = self.statuses["PUT", status] + puts
        block_until(lambda: self.statuses["PUT", status] >= goal, f"puts get {status}")


def test_the_history_is_valid_and_a_follower_has_the_data(command: Command, tmp_path: Path) -> None:
    with LocalCluster(partitions=4) as cluster, ThreadPoolExecutor(7) as pool, ExitStack() as stack:

        def start() -> Gateway:
            return stack.enter_context(run_gateway(cluster.endpoints, "--timeout=1"))

        kv = stack.enter_context(Client(cluster.endpoints, timeout_s=60))
        load, random = Workload([start(), start()]), Random(0)
        stack.callback(load.writers_stop.set)
        stack.callback(load.follower_stops.set)
        writers = [pool.submit(load.write, client) for client in range(6)]
        follower = pool.submit(load.follow)
        for number in range(ROUNDS):
            load.wait_for(20, 204)
            load.gateways[number % 2].process.kill()
            kv.put(f"round/{number}", "")
            kv.delete(f"round/{number - 2}")
            load.gateways[number % 2] = start()
            victims = random.sample(cluster.node_ids, 1 + number % 3)
            for victim in victims:
                cluster.kill(victim)
            load.wait_for(5, 204 if len(victims) == 1 else 503)
            cluster.up()
        load.wait_for(20, 204)
        load.writers_stop.set()
        for writer in writers:
            writer.result()
        block_until(lambda: load.copy == dict(kv.scan()), "the follower has the cluster's data")
    follower.result()
    history = tmp_path / "history.jsonl"
    history.write_text("".join(f"{json.dumps(entry)}\n" for entry in load.history))
    verdict = command("verify", str(history))
    assert verdict.code == 0, (verdict.out, verdict.err)
    print(dict(load.statuses))
