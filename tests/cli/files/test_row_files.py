"""Import and export files: encodings, pipes and other non-files, and replacing existing files."""

import gzip
import lzma
import os
import stat
import threading
from collections.abc import Callable
from compression import zstd
from contextlib import suppress
from pathlib import Path

import pytest

from kvstore.datatools.bulk.rows import Row
from kvstore.datatools.files.input_file import InputFile
from kvstore.datatools.files.row_layout import FileFormat, FileLayout
from kvstore.datatools.files.row_reader import read_rows
from kvstore.datatools.files.row_writer import row_writer
from kvstore.errors import ConfigurationError

TEXT = '{"key": "a", "value": "ä"}\n{"key": "b", "value": "2", "ttl_ms": 5000}\n'
Pairs = list[tuple[bytes, bytes]]
SUFFIXES = (".jsonl", ".jsonl.gz", ".jsonl.xz", ".json", ".csv", ".tsv.xz", ".csv.zst")
ROWS = [Row(b"a", "ä".encode(), 0, 1), Row(b"b", b"2", 5000, 2)]


def read(path: Path) -> list[Row]:
    with InputFile(path) as file:
        return list(read_rows(file))


def pairs(path: Path) -> Pairs:
    return [(row.key, row.value) for row in read(path)]


def written(path: Path, rows: Pairs) -> Path:
    with row_writer(path) as writer:
        for key, value in rows:
            writer.write(key, value)
    return path


@pytest.mark.parametrize(
    "encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-le", "utf-16-be", "utf-32"]
)
def test_every_unicode_encoding_is_read(tmp_path: Path, encoding: str) -> None:
    path = tmp_path / "rows.jsonl"
    path.write_bytes(TEXT.replace("\n", "\r\n").encode(encoding))
    assert read(path) == ROWS


def test_concatenated_files_may_each_have_a_byte_order_mark(tmp_path: Path) -> None:
    path = tmp_path / "rows.jsonl"
    path.write_bytes("".join(f"\ufeff{line}\n" for line in TEXT.splitlines()).encode())
    assert read(path) == ROWS


@pytest.mark.parametrize("name", ["ROWS.JSONL", "rows.json", "rows.jsonl.GZ", "rows.ndjson"])
def test_the_format_is_detected_from_the_content_not_the_name(tmp_path: Path, name: str) -> None:
    path = tmp_path / name
    for data in (TEXT.encode(), gzip.compress(TEXT.encode()), zstd.compress(TEXT.encode())):
        path.write_bytes(data)
        assert read(path) == ROWS


@pytest.mark.parametrize(
    "text",
    [
        '[{"key": "a", "value": "1"}, {"key": "b", "value": "2"}]',
        '[\n{"key": "a", "value": "1"},\n{"key": "b", "value": "2"}\n]\n',
        '[\n  {\n    "key": "a",\n    "value": "1"\n  },\n  {\n    "key": "b",\n"value": "2"}]',
        '{"key": "a", "value": "1"},\n{"key": "b", "value": "2"},\n',
        '{\n  "key": "a",\n  "value": "1"\n}\n{\n  "key": "b",\n  "value": "2"\n}\n',
    ],
)
def test_arrays_and_objects_on_several_lines_are_read(tmp_path: Path, text: str) -> None:
    path = tmp_path / "rows.jsonl"
    path.write_text(text)
    assert [(row.key, row.value) for row in read(path)] == [(b"a", b"1"), (b"b", b"2")]


