"""An import reads the files of other programs as they were meant, and ignores unused data."""

import json

import pytest

from kvstore.datatools.files.row_layout import FileFormat, FileLayout
from kvstore.datatools.files.row_writer import row_writer
from tests.cli.files.programs import aligned, markdown
from tests.cli.files.rows import read, refusal, rows_of

ROWS = {"a": "1", "b": "2"}
FIELDS = {"key": "id", "value": "n"}
NUMBERED = {"header": False, "key": "1", "value": "2"}


@pytest.mark.parametrize(
    ("text", "layout"),
    [
        pytest.param("id|n\na|1\nb|2\n(2 rows)\n", {}, id="psql -A"),
        pytest.param(" id | n \n----+---\n a  | 1\n b  | 2\n(2 rows)\n\n", {}, id="psql"),
        pytest.param("id,n\r\n--,-\r\na,1\r\nb,2\r\n\r\n(2 rows affected)\r\n", {}, id="sqlcmd"),
        pytest.param("| id | n |\n|:---|--:|\n| a | 1 |\n| b | 2 |\n", {}, id="Markdown"),
        pytest.param("| id | n |\n|:-:| - |\n| a | 1 |\n| b | 2 |\n", {}, id="a short rule"),
        pytest.param(" id | n  \n----+--- \n a  | 1 \n b  | 2 \n", {}, id="psql, from a terminal"),
        pytest.param("id|n\r\na|1\r\nb|2\n(2 rows)\n", {}, id="psql -A, edited"),
        pytest.param("id,n\n-------\na,1\nb,2\n", {}, id="a typed rule"),
        pytest.param("id | n\n--- | ---\na | 1\nb | 2\n", {}, id="Markdown without a border"),
        pytest.param(
            " id |  n  \n----+-----\n a  |   1\n(1 row)\n\n id | n \n----+---\n b  | 2\n(1 row)\n",
            {},
            id="psql, joined, with numbers",
        ),
        pytest.param("|id|n|\n|-|-|\n|a|1|\n\n|id|n|\n|-|-|\n|b|2|\n", {}, id="Markdown, joined"),
        pytest.param("a\t1\nb\t2\n\\.\n", NUMBERED | {"escapes": True}, id="a block of COPY"),
        pytest.param("a|1|\nb|2|\n", NUMBERED, id="a bar after each row"),
        pytest.param("id|n\na|1\n(1 row)\nid|n\nb|2\n(1 row)\n", {}, id="joined, with counts"),
        pytest.param(
            '#TYPE System.Object\r\n"id","n"\r\n"a","1"\r\n"b","2"\r\n', {}, id="PowerShell"
        ),
        pytest.param("sep=;\nid;n\na;1\nsep=;\nid;n\nb;2\n", {}, id="joined, with sep="),
        pytest.param('[{"id": "a", "n": 1}]\n[{"id": "b", "n": 2}]', {}, id="joined arrays"),
        pytest.param(
            '\ufeffa,1\r\n\ufeff"b",2\r\n\ufeff',
            NUMBERED,
            id="joined, without a header",
        ),
        pytest.param('id,x\na,"{""n"": 1}"\nb,"{""n"": 2}"\n', {"value": "x.n"}, id="nested"),
        pytest.param("id,ttl_ms\na,1\nb,2\n", {"value": "ttl_ms"}, id="ttl_ms as the value"),
    ],
)
def test_a_file_is_read_as_it_was_meant(tmp_path, capsys, text, layout):
    assert read(path := tmp_path / "rows", text, **FIELDS | layout) == ROWS
    assert not any(row.ttl_ms for row in rows_of(path, FileLayout(**FIELDS | layout)))
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("row", ["KEY,VALUE", "Key,value", "-,-", "--,", "(1 row),"])
def test_a_row_that_only_resembles_a_header_a_rule_or_a_footer_is_data(tmp_path, row):
    assert read(tmp_path / "a.csv", f"key,value\n{row}\n") == dict([row.split(",")])


