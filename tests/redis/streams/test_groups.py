"""Consumer groups: their cost, their format, and how they meet the commands on keys.

tests/redis/comparison checks their replies against Redis.
"""

from collections import Counter
from pathlib import Path
from typing import Any

import pytest

from kvstore.backup.reader import BackupReader
from kvstore.cli.backups.restore_jobs import backup_rows
from kvstore.datatools.files.importer import Importer
from kvstore.gateways.redis.collections.access import load, save
from kvstore.gateways.redis.collections.stream_ids import PART_BITS
from kvstore.gateways.redis.core.command import CommandGroup, CommandTable
from kvstore.gateways.redis.core.layout import unpack_value
from kvstore.gateways.redis.core.transaction import RedisTransaction
from kvstore.gateways.redis.structures.stream import ID_BYTES, RedisStream, StreamMetadata
from kvstore.gateways.redis.table import COMMAND_GROUPS
from kvstore.gateways.redis.tree.cache import PageCache
from kvstore.gateways.redis.tree.node import TreeNode
from tests.backup.files import write_file
from tests.redis.collections.test_large import CountingClient, stored, sweep
from tests.redis.conftest import Commands
from tests.redis.memory import MemoryClient


@pytest.fixture
def redis() -> Commands:
    """Runs commands without a page cache, which would hide the loss of a page."""
    redis = Commands()
    redis.store.page_cache = PageCache(0)
    return redis


filling = CommandGroup("tests")


@filling.command("FILL", 3)
async def _append_entries(txn: RedisTransaction, arguments: list[bytes]) -> None:
    """Appends entries with the ids 1-0, 2-0 and so on, many times faster than XADD."""
    stream = await load(txn, arguments[0], RedisStream)
    numbers = range(len(stream) + 1, len(stream) + 1 + int(arguments[1]))
    fields = TreeNode(0, [b"payload", bytes(20)]).encode()
    entries = [(number << PART_BITS).to_bytes(ID_BYTES) + fields for number in numbers]
    await stream.tree.splice(len(stream), len(stream), entries)
    stream.metadata = StreamMetadata(numbers[-1] << PART_BITS, 0, numbers[-1])
    await save(txn, stream)


async def fill(redis: Commands, entries: int, pending: int) -> None:
    """Creates the stream `jobs`. The consumers `a` and `b` of group `g` share `pending` entries."""
    redis.table = CommandTable([*COMMAND_GROUPS, filling], {})
    for added in range(0, entries, 10_000):
        await redis("FILL jobs", min(entries - added, 10_000))
    await redis("XGROUP CREATE jobs g 0")
    for turn in range(20):
        await redis(f"XREADGROUP GROUP g {'ab'[turn % 2]} COUNT {pending // 20} STREAMS jobs >")


async def state(redis: Commands, key: str = "jobs") -> Any:
    return await redis(f"XINFO STREAM {key} FULL COUNT 0")


def version(redis: Commands) -> int:
    return unpack_value(redis.client.records[b"redis/0/jobs"].value)[1][0]


