"""Subscribers get the same keyspace notifications and shard messages as from Redis 7.0."""

from random import Random
from typing import Any

import pytest

from kvstore.gateways.redis.notifications import setting
from tests.redis.comparison.conftest import Connection, connected, gateway_port
from tests.redis.comparison.test_replies import SEEDS, TOPICS, Words, in_memory, requests

pytestmark = pytest.mark.process

END = b"the end of a step"


async def heard(writer: Connection, listener: Connection, step: list[Words]) -> list[Any]:
    """Runs `step`, and returns the messages that it causes."""
    for words in step:
        await writer(*words)
    await writer(b"PUBLISH", END, b"")
    messages = []
    while END not in (message := await listener.reply()):
        messages.append(message)
    return messages


@pytest.mark.parametrize("topic", ["all", "streams"])
@pytest.mark.parametrize("seed", range(SEEDS // 2))
async def test_random_requests_cause_the_same_notifications_as_in_redis(
    redis_port: int, seed: int, topic: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(setting, "SPREAD_S", 0)
    random, configure = Random(seed), (b"CONFIG", b"SET", b"notify-keyspace-events")
    async with (
        gateway_port(in_memory()) as port,
        connected(port, 2) as ours,
        connected(port, 2) as our_listener,
        connected(redis_port, 2) as theirs,
        connected(redis_port, 2) as their_listener,
    ):
        try:
            for writer, listener in ((ours, our_listener), (theirs, their_listener)):
                assert await writer(*configure, [b"KEA", b"Eg$lz"][seed % 2]) == "+OK"
                await listener(b"PSUBSCRIBE", b"*")
            for _ in range(1000 if topic == "all" else 300):
                step = list(requests(random, TOPICS[topic]))
                found = await heard(ours, our_listener, step)
                assert found == await heard(theirs, their_listener, step), step
        finally:
            await theirs(*configure, b"")


@pytest.mark.parametrize("protocol", [2, 3])
async def test_random_subscriptions_get_the_same_replies_and_messages_as_from_redis(
    redis_port: int, protocol: int
) -> None:
    random = Random(protocol)
    changes = b"SUBSCRIBE UNSUBSCRIBE PSUBSCRIBE PUNSUBSCRIBE SSUBSCRIBE SUNSUBSCRIBE".split()
    questions = b"CHANNELS NUMSUB SHARDCHANNELS SHARDNUMSUB".split()

    async def run(port: int, steps: list[tuple[Words, list[Words]]]) -> list[Any]:
        async with connected(port, protocol) as writer, connected(port, protocol) as listener:
            await listener(b"SUBSCRIBE", END)
            return [
                (
                    await listener(*change),
                    await writer(*step[0]),
                    await writer(*step[1]),
                    await heard(writer, listener, []),
                )
                for change, step in steps
            ]

    steps = [
        (
            [random.choice(changes), random.choice([b"a", b"b"])],
            [
                [random.choice([b"PUBLISH", b"SPUBLISH"]), b"a", b"%d" % number],
                [b"PUBSUB", random.choice(questions), b"a"],
            ],
        )
        for number in range(150)
    ]
    async with gateway_port(in_memory()) as port:
        assert await run(port, steps) == await run(redis_port, steps)
