"""PUBLISH and PUBSUB count the subscribers of all gateways."""

import asyncio
from collections import Counter
from random import Random
from typing import Any

import pytest

from kvstore import DiskFull, OutcomeUnknown, ReadOnly, Unavailable
from kvstore.client.rights import OwnRights
from kvstore.codec.key_ranges import KeyRangeSet
from kvstore.gateways.redis.notifications.channels import RESERVED
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.gateways.redis.server.limits import SUBSCRIPTIONS_MAX
from kvstore.gateways.redis.subscribers import followed
from kvstore.gateways.redis.subscribers.stored import BATCH_TOPICS
from tests.redis.memory import MemoryClient, MemoryWatch
from tests.redis.server.conftest import Peer

REFUSALS = [ReadOnly("a restore runs"), DiskFull("short of space")]


def delay_watches(monkeypatch: pytest.MonkeyPatch, delay_s: float) -> None:
    take = MemoryWatch.take

    async def take_late(watch: MemoryWatch) -> Any:
        changes = await take(watch)
        await asyncio.sleep(delay_s)
        return changes

    monkeypatch.setattr(MemoryWatch, "take", take_late)


@pytest.fixture
async def far(other_gateway: RedisGateway) -> Peer:
    return Peer(other_gateway)


async def test_all_commands_count_the_subscribers_of_both_gateways(
    gateway: RedisGateway, peer: Peer, far: Peer
) -> None:
    await Peer(gateway).pipeline("SUBSCRIBE news", "PSUBSCRIBE n*")
    await far.pipeline("SUBSCRIBE news", "SUBSCRIBE far", "PSUBSCRIBE n*", "PSUBSCRIBE *s")
    await far("SSUBSCRIBE news")
    assert await peer("PUBSUB NUMSUB news far x far") == [b"news", 2, b"far", 1, b"x", 0, b"far", 1]
    assert await peer.pipeline("PUBSUB CHANNELS", "PUBSUB CHANNELS f?r", "PUBSUB NUMPAT") == [
        [b"news", b"far"],
        [b"far"],
        2,
    ]
    assert await peer.pipeline("PUBSUB SHARDCHANNELS", "PUBSUB SHARDNUMSUB news far") == [
        [b"news"],
        [b"news", 1, b"far", 0],
    ]
    assert await peer.pipeline("PUBLISH news 1", "PUBLISH far 1", "SPUBLISH news 1") == [5, 1, 1]
    assert await peer.pipeline("FLUSHALL", "DBSIZE", "KEYS *", "PUBLISH far 1") == ["OK", 0, [], 1]


@pytest.mark.parametrize("seed", range(5))
async def test_the_counts_end_up_right_whichever_writes_fail(
    gateway: RedisGateway, other_gateway: RedisGateway, peer: Peer, kv: MemoryClient, seed: int
) -> None:
    random, names = Random(seed), [b"a", b"b", b"c"]
    clients = {Peer(each): set() for each in (gateway, other_gateway) * 2}
    await peer("PUBLISH a 1")
    for _ in range(30):
        failures = [*REFUSALS, Unavailable("no majority"), OutcomeUnknown("no reply")]
        kv.failures = random.choices(failures, k=random.randrange(4))
        for client, own in clients.items():
            name = random.choice(names)
            client.send("UNSUBSCRIBE" if name in own else "SUBSCRIBE", name)
            own ^= {name}
            await asyncio.sleep(random.random() * 3 * kv.latency_s)
        await asyncio.sleep(5)
        kv.failures.clear()
        counts = Counter(name for own in clients.values() for name in own)
        assert (await peer("PUBSUB NUMSUB a b c"))[1::2] == [counts[name] for name in names]
        assert await peer("PUBLISH a 1") == counts[b"a"]


