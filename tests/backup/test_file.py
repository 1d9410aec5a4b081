"""Backup files round-trip, and any corruption is rejected with advice."""

import io
import os
import zlib
from dataclasses import replace
from pathlib import Path
from random import Random

import google_crc32c
import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.backup.file_format import (
    FRAME_HEADER_BYTES,
    MAGIC,
    PROLOGUE_BYTES,
    FrameKind,
    encode_frame,
    encode_header,
    encode_prologue,
)
from kvstore.backup.reader import BackupReader
from kvstore.backup.writer import BackupWriter
from kvstore.cluster.ids import PartitionId
from kvstore.codec.backup import SectionEnd, encode_rows
from kvstore.codec.record import decode_record, encode_record
from kvstore.errors import ConfigurationError, CorruptionError, InvariantViolation
from tests.backup import fuzz
from tests.backup.files import chunks_of, header, start, write_file, write_section

DATA = {b"key-%02d" % number: b"value-%d" % number * number for number in range(24)}


def read(file: bytes) -> dict[bytes, bytes]:
    with BackupReader(io.BytesIO(file), "some.backup") as reader:
        found = {}
        for chunk in reader.chunks():
            for key, record in chunk:
                assert key not in found
                found[key] = decode_record(record).value
        assert reader.footer.records == len(found)
        return found


@pytest.fixture(params=[False, True], ids=["plain", "compressed"])
def whole(tmp_path: Path, request: pytest.FixtureRequest) -> bytes:
    write_file(tmp_path / "whole", DATA, compress=request.param)
    return (tmp_path / "whole").read_bytes()


@given(
    st.dictionaries(st.binary(min_size=1, max_size=8), st.binary(max_size=40), max_size=20),
    st.integers(1, 5),
    st.booleans(),
)
def test_a_backup_file_round_trips(
    tmp_path_factory: pytest.TempPathFactory,
    data: dict[bytes, bytes],
    partitions: int,
    compress: bool,
) -> None:
    path = tmp_path_factory.mktemp("file") / "a.backup"
    footer = write_file(path, data, partitions, compress=compress)
    assert read(path.read_bytes()) == data
    with BackupReader.open(path) as reader:
        assert reader.header == header(partitions)
        list(reader.chunks())
        assert reader.footer == footer
        assert reader.position_bytes == reader.size_bytes
    assert [section.start.partition for section in footer.sections] == list(range(partitions))


@pytest.mark.parametrize("partitions", [1, 3, 40])
def test_partitions_can_be_read_in_turn(tmp_path: Path, partitions: int) -> None:
    data = {b"key-%d" % number: b"value" for number in range(300)}
    footer = write_file(tmp_path / "a", data, partitions)
    with BackupReader.open(tmp_path / "a") as reader:
        in_order = list(reader.chunks())
    with BackupReader.open(tmp_path / "a") as reader:
        read = [(reader.position_bytes, chunk) for chunk in reader.interleaved_chunks(footer)]
    assert read == sorted(read), "the progress never goes back"
    in_turn = [chunk for _, chunk in read]
    assert sorted(in_turn) == sorted(in_order)
    assert (in_turn == in_order) == (partitions == 1)


def test_a_file_that_was_replaced_after_its_check_is_not_read_in_turn(tmp_path: Path) -> None:
    footer = write_file(tmp_path / "a", {b"key": b"old"}, 1)
    write_file(tmp_path / "b", {b"key": b"new"}, 1)
    with BackupReader.open(tmp_path / "b") as reader, pytest.raises(CorruptionError):
        list(reader.interleaved_chunks(footer))


def test_records_keep_version_and_revisions(tmp_path: Path) -> None:
    write_file(tmp_path / "a", {b"k": b"v"}, partitions=1)
    with BackupReader.open(tmp_path / "a") as reader:
        (chunk,) = reader.chunks()
    record = decode_record(chunk[0][1])
    assert (record.version, record.create_revision, record.mod_revision) == (2, 3, 4)


def test_the_prologue_and_frame_encodings_match_the_documentation() -> None:
    assert encode_prologue(1).hex() == "6b766261636b7570010000005c176f22"
    frame = encode_frame(FrameKind.ROWS, b"abc")
    assert frame.hex() == "0300000003000000df3185f8616263"


# Rejected files


def test_every_truncation_is_refused_with_advice(whole: bytes) -> None:
    for length in range(len(whole)):
        with pytest.raises((CorruptionError, ConfigurationError)) as refusal:
            read(whole[:length])
        if length < len(MAGIC):
            assert str(refusal.value) == "some.backup is not a kvstore backup"
        else:
            assert str(refusal.value).startswith("some.backup")
            assert "use another" in str(refusal.value)
        if length >= PROLOGUE_BYTES:
            assert "cut short: copy it again, or use another backup" in str(refusal.value)


