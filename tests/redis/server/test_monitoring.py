"""What monitoring tools ask for: INFO, CONFIG RESETSTAT and SLOWLOG."""

import asyncio
from typing import Any

import pytest

from kvstore.gateways.redis.monitoring import expired_keys
from kvstore.gateways.redis.monitoring.key_counts import SMALL_KEYS_MAX
from kvstore.gateways.redis.server.gateway import RedisGateway
from tests.redis.memory import MemoryClient
from tests.redis.server.conftest import Peer, encoded


async def info(peer: Peer, sections: str = "") -> dict[str, str]:
    lines = (await peer(f"INFO {sections}")).decode().splitlines()
    return dict(line.split(":", 1) for line in lines if ":" in line)


def fill_large(kv: MemoryClient) -> None:
    for number in range(2 * SMALL_KEYS_MAX):
        kv.write(b"redis/0/%d" % number, b"", ttl=100 if number % 4 == 0 else None)


async def test_a_plain_info_has_the_current_counts_of_small_databases(
    peer: Peer, kv: MemoryClient
) -> None:
    assert "db0" not in await info(peer)
    await peer.pipeline("SET a 1 EX 10", "SET b 1 EX 30", "SET c 1", "SELECT 10", "SET a 1")
    kv.write(b"redis/1/\xff\xffp-page", b"")
    assert await peer("INFO keyspace") == (
        b"# Keyspace\r\ndb0:keys=3,expires=2,avg_ttl=20000\r\ndb10:keys=1,expires=0,avg_ttl=0\r\n"
    )
    await peer("FLUSHDB")
    assert [name for name in await info(peer) if name.startswith("db")] == ["db0"]


async def test_polling_a_large_database_reuses_its_count(
    peer: Peer, kv: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill_large(kv)
    count, counts = kv.count, []

    async def slow_count(**bounds: Any) -> int:
        counts.append(await count(**bounds))
        await asyncio.sleep(10)
        return counts[-1]

    monkeypatch.setattr(kv, "count", slow_count)
    assert "db0" not in await info(peer)
    await asyncio.sleep(10)
    kv.write(b"redis/0/later", b"")
    clock, seen = asyncio.get_running_loop().time, set()
    for _ in range(30):
        began_s = clock()
        seen.add((await info(peer))["db0"])
        assert clock() == began_s
        await asyncio.sleep(10)
    assert (seen, len(counts)) == ({"keys=2000", "keys=2001"}, 2)


async def test_the_ttls_of_a_large_database_are_counted_only_if_the_section_is_named(
    peer: Peer, kv: MemoryClient
) -> None:
    fill_large(kv)
    for request, expected in (("", ""), ("all", ",expires=500,avg_ttl=100000")):
        await info(peer, request)
        await asyncio.sleep(10)
        assert (await info(peer))["db0"] == f"keys=2000{expected}"


@pytest.mark.parametrize("section", ["", "keyspace"])
async def test_old_ttl_figures_of_a_large_database_are_left_out(
    peer: Peer, kv: MemoryClient, section: str
) -> None:
    fill_large(kv)
    await info(peer, "keyspace")
    await asyncio.sleep(300)
    assert "expires=500" in (await info(peer))["db0"]
    await asyncio.sleep(1800)
    assert (await info(peer, section))["db0"] == "keys=2000"


async def test_expired_keys_are_reported_only_while_they_are_counted(
    peer: Peer, kv: MemoryClient
) -> None:
    assert "expired_keys" not in await info(peer)
    assert not kv.watches
    assert (await info(peer, "stats"))["expired_keys"] == "0"
    await peer.pipeline("SET a 1 EX 1", "SET b 1 EX 1", "DEL b", "PUBLISH news 1")
    kv.advance(60)
    await asyncio.sleep(1)
    assert (await info(peer))["expired_keys"] == "1"
    await asyncio.sleep(expired_keys.IDLE_S)
    assert "expired_keys" not in await info(peer)
    assert not any(each.covers(b"redis/0/a") for each in kv.watches)


async def test_expired_keys_are_counted_for_as_long_as_a_tool_polls(
    peer: Peer, kv: MemoryClient
) -> None:
    for count in range(3):
        assert (await info(peer, "stats"))["expired_keys"] == str(count)
        await peer("SET a 1 EX 1")
        await asyncio.sleep(expired_keys.IDLE_S / 2 + 1)
        kv.advance(1)
        await asyncio.sleep(1)


async def test_info_counts_commands_lookups_and_bytes_since_resetstat(
    gateway: RedisGateway, peer: Peer
) -> None:
    await peer.pipeline("SET a 1", "GET a", "LLEN a")
    await peer("CONFIG RESETSTAT")
    requests = ("GET a", "GET b", "MGET a b c", "INCR d", "HGET a f")
    for request in requests:
        await peer(request)
    fields = await info(peer, "all")
    assert (fields["keyspace_hits"], fields["keyspace_misses"]) == ("2", "3")
    assert fields["cmdstat_get"].startswith("calls=2,usec=")
    assert "cmdstat_set" not in fields
    assert fields["errorstat_WRONGTYPE"] == "count=1"
    assert fields["total_commands_processed"] == "6"
    assert int(fields["total_net_input_bytes"]) == len(
        b"".join(map(encoded, [*requests, "INFO all"]))
    )
    assert min(float(fields[name]) for name in ("used_cpu_user", "used_memory")) > 0
    assert "cmdstat_get" not in await info(peer)
    assert gateway.shared.statistics.calls["GET"] == 3


async def test_a_command_that_runs_again_counts_its_lookups_once(
    gateway: RedisGateway, peer: Peer, other_gateway: RedisGateway
) -> None:
    await peer("SET n 1")
    await Peer(other_gateway)("SET n 2")
    await peer.pipeline("MULTI", "STRLEN n", "INCR n", "EXEC")
    assert gateway.shared.statistics.transactions == 2
    assert (await info(peer))["keyspace_hits"] == "1"


async def test_the_slow_log_keeps_the_latest_slow_commands_shortened(peer: Peer) -> None:
    await peer("CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 3")
    await peer("CLIENT SETNAME worker")
    await peer("AUTH secret")
    await peer("SADD big", "x" * 130, *range(40))
    await peer("CONFIG SET slowlog-log-slower-than -1")
    newest, middle, oldest = await peer("SLOWLOG GET")
    assert newest[3][:3] == [b"SADD", b"big", b"x" * 128 + b"... (2 more bytes)"]
    assert newest[3][31:] == [b"... (12 more arguments)"]
    assert newest[4:] == [b"127.0.0.1:5000", b"worker"]
    assert (middle[3], newest[0] - oldest[0]) == ([b"AUTH"], 2)
    assert await peer("SLOWLOG GET 1") == [newest]
    assert await peer.pipeline("SLOWLOG LEN", "SLOWLOG RESET", "SLOWLOG GET -1") == [3, "OK", []]


async def test_readonly_and_readwrite_change_nothing(peer: Peer) -> None:
    assert await peer.pipeline("READONLY", "SET a 1", "READWRITE") == ["OK", "OK", "OK"]