@pytest.mark.parametrize(
    ("data", "what"),
    [
        (
            b'{"key": "a", "value": "1"}\n{"key": "b", "val',
            "line 2: not JSON: the file ends in the",
        ),
        (b'{"key": "a", "value": "1"}\n{"key": "b",\n', "line 2: not JSON: the file ends in the"),
        (b'{"key": "a"\n{"key": "b", "value": "1"}\n', "line 1: not JSON: Expecting ',' delimiter"),
        (b'[{"key": "a", "value": "1"},\n', "line 2: not JSON: the file ends in the middle"),
        (b'\n{"key": "a", "value": "\xe4"}\n', "line 2: not UTF-8; save the file as UTF-8"),
        (b"\xff\xfe{\0\0\xd8{\0", "line 1: not UTF-16"),
        (b'{"key": "a", "value": "1", "ttl_ms": 0}', "line 1: ttl_ms is 0; it must be a number"),
        (b'{"key": "a", "value": "1", "ttl_ms": true}', "line 1: ttl_ms is True"),
    ],
)
def test_an_invalid_file_is_reported_with_line_and_cause(
    tmp_path: Path, data: bytes, what: str
) -> None:
    path = tmp_path / "rows.jsonl"
    path.write_bytes(data)
    with pytest.raises(ConfigurationError) as caught:
        read(path)
    assert str(caught.value).startswith(f"{path}, {what}")


@pytest.mark.parametrize("pack", [gzip.compress, zstd.compress])
def test_standard_input_is_read(
    standard_input: Callable[[bytes], None], pack: Callable[[bytes], bytes]
) -> None:
    standard_input(pack(TEXT.encode()))
    with InputFile(Path("-")) as file:
        assert file.name == "standard input"
        assert list(read_rows(file)) == ROWS


def test_an_inherited_file_descriptor_needs_no_suffix(tmp_path: Path) -> None:
    with (tmp_path / "rows").open("w+b") as file:
        given = Path(f"/dev/fd/{file.fileno()}")
        with row_writer(given) as writer:
            writer.write(b"a", b"1")
        assert read(given) == [Row(b"a", b"1", 0, 1)]
        assert file.read() == b'{"key": "a", "value": "1"}\n'
    assert os.listdir(tmp_path) == ["rows"]


def test_records_pass_through_a_pipe_of_any_name(tmp_path: Path) -> None:
    pipe = tmp_path / "pipe"
    os.mkfifo(pipe)

    def write() -> None:
        with row_writer(pipe) as writer:
            for row in ROWS:
                writer.write(row.key, row.value, row.ttl_ms)

    thread = threading.Thread(target=write)
    thread.start()
    assert read(pipe) == ROWS
    thread.join()
    assert pipe.is_fifo()


def test_the_target_of_a_symlink_is_written_and_keeps_its_mode(tmp_path: Path) -> None:
    target = tmp_path / "there" / "real.jsonl"
    target.parent.mkdir()
    target.write_text("old")
    target.chmod(0o600)
    link = tmp_path / "link.jsonl"
    link.symlink_to("there/real.jsonl")
    with row_writer(link) as writer:
        writer.write(b"a", b"1")
    assert link.is_symlink()
    assert read(target) == [Row(b"a", b"1", 0, 1)]
    assert stat.S_IMODE(target.stat().st_mode) == 0o600
    assert os.listdir(target.parent) == ["real.jsonl"]


@pytest.mark.parametrize("suffix", SUFFIXES)
def test_the_same_rows_give_the_same_file(tmp_path: Path, suffix: str) -> None:
    rows = [(b"key", b"value")]
    one, two = (written(tmp_path / f"{name}{suffix}", rows) for name in ("one", "two"))
    assert one.read_bytes() == two.read_bytes()
    assert pairs(one) == rows


def test_a_writer_that_fails_leaves_the_old_file_and_no_other(tmp_path: Path) -> None:
    path = written(tmp_path / "rows.jsonl", [(b"old", b"1")])

    def fail_half_way() -> None:
        with row_writer(path) as writer:
            writer.write(b"new", b"2")
            raise RuntimeError("half way")

    with pytest.raises(RuntimeError, match="half way"):
        fail_half_way()
    assert pairs(path) == [(b"old", b"1")]
    assert list(tmp_path.iterdir()) == [path]


def test_a_file_appears_only_when_it_is_complete(tmp_path: Path) -> None:
    path = tmp_path / "rows.jsonl.gz"
    with row_writer(path) as writer:
        writer.write(b"key", b"value")
        assert not path.exists()
    assert pairs(path) == [(b"key", b"value")]


