"""The import of one large collection across the TTL of its staging key, on a moved clock."""

from contextlib import aclosing, closing

import pytest

from kvstore import Unavailable
from kvstore.datatools.from_redis import spool
from kvstore.datatools.from_redis.target import GatewayTarget
from kvstore.gateways.redis.collections.sweeper import sweep
from kvstore.gateways.redis.core.layout import ValueType
from tests.redis.conftest import Commands
from tests.redis.memory import VALUE_BYTES_MAX, MemoryClient

ELEMENTS = [b"%04d" % number * 250 for number in range(100)]


@pytest.fixture(autouse=True)
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(spool, "PAGE_BYTES", 20_000)


async def import_list(kv, minutes_per_step: int) -> None:
    async with aclosing(GatewayTarget(kv, b"redis/", VALUE_BYTES_MAX)) as target:
        with closing(spool.Spool(ValueType.LIST)) as entries:
            await target.add_to_spool(entries, ELEMENTS)
            key = await target.stage(0, b"l", entries, lambda _: kv.advance(60 * minutes_per_step))
        await sweep(kv, b"redis/0/")
        writes = {b"redis/0/l": (kv.records[key].value, None)}
        assert await target.publish(0, b"l", key, {}, writes)


async def test_a_slow_import_keeps_its_unfinished_collection() -> None:
    kv = MemoryClient()
    await import_list(kv, minutes_per_step=9)
    assert kv.now_ms > 30 * 60_000
    kv.advance(3600)
    await sweep(kv, b"redis/0/")
    assert await Commands(client=kv)("LRANGE l 0 -1") == ELEMENTS


async def test_an_import_that_pauses_for_ten_minutes_says_so_and_leaves_nothing() -> None:
    kv = MemoryClient()
    with pytest.raises(Unavailable, match="paused for so long"):
        await import_list(kv, minutes_per_step=10)
    await sweep(kv, b"redis/0/")
    assert not kv.records
