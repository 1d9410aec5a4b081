"""Archives that are written by hand: what they restore, and which of their files may go."""

import io
import os
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest

from kvstore.backup.increment_file import IncrementReader, IncrementWriter, StoredMark
from kvstore.backup.reader import BackupReader
from kvstore.backup.writer import BackupEncoder
from kvstore.cli.backups import continuous
from kvstore.codec.record import decode_record, encode_record
from kvstore.datatools.archive import names
from kvstore.datatools.archive.head import HEAD, Head
from kvstore.datatools.archive.names import Base, Cause, Increment, Interruption
from kvstore.datatools.archive.recorder import Schedule
from kvstore.datatools.archive.retention import (
    Ages,
    delete_before,
    oldest_needed_base,
    saved_keep_s,
)
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.archive.tail import Tail
from kvstore.datatools.archive.timeline import Period, Timeline
from kvstore.durable import atomic_write
from kvstore.errors import ConfigurationError, CorruptionError
from tests.backup.files import chunks_of, header, write_section
from tests.datatools.archive.conftest import listed, state_at


class Archive:
    """Writes the files of a cluster with one partition. Mark n is at n seconds."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._number = 1
        self._follows = ""
        self.ages, self.monotonic_s = Ages(lambda: self.monotonic_s), 0
        self.clock_lag_ms = 0
        """How far the partition's clock is behind the wall clock."""

    def add_increment(self, changes, *, expiry_ms=0, writer=1, interruption=None) -> Path:
        self._number += 1
        time_ms, file = 1000 * self._number, io.BytesIO()
        clocks_ms = (time_ms - self.clock_lag_ms,)
        mark = StoredMark("c1", 0, (100 + self._number,), clocks_ms, time_ms, self._follows)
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

    def add_base(self, data, *, increments=1) -> Path:
        """Adds a base, and the empty increments that complete it."""
        file = io.BytesIO()
        encoder = BackupEncoder(file, self.folder)
        encoder.write_header(replace(header(1), is_snapshot=True, has_clocks=True))
        encoder.write_clocks([1000 * self._number])
        write_section(encoder, 0, 1, chunks_of(data, 0, 1))
        encoder.finish()
        first = self._number + 1
        for _ in range(increments):
            self.add_increment({})
        mark = self._number
        return self._store(Base(mark, first, 1, 1000 * mark, encoder.bytes).name, file)

    def state_at(self, second: float | None) -> dict[bytes, bytes]:
        return state_at(self.folder, second and round(1000 * second), self.folder / "state")

    def delete_old_files(self, now_s: int, keep_s: int, *, is_clock_right=True) -> int:
        timeline = Timeline(DirectoryStore(self.folder))
        if is_clock_right:  # a backup has been running since the newest mark
            for self.monotonic_s in (self._number, now_s):  # noqa: B020
                self.ages.count_older(timeline, timeline.bases, 1 << 40)
        base = oldest_needed_base(timeline, self.ages, 1000 * now_s, 1000 * keep_s)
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


@pytest.mark.parametrize(("interval_s", "pause_ms"), [(1, 10_000), (60, 180_000)])
def test_a_pause_is_a_gap_beyond_10_s_and_three_intervals(interval_s, pause_ms):
    tail, stall_ms = Tail(broken_by=None, confirmed_ms=1000), Schedule(interval_s, 3600).stall_ms
    short, long = (tail.next_increment(at + pause_ms, 0, stall_ms, 0) for at in (1000, 1001))
    assert (short.interruption, long.interruption) == (None, (Cause.STALL, 1000))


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


@pytest.mark.parametrize("damage", [zero_the_end, Path.unlink])
@pytest.mark.parametrize("increments", [1, 3])
def test_an_older_base_stays_if_a_newer_one_has_lost_the_increment_that_completes_it(
    archive, damage, increments
):
    archive.add_base({b"a": b"1"})
    archive.add_increment({b"a": b"2"})
    archive.add_base({b"a": b"2"}, increments=increments)
    damage(max((archive.folder / "increments").rglob("*.*")))
    archive.add_increment({b"a": b"3"})
    assert archive.delete_old_files(now_s=100, keep_s=10) == 0
    assert archive.state_at(3) == {b"a": b"2"}


def test_an_older_base_stays_if_a_newer_one_is_cut_short(archive):
    archive.add_base({b"a": b"1"})
    newer = archive.add_base({b"a": b"1"})
    newer.write_bytes(newer.read_bytes()[:-1])
    assert archive.delete_old_files(now_s=100, keep_s=10) == 0


def test_a_base_stays_while_the_wall_clock_calls_it_young(archive):
    archive.add_base({b"a": b"1"})
    archive.add_base({b"a": b"1"})
    for _ in range(20):
        archive.add_increment({})
    archive.add_base({b"a": b"1"})
    assert archive.delete_old_files(now_s=12, keep_s=10, is_clock_right=False) == 0
    assert archive.delete_old_files(now_s=13, keep_s=10, is_clock_right=False) > 0


def test_a_base_stays_if_no_mark_confirms_its_age(archive):
    archive.add_base({b"a": b"1"})
    archive.add_base({b"a": b"1"})
    for _ in range(20):
        archive.add_increment({})
    archive.add_base({b"a": b"1"})
    newest = max((archive.folder / "increments").rglob("*.*"))
    newest.write_bytes(bytes(newest.stat().st_size))
    assert archive.delete_old_files(now_s=100, keep_s=10, is_clock_right=False) == 0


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


