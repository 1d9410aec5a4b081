"""An import keeps the spaces that programs write, and ignores the padding that people type."""

import csv
import io
import json
import random
import re
from itertools import islice, permutations

import pytest

from kvstore.datatools.files import importer
from kvstore.datatools.files.row_layout import FileLayout
from kvstore.errors import ConfigurationError
from tests.cli.files.test_row_layouts import read, refusal, rows_of


@pytest.mark.parametrize("header", [True, False])
@pytest.mark.parametrize("delimiter", [None, ";", "|", " "])
@pytest.mark.parametrize("dialect", ["excel", "excel-tab", "unix"])
def test_an_import_reads_the_cells_that_python_has_written(
    tmp_path, capsys, dialect, delimiter, header
):
    draw, path = random.Random(f"{dialect}{delimiter}{header}"), tmp_path / "a.csv"
    delimiter = delimiter or csv.get_dialect(dialect).delimiter

    def cell(length_min):
        return "".join(draw.choices("   aä1\"',;|\t\r\n\\", k=draw.randint(length_min, 5)))

    rows = [(" a", " b"), *((cell(1), cell(0)) for _ in range(200))]
    with path.open("w", newline="", encoding="utf-8") as file:
        csv.writer(file, dialect, delimiter=delimiter).writerows([("key", "value")] * header + rows)
    layout = FileLayout(header=header, delimiter=delimiter, quotes=True)
    found = [(row.key.decode(), row.value.decode()) for row in rows_of(path, layout)]
    if "rows of only white space are skipped" in capsys.readouterr().err:
        rows = [row for row in rows if "".join(row).strip() or row in found]
    assert found == rows


def has_several_delimiters(text):
    rows = [row for row in re.sub('"[^"]*"', "", text).splitlines() if row.strip()]
    return sum(all(each in row for row in rows) for each in "\t,;|") > 1


def looks_like_several_rows(row):
    """Returns whether each line of `row` in TSV could be a typed row with a stray double quote."""
    csv.writer(text := io.StringIO(), "excel-tab").writerow(row)
    tabs = [line.count("\t") for line in text.getvalue().splitlines() if line.strip(" ")]
    return len(tabs) > 1 and len(set(tabs)) == 1


@pytest.mark.parametrize("header", [True, False])
@pytest.mark.parametrize("dialect", ["excel", "excel-tab", "unix"])
def test_a_plain_import_detects_the_dialect_or_names_the_ambiguity(
    tmp_path, capsys, dialect, header
):
    draw, path, ambiguous = random.Random(f"{dialect}{header}"), tmp_path / "rows", 0

    def cell():
        return "".join(draw.choices("   aä1\"',;|\t\r\n\\", k=draw.randint(0, 5)))

    for _ in range(200):
        keys = islice(filter(str.strip, iter(cell, None)), draw.randint(1, 12))
        rows, text = [(key, cell()) for key in keys], io.StringIO()
        csv.writer(text, dialect).writerows([("key", "value")] * header + rows)
        try:
            found = read(path, text.getvalue(), header=header)
        except ConfigurationError as problem:
            found = problem
        if dialect == "excel-tab" and "double quotes join lines" in str(found):
            assert any(map(looks_like_several_rows, rows)), rows
            found = read(path, text.getvalue(), header=header, quotes=True)
        warnings = capsys.readouterr().err
        if found != dict(rows):
            assert "several characters may be the delimiter" in f"{warnings}{found}", rows
            assert has_several_delimiters(text.getvalue()), rows
            ambiguous += 1
    assert ambiguous <= 20


@pytest.mark.parametrize("earlier_cell", ["1", '"1\n2"', '"1\t2"'])
def test_ditto_marks_in_tsv_are_refused_whatever_the_earlier_cells_hold(tmp_path, earlier_cell):
    text = f'key\tvalue\na\t{earlier_cell}\nb\t"\nc\t"\n'
    assert "double quotes join lines" in refusal(tmp_path / "a.tsv", text)


@pytest.mark.parametrize(
    "text",
    [
        "key, value\na, 1\n b,   2\n",
        '"key"; "value"\na; 1\nb; "2"\n',
        'key,value\na, "1"\nb, 2\n',
        "  key,value\n  a,1\n  b,2\n",
        "key   , value\na     , 1\nb     , 2   \n",
        'key   ,value\r\n"a"   ,"1"  \r\nb     ,2',
        'key,value\na, 1\nb, "2"\n',
    ],
)
def test_padding_is_ignored_if_the_header_or_a_quoted_cell_has_it(tmp_path, capsys, text):
    assert read(tmp_path / "a.csv", text) == {"a": "1", "b": "2"}
    assert capsys.readouterr().err.count("spaces around cells are removed") == 1


def test_stored_spaces_before_text_cause_a_warning(tmp_path, capsys):
    path = tmp_path / "a.csv"
    assert read(path, "key,value\na,    x\n a, \n") == {"a": "    x", " a": " "}
    assert "spaces around cells are stored" in capsys.readouterr().err
    assert read(path, "key,value\na, 1\nb, 2\n") == {"a": " 1", "b": " 2"}
    assert capsys.readouterr().err.count("spaces around cells are stored") == 1