def test_every_flipped_bit_is_refused(whole: bytes) -> None:
    for position in range(len(whole)):
        bad = bytearray(whole)
        bad[position] ^= 1 << position % 8
        with pytest.raises((CorruptionError, ConfigurationError)):
            read(bytes(bad))


def test_bytes_after_the_end_are_refused(whole: bytes) -> None:
    with pytest.raises(CorruptionError, match="bytes after the footer; it is damaged"):
        read(whole + b"\0")


@pytest.mark.parametrize("file", [b"", b"\x1f\x8b\x08\0rest of a gzip file", b'{"key": "a"}\n'])
def test_a_file_of_another_type_is_rejected(file: bytes) -> None:
    with pytest.raises(ConfigurationError, match="is not a kvstore backup"):
        read(file)


def test_a_newer_format_is_rejected_with_the_supported_formats() -> None:
    newer = bytearray(encode_prologue(1))
    newer[8] = 9
    newer[12:] = google_crc32c.value(bytes(newer[:12])).to_bytes(4, "little")
    with pytest.raises(
        ConfigurationError, match=r"format 9, and this version .* reads formats 1 to"
    ):
        read(bytes(newer) + b"whatever")


def frames(file: bytes) -> list[bytes]:
    """Splits a file into its raw frames."""
    found, at = [], PROLOGUE_BYTES
    while at < len(file):
        end = at + FRAME_HEADER_BYTES + int.from_bytes(file[at : at + 4], "little")
        found.append(file[at:end])
        at = end
    return found


def test_missing_duplicate_or_reordered_frames_are_detected(whole: bytes) -> None:
    """Each frame is valid by itself, so only the checksums over all frames reveal the damage."""
    prologue, parts = whole[:PROLOGUE_BYTES], frames(whole)
    assert read(prologue + b"".join(parts)) == DATA
    for position in range(len(parts)):
        for changed in (
            parts[:position] + parts[position + 1 :],
            parts[: position + 1] + parts[position:],
            parts[:position] + parts[position : position + 2][::-1] + parts[position + 2 :],
        ):
            if changed != parts:
                with pytest.raises(CorruptionError):
                    read(prologue + b"".join(changed))


def test_sections_from_another_backup_are_rejected(tmp_path: Path, whole: bytes) -> None:
    """Lengths and offsets match and every frame is valid, so only the overall hash differs."""
    other = {key: value.swapcase() for key, value in DATA.items()}
    write_file(tmp_path / "other", other)
    foreign = (tmp_path / "other").read_bytes()
    plain = tmp_path / "plain"
    write_file(plain, DATA)
    mixed = foreign[:PROLOGUE_BYTES] + b"".join(
        (*frames(foreign)[:-1], frames(plain.read_bytes())[-1])
    )
    with pytest.raises(CorruptionError, match="the footer does not match"):
        read(mixed)


def test_a_header_from_another_backup_is_rejected(whole: bytes) -> None:
    """The sections do not cover the header, so only the hash of the file detects the swap."""
    other = encode_frame(FrameKind.HEADER, encode_header(replace(header(2), cluster_id="c2")))
    changed = whole[:PROLOGUE_BYTES] + other + b"".join(frames(whole)[1:])
    with pytest.raises(CorruptionError, match="the footer does not match"):
        read(changed)


@pytest.mark.parametrize(
    ("keys", "refusal"),
    [
        ([b"b", b"a"], "key b'a' is out of order after b'b'"),
        ([b"a", b"a"], "key b'a' is out of order after b'a'"),
        ([b""], "key b'' is out of order after b''"),
    ],
)
def test_keys_out_of_order_are_refused(tmp_path: Path, keys: list[bytes], refusal: str) -> None:
    rows = encode_rows(keys, [encode_record(b"", 1, 1, 1)] * len(keys))
    with BackupWriter(tmp_path / "a") as writer:
        writer.write_header(header(1))
        writer.begin_section(start(0))
        writer.write_rows(rows)
        writer.end_section(SectionEnd(PartitionId(0), len(keys), 0))
        writer.finish()
    with pytest.raises(CorruptionError) as problem:
        read((tmp_path / "a").read_bytes())
    assert refusal in str(problem.value)


def test_a_key_of_another_partition_is_refused(tmp_path: Path) -> None:
    (foreign, *_) = chunks_of(DATA, 1, 2)
    with BackupWriter(tmp_path / "a") as writer:
        writer.write_header(header(2))
        writer.begin_section(start(0))
        writer.write_rows(foreign)
        writer.end_section(SectionEnd(PartitionId(0), 3, 0))
        write_section(writer, 1, 2, [])
        writer.finish()
    with pytest.raises(CorruptionError, match="does not belong to partition 0"):
        read((tmp_path / "a").read_bytes())


