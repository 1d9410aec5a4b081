"""The commands of client tracking have the replies of Redis 7.0, track the same commands, and send
invalidations in the same order.
"""

import asyncio
from random import Random
from typing import Any

import pytest

from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.command import NO_KEYS, CommandFlag
from kvstore.gateways.redis.server.gateway import ALL_COMMANDS
from kvstore.gateways.redis.tracking.changes import UserTracking
from kvstore.gateways.redis.tracking.table import TrackingTable
from tests.redis.comparison.conftest import Connection, connected, gateway_port
from tests.redis.comparison.test_replies import in_memory

pytestmark = pytest.mark.process

OPTIONS = "BCAST BCAST OPTIN optout NOLOOP PREFIX PREFIX+a PREFIX+ab PREFIX+b REDIRECT+x nonsense"
COMMANDS = (
    *("CLIENT TRACKING on", "CLIENT TRACKING ON", "CLIENT TRACKING off", "CLIENT TRACKING maybe"),
    *("CLIENT CACHING yes", "CLIENT CACHING NO", "CLIENT CACHING maybe", "CLIENT GETREDIR", "PING"),
)


@pytest.mark.parametrize("protocol", [2, 3])
async def test_random_options_get_the_same_replies_as_from_redis(
    redis_port: int, protocol: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(UserTracking, "_update_watches", lambda _self: None)
    random = Random(protocol)
    async with (
        gateway_port(in_memory()) as port,
        connected(port, protocol) as ours,
        connected(redis_port, protocol) as theirs,
    ):
        for _ in range(500):
            line = random.choice(COMMANDS)
            if "TRACKING" in line:
                line = " ".join([line, *random.choices(OPTIONS.split(), k=random.randrange(4))])
            for each in (line.replace("+", " "), "CLIENT TRACKINGINFO"):
                words = each.encode().split()
                assert await ours(*words) == await theirs(*words), line


READS = ("GET a", "GET b", "MGET a c", "LLEN list")
WRITES = ("SET a 1", "INCR b", "SETEX c 100 1", "APPEND a 0", "RPUSH list x", "MULTI+INCR a+EXEC")


async def heard_until_pong(connection: Connection, lines: list[str]) -> list[Any]:
    """Runs `lines`, and returns their replies and all invalidations in the order of arrival."""
    heard = []
    for line in [*lines, "PING"]:
        heard.append(await connection(*line.encode().split()))
        while heard[-1][0] == ">":
            heard.append(await connection.reply())
    return heard


@pytest.mark.parametrize("options", ["", "BCAST", "BCAST PREFIX a PREFIX l", "BCAST NOLOOP"])
async def test_replies_and_invalidations_arrive_in_the_same_order_as_from_redis(
    redis_port: int, options: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def watch_nothing(tracking: UserTracking, keys: Any, on_start: Any) -> None:
        """All writes pass through the gateway, so its watch would report only echoes."""
        tracking.table.watched.add(keys)
        on_start()
        await asyncio.Event().wait()

    async def run(port: int) -> list[Any]:
        random, heard = Random(options), []
        async with connected(port, 3) as tracker, connected(port, 3) as other:
            await tracker(*f"CLIENT TRACKING ON {options}".encode().split())
            for _ in range(200):
                lines = random.choice(READS + WRITES).split("+")
                if random.random() < 0.3:
                    await heard_until_pong(other, lines)
                    lines = []
                heard.append((lines, await heard_until_pong(tracker, lines)))
        return heard

    monkeypatch.setattr(UserTracking, "_watch", watch_nothing)
    # A timer repeats an invalidation if it happens to fire between a commit and its reply.
    monkeypatch.setattr(TrackingTable, "announce_overdue", lambda _self: None)
    monkeypatch.setattr(gateway_hooks, "write_marks", lambda _txn: "")
    async with gateway_port(in_memory()) as port:
        assert await run(port) == await run(redis_port)


async def test_the_same_commands_count_as_reads_as_in_redis(redis_port: int) -> None:
    async with connected(redis_port, 2) as redis:
        for command in ALL_COMMANDS:
            if command.keys != NO_KEYS and not command.name.startswith("EVAL"):
                name = command.name.replace(" ", "|").encode()
                _, (_, _name, _arity, flags, *_rest) = await redis(b"COMMAND", b"INFO", name)
                assert (CommandFlag.READONLY in command.flags) == ("+readonly" in flags), name
