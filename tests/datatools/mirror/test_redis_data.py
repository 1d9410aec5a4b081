"""Consumer groups, HyperLogLogs and geo sets survive a backup and a standby's promotion."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from kvstore import AsyncClient, InvalidArgument, LocalCluster
from kvstore.gateways.redis.collections.sweeper import sweep
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from tests.conftest import Command
from tests.datatools.mirror.sites import Sites, crash
from tests.redis.server.conftest import Peer
from tests.redis.test_standby import ask

ENTRIES = 300
FIRST = [
    *(f"XADD jobs {number}-1 payload {'x' * 100}" for number in range(1, ENTRIES + 1)),
    "XGROUP CREATE jobs workers 0",
    "XREADGROUP GROUP workers ada COUNT 200 STREAMS jobs >",
    "PFADD visitors " + " ".join(map(str, range(2000))),
    "GEOADD places " + " ".join(f"{n / 100} {n / 50} place{n}" for n in range(600)),
]
LATER = [
    "XACK jobs workers 1-1 2-1",
    "XCLAIM jobs workers bob 0 3-1 RETRYCOUNT 5",
    "XDEL jobs 4-1",
    "XGROUP CREATE jobs auditors $",
    "PFADD few a b c",
    "GEOADD places 13.36 38.11 Palermo",
]
READS = [
    "XINFO STREAM jobs FULL COUNT 0",
    "PFCOUNT visitors few",
    "GEOSEARCH places FROMMEMBER Palermo BYRADIUS 9000 km ASC WITHDIST",
]


async def send(client: AsyncClient, requests: list[str]) -> list[Any]:
    """Runs `requests` on a new gateway, which closes `client` afterwards."""
    await sweep(client, b"redis/0/")
    async with RedisGateway(lambda _token: client, GatewaySettings(timeout_s=60)) as gateway:
        peer = Peer(gateway)
        replies = await peer.pipeline(*requests)
        peer.close()
    assert not [each for each in replies if isinstance(each, str) and each.startswith("-")]
    return replies


async def check_copy(client: AsyncClient, expected: list[Any]) -> None:
    *found, (pending, *_), ((_, entries),) = await send(
        client, [*READS, "XPENDING jobs workers", "XREADGROUP GROUP workers bob STREAMS jobs >"]
    )
    assert found == expected
    assert (pending, len(entries), len(found[2])) == (198, 100, 601)


def test_a_promoted_standby_has_them(sites: Sites) -> None:
    sites.run(send(sites.kv.client(sites.a), FIRST))
    mirror = sites.mirror()
    mirror.catch_up()
    expected = sites.run(send(sites.kv.client(sites.a), LATER + READS))[len(LATER) :]
    mirror.catch_up()
    mirror.end_process()
    crash(sites.a)
    sites.promote(sites.kv.b)
    sites.run(check_copy(sites.kv.b, expected))


@pytest.mark.process
def test_a_restored_backup_has_them(command: Command, tmp_path: Path) -> None:
    def run(*words: str, on: LocalCluster) -> None:
        finished = command("--endpoints", on.endpoints, "--timeout", "60", *words)
        assert finished.code == 0, finished.err

    async def write(endpoints: str) -> list[Any]:
        replies = await send(AsyncClient(endpoints, timeout_s=60), FIRST + LATER + READS)
        return replies[-len(READS) :]

    async def check(endpoints: str) -> None:
        await check_copy(AsyncClient(endpoints, timeout_s=60), expected)

    with LocalCluster(nodes=1, partitions=2, data_dir=tmp_path / "old") as old:
        expected = asyncio.run(write(old.endpoints))
        run("backup", str(tmp_path / "backup"), on=old)
    with LocalCluster(nodes=1, partitions=3, data_dir=tmp_path / "new") as new:
        run("restore", str(tmp_path / "backup"), on=new)
        asyncio.run(check(new.endpoints))


def test_a_part_of_a_redis_database_is_refused_before_anything_changes(sites: Sites) -> None:
    with pytest.raises(InvalidArgument, match=r"whole database, with --prefix redis/0/$"):
        sites.mirror_once(b"redis/0/user:")
    assert sites.contents(sites.kv.b, reserved=True) == {}
    sites.mirror_once(b"redis/0/")


def store_large_hash(sites: Sites, gateway_prefix: bytes) -> None:
    """Stores the hash user:1 in A, as a gateway with `gateway_prefix` would."""
    fields = (f"HSET user:1 field{n} {n:0100}" for n in range(200))
    sites.run(ask(sites.kv.client(sites.a), *fields))
    stored = sites.contents(sites.kv.a).items()
    moved = {key.replace(b"redis/", gateway_prefix, 1): value for key, value in stored}
    sites.run(sites.kv.a.put_many(moved))


def test_no_mirror_begins_with_a_large_collection_without_its_contents(sites: Sites) -> None:
    store_large_hash(sites, b"shop/")
    with pytest.raises(InvalidArgument, match=r"whole database, with --prefix shop/0/$"):
        sites.mirror_once(b"shop/0/user:")


@pytest.mark.parametrize("prefix", [b"tenant/42/redis/", b"tenant/42/redis/0/"])
def test_a_number_in_the_prefix_of_a_gateway_is_not_taken_for_its_database(
    sites: Sites, prefix: bytes
) -> None:
    store_large_hash(sites, b"tenant/42/redis/")
    assert sites.mirror_once(prefix).warnings == []
    assert b"tenant/42/redis/0/user:1" in sites.contents(sites.kv.b)


def test_a_running_mirror_goes_on_if_a_collection_grows_beyond_its_prefix(sites: Sites) -> None:
    process = sites.mirror(b"shop/0/user:")
    process.catch_up()
    store_large_hash(sites, b"shop/")
    process.catch_up()
    sites.run(sites.kv.a.put("shop/0/user:2", "later"))
    process.catch_up()
    assert sites.contents(sites.kv.b)[b"shop/0/user:2"] == b"later"
    (warning,) = process.warnings
    assert warning.endswith("whole database, with --prefix shop/0/")
