"""Runs commands on a store in memory, without a server."""

from typing import Any

import pytest

from kvstore.gateways.redis.commands.missing import UNSUPPORTED
from kvstore.gateways.redis.core.buffer import TransactionBuffer
from kvstore.gateways.redis.core.command import CommandTable
from kvstore.gateways.redis.core.layout import KeyLayout
from kvstore.gateways.redis.core.replies import RedisError
from kvstore.gateways.redis.core.store import UserStore
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.table import COMMAND_GROUPS
from tests.redis.memory import VALUE_BYTES_MAX, MemoryClient

TIMEOUT_S = 1000
COMMAND_TABLE = CommandTable(COMMAND_GROUPS, UNSUPPORTED)


def words_of(request: tuple[Any, ...]) -> list[bytes]:
    """The first part is split at spaces; the others are one word each."""
    rest = [each if isinstance(each, bytes) else str(each).encode() for each in request[1:]]
    return [*request[0].encode().split(), *rest]


class Commands:
    """`await redis("SET key", value)` returns the reply as the command made it.

    An error is returned as its text after a "-". A command that would wait raises CommandBlocked.
    """

    def __init__(self, table: CommandTable = COMMAND_TABLE, client: Any = None) -> None:
        self.table = table
        self.client = client or MemoryClient()
        self.store = UserStore(self.client, KeyLayout(), VALUE_BYTES_MAX, lambda _channel: 0)
        self.database = 0
        self.protocol = 2

    async def __call__(self, *request: Any) -> Any:
        return (await self._run([request], may_block=True))[0]

    async def multi(self, *requests: str) -> list[Any]:
        """Runs the requests in one transaction."""
        return await self._run([(each,) for each in requests], may_block=False)

    async def _run(self, requests: list[tuple[Any, ...]], *, may_block: bool) -> list[Any]:
        try:
            calls = [self.table.parse(words_of(each)) for each in requests]
        except RedisError as error:
            return [f"-{error}"]
        buffer = TransactionBuffer(self.store, TIMEOUT_S)
        txn = RedisTransaction(buffer, self.database, self.protocol, may_block=may_block)
        replies = [await call.run(txn) for call in calls]
        if buffer.has_effects:
            await (await buffer.flush()).commit()
        self.database = txn.database
        return [f"-{each}" if isinstance(each, RedisError) else each for each in replies]


@pytest.fixture
def redis() -> Commands:
    return Commands()
