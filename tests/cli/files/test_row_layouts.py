"""Files with custom fields, as spreadsheets, databases and people save them."""

import json
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from kvstore.datatools.files import row_reader
from kvstore.datatools.files.input_file import InputFile
from kvstore.datatools.files.row_layout import FileFormat, FileLayout
from kvstore.datatools.files.row_reader import read_rows
from kvstore.datatools.files.row_writer import row_writer
from kvstore.errors import ConfigurationError
from tests.cli.files.rows import read, refusal, round_trip, rows_of

CITIES = "id,country,city\n1,CH,Zürich\n2,FR,Paris\n"
BY_ID = {"1": "Zürich", "2": "Paris"}


@pytest.mark.parametrize(
    ("layout", "rows"),
    [
        ({"key": "id", "value": "city"}, {"1": "Zürich", "2": "Paris"}),
        ({"key": "city/{country}/{id}", "value": "ID"}, {"city/CH/1": "1", "city/FR/2": "2"}),
        ({"key": "{{{id}}}/x", "value": "id"}, {"{1}/x": "1", "{2}/x": "2"}),
        (
            {"key": "city"},
            {
                "Zürich": '{"id": "1", "country": "CH", "city": "Zürich"}',
                "Paris": '{"id": "2", "country": "FR", "city": "Paris"}',
            },
        ),
    ],
)
def test_fields_become_keys_and_values(
    tmp_path: Path, layout: dict[str, str], rows: dict[str, str]
) -> None:
    assert read(tmp_path / "cities.csv", CITIES, **layout) == rows
    lines = [line.split(",") for line in CITIES.splitlines()]
    objects = [dict(zip(lines[0], line, strict=True)) for line in lines[1:]]
    assert read(tmp_path / "cities.json", json.dumps(objects, indent=2), **layout) == rows


@pytest.mark.parametrize(
    "data",
    [
        CITIES.replace("\n", "\r\n").encode("utf-8-sig"),
        CITIES.replace("\n", "\r").encode(),
        CITIES.replace(",", "\t").encode("utf-16"),
        CITIES.replace(",", ";").encode(),
        CITIES.replace(",", "|").encode(),
        "".join(f'"{line}"\n' for line in CITIES.splitlines()).replace(",", '", "').encode(),
        b"sep=;\r\n" + CITIES.replace(",", ";").encode(),
        b"\n,,\n" + CITIES.replace("\n", ",,\n").encode() + b"\n,,,,\n\n",
    ],
    ids=["excel", "mac", "unicode-text", "semicolons", "bars", "spaces", "sep", "empty"],
)
def test_csv_dialects_are_detected_from_the_content(tmp_path: Path, data: bytes) -> None:
    assert read(tmp_path / "cities.txt", data, key="id", value="city") == BY_ID


def test_a_non_unicode_encoding_must_be_specified(tmp_path: Path) -> None:
    data = CITIES.encode("windows-1252")
    found = refusal(tmp_path / "cities.csv", data, key="id", value="city")
    header = "Größe\n1".encode("windows-1252")
    assert refusal(tmp_path / "a.csv", header, key="Größe").startswith("line 1: not UTF-8")
    assert found.startswith("line 2: not UTF-8; save the file as UTF-8, or name its encoding: -")
    layout = {"key": "id", "value": "city", "encoding": "windows-1252"}
    assert read(tmp_path / "cities.csv", data, **layout) == BY_ID


def test_without_a_header_columns_have_numbers(tmp_path: Path) -> None:
    path = tmp_path / "a.tsv"
    assert read(path, "a\t1,5\nb\t2\n", header=False) == {"a": "1,5", "b": "2"}
    assert read(path, "a\t1\nb\t2\n", header=False, key="2", value="1") == {"1": "a", "2": "b"}


def test_non_string_values_become_json_and_nan_becomes_null(tmp_path: Path) -> None:
    line = '{"id": 7, "_id": {"$oid": "5f"}, "score": NaN, "tags": ["ä", 1.50], "on": true}'
    path = tmp_path / "a.json"
    assert read(path, line, key="id", value="tags") == {"7": '["ä", 1.5]'}
    assert read(path, line, key="_id.$oid", value="on") == {"5f": "true"}
    assert json.loads(read(path, line, key="id")["7"])["score"] is None


