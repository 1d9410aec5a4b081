"""Gateways on a store in memory. Their workers are real processes, so time is real too."""

from collections.abc import AsyncIterator
from typing import Any

import pytest

from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from tests.redis.server.conftest import kv, peer

__all__ = ["kv", "peer"]

LONG_TIMEOUT = GatewaySettings(timeout_s=90)


@pytest.fixture
async def gateway(kv: Any) -> AsyncIterator[RedisGateway]:
    async with RedisGateway(lambda _token: kv, LONG_TIMEOUT) as running:
        yield running


@pytest.fixture
async def other_gateway(kv: Any) -> AsyncIterator[RedisGateway]:
    async with RedisGateway(lambda _token: kv, LONG_TIMEOUT) as running:
        yield running
