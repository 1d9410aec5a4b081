"""Collections with pages: their cost, their limits, and how their space is reclaimed."""

import asyncio
from collections import Counter
from collections.abc import Callable, Iterable
from pathlib import Path
from typing import Any

import pytest
from structlog.testing import capture_logs

from kvstore import PermissionDenied, ReadOnly, TransactionConflict, Unavailable
from kvstore.backup.reader import BackupReader
from kvstore.cli.backups.restore_jobs import backup_rows
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.files.importer import Importer
from kvstore.gateways.redis.collections import sweeper
from kvstore.gateways.redis.core.buffer import TransactionBuffer
from kvstore.gateways.redis.core.layout import MARKER
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.server.gateway import GatewaySettings, RedisGateway
from kvstore.gateways.redis.structures import maps
from kvstore.gateways.redis.tree import budget, layout, pages
from kvstore.gateways.redis.tree.ahead import LEASE_S
from kvstore.gateways.redis.tree.cache import PageCache
from kvstore.gateways.redis.tree.errors import BudgetExceeded
from tests.backup.files import write_file
from tests.redis.conftest import TIMEOUT_S, Commands, words_of
from tests.redis.memory import VALUE_BYTES_MAX, MemoryClient, MemoryTransaction
from tests.redis.server.conftest import Peer
from tests.support import virtual_time

ELEMENTS = [b"element-%012d" % number for number in range(3000)]


@pytest.fixture
def redis() -> Commands:
    """Runs commands without a page cache, which would hide the loss of a page."""
    redis = Commands()
    redis.store.page_cache = PageCache(0)
    return redis


@pytest.fixture
def written_ahead(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pages, "COMMIT_PAGES_MAX", 4)


def stored(redis: Commands) -> set[bytes]:
    return {key for key in redis.client.records if layout.RESERVED in key}


async def sweep(redis: Commands) -> None:
    for database in (b"redis/0/", b"redis/1/"):
        await sweeper.sweep(redis.client, database)


async def uncommitted(redis: Commands, *request: Any) -> Any:
    """Runs a command up to its commit, and returns the transaction of the client."""
    buffer = TransactionBuffer(redis.store, TIMEOUT_S)
    await redis.table.parse(words_of(request)).run(RedisTransaction(buffer, 0, 2))
    return await buffer.flush()


# --- cost


class CountingClient(MemoryClient):
    def __init__(self) -> None:
        super().__init__()
        self.cost: Counter[str] = Counter()

    async def get_many_records(self, keys: Iterable[bytes], **_options: Any) -> Any:
        records = await super().get_many_records(keys)
        size = sum(len(record.value) for record in records.values())
        self.cost.update(reads=1, records=len(records), bytes=size)
        return records

    def write(self, key: bytes, value: bytes | None, *options: Any) -> None:
        self.cost.update(records=1, bytes=len(value or b""))
        super().write(key, value, *options)


async def cost_of(size: int, fill: str, request: str) -> Counter[str]:
    redis = Commands(client=CountingClient())
    members = [b"member:%012d" % (number * 7919 % size) for number in range(size)]
    pairs = [word for member in members for word in (member[-12:], member)]
    await redis(fill, "key", *(members if fill == "RPUSH" else pairs))
    redis.client.cost.clear()
    commits = redis.client.commits
    for number in range(20):
        await redis(request.format(f"{number * 997 % size:012}"))
    assert redis.client.commits - commits == 20
    return redis.client.cost


@pytest.mark.parametrize(
    ("fill", "request_"),
    [
        ("RPUSH", "LPUSH key member:{}"),
        ("RPUSH", "RPOP key"),
        ("HSET", "HSET key {} changed"),
        ("ZADD", "ZADD key {0} new:{0}"),
    ],
)
async def test_a_change_of_a_large_collection_costs_at_most_five_small_ones(
    fill: str, request_: str
) -> None:
    small, large = await cost_of(100, fill, request_), await cost_of(12_000, fill, request_)
    assert (small["reads"], small["records"]) == (20, 40)
    assert all(large[measure] <= 5 * small[measure] for measure in small), (small, large)