@pytest.mark.parametrize("table", [" id | n \n----+---\n a | %s\n", "|id|n|\n|-|-|\n|a|%s|\n"])
@pytest.mark.parametrize("cell", ['"Yes"', '"Yes", she said', '"'])
def test_quotes_are_data_in_a_table_of_psql_or_markdown(tmp_path, table, cell):
    assert read(tmp_path / "rows", table % cell, **FIELDS) == {"a": cell}


def test_single_dashes_under_single_letters_are_data(tmp_path):
    found = read(tmp_path / "a.csv", "a,b\n-,-\nx,y\n", key="a", value="b")
    assert found == {"-": "-", "x": "y"}


@pytest.mark.parametrize("cell", ["ends with |", "cat x | wc", "| 漢字 |", "(2 rows)", "-----"])
def test_a_cell_of_psql_or_markdown_keeps_its_bars_and_gains_no_field(tmp_path, cell):
    table = [("key", "value", "x"), (cell, cell, cell)]
    for text in (aligned(table), markdown(table)):
        assert json.loads(read(tmp_path / "rows", text, key="key")[cell]) == dict.fromkeys(
            table[0], cell
        )
    assert read(tmp_path / "a.md", markdown([row[:2] for row in table])) == {cell: cell}


@pytest.mark.parametrize(
    "values", [["a\tb"], [" a"], ["a "], [" 1234", "abc"], ["abc", " 1234"], ["a\nb"], ["a\rb"]]
)
def test_a_table_of_psql_is_refused_where_it_shows_that_it_has_changed_a_value(tmp_path, values):
    table = [("key", "value"), *((f"k{at}", value) for at, value in enumerate(values))]
    assert "psql --csv" in refusal(tmp_path / "rows", aligned(table))


COPIED = ['a\t"x"\\ty\\nC:\\\\new\t1\n', "b\t\\N\t2\n"]
"""Rows as PostgreSQL's COPY writes them."""


@pytest.mark.parametrize("lines", [COPIED, COPIED[::-1]])
def test_an_escape_makes_an_import_ask_whether_to_decode_them(tmp_path, lines):
    path, text = tmp_path / "rows", "id\tn\tx\n" + "".join(lines)
    assert "give --escapes" in refusal(path, text, **FIELDS, quotes=False)
    assert read(path, text, **FIELDS, escapes=True) == {"a": '"x"\ty\nC:\\new', "b": "null"}
    kept = read(path, text, **FIELDS, quotes=False, escapes=False)
    assert kept == dict(line.split("\t")[:2] for line in lines)


@pytest.mark.parametrize("last", ["x", "ttl_ms"])
@pytest.mark.parametrize("delimiter", "\t|,;")
@pytest.mark.parametrize(("row", "pair"), [(r"b n\n", ("b", "n\n")), (r"b\\ 2", ("b\\", "2"))])
def test_one_escape_in_a_late_row_is_enough(tmp_path, row, pair, delimiter, last):
    text = f"id n {last}\n{'a 1 5\n' * 500}{row} 5\n".replace(" ", delimiter)
    assert refusal(tmp_path / "rows", text, **FIELDS).startswith("line 502: the cell")
    assert read(tmp_path / "rows", text, **FIELDS, escapes=True) == dict([("a", "1"), pair])


def test_the_header_may_have_escapes_too(tmp_path):
    path, text = tmp_path / "rows", "id\tfirst\\nname\na\t1\n"
    assert "give --escapes" in refusal(path, text, key="id")
    assert read(path, text, key="id", escapes=True) == {"a": r'{"id": "a", "first\nname": "1"}'}


@pytest.mark.parametrize(
    ("rows", "options"),
    [
        ([("AC\\DC", ""), (r"\d+\.\d+", "")], {}),
        ([(r"C:\Users", ""), (r"C:\temp", "")], {}),
        ([("1", r"\N"), ("2", r"a\tb")], {}),
        ([(r"\N", "")], {"quotes": False}),
    ],
    ids=["no escapes", "after a proof", "unused", "IMDb"],
)
def test_backslashes_that_are_no_escapes_need_no_option(tmp_path, rows, options):
    text = "id\tn\tx\n" + "".join(f"{at}\t{n}\t{x}\n" for at, (n, x) in enumerate(rows))
    found = read(tmp_path / "rows", text, **FIELDS, **options)
    assert list(found.values()) == [n for n, _ in rows]