@pytest.mark.parametrize(
    ("data", "layout", "what"),
    [
        ("a;b,c\n1;2,3\n", {"key": "a"}, "line 1: several characters may be the delimiter: give "),
        ("a,a\n1,2\n", {"key": "a"}, "line 1: 2 columns have the name 'a'"),
        ("a,b\n\n1,2,3\n", {"key": "a"}, "line 3: 3 cells for 2 columns: put a cell that holds"),
        ("a\tb\n1\tx\ny\n", {"key": "a"}, "line 3: 1 cell for 2 columns: add any missing"),
        ("a,b\n1,2\n,3\n", {"key": "a"}, "line 3: a is empty, and the key needs it"),
        ('a,b\n"1" x,2\n', {"key": "a"}, "line 2: ',' expected after '\"'; write double quotes"),
        ('a,b\n1,2\n3,"4\n5,6\n', {"key": "a"}, "line 3: a cell begins with a double quote and do"),
        ("Cities\nid,b\n1,2\n", {"key": "id"}, "line 1: there is no field id among Cities; give -"),
        ("id,b\n1,2\n", {}, "line 1: the row has id, b, not key and value: name the key's field"),
        (
            "PK\3\4",
            {"key": "id"},
            "line 1: the file is a workbook or a zip archive: save the sheet",
        ),
        (
            "a,1,5000\n",
            {"header": False},
            "line 1: 3 cells for 2 columns: put a cell that holds",
        ),
        ('{"_id": {"$oid": "5f"}}', {"key": "_id"}, "line 1: _id is an object; the key may be a f"),
        ('{"id": {"S": "a"}, "b": {"S": "c"}}', {"key": "id"}, "line 1: id is an object; the key"),
        ('{"data": [{"id": 1}]}', {"key": "id"}, "line 1: there is no field id among data (jq .da"),
        ('{"id": null}', {"key": "id"}, "line 1: id is empty, and the key needs it"),
    ],
)
def test_an_invalid_row_is_reported_with_advice(
    tmp_path: Path, data: str, layout: dict[str, Any], what: str
) -> None:
    assert refusal(tmp_path / "a", data, **layout).startswith(what)


@pytest.mark.parametrize(
    ("layout", "what"),
    [
        ({"encoding": "windows-9999"}, "there is no encoding 'windows-9999'"),
        ({"delimiter": "::"}, "the delimiter is '::'; it must be 1 character"),
        ({"key": "user/{id"}, "--key user/{id: expected '}' before end of string"),
        ({"key": "{{id}}"}, "--key {{id}} names no field"),
        ({"format": FileFormat.JSON, "header": False}, "a file of JSON has neither a header nor"),
    ],
)
def test_an_invalid_layout_is_refused(tmp_path: Path, layout: dict[str, Any], what: str) -> None:
    assert refusal(tmp_path / "a.csv", CITIES, **layout).startswith(what)


@pytest.mark.parametrize("size", [1, 2, 7])
def test_a_chunk_may_end_anywhere_in_a_row(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, size: int
) -> None:
    monkeypatch.setattr(row_reader, "_CHUNK_CHARACTERS", size)
    text = '[{"id": 1, "v": "\\u00fc漢"},\n {"id": 2, "v": -Infinity}, {"id": 3, "v": true}]'
    rows = {"1": "ü漢", "2": "-infinity", "3": "true"}
    assert read(tmp_path / "a.json", text, key="id", value="v") == rows


PIECES = [
    "a",
    "1",
    "{",
    "}",
    "[",
    "]",
    '"',
    ":",
    ",",
    ";",
    "\t",
    "\n",
    "\r",
    " ",
    "\\u00",
    "\ufeff",
]


@given(
    data=st.binary(max_size=30) | st.lists(st.sampled_from(PIECES)).map("".join).map(str.encode),
    kind=st.none() | st.sampled_from(FileFormat),
    header=st.booleans(),
    key=st.sampled_from([None, "a", "1"]),
)
@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_any_file_is_read_or_refused(
    tmp_path: Path, data: bytes, kind: FileFormat | None, header: bool, key: str | None
) -> None:
    (tmp_path / "a").write_bytes(data)
    with suppress(ConfigurationError):
        rows_of(tmp_path / "a", FileLayout(format=kind, header=header, key=key))


def test_a_large_array_on_one_line_is_read_as_a_stream(tmp_path: Path) -> None:
    path = tmp_path / "a.json"
    path.write_text(
        "[" + ", ".join(f'{{"id": {n}, "v": "{"x" * 999}"}}' for n in range(9999)) + "]"
    )
    with InputFile(path) as file:
        rows = read_rows(file, FileLayout(key="id", value="v"))
        assert next(rows).key == b"0"
        assert file.position_bytes < 1 << 20
        assert sum(1 for _ in rows) == 9998


# --- export and import round trips

BYTES = st.binary(max_size=9) | st.text(max_size=9).map(str.encode)
TRICKY = (
    b"sep=",
    b" a ",
    b"a\r\n",
    b'"',
    b'{"base64":"eA=="}',
    b"{x",
    b"a;b",
    b"\xff",
    b"\xef\xbb\xbfa",
    b"\0",
)