async def test_a_message_never_overtakes_the_confirmation(
    gateway: RedisGateway, kv: MemoryClient
) -> None:
    subscriber, kv.failures = Peer(gateway), [Unavailable("no majority")] * 30
    subscriber.send("SUBSCRIBE news sport")
    assert await subscriber.received() == []
    kv.write(b"redis/{channels}/news", b"early")
    await asyncio.sleep(5)
    assert await subscriber.received() == [
        [b"subscribe", b"news", 1],
        [b"subscribe", b"sport", 2],
        [b"message", b"news", b"early"],
    ]


@pytest.mark.parametrize("refusal", REFUSALS)
async def test_a_living_gateway_stays_counted_while_writes_are_refused(
    peer: Peer, far: Peer, kv: MemoryClient, refusal: Exception
) -> None:
    await far("SUBSCRIBE lock")
    kv.failures = [refusal] * 10_000
    for second in range(180):
        if second == 120:
            kv.failures.clear()
        assert await peer("PUBSUB NUMSUB lock") == [b"lock", 1]
        await asyncio.sleep(1)
        kv.advance(1)


async def test_a_subscriber_that_cannot_be_counted_is_not_told_that_it_is_alone(
    gateway: RedisGateway, peer: Peer, far: Peer, other_gateway: RedisGateway, kv: MemoryClient
) -> None:
    kv.failures = [ReadOnly("a restore runs")] * 10_000
    for each in Peer(gateway), far:
        assert await each("SUBSCRIBE lock") == [b"subscribe", b"lock", 1]
    assert (await peer("PUBSUB NUMSUB lock")).startswith("-READONLY")
    assert await peer("PUBSUB NUMSUB other") == [b"other", 0]
    kv.failures.clear()
    await asyncio.sleep(2)
    assert await Peer(other_gateway)("PUBSUB NUMSUB lock") == [b"lock", 2]


async def test_a_standby_counts_the_subscribers_of_the_gateway(
    gateway: RedisGateway, peer: Peer, kv: MemoryClient
) -> None:
    kv.failures, kv.is_standby = [ReadOnly("a standby")] * 10_000, True
    await Peer(gateway)("SUBSCRIBE news")
    assert await peer("PUBSUB NUMSUB news") == [b"news", 1]


@pytest.mark.parametrize("keeps_its_lease", [False, True])
@pytest.mark.parametrize("watch_lag_s", [0, 0.05])
@pytest.mark.parametrize(
    ("begin", "end", "publish", "count"),
    [
        ("SUBSCRIBE news", "UNSUBSCRIBE news", "PUBLISH news 1", "PUBSUB NUMSUB news"),
        ("SUBSCRIBE news", "RESET", "PUBLISH news 1", "PUBSUB NUMSUB news"),
        ("PSUBSCRIBE n*", "PUNSUBSCRIBE", "PUBLISH news 1", "PUBSUB NUMPAT"),
        ("SSUBSCRIBE news", "SUNSUBSCRIBE", "SPUBLISH news 1", "PUBSUB SHARDNUMSUB news"),
    ],
)
async def test_no_gateway_counts_a_subscriber_whose_leaving_was_confirmed(
    peer: Peer,
    far: Peer,
    other_gateway: RedisGateway,
    kv: MemoryClient,
    monkeypatch: pytest.MonkeyPatch,
    begin: str,
    end: str,
    publish: str,
    count: str,
    watch_lag_s: float,
    keeps_its_lease: bool,
) -> None:
    delay_watches(monkeypatch, watch_lag_s)
    if keeps_its_lease:
        await Peer(other_gateway)("SUBSCRIBE other")
    assert await peer(publish) == 0
    for question in publish, count:
        for subscribed_s in 0, 0.06, 1:
            await far(begin)
            await asyncio.sleep(subscribed_s)
            kv.failures = [Unavailable("no leader")] * (subscribed_s == 1)
            await far(end)
            assert await peer(question) in (0, [b"news", 0])
            await asyncio.sleep(1)


