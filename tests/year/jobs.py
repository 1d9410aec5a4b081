"""The work of one round. Each job uses new names, and leaves no key that has no TTL."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest
from redis import ResponseError

from kvstore import AsyncClient, Client, PermissionDenied
from kvstore.client.admin.access import UserManager
from kvstore.client.admin.read_only import lift_read_only, set_read_only
from kvstore.local.plan import HOST
from kvstore.security.access import Access, Role, User, hash_token, new_token
from tests.year.deployment import TIMEOUT_S
from tests.year.residents import LEDGER, Residents

Job = Callable[[Residents, int], Awaitable[None]]
JOBS: list[Job] = []
TTL_S = 3600
"""Longer than a round, and shorter than a jump."""


def job(function: Job) -> Job:
    JOBS.append(function)
    return function


async def cancel_soon(call: Awaitable[object], after_s: float = 0.003) -> None:
    task = asyncio.ensure_future(call)
    await asyncio.sleep(after_s)
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


# --- Python clients


@job
async def a_client_comes_and_goes(home: Residents, n: int) -> None:
    async with home.deployment.client() as kv:
        await kv.put(f"guest/{n}", "value")
        await kv.delete(f"guest/{n}", return_previous=True)


@job
async def a_client_is_dropped_unclosed(home: Residents, n: int) -> None:
    await home.deployment.client().put(f"dropped/{n}", "value", ttl=TTL_S)


@job
async def threads_make_calls(home: Residents, n: int) -> None:
    def call() -> None:
        home.blocking.put(f"thread/{n}", "value", ttl=TTL_S)
        assert len(list(home.blocking.scan(prefix=LEDGER, limit=2))) == 2
        with home.blocking.watch(f"thread/{n}"):
            pass
        endpoints, tls = home.deployment.cluster.addresses["n1"], home.deployment.tls_of("app")
        with Client(endpoints, tls=tls, timeout_s=TIMEOUT_S) as kv:
            assert kv.get(f"thread/{n}") == b"value"

    await asyncio.to_thread(call)


@job
async def watches_begin_and_end(home: Residents, n: int) -> None:
    async with home.kv.watch(prefix=f"watched/{n}/", previous=n % 2 == 0) as changes:
        await home.kv.put(f"watched/{n}/key", "value", ttl=TTL_S)
        assert (await anext(changes)).value == b"value"
    await cancel_soon(home.kv.wait_for(f"absent/{n}"))


@job
async def locks_are_contended(home: Residents, n: int) -> None:
    async def hold() -> None:
        async with home.kv.lock(f"{{lock{n}}}", ttl=TTL_S, timeout_s=TIMEOUT_S) as lock:
            await home.kv.put(f"{{lock{n}}}/data", "value", fence=lock.fence, ttl=TTL_S)

    await asyncio.gather(hold(), hold())
    async with home.kv.campaign(f"leader/{n}", "me", ttl=TTL_S) as terms:
        await anext(aiter(terms))
    async with home.kv.lock(f"held/{n}", ttl=TTL_S):
        await cancel_soon(home.cached.lock(f"held/{n}", ttl=TTL_S).acquire(), after_s=0.05)


@job
async def transactions_commit_conflict_and_are_abandoned(home: Residents, n: int) -> None:
    async def spread(txn) -> None:
        count = await txn.get(f"txn/{n}/a") or b""
        for name in "abc":
            txn.put(f"txn/{n}/{name}", count + b"x", ttl=TTL_S)

    await asyncio.gather(home.kv.run(spread), home.cached.run(spread))
    assert await home.kv.get(f"txn/{n}/c") == b"xx"
    await cancel_soon(home.kv.run(spread))


@job
async def keys_are_listed(home: Residents, n: int) -> None:
    assert await home.kv.count(prefix=LEDGER) == len(home.ledger)
    async for _ in home.kv.scan(prefix=LEDGER, consistent=True):
        break
    async with home.kv.snapshot() as snapshot:
        assert await snapshot.get(f"{LEDGER}0")
    await home.kv.delete_range(prefix=f"absent/{n}")
    assert await home.cached.get(f"absent/{n}", consistency="session") is None


async def a_user_comes_and_goes(home: Residents, n: int) -> None:
    """Runs once in a step, beside its rounds, because changes of users wait for each other."""
    users, name, own = UserManager(home.kv), f"user{n}", (b"redis/", b"own/%d/" % n)
    token = new_token()
    await users.restore(
        Access(0, [Role(name, own, own)], [User(name, (name,), (hash_token(token),))])
    )
    kv: AsyncClient = home.deployment.client(None, token=token)
    async with kv, home.new_redis(password=token) as redis:
        await kv.put(f"own/{n}/key", "value", ttl=TTL_S)
        with pytest.raises(PermissionDenied):
            await kv.get(f"foreign/{n}")
        await redis.set(name, "value", ex=TTL_S)
        assert await http(home, f"GET /v1/kv/own/{n}/key", token=token) == 200
    await users.remove(name)
    await users.remove_role(name)


@job
async def an_operator_looks_around(home: Residents, n: int) -> None:
    await home.kv.status()
    await set_read_only(home.kv, b"frozen/%d/" % n, owner=b"operator", reason="a test")
    await lift_read_only(home.kv, b"frozen/%d/" % n)


# --- the Redis gateway


@job
async def redis_connections_come_and_go(home: Residents, n: int) -> None:
    async with home.new_redis(client_name=f"guest{n}", protocol=3) as redis:
        await redis.execute_command("CLIENT", "TRACKING", "ON")
        await redis.get(f"tracked{n}")
        with pytest.raises(ResponseError):
            await redis.execute_command(f"UNKNOWN{n}")
        async with redis.pipeline() as pipeline:
            await pipeline.watch(f"watched{n}")
            pipeline.multi()
            await pipeline.incr(f"count{n}").expire(f"count{n}", TTL_S).execute()
        async with redis.pubsub() as subscriber:
            await subscriber.psubscribe(f"pattern{n}*", f"__keyspace@0__:key{n}")
            await subscriber.get_message(timeout=TIMEOUT_S)
            await home.redis.publish(f"unheard{n}", "hello")


@job
async def redis_queues_and_streams(home: Residents, n: int) -> None:
    popped = asyncio.create_task(home.redis.brpop([f"queue{n}", f"empty{n}"], TIMEOUT_S))
    await home.redis.lpush(f"queue{n}", "job")
    assert await popped == (b"queue%d" % n, b"job")
    await home.redis.xadd("stream", {"round": n}, maxlen=3, approximate=False)
    await home.redis.xgroup_create(f"stream{n}", "group", 0, mkstream=True)
    await home.redis.xreadgroup("group", f"consumer{n}", {f"stream{n}": ">"}, block=1)
    await home.redis.delete(f"stream{n}")


@job
async def redis_scripts_and_large_collections(home: Residents, n: int) -> None:
    script = f"redis.call('set', KEYS[1], {n}, 'ex', {TTL_S}) return {n}"
    assert await home.redis.eval(script, 1, f"scripted{n}") == n
    await home.redis.hset(f"hash{n}", mapping={f"field{i}": "x" * 200 for i in range(120)})
    await home.redis.hscan(f"hash{n}", 0, count=5)
    await (home.redis.delete(f"hash{n}") if n % 2 else home.redis.expire(f"hash{n}", TTL_S))


# --- the HTTP gateway


async def http(
    home: Residents, request: str, body: str = "", *, token: str = "", until: bytes = b"\r\n\r\n"
) -> int:
    """Makes a request on a new connection, and returns the status."""
    reader, writer = await asyncio.open_connection(HOST, home.deployment.http_port, ssl=home.https)
    head = (
        f"{request} HTTP/1.1",
        "Host: localhost",
        f"Authorization: Bearer {token or home.deployment.token}",
        "Content-Type: application/json",
        f"Content-Length: {len(body)}",
    )
    try:
        writer.write("\r\n".join((*head, "", body)).encode())
        return int((await reader.readuntil(until)).split()[1])
    finally:
        writer.transport.abort()


@job
async def http_requests(home: Residents, n: int) -> None:
    assert await http(home, f"PUT /v1/kv/http/{n}?ttl={TTL_S}", "value") < 300
    assert await http(home, f"GET /v1/kv?prefix=http/{n}") == 200
    assert await http(home, f"GET /unknown{n}") == 404
    put = {"key": f"http/{n}/txn", "value": "value", "ttl": TTL_S}
    transaction = json.dumps({"if": [{"key": put["key"], "exists": False}], "put": [put]})
    assert await http(home, "POST /v1/txn", transaction) < 300
    assert await http(home, f"GET /v1/watch?prefix=http/{n}/", until=b"synced") == 200