def test_json_in_a_quoted_cell_keeps_its_backslashes(tmp_path):
    assert read(tmp_path / "a.csv", 'key,value\na,"[""\\n\\\\""]"\n') == {"a": r'["\n\\"]'}


@pytest.mark.parametrize("name", ["a.csv", "a.tsv"])
@pytest.mark.parametrize("value", [None, "text"])
@pytest.mark.parametrize("text", ["a\0b", '{"base64":"aGk="}', '{"base64": "aGk=", "n": 1}'])
def test_text_that_an_export_writes_as_base64_comes_back_as_text(tmp_path, name, value, text):
    layout = FileLayout(key="id", value=value)
    stored = (text if value else json.dumps({"id": "1", "text": text})).encode()
    with row_writer(tmp_path / name, layout) as writer:
        writer.write(b"1", stored)
    assert rows_of(tmp_path / name, layout)[0].value == stored


def test_an_export_with_backslashes_says_that_they_are_data(tmp_path):
    with row_writer(tmp_path / "a.tsv", FileLayout(header=False)) as writer:
        writer.write(rb"\N", rb"C:\temp", 0)
    assert writer.import_options == ["--no-escapes"]


def test_a_count_of_rows_is_no_key_unless_it_is_wrong(tmp_path):
    assert list(read(tmp_path / "a.csv", "id\na\n(1 row)\n", key="id")) == ["a"]
    assert "line 3: the lines before" in refusal(tmp_path / "a.csv", "key,value\na,1\n(2 rows)\n")


def test_lists_are_a_row_only_among_other_rows_or_on_request(tmp_path):
    path, row = tmp_path / "a.json", '{"key": ["a", "b"], "value": [1, 2]}'
    assert "a list for each column" in refusal(path, row)
    expected = {'["a", "b"]': "[1, 2]"}
    assert read(path, row * 2) == read(path, row, format=FileFormat.JSON) == expected


@pytest.mark.parametrize("name", [b"note", b"", b"Gr\xf6\xdfe", b"'=x"])
@pytest.mark.parametrize("cell", [b"\xe9", b" x ", b"'=1", b"\0", b'{"base64":"?"}'])
def test_an_unused_column_may_hold_anything(tmp_path, capsys, name, cell):
    data = b"id,n,%b\na,1,%b\nb,2,\n" % (name, cell)
    assert read(tmp_path / "a.csv", data, **FIELDS) == ROWS
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("cell", [b'"\xe9"', b"NaN", b'"\\ud800"', b'{"base64": "?"}'])
def test_an_unused_field_may_hold_anything(tmp_path, cell):
    data = b'[{"id": "a", "n": 1, "x": %b}, {"id": "b", "n": 2}]' % cell
    assert read(tmp_path / "a.json", data, **FIELDS) == ROWS


def test_without_ttls_their_columns_are_unused(tmp_path):
    text = "id,n,ttl_ms,ttl_ms\na,1,-1,\nb,2,soon,\n"
    assert read(tmp_path / "a.csv", text, **FIELDS, ttls=False) == ROWS


def test_columns_without_a_name_are_left_out_only_while_they_are_empty(tmp_path):
    path = tmp_path / "a.csv"
    assert read(path, "id,,,n\na,,,1\n", key="id") == {"a": '{"id": "a", "n": "1"}'}
    assert "2 columns have the name ''" in refusal(path, "id,,,n\na,,x,1\n", key="id")
    assert "3 cells for 2 columns" in refusal(path, "id,n,\na,1,x\n", key="id")


def test_a_row_with_the_fields_of_a_dump_is_read_if_it_has_no_base64(tmp_path):
    text = '{"key": "a", "flags": 0, "value": "1"}'
    assert read(tmp_path / "a.json", text, value="value") == {"a": "1"}
    assert read(tmp_path / "a.csv", "key,flags,value\na,0,Anna\n", value="value") == {"a": "Anna"}
