"""`kvstore restore --replace --partitions`, which refills the partitions that were left empty."""

import asyncio
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore import AsyncClient, ReadOnly, Unavailable
from kvstore.backup.reader import BackupReader
from kvstore.backup.writer import BackupEncoder
from kvstore.client.admin.recovery.survivor_backup import write_empty_section
from kvstore.codec.backup import SectionVerifier, encode_rows
from kvstore.codec.routing import partition_for
from kvstore.datatools.archive import replace
from tests.conftest import error_line
from tests.datatools.mirror.test_redis_data import send

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

OLD = {b"key%d" % number: b"old" for number in range(40)}
NEW = {b"key%d" % number: b"new" for number in range(20, 60)}


@pytest.fixture
def file(tmp_path):
    return str(tmp_path / "a.backup")


@pytest.fixture
def restore(command, source, at_source, file):
    """Backs up OLD, writes NEW instead, and returns a function that runs `restore --replace`."""
    source.put_many(OLD)
    assert command("backup", file, *at_source).code == 0
    source.delete_many(OLD)
    source.put_many(NEW)
    return lambda *flags: command("restore", file, "--replace", "--yes", *flags, *at_source)


def test_a_refill_puts_back_only_the_keys_of_its_partitions(restore, source):
    assert "transactions may be applied in part" in restore("--partitions=0,2-3").err
    assert dict(source.scan()) == {
        **{key: value for key, value in OLD.items() if source.locate(key).partition != 1},
        **{key: value for key, value in NEW.items() if source.locate(key).partition == 1},
    }


def test_a_refill_of_a_prefix_leaves_the_other_keys_of_its_partitions(restore, source):
    assert restore("--partitions=0-3", "--prefix=key2").code == 0
    assert dict(source.scan()) == NEW | {key: b"old" for key in OLD if key.startswith(b"key2")}


@pytest.mark.parametrize(
    ("flags", "advice"),
    [
        ("--partitions=2-4", "only the partitions 0 to 3"),
        ("--partitions=2-1", "must be a list of partitions"),
        ("--partitions=1 --partitions=2", "given twice"),
        ("--partitions=1 --all", "excludes --all"),
        ("--missing-in=0-3", "give --replace --partitions"),
        ("--reapply", "give --replace --all"),
    ],
)
def test_a_wrong_selection_changes_nothing(restore, source, flags, advice):
    assert advice in error_line(restore(*flags.split()))
    assert dict(source.scan()) == NEW


@pytest.mark.parametrize("first", ["--all", "--partitions=0-1"])
def test_a_refill_leaves_another_interrupted_restore_read_only(restore, source, monkeypatch, first):
    async def fail(*_arguments):
        raise Unavailable("no leader")

    with monkeypatch.context() as patch:
        patch.setattr(replace, "_write", fail)
        assert "stays read-only: continue with kvstore restore" in restore(first).err
    assert "run it again" in error_line(restore("--partitions=0"))
    with pytest.raises(ReadOnly):
        source.put("key", "1")
    assert restore(first).code == 0
    source.put("key", "1")


def drop_partition(file, partition):
    """Leaves the backup as `kvstore recover` writes it if it has no copy of `partition`."""
    with BackupReader.open(Path(file)) as reader:
        chunks = [chunk for chunk in reader.chunks() if chunk]
    count = reader.header.partitions
    with open(file, "wb") as output:
        writer = BackupEncoder(output, Path(file))
        writer.write_header(reader.header, reader.users)
        for start in (each.start for each in reader.footer.sections):
            if start.partition == partition:
                write_empty_section(writer, partition, count)
                continue
            own = [r for c in chunks for r in c if partition_for(r[0], count) == start.partition]
            rows = encode_rows([key for key, _ in own], [record for _, record in own])
            verifier = SectionVerifier(start.partition, count)
            verifier.add(rows)
            writer.begin_section(start)
            writer.write_rows(rows)
            writer.end_section(verifier.end())
        writer.finish()


def test_a_backup_that_lacks_a_partition_deletes_none_of_its_keys(restore, source, file):
    drop_partition(file, 1)
    for scope in ("--all", "--prefix=key", "--partitions=0-1"):
        assert "give --partitions 0,2-3," in error_line(restore(scope))
    assert dict(source.scan()) == NEW
    assert restore("--partitions=0,2-3").code == 0
    kept = {key for key in NEW if source.locate(key).partition == 1}
    assert {key for key, value in source.scan() if value == b"new"} == kept


FIELDS = " ".join(f"f{number} {'x' * 100}" for number in range(200))
CREATE_RENAMED = (f"HSET old {FIELDS}", "RENAME old new")


@pytest.fixture
def redis(clusters):
    async def run(requests):
        return await send(AsyncClient(clusters[0].endpoints, timeout_s=60), list(requests))

    return lambda *requests: asyncio.run(run(requests))


@pytest.mark.parametrize("lacks_root", [False, True])
def test_a_backup_with_a_part_of_a_collection_changes_nothing(
    command, redis, source, at_source, file, lacks_root
):
    redis(*CREATE_RENAMED)
    assert command("backup", file, *at_source).code == 0
    of_root = source.locate("redis/0/new").partition
    (of_pages,) = {source.locate(key).partition for key in source.scan_keys()} - {of_root}
    missing, saved = (of_root, of_pages) if lacks_root else (of_pages, of_root)
    drop_partition(file, missing)
    redis("HSET new f0 later")
    before = dict(source.scan())
    result = command("restore", file, "--replace", "--yes", f"--partitions={saved}", *at_source)
    assert "only a part of the Redis collection redis/0/new" in error_line(result)
    assert dict(source.scan()) == before


@pytest.mark.parametrize(("loses_root", "is_saved"), [(False, True), (True, True), (False, False)])
def test_a_renamed_collection_is_whole_again_whichever_partition_is_refilled(
    command, redis, source, at_source, file, loses_root, is_saved
):
    def partition(key):
        return source.locate(key).partition

    *_, saved = redis(*(CREATE_RENAMED if is_saved else []), "HGETALL new")
    assert command("backup", file, *at_source).code == 0
    redis(*([] if is_saved else CREATE_RENAMED), "HSET new f0 later f199 later")
    (of_pages,) = {partition(key) for key in source.scan_keys()} - {partition("redis/0/new")}
    lost = partition("redis/0/new") if loses_root else of_pages
    source.delete_many([key for key in source.scan_keys() if partition(key) == lost])
    flags = "--replace", "--yes", f"--partitions={lost}"
    assert command("restore", file, *flags, *at_source).code == 0
    assert redis("HGETALL new") == [saved]


TERMINATED_AFTER_A_WRITE = """
import os, signal, sys
from kvstore.cli.main import main
from kvstore.datatools.archive import replace

write = replace._write

async def write_and_terminate(*arguments):
    await write(*arguments)
    replace._write = write
    os.kill(os.getpid(), signal.SIGTERM)

replace._write = write_and_terminate
sys.exit(main())
"""


def test_sigterm_ends_a_refill_without_a_traceback_and_a_second_run_finishes_it(
    restore, source, at_source, file
):
    words = ["restore", file, "--replace", "--yes", "--partitions=0-3", *at_source]
    script = [sys.executable, "-c", TERMINATED_AFTER_A_WRITE]
    ended = subprocess.run([*script, *words], capture_output=True, text=True, check=False)
    assert (ended.returncode, "Traceback" in ended.stderr) == (128 + signal.SIGTERM, False)
    assert restore("--partitions=0-3").code == 0
    assert dict(source.scan()) == OLD
