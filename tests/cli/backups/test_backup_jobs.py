"""Backup and restore between clusters of different shapes, over real connections to fake nodes."""

import asyncio
import os
import time
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore import AsyncClient
from kvstore.backup.reader import BackupReader
from kvstore.backup.writer import BackupWriter
from kvstore.cli.backups.backup_jobs import write_backup
from kvstore.cluster.partition.map import ClusterSettings
from kvstore.codec.record import decode_record
from kvstore.datatools.archive.restore import (
    backup_rows,
    check_backup,
    chunks_present,
    differs_only_by_expiry,
    require_empty_cluster,
    summarize_cluster,
)
from kvstore.datatools.files.importer import Importer
from kvstore.errors import CorruptionError, InvalidArgument, Unavailable
from tests.client.fake_cluster import FakeCluster, running

Data = dict[bytes, bytes]
GATEWAY_STATE = b"redis/{channels}/\xffKV\x00notify-keyspace-events/x"
"""A key that a restore leaves out."""


def no_progress(_position: int, _records: int) -> None:
    pass


def client_of(cluster: FakeCluster) -> AsyncClient:
    return AsyncClient(cluster.endpoints)


async def put_all(cluster: FakeCluster, data: Data) -> None:
    async with client_of(cluster) as kv:
        await asyncio.gather(*(kv.put(key, value) for key, value in data.items()))


async def back_up(cluster: FakeCluster, path: Path) -> None:
    async with client_of(cluster) as kv:
        with BackupWriter(path, replace=True) as writer:
            await write_backup(kv, writer, per_partition=True)


async def restore(cluster: FakeCluster, path: Path, present: frozenset[bytes] = frozenset()) -> int:
    async with client_of(cluster) as kv:
        footer = check_backup(path, no_progress)[0].footer
        with BackupReader.open(path) as reader:
            importer = Importer(backup_rows(reader, present, footer), lambda _done: None)
            await importer.run(kv)
        return importer.done


async def present(cluster: FakeCluster, path: Path) -> frozenset[bytes]:
    async with client_of(cluster) as kv:
        return await chunks_present(kv, path, no_progress)


@settings(max_examples=12)
@given(
    data=st.dictionaries(st.binary(min_size=1, max_size=9), st.binary(max_size=30), max_size=30),
    before=st.integers(1, 5),
    after=st.integers(1, 5),
)
async def test_a_restore_brings_back_the_data_whatever_the_number_of_partitions(
    tmp_path_factory: pytest.TempPathFactory, data: Data, before: int, after: int
) -> None:
    path = tmp_path_factory.mktemp("backup") / "a"
    async with running(1, before) as source, running(1, after) as target:
        await put_all(source, data)
        await back_up(source, path)
        await restore(target, path)
        assert target.data == data
        async with client_of(target) as kv:
            found, (_reader, written) = (
                await summarize_cluster(kv, no_progress),
                check_backup(path, no_progress),
            )
            assert (found.records, found.hash) == (written.records, written.hash)


async def test_each_section_keeps_revisions_and_the_restore_gives_new_ones(
    tmp_path: Path,
) -> None:
    async with running(1, 1) as source, running(1, 1) as target:
        for value in (b"1", b"2", b"3"):
            await put_all(source, {b"key": value})
        await back_up(source, tmp_path / "a")
        reader, _contents = check_backup(tmp_path / "a", no_progress)
        assert [section.start.revision for section in reader.footer.sections] == [3]
        await restore(target, tmp_path / "a")
        record = decode_record(target.partitions[0].data[b"key"])
        assert (record.value, record.version, record.mod_revision) == (b"3", 1, 1)


async def test_verification_tolerates_keys_that_expired_since_the_backup(tmp_path: Path) -> None:
    path = tmp_path / "a"
    async with running(1, 2) as source, running(1, 3) as target:
        await put_all(source, some(20))
        async with client_of(source) as kv:
            await kv.put_many({f"session-{number}": b"x" for number in range(9)}, ttl=5)
        await back_up(source, path)
        await restore(target, path)
        for partition in target.partitions:
            partition.clock_ms += 10_000_000_000
            partition.expire()
        _reader, in_file = check_backup(path, no_progress)
        async with client_of(target) as kv:
            left = await summarize_cluster(kv, no_progress)
            assert (left.records, in_file.records) == (20, 29)
            assert left.matches_after_expiry(in_file)
            await kv.put("key-0003", b"other")
            assert not (await summarize_cluster(kv, no_progress)).matches_after_expiry(in_file)
            await kv.delete("key-0003")
            assert not (await summarize_cluster(kv, no_progress)).matches_after_expiry(in_file)


