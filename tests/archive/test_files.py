"""Archives that are written by hand: what they restore, and which of their files may go."""

from __future__ import annotations

import io
from dataclasses import replace
from pathlib import Path

import pytest

from kvstore.archive.head import HEAD, Head
from kvstore.archive.names import Base, Cause, Increment, Interruption
from kvstore.archive.retention import delete_before, oldest_needed_base
from kvstore.archive.store import DirectoryStore
from kvstore.archive.timeline import Timeline
from kvstore.backup.increment_file import IncrementReader, IncrementWriter, StoredMark
from kvstore.backup.reader import BackupReader
from kvstore.backup.writer import BackupEncoder
from kvstore.cli.backups import continuous
from kvstore.codec.record import decode_record, encode_record
from kvstore.errors import ConfigurationError, CorruptionError
from tests.archive.conftest import listed, state_at
from tests.backup.files import chunks_of, header, write_section


class Archive:
    """Writes the files of a cluster with one partition. Mark n is at n seconds."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._number = 1
        self._follows = ""

    def add_increment(self, changes, *, expiry_ms=0, writer=1, interruption=None) -> Path:
        self._number += 1
        time_ms, file = 1000 * self._number, io.BytesIO()
        mark = StoredMark("c1", 0, (100 + self._number,), (time_ms,), time_ms, self._follows)
        increment = IncrementWriter(file, mark)
        increment.add(
            (key, value and encode_record(value, 1, 1, 1, expiry_ms))
            for key, value in changes.items()
        )
        increment.finish([(b"witness", 7)])
        self._follows = mark.fingerprint
        return self._store(
            Increment(self._number, writer, time_ms, file.tell(), interruption).name, file
        )

    def add_base(self, data) -> Path:
        """Adds a base, and the empty increment that completes it."""
        file = io.BytesIO()
        encoder = BackupEncoder(file, self.folder)
        encoder.write_header(replace(header(1), is_snapshot=True, has_clocks=True))
        encoder.write_clocks([1000 * self._number])
        write_section(encoder, 0, 1, chunks_of(data, 0, 1))
        encoder.finish()
        self.add_increment({})
        mark = self._number
        return self._store(Base(mark, mark, 1, 1000 * mark, encoder.bytes).name, file)

    def state_at(self, second: float | None) -> dict[bytes, bytes]:
        return state_at(self.folder, second and round(1000 * second), self.folder / "state")

    def delete_old_files(self, now_s: int, keep_s: int) -> int:
        timeline = Timeline(DirectoryStore(self.folder))
        base = oldest_needed_base(timeline, 1000 * now_s, 1000 * keep_s)
        return delete_before(timeline, base) if base else 0

    def _store(self, name: str, file: io.BytesIO) -> Path:
        path = self.folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(file.getvalue())
        return path


@pytest.fixture
def archive(tmp_path: Path) -> Archive:
    return Archive(tmp_path)


def zero_the_end(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-8] + bytes(8))


def test_every_damaged_or_lost_byte_of_an_increment_is_noticed(archive):
    whole = archive.add_increment({b"put": b"value", b"deleted": None}).read_bytes()

    def read(data: bytes):
        reader = IncrementReader(io.BytesIO(data), "file")
        return [key for chunk in reader.chunks() for key, _record in chunk], reader.witnesses

    assert read(whole) == ([b"put", b"deleted"], [(b"witness", 7)])
    for at, byte in enumerate(whole):
        for data in (whole[:at], whole[:at] + bytes([byte ^ 1]) + whole[at + 1 :]):
            with pytest.raises((CorruptionError, ConfigurationError), match=r"^file"):
                read(data)


def test_a_ttl_counts_from_the_restored_mark(archive):
    archive.add_base({})
    archive.add_increment({b"session": b"1"}, expiry_ms=4500)
    archive.add_increment({})
    archive.add_increment({})
    assert archive.state_at(5) == {}
    archive.state_at(4)
    with BackupReader.open(archive.folder / "state") as reader:
        ((_key, record),) = next(reader.chunks())
    assert decode_record(record).expiry_ms == 500


def test_a_time_in_a_gap_is_refused_and_the_times_around_it_are_restored(archive):
    archive.add_base({b"key": b"before"})
    archive.add_increment({b"key": b"after"}, interruption=Interruption(Cause.STALL, 2250))
    assert archive.state_at(2.25) == {b"key": b"before"}
    assert archive.state_at(3) == {b"key": b"after"}
    with pytest.raises(ConfigurationError, match="the backup did not run"):
        archive.state_at(2.5)


def test_an_increment_of_another_history_is_neither_applied_nor_listed(command, archive, tmp_path):
    archive.add_base({})
    other = Archive(tmp_path)
    other._number, other._follows = 2, "0" * 16
    path = other.add_increment({b"foreign": b"1"})
    with pytest.raises(ConfigurationError, match=f"{path} does not follow"):
        archive.state_at(None)
    assert [each["kind"] for each in listed(command, tmp_path)] == ["restorable", "gap"]


def test_the_late_increments_of_a_replaced_writer_are_ignored(archive, tmp_path):
    archive.add_base({})
    replaced = Archive(tmp_path)
    vars(replaced).update(vars(archive))
    archive.add_increment({b"key": b"new"}, writer=2)
    replaced.add_increment({b"key": b"old"})
    replaced.add_increment({b"key": b"old"})
    assert archive.state_at(None) == {b"key": b"new"}


def test_an_older_base_stands_in_for_a_damaged_one_and_is_not_deleted(archive):
    archive.add_base({b"a": b"1"})
    archive.add_increment({b"b": b"2"})
    zero_the_end(archive.add_base({b"a": b"1", b"b": b"2"}))
    archive.add_increment({b"a": None})
    assert archive.delete_old_files(now_s=100, keep_s=10) == 0
    assert archive.state_at(None) == {b"b": b"2"}


def test_files_go_only_when_no_time_within_keep_needs_them(archive):
    first = archive.add_base({b"a": b"1"})
    archive.add_increment({b"a": b"2"})
    archive.add_base({b"a": b"2"})
    assert archive.delete_old_files(now_s=13, keep_s=10) == 0
    assert archive.state_at(3) == {b"a": b"2"}
    assert archive.delete_old_files(now_s=14, keep_s=10) == 3
    assert not first.exists()
    assert archive.delete_old_files(now_s=10_000, keep_s=10) == 0
    assert archive.state_at(4) == {b"a": b"2"}


def test_old_files_that_go_during_a_check_are_not_missed(command, archive, monkeypatch):
    archive.add_base({})
    archive.add_increment({b"a": b"1"})
    archive.add_base({b"a": b"1"})
    head, check_files = archive.folder / HEAD, continuous.check_files
    head.write_bytes(Head("c1", 1, kept_bases=[2, 4]).encode())

    def delete_and_check(*arguments):
        head.write_bytes(Head("c1", 1, kept_bases=[4]).encode())
        assert archive.delete_old_files(now_s=14, keep_s=10) == 3
        check_files(*arguments)

    monkeypatch.setattr(continuous, "check_files", delete_and_check)
    checked = command("restore", str(archive.folder), "--check")
    assert (checked.code, checked.err) == (0, "")


@pytest.mark.parametrize(
    "time", ["T00:00:02Z", " 01:00:02.5 +0100", " 01:00:02,000000001+01:00", "T000002Z"]
)
def test_a_time_has_several_spellings(command, archive, time):
    archive.add_base({})
    assert command("restore", str(archive.folder), "--check", f"--at=1970-01-01{time}").code == 0


@pytest.mark.parametrize("time", ["", " 14.02", " 14-02", " 14:02.59", "+01:00", " 14:02 CET"])
def test_a_time_that_could_be_misread_is_refused(command, tmp_path, time):
    assert "a time such as" in command("restore", str(tmp_path), f"--at=2026-12-26{time}").err


def test_files_can_be_written_after_a_cleanup_of_empty_directories(tmp_path):
    with DirectoryStore(tmp_path) as store:
        store.lock()
        store.draft_folder.rmdir()
        store.replace("file", b"contents", None)
    assert (tmp_path / "file").read_bytes() == b"contents"
