"""Concurrent requests have the replies and messages of the same requests run one at a time."""

import asyncio
import copy
import itertools
import random
from dataclasses import dataclass, field
from typing import Any

import pytest

from kvstore import TransactionConflict
from kvstore.gateways.redis.server.gateway import RedisGateway
from tests.redis.server.conftest import Peer

WRONG_TYPE = "-WRONGTYPE Operation against a key holding the wrong kind of value"
CLIENTS = 7
Request = list[str]
"""Commands that a client sends at once: one, a pipeline, or MULTI to EXEC."""


@dataclass
class Model:
    """A Redis server with lists, strings and blocked clients, which runs one command at a time."""

    values: dict[str, Any] = field(default_factory=dict)
    blocked: list[tuple[int, list[str]]] = field(default_factory=list)
    replies: dict[int, list[Any]] = field(default_factory=dict)
    messages: list[bytes] = field(default_factory=list)
    ready: list[str] = field(default_factory=list)

    def run(self, client: int, request: Request) -> None:
        commands, replies = [each.split() for each in request], self.replies.setdefault(client, [])
        if request[0] == "MULTI":
            replies += ["OK", *["QUEUED"] * (len(request) - 2)]
            replies.append([self.execute(each) for each in commands[1:-1]])
            self.serve()
            return
        for command in commands:
            reply = self.execute(command)
            if reply is None and command[0].startswith("B"):
                self.blocked.append((client, command))
            else:
                replies.append(reply)
            self.serve()

    def serve(self) -> None:
        while self.ready:
            key = self.ready.pop(0)
            for client, command in list(self.blocked):
                is_pop = command[0] == "BLPOP"
                if (
                    isinstance(self.values.get(key), list)
                    and key in command[1 : 3 if is_pop else 2]
                ):
                    self.blocked.remove((client, command))
                    reply = self.execute(["BLPOP", key, "0"] if is_pop else command)
                    self.replies.setdefault(client, []).append(reply)

    def execute(self, command: list[str]) -> Any:
        match command:
            case ["PUBLISH", _, message]:
                self.messages.append(message.encode())
                return 1
            case ["DEL", key]:
                return int(self.values.pop(key, None) is not None)
            case ["MSET", key, value]:
                self.values[key] = value
                return "OK"
            case ["BLPOP", *keys, _]:
                key = next((each for each in keys if each in self.values), None)
                popped = key and self.execute(["LPOP", key])
                return [key.encode(), popped] if isinstance(popped, bytes) else popped
        if isinstance(self.values.get(command[1]), str):
            return WRONG_TYPE
        return self.execute_on_list(command, self.values.get(command[1], []))

    def execute_on_list(self, command: list[str], elements: list[str]) -> Any:
        name, key, *rest = command
        if name == "RPUSH":
            self.values[key] = elements + rest
            self.ready += [] if key in self.ready else [key]
            return len(elements + rest)
        if name == "LRANGE":
            return [each.encode() for each in elements]
        if not elements:
            return None
        if name == "BLMOVE" and self.execute(["RPUSH", rest[0], elements[0]]) == WRONG_TYPE:
            return WRONG_TYPE
        self.values[key] = elements[1:]
        if not self.values[key]:
            del self.values[key]
        return elements[0].encode()


def random_request(chance: random.Random, names: itertools.count) -> Request:
    def command() -> str:
        key, name = chance.choice("abc"), next(names)
        pushes = [f"RPUSH {key} {name}", f"RPUSH {key} {name} {name}+"]
        others = [f"LPOP {key}", f"DEL {key}", f"LRANGE {key} 0 -1", f"MSET {key} {name}"]
        return chance.choice([*pushes, *pushes, *others, f"DEL {key}", f"PUBLISH {key} {name}"])

    one, other = chance.sample("abc", 2)
    several = [command() for _ in range(3)]
    blocking = [f"BLPOP {one} {other} 0"], [f"BLMOVE {one} {other} LEFT RIGHT 0"]
    return chance.choice([[command()], several, ["MULTI", *several, "EXEC"], *blocking])


def outcomes(model: Model, requests: dict[int, Request]) -> list[Model]:
    """Returns the states after each order of `requests`."""
    found = []
    for order in itertools.permutations(requests):
        after = Model(copy.deepcopy(model.values), list(model.blocked))
        for client in order:
            after.run(client, requests[client])
        after.replies = {client: each for client, each in after.replies.items() if each}
        found.append(after)
    return found


@pytest.mark.parametrize("seed", range(25))
async def test_sharing_changes_no_reply_and_no_order(
    gateway: RedisGateway, kv: Any, seed: int
) -> None:
    chance, names = random.Random(seed), itertools.count()
    peers, subscriber = [Peer(gateway) for _ in range(CLIENTS)], Peer(gateway)
    await subscriber("PSUBSCRIBE *")
    models = [Model()]
    for _ in range(30):
        blocked = {client for client, _ in models[0].blocked}
        free = [client for client in range(CLIENTS) if client not in blocked]
        clients = chance.sample(free, min(len(free), 4))
        requests = {client: random_request(chance, names) for client in clients}
        if len(free) < 3:
            requests = {free[0]: ["DEL a", "DEL b", "DEL c", *(f"RPUSH {k} x y" for k in "abc")]}
        elif len(free) <= 4:
            requests.popitem()
        kv.failures = [TransactionConflict("changed")] * (chance.random() < 0.3)
        for client, request in requests.items():
            for each in request:
                peers[client].send(each)
            await asyncio.sleep(chance.choice([0, 0, 0.4, 1.1]) * kv.latency_s)
        messages = [each[3] for each in await subscriber.received()]
        replies = {n: got for n, peer in enumerate(peers) if (got := await peer.received())}
        possible = [after for model in models for after in outcomes(model, requests)]
        matching = [
            each for each in possible if (each.replies, each.messages) == (replies, messages)
        ]
        assert matching, (models, requests, replies, messages)
        models = list({repr((sorted(m.values.items()), m.blocked)): m for m in matching}.values())
