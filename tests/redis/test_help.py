"""HELP lists exactly the subcommands that the gateway has."""

import pytest

from kvstore.gateways.redis.server.gateway import ALL_COMMANDS
from tests.redis.conftest import Commands

NAMES = [command.name.split() for command in ALL_COMMANDS if " " in command.name]


@pytest.mark.parametrize("parent", sorted({parent for parent, _ in NAMES}))
async def test_help_lists_the_subcommands(redis: Commands, parent: str) -> None:
    _heading, *lines = await redis(f"{parent} HELP")
    assert {usage.split()[0] for usage in lines[::2]} == {b for a, b in NAMES if a == parent}