def test_stored_spaces_after_text_cause_a_warning(tmp_path, capsys):
    assert read(tmp_path / "a.csv", "a  ,1\nbcd,2\n", header=False) == {"a  ": "1", "bcd": "2"}
    assert "spaces around cells are stored" in capsys.readouterr().err


def test_a_space_at_the_end_of_the_header_does_not_make_the_file_padded(tmp_path, capsys):
    path = tmp_path / "a.csv"
    assert read(path, "key,value \na,x\n") == {"a": "x"}
    assert capsys.readouterr().err == ""
    assert read(path, "key,value \r\na,  indented\r\n") == {"a": "  indented"}
    assert "spaces around cells are stored" in capsys.readouterr().err


def test_the_order_of_the_rows_does_not_change_their_cells(tmp_path):
    rows = {"a, 1": "1", "b , 2": "2", 'c, " Hello ,\n , ""world"" " ': ' Hello ,\n , "world" '}
    for order in permutations(rows):
        found = read(tmp_path / "a.csv", "\n".join(order), header=False, delimiter=",")
        assert found == {row[0]: value for row, value in rows.items()}


@pytest.mark.parametrize(
    ("cell", "value"),
    [
        (' "Smith, Ada" ', "Smith, Ada"),
        (' "a 12"" pipe"', 'a 12" pipe'),
        (' "Blue" songs', ' "Blue" songs'),
        (' "', ' "'),
    ],
)
def test_beyond_the_sample_only_a_whole_quoted_cell_loses_its_padding(tmp_path, cell, value):
    text = "".join(f"{number}, x\n" for number in range(200)) + f"a,{cell}\nb,{cell}\nc, x\n"
    found = read(tmp_path / "a.csv", text, header=False)
    assert (found["0"], found["a"], found["b"], found["c"]) == (" x", value, value, " x")


@pytest.mark.parametrize(
    "text", ["key, value\na, 1 \n", "key,value\na, 1 \n", "key\tvalue\na\t 1 "]
)
@pytest.mark.parametrize(("flag", "value"), [("--strip-spaces", "1"), ("--keep-spaces", " 1 ")])
def test_a_flag_replaces_the_guess_and_its_message(command, tmp_path, text, flag, value):
    (path := tmp_path / "a.csv").write_text(text)
    finished = command("import", str(path), "--dry-run", flag)
    assert (json.loads(finished.out)["value"], finished.err) == (value, "")


@pytest.mark.parametrize(
    ("name", "options", "reason"),
    [("a.jsonl", (), "not for JSON"), ("a.csv", ("--delimiter", " "), "remove the delimiter")],
)
def test_stripping_is_refused_where_it_cannot_work(command, tmp_path, name, options, reason):
    (path := tmp_path / name).write_text('{"key": "a", "value": " 1"}')
    finished = command("import", str(path), "--dry-run", "--strip-spaces", *options)
    assert (finished.code, reason in finished.err) == (2, True)


def test_only_the_columns_that_an_import_uses_need_names_of_their_own(tmp_path):
    path, text = tmp_path / "a.csv", "id,note,note,,,name\n1,a,b,c,d,Ada\n"
    assert read(path, text, key="id", value="name") == {"1": "Ada"}
    for layout in ({}, {"value": "NOTE"}, {"value": "note.text"}):
        assert "2 columns have the name 'note'" in refusal(path, text, key="id", **layout)


def test_a_space_after_the_last_delimiter_is_no_cell(tmp_path):
    assert read(tmp_path / "a.csv", "key,value\na,1, \n") == {"a": "1"}


def test_the_advice_to_give_no_quotes_does_not_turn_padding_into_data(tmp_path):
    path, text = tmp_path / "a.csv", 'key, value\na, "Blue" songs\nb, 2\n'
    assert "--no-quotes" in refusal(path, text)
    assert read(path, text, quotes=False) == {"a": '"Blue" songs', "b": "2"}


def test_the_advice_to_leave_a_column_out_keeps_the_ttl(tmp_path):
    path = tmp_path / "a.csv"
    assert "--value value" in refusal(path, "KEY, VALUE, TTL_MS, NOTE\na, 1, 5000, x\n")
    assert rows_of(path, FileLayout(value="value"))[0][:3] == (b"a", b"1", 5000)


def test_the_advice_to_choose_columns_says_that_cells_are_dropped(tmp_path):
    advice = refusal(tmp_path / "a.csv", "greeting,hello, world\n", header=False)
    assert "in double quotes; to drop the other cells, choose columns" in advice


@pytest.mark.parametrize(("remembered", "keys"), [(2, "only 2 keys"), (1, "at most 3 keys")])
def test_repeated_keys_are_reported(command, tmp_path, monkeypatch, remembered, keys):
    monkeypatch.setattr(importer, "_REMEMBERED_KEYS_MAX", remembered)
    (path := tmp_path / "a.csv").write_text("key,value\na,1\nb,2\na,3\nb,4\n")
    assert f"the 4 rows have {keys}" in command("import", str(path), "--dry-run").err
