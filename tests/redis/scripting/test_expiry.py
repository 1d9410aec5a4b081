"""Scripts over days, on a moved clock. Their workers are real processes."""

import asyncio
from typing import Any

import pytest

from kvstore import ReadOnly
from kvstore.gateways.redis.scripting import library
from kvstore.gateways.redis.scripting.script import sha1_of
from kvstore.gateways.redis.server import session
from kvstore.gateways.redis.server.gateway import RedisGateway
from tests.redis.memory import MemoryClient
from tests.redis.server.conftest import Peer

pytestmark = pytest.mark.process

SCRIPT = "return redis.call('incr', 'runs')"
SHA1 = sha1_of(SCRIPT.encode())
KEY = b"redis/scripts/" + SHA1
HOUR_S = 3600


@pytest.fixture
def kv() -> MemoryClient:
    return MemoryClient()  # without latency, so that turns of the loop complete all background work


async def pass_hours(kv: MemoryClient, hours: int) -> None:
    loop: Any = asyncio.get_running_loop()
    for _ in range(0, hours, 3):
        loop.time = lambda earlier=loop.time: earlier() + 3 * HOUR_S
        kv.advance(3 * HOUR_S)
        for _ in range(100):
            await asyncio.sleep(0)


async def in_multi(peer: Peer) -> Any:
    return (await peer.pipeline("MULTI", f"EVALSHA {SHA1.decode()} 0", "EXEC"))[-1][0]


async def test_a_script_lasts_while_its_connection_is_idle_and_then_expires(
    peer: Peer, other_gateway: RedisGateway, kv: MemoryClient
) -> None:
    await peer("EVAL", SCRIPT, 0)
    await pass_hours(kv, 72)
    assert await Peer(other_gateway)("SCRIPT EXISTS", SHA1) == [1]
    assert await in_multi(peer) == 2
    peer.close()
    await pass_hours(kv, 12)
    assert KEY in kv.records
    await pass_hours(kv, 12)
    assert await Peer(other_gateway)("SCRIPT EXISTS", SHA1) == [0]


async def test_a_script_lasts_while_short_connections_use_it(
    gateway: RedisGateway, kv: MemoryClient
) -> None:
    for runs in range(1, 9):
        peer = Peer(gateway)
        assert await (peer("EVAL", SCRIPT, 0) if runs == 1 else in_multi(peer)) == runs
        peer.close()
        await pass_hours(kv, 9)


async def test_a_connection_holds_a_script_that_it_found_about_to_expire(
    peer: Peer, kv: MemoryClient
) -> None:
    kv.write(KEY, SCRIPT.encode(), ttl=1)
    assert await in_multi(peer) == 1
    await pass_hours(kv, 48)
    assert KEY in kv.records


async def test_a_connection_holds_its_scripts_after_another_login(
    peer: Peer, kv: MemoryClient
) -> None:
    await peer("EVAL", SCRIPT, 0)
    await peer("AUTH kvstore_rotated")
    await pass_hours(kv, 48)
    assert await in_multi(peer) == 2


async def test_a_held_script_outlives_renewals_that_fail(peer: Peer, kv: MemoryClient) -> None:
    await peer("EVAL", SCRIPT, 0)
    kv.failures = [ReadOnly("a restore")] * 100
    await pass_hours(kv, 30)
    kv.failures = []
    assert KEY not in kv.records
    assert await in_multi(peer) == 2
    await peer("EVAL", SCRIPT, 0)
    assert KEY in kv.records


@pytest.mark.parametrize("has_expired", [False, True])
async def test_a_flushed_script_stays_flushed(
    peer: Peer, other_gateway: RedisGateway, kv: MemoryClient, has_expired: bool
) -> None:
    await peer("EVAL", SCRIPT, 0)
    if has_expired:
        kv.advance(library.EVAL_TTL_S)
    await kv.delete_range(prefix=b"redis/scripts/")  # SCRIPT FLUSH, as all releases do it
    await Peer(other_gateway)("EVAL", "return 'of the next generation'", 0)
    await pass_hours(kv, 12)
    assert KEY not in kv.records
    assert (await in_multi(peer)).startswith("-NOSCRIPT")


@pytest.mark.parametrize("value", [None, SCRIPT.encode()], ids=["flush", "load"])
async def test_a_renewal_undoes_no_concurrent_flush_or_load(
    peer: Peer, kv: Any, value: bytes | None
) -> None:
    async def overtaken(key: bytes, **_options: Any) -> float:
        kv.write(key, value)
        return 1.0

    await peer("EVAL", SCRIPT, 0)
    kv.ttl = overtaken
    await pass_hours(kv, 48)
    assert [each.expiry_ms for key, each in kv.records.items() if key == KEY] == [0] * bool(value)


async def test_generated_scripts_expire_although_their_connection_stays_open(
    peer: Peer, gateway: RedisGateway, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(session, "HELD_SCRIPTS_MAX", 2)
    for number in range(5):
        await peer("EVAL", SCRIPT, 0)
        await peer("EVAL", f"return {number}", 0)
    await pass_hours(kv, 24)
    names = [SHA1, *(sha1_of(b"return %d" % number) for number in range(5))]
    assert await peer("SCRIPT EXISTS", *names) == [1, 0, 0, 0, 0, 1]
    peer.close()
    await pass_hours(kv, 3)
    assert [user.store.held_scripts for user in gateway.shared.users] == [{}]


async def test_other_scripts_do_not_evict_the_only_copy_of_a_held_script(
    peer: Peer, gateway: RedisGateway, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(library, "CACHED_BYTES_MAX", 1500)
    kv.failures = [ReadOnly("a standby")]
    await peer("EVAL_RO", "return 'held'", 0)
    other = Peer(gateway)
    for number in range(6):
        await other("EVAL", f"return {number}", 0)
    assert await peer("EVALSHA", sha1_of(b"return 'held'"), 0) == b"held"