async def test_deleting_a_large_collection_touches_only_its_root() -> None:
    redis = Commands(client=CountingClient())
    await redis("RPUSH key", *ELEMENTS)
    redis.client.cost.clear()
    assert await redis("DEL key") == 1
    assert redis.client.cost["records"] == 2


async def test_repeating_a_key_counts_against_the_work_budget(
    redis: Commands, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(budget, "VISITED_BYTES_MAX", 1 << 20)
    await redis("SADD s", *ELEMENTS[:100])
    with pytest.raises(BudgetExceeded):
        await redis("SUNION", *["s"] * 1000)


async def test_memory_usage_is_close_to_what_is_stored(redis: Commands) -> None:
    assert await redis("MEMORY USAGE l") is None
    await redis("RPUSH l", *ELEMENTS)
    size = sum(len(record.value) for record in redis.client.records.values())
    assert await redis("MEMORY USAGE l") == pytest.approx(size, rel=0.05)


# --- members and cursors


async def test_members_may_be_longer_than_keys_and_pages(redis: Commands) -> None:
    members = [b"x" * 300_000 + bytes([last]) for last in b"cadb"]
    for member in members:
        assert await redis("ZADD z 1", member) == 1
    assert [await redis("ZRANK z", member) for member in members] == [2, 0, 3, 1]
    assert await redis("ZPOPMAX z 4") == [(member, 1.0) for member in sorted(members)[::-1]]
    assert not redis.client.records


async def test_an_element_above_the_value_size_limit_is_refused(redis: Commands) -> None:
    assert "exceeds maximum allowed size" in await redis("RPUSH l a", b"x" * VALUE_BYTES_MAX)
    assert not redis.client.records


async def test_a_failed_command_leaves_no_changed_pages(redis: Commands) -> None:
    await redis("RPUSH l", *ELEMENTS)
    await redis("SET string value")
    replies = await redis.multi("LPOP l", "LMOVE l string LEFT LEFT", "RPOP l")
    assert replies[1].startswith("-WRONGTYPE")
    assert await redis("LRANGE l 0 -1") == ELEMENTS[1:-1]


async def test_a_scan_finds_all_members_that_stay_whichever_gateway_serves_it(
    redis: Commands,
) -> None:
    await redis("SADD s", *ELEMENTS)
    cursor, found, steps = b"0", [], 0
    while cursor != b"0" or not steps:
        cursor, members = await Commands(client=redis.client)("SSCAN s", cursor, "COUNT", 200)
        assert int(cursor) < 2**53
        found += members
        await redis("SREM s", *members[:50])
        await redis("SADD s", *(b"new:%d:%d" % (steps, n) for n in range(20)))
        steps += 1
    assert steps > 10
    assert sorted(member for member in found if not member.startswith(b"new")) == ELEMENTS


async def test_members_with_the_same_hash_are_kept_apart_and_scanned_together(
    redis: Commands, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(maps, "xxh3_64_digest", lambda name: name[-1:] * 8)
    assert await redis("SADD s", *ELEMENTS) == len(ELEMENTS)
    assert await redis("SREM s", ELEMENTS[1500]) == 1
    cursor, members = await redis("SSCAN s 0 COUNT 1")
    assert len(members) == 299
    assert len((await redis("SSCAN s", cursor))[1]) == 300


# --- sweeping


@pytest.mark.parametrize(
    "requests",
    [
        ["DEL l"],
        ["SET l string"],
        ["EXPIRE l 1"],
        ["DEL l", "RPUSH l small"],
        ["SET other string", "RENAME other l"],
        ["RENAME l other", "DEL other"],
        ["MOVE l 1", "FLUSH"],
    ],
    ids=", ".join,
)
async def test_the_pages_of_a_collection_that_is_gone_are_swept(
    redis: Commands, requests: list[str]
) -> None:
    await redis("RPUSH l", *ELEMENTS)
    for request in requests:
        if request == "FLUSH":
            start, end = redis.store.layout.key_range(1)
            await redis.client.delete_range(start=start, end=end)
        else:
            await redis(request)
    redis.client.advance(1)
    assert stored(redis)
    await sweep(redis)
    assert not stored(redis)


@pytest.mark.parametrize("prefix", [b"", b"redis/", b"redis/0/"])
async def test_the_target_of_a_mirror_is_not_swept_until_its_state_is_deleted(
    redis: Commands, prefix: bytes
) -> None:
    await redis("RPUSH l", *ELEMENTS)
    arrived = stored(redis)
    redis.client.write(b"redis/0/l", None)
    redis.client.write(prefix + STATE_KEY_SUFFIX, b"{}")
    await sweep(redis)
    assert stored(redis) == arrived
    redis.client.write(prefix + STATE_KEY_SUFFIX, None)
    await sweep(redis)
    assert not stored(redis)


async def test_a_sweep_after_any_write_of_a_restore_deletes_nothing(
    redis: Commands, tmp_path: Path
) -> None:
    for name in "abcd":
        await redis("RPUSH", name, *ELEMENTS[:500])
        await redis("RENAME", name, name * 2)  # may move the root away from its registry entry
    data = {key: record.value for key, record in redis.client.records.items()}
    write_file(tmp_path / "backup", data, partitions=8)

    class Swept(MemoryClient):
        async def put_many(self, items: dict[bytes, bytes], **_options: Any) -> None:
            for key, value in reversed(items.items()):
                self.write(key, value)
                await sweeper.sweep(self, b"redis/0/")

    target = Swept()
    with BackupReader.open(tmp_path / "backup") as reader:
        rows = list(backup_rows(reader))
    assert all(layout.REGISTRY in row.key for row in rows[-4:])
    await Importer(iter(rows), lambda _done: None).run(target)
    assert {key: record.value for key, record in target.records.items()} == data


async def test_a_new_collection_under_an_old_name_survives_the_sweep(redis: Commands) -> None:
    await redis("RPUSH l", *ELEMENTS)
    old = stored(redis)
    await redis("DEL l")
    await redis("RPUSH l", *ELEMENTS)
    await sweep(redis)
    assert not old & stored(redis)
    assert await redis("LRANGE l 0 -1") == ELEMENTS


@pytest.mark.parametrize("commit_pages", [512, 4])
async def test_renamed_copied_and_moved_collections_are_independent(
    redis: Commands, monkeypatch: pytest.MonkeyPatch, commit_pages: int
) -> None:
    monkeypatch.setattr(pages, "COMMIT_PAGES_MAX", commit_pages)
    await redis("RPUSH a", *ELEMENTS)
    await redis.multi(
        "LPOP a", "RENAME a b", "COPY b c", "COPY b d", "RPOP c", "MOVE d 1", "LPOP b"
    )
    await sweep(redis)
    assert await redis("LRANGE b 0 -1") == ELEMENTS[2:]
    assert await redis("LRANGE c 0 -1") == ELEMENTS[1:-1]
    await redis.client.delete_range(prefix=b"redis/0/")
    redis.database = 1
    assert await redis("LRANGE d 0 -1") == ELEMENTS[1:]


@pytest.mark.parametrize("delay", range(6))
async def test_a_rename_during_a_sweep_keeps_the_pages(redis: Commands, delay: int) -> None:
    await redis("RPUSH a", *ELEMENTS)
    renaming = await uncommitted(redis, "RENAME a b")

    async def commit_late() -> None:
        for _ in range(delay):
            await asyncio.sleep(0)
        await renaming.commit()

    await asyncio.gather(sweep(redis), commit_late())
    assert await redis("LRANGE b 0 -1") == ELEMENTS


async def test_the_pages_of_a_newer_format_are_not_swept(redis: Commands) -> None:
    await redis("RPUSH l", *ELEMENTS)
    before = stored(redis)
    await redis.client.put(b"redis/0/l", MARKER + b"l\x03 and whatever follows")
    await sweep(redis)
    assert stored(redis) == before
    assert "upgrade this gateway" in await redis("LLEN l")


@pytest.mark.usefixtures("written_ahead")
async def test_a_large_change_is_atomic_and_its_old_pages_are_swept(redis: Commands) -> None:
    await redis("RPUSH l", *ELEMENTS)
    pushing = await uncommitted(redis, "LPUSH l", *ELEMENTS)
    await sweep(redis)
    assert await redis("LRANGE l 0 -1") == ELEMENTS
    await pushing.commit()
    await sweep(redis)
    assert await redis("LRANGE l 0 -1") == ELEMENTS[::-1] + ELEMENTS
    await redis("LTRIM l 0 0")
    await sweep(redis)
    assert list(redis.client.records) == [b"redis/0/l"]


@pytest.mark.usefixtures("written_ahead")
async def test_pages_written_ahead_are_swept_if_the_commit_is_too_late(redis: Commands) -> None:
    await redis("RPUSH l", *ELEMENTS)
    before = stored(redis)
    pushing = await uncommitted(redis, "LPUSH l", *ELEMENTS)
    redis.client.advance(LEASE_S)
    await sweep(redis)
    with pytest.raises(TransactionConflict):
        await pushing.commit()
    assert stored(redis) == before
    assert await redis("LRANGE l 0 -1") == ELEMENTS


@pytest.mark.usefixtures("written_ahead")
async def test_a_sweep_keeps_the_pages_that_a_retry_has_reused(
    redis: Commands, monkeypatch: pytest.MonkeyPatch
) -> None:
    await redis("RPUSH l", *ELEMENTS)
    other, commit = Commands(client=redis.client), MemoryTransaction.commit

    async def commit_after_another_write(txn: MemoryTransaction, **options: Any) -> None:
        monkeypatch.setattr(MemoryTransaction, "commit", commit)
        await other("LSET l 0", ELEMENTS[1])
        await commit(txn, **options)

    monkeypatch.setattr(MemoryTransaction, "commit", commit_after_another_write)
    async with RedisGateway(lambda _token: redis.client, GatewaySettings(timeout_s=600)) as gateway:
        assert await Peer(gateway)("LPUSH l", *ELEMENTS) == 2 * len(ELEMENTS)
    await sweep(redis)
    assert await redis("LRANGE l 0 -1") == [*ELEMENTS[::-1], ELEMENTS[1], *ELEMENTS[1:]]


def test_the_sweeper_survives_errors_and_deletes_pages_that_other_gateways_left() -> None:
    async def scenario() -> None:
        writer = Commands()
        task = asyncio.create_task(sweeper.sweep_forever(Commands(client=writer.client).store))
        await asyncio.sleep(1)
        await writer("RPUSH l", *ELEMENTS)
        await writer("DEL l")
        writer.client.failures += [PermissionDenied("no"), ReadOnly("no"), Unavailable("no leader")]
        await asyncio.sleep(sweeper.PAUSE_S * (3 * sweeper.ROUNDS_PER_VISIT + 2))
        assert not writer.client.records
        assert task.cancel()

    virtual_time.run(scenario())


def test_an_idle_gateway_of_a_standby_logs_only_once_that_it_does_not_sweep() -> None:
    async def scenario() -> None:
        redis = Commands()
        await redis("RPUSH l", *ELEMENTS)
        redis.client.write(b"redis/0/l", None)
        redis.client.write(STATE_KEY_SUFFIX, b"{}")
        task = asyncio.create_task(sweeper.sweep_forever(redis.store))
        await asyncio.sleep(3600)
        assert task.cancel()

    with capture_logs() as logs:
        virtual_time.run(scenario())
    assert [line["event"] for line in logs] == ["a mirror's target is not swept"]


# --- sweeping while keys are lost and put back


def contents(redis: Commands) -> dict[bytes, bytes]:
    return {key: record.value for key, record in redis.client.records.items()}


def put_back(redis: Commands, old: dict[bytes, bytes]) -> None:
    """Makes the keys equal to `old` at one moment, as on a prefix that is read-only meanwhile."""
    now = contents(redis)
    for key in now.keys() | old.keys():
        if now.get(key) != old.get(key):
            redis.client.write(key, old.get(key))


async def sweep_around(redis: Commands, turns: int, event: Callable[[], object]) -> None:
    """Sweeps, and lets `event` happen after `turns` turns of the event loop."""
    sweeping = asyncio.create_task(sweeper.sweep(redis.client, b"redis/0/"))
    for _ in range(turns):
        await asyncio.sleep(0)
    event()
    await sweeping


@pytest.fixture
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sweeper, "_DELETES_PER_STEP", 2)


@pytest.mark.parametrize("meanwhile", ["EXISTS b", "SET b other"])
async def test_pages_outlive_a_root_that_a_recovery_has_lost(
    redis: Commands, meanwhile: str
) -> None:
    await redis("RPUSH a", *ELEMENTS)
    await redis("RENAME a b")
    backup = contents(redis)
    redis.client.recover(lost=[b"redis/0/b"])
    await redis(meanwhile)
    await sweep(redis)
    redis.client.write(b"redis/0/b", backup[b"redis/0/b"])
    assert await redis("LRANGE b 0 -1") == ELEMENTS


async def test_pages_outlive_a_rename_of_which_a_recovery_has_kept_half(redis: Commands) -> None:
    await redis("RPUSH a", *ELEMENTS)
    await redis("RENAME a b")
    registry = {key: redis.client.records[key] for key in stored(redis)}
    await redis("RENAME b c")
    redis.client.records |= registry
    redis.client.recover()
    await sweep(redis)
    assert await redis("LRANGE c 0 -1") == ELEMENTS


@pytest.mark.usefixtures("written_ahead")
async def test_a_garbage_list_from_before_a_recovery_is_not_trusted(redis: Commands) -> None:
    await redis("RPUSH a", *ELEMENTS)
    await redis("RENAME a b")
    old_root = redis.client.records[b"redis/0/b"]
    await redis("LPUSH b", *ELEMENTS)
    redis.client.records[b"redis/0/b"] = old_root
    redis.client.recover()
    await sweep(redis)
    assert await redis("LRANGE b 0 -1") == ELEMENTS


async def test_collections_that_are_deleted_after_a_recovery_are_swept(redis: Commands) -> None:
    for name in "ab":
        await redis("RPUSH", name, *ELEMENTS)
    await redis("RENAME b renamed")
    redis.client.recover()
    await redis("DEL a")
    await sweep(redis)
    await redis("DEL renamed")
    await sweep(redis)
    assert not redis.client.records


async def test_a_recovery_during_a_sweep_keeps_the_pages(redis: Commands) -> None:
    for name in "ab":
        await redis("RPUSH", name, *ELEMENTS)
        await redis("RENAME", name, name * 2)
    before = stored(redis)
    await sweep_around(redis, 2, lambda: redis.client.recover([b"redis/0/aa", b"redis/0/bb"]))
    assert stored(redis) == before


@pytest.mark.usefixtures("small_steps", "written_ahead")
@pytest.mark.parametrize("mistake", ["DEL l", "LTRIM l 0 300"])
async def test_a_sweep_stops_at_whichever_moment_a_restore_puts_a_collection_back(
    redis: Commands, mistake: str
) -> None:
    await redis("RPUSH l", *ELEMENTS[:1500])
    backup = contents(redis)
    for turns in range(45):
        await redis(mistake)
        await sweep_around(redis, turns, lambda: put_back(redis, backup))
        assert contents(redis) == backup


@pytest.mark.usefixtures("small_steps")
async def test_a_sweep_stops_at_whichever_moment_a_mirror_starts(redis: Commands) -> None:
    await redis("RPUSH l", *ELEMENTS[:1500])
    await redis("DEL l")
    deleted = contents(redis)
    without_root = deleted | {STATE_KEY_SUFFIX: b"{}"}
    for turns in range(45):
        put_back(redis, deleted)
        await sweep_around(redis, turns, lambda: put_back(redis, without_root))
        assert contents(redis) == without_root


async def test_a_rename_just_before_a_sweep_renews_an_entry_keeps_its_pages(
    redis: Commands,
) -> None:
    await redis("RPUSH a", *ELEMENTS[:1500])
    await redis("RENAME a b")
    redis.client.recover()
    for turns in range(25):
        recovered = dict(redis.client.records)
        await redis("RENAME b c")
        renamed = contents(redis)
        redis.client.records = recovered
        await sweep_around(redis, turns, lambda: put_back(redis, renamed))  # noqa: B023
        await sweep(redis)
        assert contents(redis) == renamed
        await redis("RENAME c b")
        redis.client.recover()


@pytest.mark.usefixtures("small_steps", "written_ahead")
async def test_a_sweep_stops_at_whichever_moment_a_garbage_list_gets_a_lease(
    redis: Commands,
) -> None:
    await redis("RPUSH l", *ELEMENTS[:1500])
    await uncommitted(redis, "LPUSH l", *ELEMENTS)
    leased = contents(redis)
    for turns in range(25):
        put_back(redis, {key: each for key, each in leased.items() if layout.LEASES not in key})
        await sweep_around(redis, turns, lambda: put_back(redis, leased))
        assert contents(redis) == leased


async def test_cached_pages_do_not_outlast_a_restore() -> None:
    redis = Commands()
    await redis("RPUSH l", *ELEMENTS)
    backup = contents(redis)
    await redis("LSET l 1000 newer")
    await redis("RPUSH other", *ELEMENTS[::-1])
    newer_keys = stored(redis) - backup.keys()
    put_back(redis, backup)
    assert await redis("LRANGE l 0 -1") == ELEMENTS
    await redis("RPUSH other", *ELEMENTS)
    assert not newer_keys & stored(redis)
    assert await redis("LRANGE other 0 -1") == ELEMENTS


# --- the sweeper's throughput


async def test_a_sweep_of_many_collections_takes_few_round_trips(redis: Commands) -> None:
    for number in range(400):
        await redis("RPUSH", number, *[b"x" * 3000] * (600 if number == 100 else 4))
    live = [100, *range(1, 400, 40)]
    await redis("DEL", *(number for number in range(400) if number not in live))
    before = redis.client.round_trips
    await sweep(redis)
    assert redis.client.round_trips - before < 100
    assert len(stored(redis)) < 700
    assert [len(await redis("LRANGE", each, 0, -1)) for each in live] == [600] + [4] * 10


@pytest.mark.usefixtures("small_steps")
async def test_a_step_that_fails_keeps_the_entry_of_its_collection_and_holds_up_no_other(
    redis: Commands, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def conflict_once(_function: Any) -> None:
        monkeypatch.delattr(redis.client, "run")
        raise TransactionConflict("busy")

    for name in "ab":
        await redis("RPUSH", name, *ELEMENTS)
    await redis("DEL a b")
    redis.client.run = conflict_once
    await sweep(redis)
    assert sum(layout.REGISTRY in key for key in stored(redis)) == 1
    await sweep(redis)
    assert not stored(redis)