async def test_a_role_that_may_only_read_subscribes_and_counts_without_a_write(
    peer: Peer, gateway: RedisGateway, kv: Any
) -> None:
    async def only_read(_timeout_s: float | None = None) -> OwnRights:
        return OwnRights(writes=KeyRangeSet.of_prefixes([]), is_known=True)

    kv._own_rights = only_read
    subscriber = Peer(gateway)
    assert await subscriber("SUBSCRIBE news") == [b"subscribe", b"news", 1]
    assert await peer("PUBSUB NUMSUB news") == [b"news", 1]
    await asyncio.sleep(60)
    assert kv.revision == 0


async def test_the_keys_have_names_that_no_release_delivers_and_name_no_redis_key(
    gateway: RedisGateway, far: Peer, kv: MemoryClient
) -> None:
    listener = Peer(gateway)
    await listener("PSUBSCRIBE *")
    await far.pipeline("SUBSCRIBE news", "SUBSCRIBE __keyspace@0__:secret")
    assert await listener.received() == []
    names = [key.removeprefix(b"redis/{channels}/") for key in kv.records]
    assert names
    assert all(name.startswith(RESERVED[2]) and b"secret" not in name for name in names)


async def test_nothing_stays_or_is_written_after_the_last_subscriber(
    far: Peer, kv: MemoryClient
) -> None:
    async with RedisGateway(lambda _token: kv, GatewaySettings()) as stopping:
        await Peer(stopping)("SUBSCRIBE news")
    assert kv.records == {}
    await far("SUBSCRIBE news")
    far.close()
    await asyncio.sleep(1)
    revision = kv.revision
    await asyncio.sleep(600)
    assert (kv.records, kv.revision) == ({}, revision)


async def test_subscriptions_that_arrive_together_share_their_writes(
    gateway: RedisGateway, peer: Peer, kv: MemoryClient
) -> None:
    await peer("PING")
    await asyncio.gather(*(Peer(gateway)(f"SUBSCRIBE reply{n}") for n in range(100)))
    assert kv.commits <= 2


