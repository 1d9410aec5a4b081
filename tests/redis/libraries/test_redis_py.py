"""redis-py, in both protocols."""

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from redis import Redis, WatchError
from redis.exceptions import LockNotOwnedError

pytestmark = pytest.mark.process


@pytest.fixture(params=[2, 3])
def client(url: str, request: pytest.FixtureRequest) -> Iterator[Redis]:
    with Redis.from_url(url, protocol=request.param) as connected:
        connected.flushall()
        yield connected


@pytest.mark.smoke
def test_a_transaction_spans_types_and_partitions(client: Redis) -> None:
    with client.pipeline() as pipeline:
        pipeline.set("text", "a", ex=3600).hset("hash", "f", 1).zadd("scores", {"m": 1.5})
        pipeline.hgetall("hash").zscore("scores", "m")
        assert pipeline.execute() == [True, 1, 1, {b"f": b"1"}, 1.5]
    assert sorted(client.scan_iter()) == [b"hash", b"scores", b"text"]
    assert 0 < client.ttl("text") <= 3600


def test_watch_detects_a_write_by_another_connection(client: Redis) -> None:
    with client.pipeline() as pipeline:
        pipeline.watch("balance")
        client.set("balance", 1)
        pipeline.multi()
        pipeline.set("balance", 2)
        with pytest.raises(WatchError):
            pipeline.execute()
    assert client.get("balance") == b"1"


def test_only_its_owner_extends_and_releases_a_lock(client: Redis) -> None:
    client.script_flush()
    mine, other = client.lock("lock", timeout=3600), client.lock("lock", timeout=3600)
    assert (mine.acquire(), other.acquire(blocking=False)) == (True, False)
    assert mine.extend(3600)
    assert client.ttl("lock") > 3600
    with pytest.raises(LockNotOwnedError):
        other.do_release("another token")
    mine.release()
    assert other.acquire(blocking=False)


def test_a_script_wakes_a_blocked_client_and_a_subscriber(client: Redis) -> None:
    script = "redis.call('rpush', 'jobs', ARGV[1]) redis.call('publish', 'news', ARGV[1])"
    with client.pubsub() as subscriber, ThreadPoolExecutor() as threads:
        subscriber.subscribe("news")
        messages = subscriber.listen()
        assert next(messages)["type"] == "subscribe"
        popped = threads.submit(client.blpop, ["jobs"], 120)
        client.register_script(script)(args=["first"])
        assert tuple(popped.result()) == (b"jobs", b"first")
        assert next(messages)["data"] == b"first"
