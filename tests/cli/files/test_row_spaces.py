"""An import keeps the spaces that programs write, and ignores the padding that people type."""

import csv
import io
import json
import random
import re
from itertools import islice, permutations

import pytest

from kvstore.datatools.files.row_layout import FileLayout
from kvstore.errors import ConfigurationError
from tests.cli.files.rows import read, refusal, rows_of

AS_WRITTEN = {"strips_spaces": False, "spreadsheet": False, "escapes": False}


@pytest.mark.parametrize("header", [True, False])
@pytest.mark.parametrize("delimiter", [None, ";", "|", " "])
@pytest.mark.parametrize("dialect", ["excel", "excel-tab", "unix"])
def test_an_import_reads_the_cells_that_python_has_written(tmp_path, dialect, delimiter, header):
    draw, path = random.Random(f"{dialect}{delimiter}{header}"), tmp_path / "a.csv"
    delimiter = delimiter or csv.get_dialect(dialect).delimiter

    def cell(length_min):
        return "".join(draw.choices("   aä1\"',;|\t\r\n\\", k=draw.randint(length_min, 5)))

    rows = [(" a", " b"), *((cell(1), cell(0)) for _ in range(200))]
    with path.open("w", newline="", encoding="utf-8") as file:
        csv.writer(file, dialect, delimiter=delimiter).writerows([("key", "value")] * header + rows)
    layout = FileLayout(header=header, delimiter=delimiter, quotes=True, **AS_WRITTEN)
    found = [(row.key.decode(), row.value.decode()) for row in rows_of(path, layout)]
    # Without quotes, a row of white space is a blank line.
    assert found == [row for row in rows if "".join(row).strip() or row in found]


def has_several_delimiters(text):
    rows = [row for row in re.sub('"[^"]*"', "", text).splitlines() if row.strip()]
    return sum(all(each in row for row in rows) for each in "\t,;|") > 1


def looks_like_several_rows(row):
    """Returns whether each line of `row` in TSV could be a typed row with a stray double quote."""
    csv.writer(text := io.StringIO(), "excel-tab").writerow(row)
    tabs = [line.count("\t") for line in text.getvalue().splitlines() if line.strip(" ")]
    return len(tabs) > 1 and len(set(tabs)) == 1


def answer(question, rows, text, dialect):
    """Returns the option that a refusal asks for, after checking that the file is ambiguous."""
    cells = [cell for row in rows for cell in row]
    if "double quotes join lines" in question:
        assert any(map(looks_like_several_rows, rows)), rows
        return {"quotes": True}
    if "--keep-spaces" in question:
        assert any(cell != cell.strip(" ") for cell in cells), rows
        return {"strips_spaces": False}
    if "--no-escapes" in question:
        assert any("\\" in cell for cell in cells), rows
        return {"escapes": False}
    if "--no-spreadsheet" in question:
        assert any(cell.startswith("'") for cell in cells), rows
        return {"spreadsheet": False, "escapes": False}
    assert "several characters may be the delimiter" in question, rows
    assert has_several_delimiters(text) or "\t" in rows[0][0], rows
    return {"delimiter": csv.get_dialect(dialect).delimiter}


@pytest.mark.parametrize("header", [True, False])
@pytest.mark.parametrize("dialect", ["excel", "excel-tab", "unix"])
def test_a_plain_import_detects_the_dialect_or_names_the_ambiguity(tmp_path, dialect, header):
    draw, path, ambiguous = random.Random(f"{dialect}{header}"), tmp_path / "rows", 0

    def cell():
        return "".join(draw.choices("   aä1\"',;|\t\r\n\\", k=draw.randint(0, 5)))

    for _ in range(200):
        keys = islice(filter(str.strip, iter(cell, None)), draw.randint(1, 12))
        rows, text = [(key, cell()) for key in keys], io.StringIO()
        csv.writer(text, dialect).writerows([("key", "value")] * header + rows)
        options, found = {"header": header}, None
        while found is None:
            try:
                found = read(path, text.getvalue(), **options)
            except ConfigurationError as problem:
                before = dict(options)
                options |= answer(str(problem), rows, text.getvalue(), dialect)
                assert options != before, rows
        assert found == dict(rows)
        ambiguous += "delimiter" in options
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
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("text", ["a,    x\n", " a,1\n", "a  ,1\nbcd,2\n", 'a,"1"\nb,2 \n'])
def test_spaces_that_may_be_padding_or_data_are_refused(tmp_path, text):
    assert "--strip-spaces" in refusal(tmp_path / "a.csv", text, header=False)


def test_a_space_at_the_end_of_the_header_does_not_make_the_file_padded(tmp_path):
    path = tmp_path / "a.csv"
    assert read(path, "key,value \na,x\n") == {"a": "x"}
    assert "--keep-spaces" in refusal(path, "key,value \r\na,  indented\r\n")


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
    ],
)
def test_beyond_the_sample_a_quoted_cell_still_loses_its_padding(tmp_path, cell, value):
    text = "".join(f"{number},x, unused\n" for number in range(200)) + f"a,{cell},\n"
    found = read(tmp_path / "a.csv", text, header=False, key="1", value="2")
    assert (found["0"], found["a"]) == ("x", value)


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


def test_only_rows_that_differ_count_as_a_repeated_key(command, tmp_path):
    (path := tmp_path / "a.csv").write_text("id,n\na,1\na,1\n")
    assert command("import", str(path), "--dry-run", "--key", "id").code == 0
    path.write_text("key,value\na,1\nb,2\na,3\n")
    finished = command("import", str(path), "--dry-run")
    assert (finished.code, "such as a are repeated" in finished.err) == (0, True)
