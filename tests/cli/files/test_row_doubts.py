"""An import asks about a table only if the table may have another reading."""

import subprocess
import sys
from compression import zstd
from itertools import product

import pytest

from tests.cli.files.rows import read, refusal

BACKSLASHES = [r"C:\temp\new", "x\\", r"\N", r"a\\b"]
MISTAKABLE = ["Doe, John", "a;b", " x", "x ", "[1]", "{a}", "sep=;"]


@pytest.mark.parametrize(("delimiter", "ttl"), [*product(",;", ("", "5")), ("\t", ""), ("|", "")])
def test_the_backslashes_of_an_export_are_data_without_quotes(tmp_path, delimiter, ttl):
    for value in BACKSLASHES:
        text = f"key,value,ttl_ms\na,{value},{ttl}\n".replace(",", delimiter)
        assert read(tmp_path / "a.csv", text) == {"a": value}


def test_only_an_empty_ttl_tells_an_export_from_the_table_of_a_database(tmp_path):
    path, header, row = tmp_path / "a.tsv", "key\tvalue\tttl_ms\n", "b\tx\\ty\t%s\n"
    assert read(path, header + "a\t1\t\n" + row % 5) == {"a": "1", "b": r"x\ty"}
    for ttl in ("5", r"\N", "NULL"):
        assert "may have escapes" in refusal(path, header + row % ttl)
    assert "may have escapes" in refusal(path, header + "a\t1\\\t\t5\n")


@pytest.mark.parametrize("value", MISTAKABLE)
def test_quotes_enclose_mistakable_text_unless_other_such_text_has_none(tmp_path, value):
    path, row = tmp_path / "a.tsv", f'a\t"{value}"\n'
    assert read(path, "key\tvalue\n" + row) == read(path, row, header=False) == {"a": value}
    bars = f'key|value\na|"{value}"\n'
    assert read(tmp_path / "a.csv", bars, delimiter="|") == {"a": value}
    assert "may be data" in refusal(tmp_path / "a.csv", bars)
    for other in ("b\tx,y\n", 'b\t12" pipe\n'):
        assert refusal(path, f"key\tvalue\n{row}{other}").startswith("line 2: the double quotes")
        assert refusal(path, f"key\tvalue\n{other}{row}").startswith("line 3: the double quotes")


def test_quotes_around_escapes_may_be_data(tmp_path):
    assert "--escapes" in refusal(tmp_path / "a.tsv", 'key\tvalue\na\t"x,\\ny"\n')


def test_all_cells_under_a_bare_header_may_have_quotes(tmp_path):
    assert read(tmp_path / "a", 'key\tvalue\n"a"\t"1"\n"b"\t\n') == {"a": "1", "b": ""}


def test_a_stray_tab_may_end_a_row(tmp_path):
    assert read(tmp_path / "a.tsv", "key\tvalue\na\t1\t\nb\t2\n") == {"a": "1", "b": "2"}


@pytest.mark.parametrize("delimiter", ",\t")
def test_escaped_quotes_are_not_stored_as_data(tmp_path, delimiter):
    path, text = tmp_path / "a", f'key{delimiter}value\na{delimiter}say \\"hi\\"\n'
    assert "may have escapes" in refusal(path, text)
    assert read(path, text, escapes=True) == {"a": 'say "hi"'}


def test_an_escaped_delimiter_in_an_unused_column_does_not_move_the_value(tmp_path):
    text = "id|note|v\n1|a\\|\n"
    assert "may have escapes" in refusal(tmp_path / "a", text, key="id", value="v")


def test_each_count_of_rows_judges_only_its_own_table(tmp_path):
    text = 'key,value\na,"1,5"\n(1 row affected)\nkey,value\nb,2\n(1 row)\n'
    assert read(tmp_path / "a", text) == {"a": "1,5", "b": "2"}


def test_a_combining_accent_takes_no_column_of_psql(tmp_path):
    text = " key | value \n-----+-------\n e\u0301   | a|b\n(1 row)\n"
    assert read(tmp_path / "a", text) == {"e\u0301": "a|b"}


WITHOUT_ZSTD = """
import sys
sys.modules["_zstd"] = None
from pathlib import Path
from kvstore.datatools.files.row_reader import open_input, read_rows
from kvstore.datatools.files.row_writer import row_writer
from kvstore.errors import ConfigurationError

def write(name):
    with row_writer(Path(name)) as writer:
        writer.write(b"a", b"1")

def read(name):
    with open_input(Path(name)) as file:
        print(len(list(read_rows(file))))

for step, name in ((write, "a.csv.gz"), (read, "a.csv.gz"), (write, "a.csv.zst"), (read, "packed")):
    try:
        step(name)
    except ConfigurationError as problem:
        print(problem)
"""


def test_only_zstd_files_need_a_python_with_zstd(tmp_path):
    (tmp_path / "packed").write_bytes(zstd.compress(b"key,value\na,1\n"))
    printed = subprocess.check_output([sys.executable, "-c", WITHOUT_ZSTD], cwd=tmp_path, text=True)
    assert printed.splitlines() == [
        "1",
        "this Python is built without zstd: end the name in .gz or .xz instead",
        "this Python is built without zstd: unpack the file first, with zstd -d --long=31",
    ]
    assert not (tmp_path / "a.csv.zst").exists()


def test_a_long_window_is_not_called_damage(tmp_path):
    frame = bytes.fromhex("28b52ffd 00 a8 010000")  # an empty block, with a window of 2 GiB
    assert refusal(tmp_path / "a.csv.zst", frame).endswith("with zstd -d --long=31")