async def cost_of_a_job(entries: int, pending: int) -> Counter[str]:
    redis = Commands(client=CountingClient())
    await fill(redis, entries, pending)
    redis.store.page_cache = PageCache()
    redis.client.cost.clear()
    commits = redis.client.commits
    for number in range(20):
        ((_, (_entry,)),) = await redis("XREADGROUP GROUP g a COUNT 1 STREAMS jobs >")
        assert await redis("XACK jobs g", 1 + number * pending // 20) == 1
    assert redis.client.commits - commits == 40
    return redis.client.cost


@pytest.mark.parametrize(
    ("entries", "pending"),
    [
        (5000, 4000),
        pytest.param(1_000_000, 100_000, marks=pytest.mark.chaos),
    ],
)
async def test_reading_and_acknowledging_in_a_large_stream_cost_at_most_five_times_as_much(
    entries: int, pending: int
) -> None:
    small, large = await cost_of_a_job(100, 80), await cost_of_a_job(entries, pending)
    assert large["reads"] <= 5 * small["reads"]
    assert large["records"] <= 5 * small["records"]
    assert large["bytes"] <= 5 * small["bytes"]


async def test_a_stream_has_version_2_only_while_it_has_groups(redis: Commands) -> None:
    await redis("XADD jobs 1 a b")
    without_groups = redis.client.records[b"redis/0/jobs"].value
    assert version(redis) == 1
    await redis("XGROUP CREATE jobs g 0")
    await redis("XREADGROUP GROUP g a STREAMS jobs >")
    assert version(redis) == 2
    await redis("XGROUP DESTROY jobs g")
    assert redis.client.records[b"redis/0/jobs"].value == without_groups


async def test_polling_an_exhausted_group_writes_nothing(redis: Commands) -> None:
    await fill(redis, 20, 20)
    revision = redis.client.revision
    await redis("XREADGROUP GROUP g a STREAMS jobs >")
    assert await redis("XAUTOCLAIM jobs g c 60000 0") == [b"0-0", [], []]
    assert await redis("XACK jobs g 21") == 0
    assert redis.client.revision == revision


async def test_groups_follow_rename_copy_and_move(redis: Commands) -> None:
    await fill(redis, 600, 500)
    before = await state(redis)
    await redis.multi("COPY jobs copy", "RENAME jobs renamed", "COPY copy moved", "MOVE moved 1")
    assert await redis("XGROUP DELCONSUMER copy g a") == 250
    await sweep(redis)
    assert await state(redis, "renamed") == before
    assert await redis("XPENDING copy g") == [250, b"26-0", b"500-0", [[b"b", b"250"]]]
    await redis("SELECT 1")
    assert await state(redis, "moved") == before


@pytest.mark.parametrize("removal", ["DEL jobs", "SET jobs 1", "PEXPIRE jobs 1"])
async def test_the_pages_of_groups_are_swept_with_their_stream(
    redis: Commands, removal: str
) -> None:
    await fill(redis, 600, 500)
    await redis("XTRIM jobs MAXLEN 0")
    await sweep(redis)
    assert (await redis("XPENDING jobs g"))[0] == 500
    await redis(removal)
    redis.client.advance(1)
    await sweep(redis)
    assert not stored(redis)


async def test_destroying_a_group_frees_its_pages_and_keeps_other_groups(redis: Commands) -> None:
    await fill(redis, 600, 500)
    await redis.multi("XGROUP CREATE jobs h 598", "XREADGROUP GROUP h a STREAMS jobs >")
    await redis.multi("XTRIM jobs MAXLEN 0", "XGROUP DESTROY jobs g")
    assert await redis("XPENDING jobs h") == [2, b"599-0", b"600-0", [[b"a", b"2"]]]
    assert not stored(redis)


async def test_groups_survive_a_backup_and_a_sweep_at_any_moment_of_its_restore(
    redis: Commands, tmp_path: Path
) -> None:
    await fill(redis, 400, 300)
    data = {key: record.value for key, record in redis.client.records.items()}
    write_file(tmp_path / "backup", data, partitions=8)

    class Swept(MemoryClient):
        async def put_many(self, items: dict[bytes, bytes], **_options: Any) -> None:
            for key, value in items.items():
                self.write(key, value)
                await sweep(restored)

    restored = Commands(client=Swept())
    with BackupReader.open(tmp_path / "backup") as reader:
        await Importer(backup_rows(reader), lambda _done: None).run(restored.client)
    assert await state(restored) == await state(redis)


async def test_group_commands_keep_the_ttl_of_the_stream(redis: Commands) -> None:
    await redis.multi("XADD jobs 1 a b", "EXPIRE jobs 100")
    for request in (
        "XGROUP CREATE jobs g 0",
        "XREADGROUP GROUP g a STREAMS jobs >",
        "XACK jobs g 1",
    ):
        await redis(request)
    assert await redis("TTL jobs") == 100


async def test_a_read_that_fails_at_its_second_stream_delivers_nothing(redis: Commands) -> None:
    await fill(redis, 600, 500)
    before = await state(redis)
    assert (await redis("XREADGROUP GROUP g a STREAMS jobs absent > >")).startswith("-NOGROUP")
    assert await state(redis) == before


async def test_only_entries_that_have_been_idle_long_enough_are_claimed(redis: Commands) -> None:
    await fill(redis, 40, 40)
    await redis("XCLAIM jobs g a 0 5 30 IDLE 7200000 JUSTID")
    assert await redis("XCLAIM jobs g c 3600000 4 JUSTID") == []
    claim = "XAUTOCLAIM jobs g c 3600000 {} COUNT 2 JUSTID"
    assert await redis(claim.format(0)) == [b"21-0", [b"5-0"], []]
    assert await redis(claim.format(21)) == [b"0-0", [b"30-0"], []]
    ((_, owned),) = await redis("XREADGROUP GROUP g c STREAMS jobs 0")
    assert [entry_id for entry_id, _ in owned] == [b"5-0", b"30-0"]
    assert await redis("XPENDING jobs g") == [
        *(40, b"1-0", b"40-0"),
        [[b"a", b"18"], [b"b", b"20"], [b"c", b"2"]],
    ]


async def test_an_entry_that_is_delivered_again_after_setid_changes_its_owner(
    redis: Commands,
) -> None:
    await fill(redis, 20, 20)
    await redis.multi("XGROUP SETID jobs g 0", "XREADGROUP GROUP g c STREAMS jobs >")
    assert (await redis("XPENDING jobs g"))[3] == [[b"c", b"20"]]
