"""The commands of client tracking have the replies of Redis 7.0, and track the same commands."""

from __future__ import annotations

from random import Random

import pytest

from kvstore.redis.core.command import NO_KEYS, CommandFlag
from kvstore.redis.server.gateway import ALL_COMMANDS
from kvstore.redis.tracking.changes import UserTracking
from tests.redis.comparison.conftest import connected, gateway_port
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


async def test_the_same_commands_count_as_reads_as_in_redis(redis_port: int) -> None:
    async with connected(redis_port, 2) as redis:
        for command in ALL_COMMANDS:
            if command.keys != NO_KEYS and not command.name.startswith("EVAL"):
                name = command.name.replace(" ", "|").encode()
                _, (_, _name, _arity, flags, *_rest) = await redis(b"COMMAND", b"INFO", name)
                assert (CommandFlag.READONLY in command.flags) == ("+readonly" in flags), name