async def test_many_channels_are_stored_in_batches_and_renewed_with_one_write(
    peer: Peer, far: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(followed, "TOPICS_MAX", 10)
    names = [f"{n:05}" for n in range(SUBSCRIPTIONS_MAX // 50)]
    await far("SUBSCRIBE", *names, "x" * 4070)
    assert kv.commits == len(names) // BATCH_TOPICS
    assert (await peer("PUBSUB NUMSUB", *names))[1::2] == [1] * len(names)
    assert await peer.pipeline("PUBLISH 00009 1", "PUBLISH 00010 1") == [1, 0]
    revision = kv.revision
    await asyncio.sleep(51)
    assert kv.revision - revision == 10


async def test_ended_subscriptions_take_no_memory_while_writes_are_refused(
    far: Peer, other_gateway: RedisGateway, kv: MemoryClient
) -> None:
    await far("SUBSCRIBE first")
    kv.failures = [ReadOnly("a restore runs")] * 10_000
    for number in range(3 * BATCH_TOPICS):
        await far("UNSUBSCRIBE")
        await far(f"SUBSCRIBE {number}")
    (user,) = other_gateway.shared.users
    assert len(user.subscriptions.counts._unsaved) < 2 * BATCH_TOPICS
    await far("UNSUBSCRIBE")
    kv.failures.clear()
    await asyncio.sleep(2)
    assert kv.records == {}


async def test_a_gateway_stores_its_counts_again_after_they_were_deleted(
    peer: Peer, far: Peer, kv: MemoryClient
) -> None:
    await far("SUBSCRIBE news")
    await kv.delete_range(prefix=b"redis/")
    await asyncio.sleep(6)
    assert await peer("PUBSUB NUMSUB news") == [b"news", 1]


async def test_counts_from_another_cluster_are_void_and_get_removed(
    peer: Peer, far: Peer, kv: MemoryClient
) -> None:
    await far("SUBSCRIBE news")
    saved = dict(kv.records)
    await far("UNSUBSCRIBE")
    await asyncio.sleep(1)
    for key, record in saved.items():
        kv.write(key, record.value.replace(b"memory", b"source"))
    assert await peer.pipeline("PUBSUB NUMSUB news", "PUBLISH news 1") == [[b"news", 0], 0]
    await asyncio.sleep(25)
    assert not saved.keys() & kv.records.keys()


async def test_counting_costs_frequent_publishers_no_round_trip(
    peer: Peer, far: Peer, kv: MemoryClient
) -> None:
    await far("SUBSCRIBE news")
    before = kv.round_trips
    for _ in range(1000):
        assert await peer("PUBLISH news 1") == 1
    assert kv.round_trips - before < 1.1 * 2 * 1000  # a commit in memory takes two


async def test_publish_counts_a_confirmed_subscriber_although_the_watch_lags(
    peer: Peer, far: Peer, kv: MemoryClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    delay_watches(monkeypatch, 0.05)
    assert await peer("PUBLISH news 1") == 0
    await far("PSUBSCRIBE n*")
    assert await peer("PUBLISH news 1") == 1


async def test_many_ended_subscriptions_are_removed_while_others_come_and_go(
    gateway: RedisGateway, far: Peer, kv: MemoryClient
) -> None:
    async def subscribe_for_each_request(number: int) -> None:
        client = Peer(gateway)
        while True:
            async with asyncio.timeout(10 * kv.latency_s):
                await client(f"SUBSCRIBE reply{number}")
            await asyncio.sleep(number * kv.latency_s)
            await client("UNSUBSCRIBE")

    await Peer(gateway)("SUBSCRIBE", *range(2 * BATCH_TOPICS))
    await (leaver := Peer(gateway))("SUBSCRIBE", *(f"gone{n}" for n in range(20 * BATCH_TOPICS)))
    leaver.close()
    await asyncio.sleep(kv.latency_s / 2)
    requests = asyncio.gather(*map(subscribe_for_each_request, range(8)))
    await asyncio.sleep(100 * kv.latency_s)
    assert await far("PUBSUB CHANNELS gone*") == []
    assert requests.cancel()


@pytest.mark.parametrize(
    ("end", "reply"), [("UNSUBSCRIBE", [b"unsubscribe", b"news", 0]), ("RESET", "RESET")]
)
async def test_a_subscriber_can_leave_during_an_outage(peer, kv, monkeypatch, end, reply):
    async def never(*_arguments, **_options):
        await asyncio.Event().wait()

    await peer("SUBSCRIBE news")
    monkeypatch.setattr(kv, "round_trip", never)
    async with asyncio.timeout(3):
        assert await peer(end) == reply


@pytest.mark.parametrize("seed", range(10))
async def test_a_pipeline_of_subscriptions_replies_and_counts_like_single_commands(
    gateway: RedisGateway, far: Peer, seed: int
) -> None:
    random, lines = Random(seed), []
    for _ in range(8):
        verb = random.choice(["", "P", "S"]) + random.choice(["SUBSCRIBE", "UNSUBSCRIBE"])
        for _ in range(random.randint(1, 5)):
            names = random.choices(["a", "b", "c", "x" * 5000], [4, 4, 4, 1], k=random.randrange(3))
            lines.append(" ".join([verb, *names]))
    results = []
    for pause_s in 1, None:
        subscriber = Peer(gateway)
        for line in lines:
            subscriber.send(line)
            if pause_s:
                await asyncio.sleep(pause_s)
        subscriber.send("ECHO end")
        replies = [await subscriber.replies.get()]
        while replies[-1] != b"end" and "'echo'" not in str(replies[-1]):
            replies.append(await subscriber.replies.get())
        questions = "NUMSUB a b c", "SHARDNUMSUB a b c", "NUMPAT"
        results.append((replies, [await far(f"PUBSUB {each}") for each in questions]))
        await subscriber("RESET")
    assert results[0] == results[1]