def test_blank_lines_are_skipped_and_the_last_needs_no_newline(tmp_path: Path) -> None:
    path = tmp_path / "rows.jsonl"
    path.write_text('\n{"key": "a", "value": "1"}\n  \n{"value": "2", "key": {"base64": "/w=="}}')
    assert pairs(path) == [(b"a", b"1"), (b"\xff", b"2")]


@pytest.mark.parametrize(
    ("line", "what"),
    [
        ("{", "not JSON"),
        ("[" * 100_000, "not JSON"),
        ("[]", "a row must be a JSON object, such as"),
        ('{"key": "a"}', "the row has key, not key and value"),
        ('{"key": "a", "value": "b", "ttl": 1}', "the row has ttl beside key, value and ttl_ms"),
        ('{"key": [], "value": "b"}', "key is empty, and the key needs it"),
        ('{"key": "a", "value": {"base64": "?"}}', "value is not valid base64"),
    ],
)
def test_an_invalid_line_is_reported_with_its_file_and_number(
    tmp_path: Path, line: str, what: str
) -> None:
    path = tmp_path / "rows.jsonl"
    path.write_text('{"key": "a", "value": "1"}\n\n' + line + "\n")
    with pytest.raises(ConfigurationError) as caught:
        pairs(path)
    assert str(caught.value).startswith(f"{path}, line 3: {what}")


@pytest.mark.parametrize(("suffix", "pack"), [(".gz", gzip.compress), (".xz", lzma.compress)])
def test_a_corrupt_archive_is_reported(tmp_path: Path, suffix: str, pack: object) -> None:
    assert callable(pack)
    whole = pack(b'{"key": "a", "value": "1"}\n' * 5000)
    for name, data in (("cut", whole[:-12]), ("flipped", whole[:40] + b"\x55" * 8 + whole[48:])):
        path = tmp_path / f"{name}.jsonl{suffix}"
        path.write_bytes(data)
        with pytest.raises(ConfigurationError, match="the compressed data is damaged"):
            pairs(path)


def test_each_cut_or_changed_byte_of_a_zstd_export_is_noticed(tmp_path: Path) -> None:
    rows = [(b"%d" % number, b"value") for number in range(20)]
    whole = written(path := tmp_path / "a.jsonl.ZST", rows).read_bytes()
    assert zstd.decompress(whole).count(b"\n") == len(rows)
    for at in range(4, len(whole)):
        for data in (whole[:at], whole + whole[:at]):
            path.write_bytes(data)
            with pytest.raises(ConfigurationError, match="the compressed data is damaged"):
                pairs(path)
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 1]) + whole[at + 1 :])
        with suppress(ConfigurationError):
            assert pairs(path) == rows


def test_zstd_may_have_several_frames_and_skippable_ones(tmp_path: Path) -> None:
    skippable = bytes.fromhex("502a4d18 04000000 00000000")
    frames = (skippable + zstd.compress(line.encode()) for line in TEXT.splitlines(keepends=True))
    (path := tmp_path / "rows").write_bytes(b"".join(frames))
    assert read(path) == ROWS


@pytest.mark.parametrize("suffix", [".bz2", ".lz4", ".ZIP", ".zstd", ".br", ".tgz"])
def test_an_export_refuses_the_name_of_another_compression(tmp_path: Path, suffix: str) -> None:
    with (
        pytest.raises(ConfigurationError, match=r"end the name in \.gz, \.xz or \.zst"),
        row_writer(tmp_path / f"a.csv{suffix}", FileLayout(format=FileFormat.CSV)),
    ):
        pass
    assert not os.listdir(tmp_path)


def test_an_export_file_name_with_an_unknown_suffix_is_refused(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="does not tell the format: end it in"):
        written(tmp_path / "rows.txt", [])


def test_the_example_file_has_6000_distinct_keys() -> None:
    rows = pairs(Path(__file__).parents[3] / "examples" / "debian-packages.jsonl.xz")
    assert len(rows) == 6000
    assert len({key for key, _value in rows}) == 6000
    assert all(key.startswith(b"debian/bookworm/") for key, _value in rows)