def test_a_clock_that_is_ahead_deletes_nothing_until_monotonic_time_has_passed(archive):
    archive.add_base({})
    archive.add_base({})
    for archive.monotonic_s, deleted in ((0, 0), (9, 0), (10, 2)):
        assert archive.delete_old_files(now_s=10**7, keep_s=10, is_clock_right=False) == deleted


@pytest.mark.parametrize(("keep_s", "deleted"), [(17, 2), (18, 0)])
def test_the_cluster_confirms_an_age_at_a_start_even_if_its_clock_was_reset(
    archive, keep_s, deleted
):
    archive.add_base({})
    archive.add_base({})
    for number in range(4, 23):
        archive.clock_lag_ms = 12_000 * (number >= 12)
        archive.add_increment({})
    archive.add_base({})
    assert archive.delete_old_files(now_s=10**7, keep_s=keep_s, is_clock_right=False) == deleted


@pytest.mark.parametrize("skips", [1, 5])
def test_a_skip_of_the_cluster_s_clock_confirms_no_age(archive, skips):
    archive.add_base({})
    archive.add_base({})
    for _ in range(skips):
        archive.clock_lag_ms -= 10**10
        archive.add_increment({})
    archive.add_base({})
    assert archive.delete_old_files(now_s=10**8, keep_s=100, is_clock_right=False) == 0


@pytest.mark.parametrize(("lag_ms", "left_ms"), [(0, 5250), (900, 5900)])
def test_a_ttl_runs_between_marks_as_far_as_the_cluster_s_clock_did(archive, lag_ms, left_ms):
    archive.add_base({})
    archive.add_increment({b"session": b"1"}, expiry_ms=9000)
    archive.clock_lag_ms = lag_ms
    archive.add_increment({})
    archive.state_at(3.75)
    with BackupReader.open(archive.folder / "state") as reader:
        ((_key, record),) = next(reader.chunks())
    assert decode_record(record).expiry_ms == left_ms


@pytest.mark.parametrize("seed", range(30))
def test_skipping_plain_increments_changes_no_span_and_no_problem(archive, seed):
    random, writer = Random(seed), 1
    archive._number = 980
    archive.add_base({})
    for _ in range(40):
        event = random.randrange(60)
        writer += event == 0
        stall = Interruption(Cause.STALL, 1000 * archive._number) if event == 1 else None
        path = archive.add_increment({}, writer=writer, interruption=stall)
        if event == 2:
            path.unlink()
        elif event == 3:
            path.write_bytes(b"")
        elif event < 8:
            archive.add_base({})
    fast, slow = (Timeline(DirectoryStore(archive.folder)) for _ in range(2))
    assert list(fast.spans()) == list(slow.spans(until_ms=1e18))
    assert fast.problems == slow.problems


def test_a_list_parses_only_the_ends_of_a_run_of_plain_increments(archive, monkeypatch):
    archive.add_base({})
    for _ in range(100):
        archive.add_increment({})
    monkeypatch.setattr(names, "parse_increment", parse := Mock(wraps=names.parse_increment))
    assert list(Timeline(DirectoryStore(archive.folder)).spans()) == [Period(2000, 102_000)]
    assert parse.call_count < 10


def test_a_list_does_not_import_the_client(archive):
    archive.add_base({})
    words = ["-X", "importtime", "-m", "kvstore", "restore", str(archive.folder), "--list"]
    done = subprocess.run([sys.executable, *words], capture_output=True, text=True, check=True)
    assert "restorable" in done.stdout
    assert "kvstore.client.base" not in done.stderr


def test_only_the_owner_reads_new_files_and_existing_ones_keep_their_modes(tmp_path):
    before, root = os.umask(0), tmp_path / "archive"
    try:
        with DirectoryStore(root) as store, atomic_write(root.with_name("export")):
            store.lock()
            store.replace("bases/file", b"1", None)
    finally:
        os.umask(before)
    assert {each.stat().st_mode & 0o777 for each in tmp_path.rglob("*")} == {0o600, 0o700}
    (root / "bases/file").chmod(0o640)
    store.replace("bases/file", b"2", None)
    assert (root / "bases/file").stat().st_mode & 0o777 == 0o640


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


@pytest.mark.parametrize("time", [" 14.02", " 14-02", " 14:02.59", "+01:00", " 14:02 CET"])
def test_a_time_that_could_be_misread_is_refused(command, tmp_path, time):
    assert "a time such as" in command("restore", str(tmp_path), f"--at=2026-12-26{time}").err


def test_files_can_be_written_after_a_cleanup_of_empty_directories(tmp_path):
    with DirectoryStore(tmp_path) as store:
        store.lock()
        store.draft_folder.rmdir()
        store.replace("file", b"contents", None)
    assert (tmp_path / "file").read_bytes() == b"contents"


@pytest.mark.parametrize("text", ["", "a week", "nan", "inf", "0", "-5"])
def test_a_damaged_record_of_keep_is_refused(tmp_path, text):
    (tmp_path / "keep-seconds.txt").write_text(text)
    with DirectoryStore(tmp_path) as store, pytest.raises(ConfigurationError, match="give --keep"):
        saved_keep_s(store)