@pytest.mark.parametrize(
    ("changes", "is_same"),
    [
        ({}, True),
        ({"short": None}, True),
        ({"long": None}, False),
        ({"long": b"other"}, False),
        ({"short": None, "foreign": b"x"}, False),
        ({GATEWAY_STATE: None}, True),
        ({GATEWAY_STATE: None, "foreign": b"x"}, False),
    ],
)
async def test_verification_compares_the_keys_with_a_ttl(
    tmp_path: Path, changes: dict[str | bytes, bytes | None], is_same: bool
) -> None:
    path = tmp_path / "a"
    async with running(1, 2) as cluster, client_of(cluster) as kv:
        await kv.put("short", b"x", ttl=600)
        await kv.put("long", b"x", ttl=86_400)
        await kv.put(GATEWAY_STATE, b"x", ttl=86_400)
        await back_up(cluster, path)
        for key, value in changes.items():
            await (kv.delete(key) if value is None else kv.put(key, value, ttl=600))
        assert await differs_only_by_expiry(kv, path, time.monotonic() - 3600) == is_same


async def test_a_restore_refuses_a_cluster_with_a_key_in_any_partition() -> None:
    async with running(1, 4) as cluster:
        async with client_of(cluster) as kv:
            await require_empty_cluster(kv)
        for partition in range(4):
            (key,) = cluster.keys_of(partition, 1)
            await put_all(cluster, {key: b""})
            async with client_of(cluster) as kv:
                with pytest.raises(InvalidArgument, match=f"not empty: it has key {key.decode()};"):
                    await require_empty_cluster(kv)
                await kv.delete(key)


def some(count: int) -> Data:
    return {b"key-%04d" % number: b"%d" % number for number in range(count)}


async def test_an_interrupted_restore_is_completed(tmp_path: Path) -> None:
    data = some(200)
    path = tmp_path / "a"
    async with running(1, 3) as source, running(1, 2) as target:
        await put_all(source, data)
        await back_up(source, path)
        for left in (0, 1, 70, 199, 200):
            await put_all(target, dict(list(data.items())[:left]))
            have = await present(target, path)
            put = await restore(target, path, have)
            assert target.data == data
            assert put == 0 if left == 200 else put >= 200 - left
            for partition in target.partitions:
                partition.data.clear()


async def test_a_resumed_restore_skips_chunks_that_are_present(tmp_path: Path) -> None:
    path = tmp_path / "a"
    async with running(1, 1) as cluster:
        await put_all(cluster, some(6))  # two rows to a chunk
        await back_up(cluster, path)
        async with client_of(cluster) as kv:
            await kv.delete(b"key-0002")
        assert await present(cluster, path) == {b"key-0000", b"key-0004"}
        assert await restore(cluster, path, await present(cluster, path)) == 2
        assert cluster.data == some(6)


@pytest.mark.parametrize(
    ("strange", "refusal"),
    [
        ({b"key-0003": b"other"}, "key key-0003 has another value in the cluster than in"),
        ({b"foreign": b"1"}, "the cluster has 21 keys, and 20 of them are in"),
    ],
)
async def test_resuming_refuses_a_cluster_with_other_keys_or_values(
    tmp_path: Path, strange: Data, refusal: str
) -> None:
    path = tmp_path / "a"
    async with running(1, 2) as cluster:
        await put_all(cluster, some(20))
        await back_up(cluster, path)
        await put_all(cluster, strange)
        with pytest.raises(InvalidArgument, match=refusal):
            await present(cluster, path)


@pytest.mark.parametrize(
    ("key_bytes_max", "value_bytes_max", "refusal"),
    [
        (8, 2, r"the value of key key-0100 has 3 bytes; the cluster's limit is 2"),
        (7, 3, r"key key-\d+ has 8 bytes; the cluster's limit is 7"),
        (8, 3, None),
    ],
)
async def test_the_size_limits_of_the_cluster_are_checked_before_anything_is_written(
    tmp_path: Path, key_bytes_max: int, value_bytes_max: int, refusal: str | None
) -> None:
    path = tmp_path / "a"
    async with running(1, 1) as cluster:
        await put_all(cluster, some(120))
        await back_up(cluster, path)
    limits = ClusterSettings(1, 1, key_bytes_max, value_bytes_max)
    if refusal is None:
        check_backup(path, no_progress, limits)
    else:
        with pytest.raises(InvalidArgument, match=refusal):
            check_backup(path, no_progress, limits)


async def test_corruption_found_during_a_restore_aborts_it(tmp_path: Path) -> None:
    path = tmp_path / "a"
    async with running(1, 1) as source, running(1, 1) as target:
        await put_all(source, some(40))
        await back_up(source, path)
        bad = bytearray(path.read_bytes())
        bad[len(bad) // 2] ^= 1
        path.write_bytes(bad)
        with pytest.raises(CorruptionError, match="it is damaged"):
            await restore(target, path)
        assert target.data.items() < some(40).items(), "only verified chunks were written"


async def test_a_backup_that_fails_leaves_no_file(tmp_path: Path) -> None:
    path = tmp_path / "a"
    async with running(1, 2) as cluster:
        await put_all(cluster, some(20))

        async def not_the_last(node, partition, context):  # type: ignore[no-untyped-def]
            for chunk in partition.chunks()[:-1]:
                await context.write(chunk)

        cluster.nodes[1].on_backup = not_the_last
        with pytest.raises(Unavailable, match="broke off"):
            await back_up(cluster, path)
    assert os.listdir(tmp_path) == []