def test_a_decompression_bomb_is_refused_within_bounded_memory() -> None:
    bomb = bytearray(encode_frame(FrameKind.ROWS, zlib.compress(bytes(64 << 20))))
    bomb[5] = 1  # compressed
    checksum = google_crc32c.extend(google_crc32c.value(bytes(bomb[:8])), bytes(bomb[12:]))
    bomb[8:12] = checksum.to_bytes(4, "little")
    file = encode_prologue(1) + encode_frame(FrameKind.HEADER, encode_header(header(1)))
    file += encode_frame(FrameKind.SECTION_START, bytes(28)) + bytes(bomb)
    peak, problem = fuzz.peak_and_outcome(file)
    assert problem is not None
    assert "decompresses to an invalid size" in problem
    assert peak < 48 << 20


def test_fuzzed_files_are_read_or_rejected_with_a_message() -> None:
    outcomes = fuzz.run(Random(1), 6000)
    assert sum(outcomes.values()) == 6000
    # The inputs reach deep enough: most kinds of errors occur, and intact files pass.
    assert len(outcomes) >= 12, outcomes


# The writer


def test_a_restarted_section_leaves_no_trace(tmp_path: Path) -> None:
    longer = {b"other-%d" % number: b"x" * 99 for number in range(200)}
    write_file(tmp_path / "straight", DATA)
    with BackupWriter(tmp_path / "again") as writer:
        writer.write_header(header(2))
        for partition in (0, 1):
            for attempt in range(3):
                writer.begin_section(start(partition, revision=attempt))
                for rows in chunks_of(longer, partition, 2):
                    writer.write_rows(rows)
            write_section(writer, partition, 2, chunks_of(DATA, partition, 2))
        writer.finish()
    assert (tmp_path / "again").read_bytes() == (tmp_path / "straight").read_bytes()


def test_a_file_gets_its_final_name_only_when_it_is_complete(tmp_path: Path) -> None:
    path = tmp_path / "a"
    writer = BackupWriter(path)
    writer.write_header(header(1))
    assert os.listdir(tmp_path) == ["a.partial"]
    with pytest.raises(KeyboardInterrupt), writer:
        raise KeyboardInterrupt
    assert os.listdir(tmp_path) == []
    write_file(path, DATA)
    assert os.listdir(tmp_path) == ["a"]


def test_a_file_is_synced_before_it_is_renamed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    steps = []
    fsync, replace_file = os.fsync, os.replace

    def synced(descriptor: int) -> None:
        names = {path.stat().st_ino: path.name for path in (tmp_path, *tmp_path.iterdir())}
        steps.append(f"sync {names[os.fstat(descriptor).st_ino]}")
        fsync(descriptor)

    def renamed(source: Path, target: Path) -> None:
        steps.append(f"rename {source.name} to {target.name}")
        replace_file(source, target)

    monkeypatch.setattr(os, "fsync", synced)
    monkeypatch.setattr(os, "replace", renamed)
    write_file(tmp_path / "a", DATA)
    assert steps == ["sync a.partial", "rename a.partial to a", f"sync {tmp_path.name}"]


def test_an_unfinished_writer_leaves_no_file(tmp_path: Path) -> None:
    with BackupWriter(tmp_path / "a") as writer:
        writer.write_header(header(1))
    assert os.listdir(tmp_path) == []


def test_an_existing_file_is_not_touched(tmp_path: Path) -> None:
    path = tmp_path / "a"
    path.write_bytes(b"precious")
    with pytest.raises(ConfigurationError, match="a exists: choose another name, or give --force"):
        BackupWriter(path)
    assert os.listdir(tmp_path) == ["a"]


def test_a_file_created_during_the_backup_is_not_overwritten(tmp_path: Path) -> None:
    path = tmp_path / "a"
    with BackupWriter(path) as writer:
        writer.write_header(header(1))
        write_section(writer, 0, 1, [])
        path.write_bytes(b"precious")
        with pytest.raises(ConfigurationError, match="a exists"):
            writer.finish()
    assert path.read_bytes() == b"precious"
    assert os.listdir(tmp_path) == ["a"]


def test_a_file_is_replaced_only_by_a_complete_one(tmp_path: Path) -> None:
    path = tmp_path / "a"
    path.write_bytes(b"old")
    with BackupWriter(path, replace=True) as writer:
        writer.write_header(header(1))
        write_section(writer, 0, 1, [])
        assert path.read_bytes() == b"old"
        writer.finish()
    assert read(path.read_bytes()) == {}


def test_a_concurrent_backup_to_the_same_file_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "a"
    with BackupWriter(path, replace=True) as writer:
        with pytest.raises(
            ConfigurationError, match=r"a\.partial exists: a backup to .* under way"
        ):
            BackupWriter(path, replace=True)
        writer.write_header(header(1))
        write_section(writer, 0, 1, [])
        writer.finish()
    assert read(path.read_bytes()) == {}


def test_a_section_must_end_before_the_next(tmp_path: Path) -> None:
    with BackupWriter(tmp_path / "a") as writer:
        writer.write_header(header(2))
        writer.begin_section(start(0))
        with pytest.raises(InvariantViolation):
            writer.begin_section(start(1))
