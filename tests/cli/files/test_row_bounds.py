"""No file makes an import or an export take unbounded time or memory, or end in a traceback."""

import io
import json
import lzma
import time
import zlib
from pathlib import Path

import pytest

from kvstore.datatools.files import row_cells, row_json
from kvstore.datatools.files.input_file import InputFile
from kvstore.datatools.files.row_layout import COLUMNS_MAX, DumpFormat, FileLayout
from kvstore.datatools.files.row_reader import read_rows
from kvstore.datatools.files.row_writer import row_writer
from kvstore.datatools.files.zstandard import zstd_writer
from kvstore.errors import ConfigurationError
from tests.cli import fuzz
from tests.cli.files.rows import read, refusal, round_trip
from tests.support.fuzzing import run


@pytest.mark.filterwarnings("ignore:.*escape sequence")  # from the encoding unicode_escape
def test_fuzzed_files_are_read_or_refused() -> None:
    outcomes = run(fuzz.case, range(300))
    assert 10 < outcomes["read"] < 290


def test_indented_json_takes_linear_time(tmp_path: Path) -> None:
    text = json.dumps({"data": [{"id": n, "name": "x" * 20} for n in range(10_000)]}, indent=2)
    began_s = time.process_time()
    assert "jq .data prints its rows" in refusal(tmp_path / "a.json", text)
    assert time.process_time() - began_s < 5  # a minute if parsing restarts at each line


@pytest.mark.parametrize(
    ("start", "repeated", "what"),
    [
        ("key,value\nk,", '"' + "a" * 99 + '\n",', "line 2: the row has more than 300000 char"),
        ("key,value\nk,", "a", "line 2: the row has more than 300000 characters"),
        (
            "key,value\nk",
            ",a" * COLUMNS_MAX + "\n",
            f"line 2: the row has more than {COLUMNS_MAX} cells",
        ),
        ("key,value\nk", ',"\n"', f"line 2: the row has more than {COLUMNS_MAX} cells"),
        ('{"key": "', "a", "line 1: a row has more than 300000 characters"),
        ('{"key": [', "[],", "line 1: a row has more than 1000 items"),
        ('{"key": "a"\n', '{"key": "b"}\n', "line 1: not JSON: Expecting ',' delimiter"),
    ],
    ids=["lines", "line", "cells", "quoted cells", "string", "arrays", "unclosed"],
)
def test_an_endless_row_is_refused_early(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, start: str, repeated: str, what: str
) -> None:
    monkeypatch.setattr(row_cells, "ROW_CHARACTERS_MAX", 600_000 if "cells" in what else 300_000)
    monkeypatch.setattr(row_json, "ROW_CHARACTERS_MAX", 300_000)
    monkeypatch.setattr(row_json, "ROW_ITEMS_MAX", 1000)
    path = tmp_path / "a"
    path.write_text(start + repeated * (3_000_000 // len(repeated)))
    with InputFile(path) as file:
        with pytest.raises(ConfigurationError, match=what):
            list(read_rows(file))
        assert file.position_bytes < 1_000_000


def test_a_value_may_have_more_delimiters_than_a_row_has_cells(tmp_path: Path) -> None:
    rows = {b"a": b',"' * COLUMNS_MAX + b"\n" + b"," * COLUMNS_MAX, b"b": b","}
    assert round_trip(tmp_path / "a.csv", rows, FileLayout()) == rows


def test_a_dump_of_etcd_is_read_as_a_stream(tmp_path: Path) -> None:
    path = tmp_path / "a"
    path.write_text(json.dumps({"header": {}, "kvs": [{"key": "YQ==", "value": "A" * 4000}] * 999}))
    with InputFile(path) as file:
        assert next(read_rows(file, FileLayout(dump=DumpFormat.ETCD))).key == b"a"
        assert file.position_bytes < 1 << 20


def test_xz_may_have_several_streams_but_not_a_huge_dictionary(tmp_path: Path) -> None:
    header, row = (lzma.compress(each, preset=0) for each in (b"key,value\n", b"a,1\n"))
    assert read(tmp_path / "a.xz", header + bytes(4) + row + bytes(8)) == {"a": "1"}
    greedy = bytearray(header)
    greedy[16] = 40  # the size of the dictionary, in the header of the first block: 4 GiB
    greedy[20:24] = zlib.crc32(greedy[12:20]).to_bytes(4, "little")
    assert "Memory usage limit" in refusal(tmp_path / "a.xz", bytes(greedy))


def test_a_zstd_file_without_rows_has_a_frame() -> None:
    file = io.BytesIO()
    zstd_writer(file).close()
    assert file.getvalue().startswith(b"\x28\xb5\x2f\xfd")


def test_zstd_may_not_have_a_huge_window(tmp_path: Path) -> None:
    frame = bytes.fromhex("28b52ffd 00 a8 010000")  # an empty block, with a window of 2 GiB
    assert "too much memory" in refusal(tmp_path / "a.csv.zst", frame)


def test_messages_do_not_grow_with_the_file(tmp_path: Path) -> None:
    many = {f"{number}{'x' * 999}": 1 for number in range(999)}
    for row in (many, {"key": "a", "value": "b", "ttl_ms": many}, {"key": many, "value": 1}):
        assert len(refusal(tmp_path / "a.json", json.dumps(row))) < 6000


@pytest.mark.parametrize(
    ("layout", "key", "value", "what"),
    [
        (FileLayout(key="{a}/{b}/{c}/{d}/{e}.x", value="v"), b"/" * 4096, b"", "gives another key"),
        (FileLayout(key="id"), b"1", b'{"a":' * 100_000, "its value is not a JSON object"),
        (FileLayout(key="id"), b"1", b'{"a": "\\ud800"}', "can't encode character"),
        (FileLayout(key="1", value="9" * 12, header=False), b"1", b"", "columns are 1, 2, 3"),
    ],
    ids=["backtracking", "depth", "surrogate", "columns"],
)
def test_an_export_refuses_pathological_keys_values_and_layouts(
    tmp_path: Path, layout: FileLayout, key: bytes, value: bytes, what: str
) -> None:
    with (
        pytest.raises(ConfigurationError, match=what),
        row_writer(tmp_path / "a.csv", layout) as to,
    ):
        to.write(key, value)
