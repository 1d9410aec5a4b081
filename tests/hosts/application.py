"""A small application that uses the main features of a client, in the form that each host needs.

Like most applications, it creates its client and reads a setting when it is imported.
"""

import asyncio
import os
import uuid

from kvstore import AsyncClient, Client

kv = Client.from_env(timeout_s=20)
kv.get("hosts/setting")


def exercise() -> str:
    mine = kv.prefixed(f"hosts/{uuid.uuid4()}/")
    with mine.watch("a") as changes:
        for number in range(20):  # enough for the calling thread to use its own sockets
            mine.put("a", str(number))
            assert mine.get("a") == b"%d" % number
        assert next(changes).value == b"0"
    with mine.lock("lock") as lock:
        mine.run(lambda txn: txn.put("b", txn.get("a")), fence=lock.fence)
    assert mine.get("b") == b"19"
    with mine.register("service", "here", ttl=60):
        for term in mine.campaign("leader", "me", ttl=60):
            assert not term.lost.wait(0.01)
            assert (mine.get("service"), mine.lock("leader").holder()) == (b"here", b"me")
            break
    return "ok"


async def exercise_async(kv: AsyncClient) -> str:
    async def copy(txn):
        txn.put("b", await txn.get("a"))

    mine = kv.prefixed(f"hosts/{uuid.uuid4()}/")
    async with mine.watch("a") as changes:
        await mine.put("a", "1")
        assert await mine.get("a") == (await anext(changes)).value == b"1"
    async with mine.lock("lock") as lock:
        await mine.run(copy, fence=lock.fence)
    assert await mine.get("b") == b"1"
    return "ok"


def exercise_without_a_loop() -> str:
    """Django's ORM refuses to work in a thread that appears to run an event loop."""
    answer = exercise()
    assert asyncio._get_running_loop() is None
    return answer


def wsgi(_request, respond):
    body = exercise_without_a_loop().encode()
    respond("200 OK", [("Content-Length", str(len(body)))])
    return [body]


async def asgi(scope, receive, send):
    if scope["type"] == "lifespan":
        await receive()
        async with AsyncClient.from_env(timeout_s=20) as scope["state"]["kv"]:
            await send({"type": "lifespan.startup.complete"})
            await receive()
        await send({"type": "lifespan.shutdown.complete"})
        return
    assert await asyncio.to_thread(exercise) == "ok"
    body = await exercise_async(scope["state"]["kv"])
    await send({"type": "http.response.start", "status": 200})
    await send({"type": "http.response.body", "body": body.encode()})


if folder := os.environ.get("CELERY_FOLDER"):
    from celery import Celery
    from celery.exceptions import SoftTimeLimitExceeded

    celery = Celery(broker="filesystem://")
    celery.conf.broker_transport_options = dict.fromkeys(
        ("data_folder_in", "data_folder_out", "control_folder"), folder
    )

    @celery.task(name="exercise")
    def exercise_in_task(key: str) -> None:
        kv.put(key, exercise_without_a_loop())

    @celery.task(name="overrun", soft_time_limit=0.5)
    def overrun(key: str) -> None:
        try:
            while True:
                kv.get(key)
        except SoftTimeLimitExceeded:
            kv.put(key, exercise())