@pytest.mark.slow  # needs pyarrow
@pytest.mark.parametrize("kind", FileFormat)
@pytest.mark.parametrize(
    "layout",
    [
        {},
        {"key": "the id", "value": "Größe; cm"},
        {"encoding": "utf-16"},
        {"encoding": "utf-8-sig"},
    ],
)
@given(rows=st.dictionaries(BYTES.filter(bool), BYTES))
@settings(max_examples=20, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_export_and_import_round_trip(
    tmp_path: Path, kind: FileFormat, layout: dict[str, Any], rows: dict[bytes, bytes]
) -> None:
    rows |= {each: each for each in TRICKY}
    if kind is FileFormat.PARQUET:
        layout = {**layout, "encoding": None}
    assert round_trip(tmp_path / "a", rows, FileLayout(format=kind, **layout)) == rows


@pytest.mark.parametrize("name", ["a.csv", "a.tsv.gz"])
@pytest.mark.parametrize("first", TRICKY)
def test_export_and_import_round_trip_without_a_header(
    tmp_path: Path, name: str, first: bytes
) -> None:
    path, rows = tmp_path / name, {first: b"", b"b": b"2"}
    assert round_trip(path, rows, FileLayout(header=False)) == rows
    assert round_trip(path, rows, FileLayout(header=False, delimiter="b")) == rows
    with row_writer(path, FileLayout(header=False, key="3", value="1")) as writer:
        writer.write(first, b"value")
    found = rows_of(path, FileLayout(header=False, key="3", value="1"))
    assert [row[:2] for row in found] == [(first, b"value")]


@pytest.mark.slow  # needs pyarrow
@pytest.mark.parametrize("kind", FileFormat)
def test_an_export_splits_keys_and_json_values_into_fields(
    tmp_path: Path, kind: FileFormat
) -> None:
    rows = {b"city/{CH}/\xff/1": b"a", b"city/{FR}/2": b"b"}
    layout = FileLayout(format=kind, key="city/{{{country}}}/{id}", value="name")
    assert round_trip(tmp_path / "a", rows, layout) == rows
    rows = {b"u/1": b'{"id": "1", "name": "Zo\xc3\xab"}', b"u/2": b'{"id": "2", "name": ""}'}
    path, layout = tmp_path / "b", FileLayout(format=kind, key="u/{id}")
    with row_writer(path, layout) as writer:
        for key, value in rows.items():
            writer.write(key, value)
    assert {row.key: row.value for row in rows_of(path, layout)} == rows


def test_exported_columns_are_the_key_fields_and_all_object_fields(tmp_path: Path) -> None:
    path, layout = tmp_path / "a.csv", FileLayout(key="u/{id}")
    with row_writer(path, layout) as writer:
        writer.write(b"u/1", b'{"name": "Ada", "age": 36}')
        writer.write(b"u/2", b'{"id": 2, "tags": ["a"]}', 5000)
    assert path.read_text() == 'id,name,age,tags,ttl_ms\n1,Ada,36,,\n2,,,"[""a""]",5000\n'


@pytest.mark.parametrize(
    ("rows", "layout", "what"),
    [
        ([("v/1", "1")], {"key": "u/{id}", "value": "n"}, "key v/1: --key u/{id} gives another ke"),
        ([("1", "no object")], {"key": "id"}, "key 1: its value is not a JSON object; --value"),
        ([("1", '{"id": "2"}')], {"key": "id"}, "key 1: --key id gives another key for its row"),
        ([("1", "a", 5)], {"header": False}, "key 1: a file without a header has no pla"),
        ([("1", "Łódź")], {"encoding": "windows-1252"}, "windows-1252 has no 'Ł'"),
        (
            [("1", "a")],
            {"key": "id", "value": "a", "header": False},
            "without a header, columns ar",
        ),
    ],
)
def test_a_row_that_the_file_cannot_represent_is_reported(
    tmp_path: Path, rows: list[tuple[Any, ...]], layout: dict[str, Any], what: str
) -> None:
    def export() -> None:
        with row_writer(tmp_path / "a.csv", FileLayout(**layout)) as writer:
            for key, value, *ttl_ms in rows:
                writer.write(key.encode(), value.encode(), *ttl_ms)

    with pytest.raises(ConfigurationError) as caught:
        export()
    assert str(caught.value).startswith(what)
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("index", [["0"], ["0", "1"], ["ada", "bob"]])
def test_the_default_json_of_pandas_is_refused_with_the_call_that_writes_rows(tmp_path, index):
    table = {column: dict.fromkeys(index, 1) for column in ("id", "name")}
    message = refusal(tmp_path / "table.json", json.dumps(table), key="id")
    assert "to_json(orient='records', lines=True)" in message
    assert f"id.{index[0]}" not in message


@pytest.mark.parametrize(
    ("start", "cause"),
    [
        (bytes(8) + b"\4" + bytes(7) + b"\xed\xda\x0c\xed\2", "a snapshot of etcd"),
        (b"SQLite format 3\0\x10\0\xff", "an SQLite database"),
        (b"REDIS0010\xfa\tredis-ver", "an RDB file"),
    ],
)
def test_the_file_of_another_database_is_not_blamed_on_its_encoding(tmp_path, start, cause):
    assert cause in refusal(tmp_path / "data.db", start, key="id")
