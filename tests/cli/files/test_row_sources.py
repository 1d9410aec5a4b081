"""Files of other programs: dumps, TSV without quoting, long numbers, and cells for spreadsheets."""

import csv
import json
from base64 import b64encode
from pathlib import Path

import pytest

from kvstore.datatools.files import row_reader
from kvstore.datatools.files.row_layout import DumpFormat, FileLayout
from kvstore.datatools.files.row_writer import row_writer
from kvstore.errors import ConfigurationError
from tests.cli.files.rows import read, refusal, round_trip, rows_of
from tests.conftest import Command, error_line


def base64_of(data: bytes) -> str:
    return b64encode(data).decode()


REVISIONS = {"create_revision": 2, "mod_revision": 2, "version": 1}
KVS = [
    {"key": base64_of(b"db/host"), **REVISIONS, "value": base64_of(b"alpha")},
    {"key": base64_of(b"\xff"), **REVISIONS},
]
ETCD = {"header": {"cluster_id": 14841639068965178418, "revision": 9}, "kvs": KVS, "count": 12345}
CONSUL = [
    {"key": "db/", "flags": 0, "value": ""},
    {"key": "db/host", "flags": 0, "value": base64_of(b"\xffalpha")},
]


def pairs(path: Path, text: str, layout: FileLayout) -> list[tuple[bytes, bytes]]:
    path.write_text(text)
    return [row[:2] for row in rows_of(path, layout)]


# --- dumps


@pytest.mark.parametrize("piece", [1, 5, 1000])
@pytest.mark.parametrize(
    "text",
    [
        json.dumps(ETCD),
        json.dumps(ETCD, indent=2),
        json.dumps(KVS),
        "\n".join(map(json.dumps, KVS)),
        "\n".join(json.dumps(ETCD | {"kvs": [each]}) for each in KVS),
    ],
    ids=["whole", "indented", "kvs", "lines", "pages"],
)
def test_a_dump_of_etcd_is_decoded(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str, piece: int
) -> None:
    monkeypatch.setattr(row_reader, "_CHUNK_CHARACTERS", piece)
    found = pairs(tmp_path / "dump", text, FileLayout(dump=DumpFormat.ETCD))
    assert found == [(b"db/host", b"alpha"), (b"\xff", b"")]


def test_an_empty_etcd_has_no_rows(tmp_path: Path) -> None:
    assert (
        pairs(tmp_path / "dump", '{"header":{"revision":1}}\n', FileLayout(dump=DumpFormat.ETCD))
        == []
    )


def test_a_dump_of_consul_is_decoded_and_may_get_a_prefix(tmp_path: Path) -> None:
    text, layout = (
        json.dumps(CONSUL, indent="\t"),
        FileLayout(dump=DumpFormat.CONSUL, key="old/{key}"),
    )
    found = pairs(tmp_path / "dump", text, layout)
    assert found == [(b"old/db/", b""), (b"old/db/host", b"\xffalpha")]


def test_the_advice_for_a_consul_file_without_flags_leads_to_decoded_values(tmp_path: Path) -> None:
    path, entry = tmp_path / "seed", {"key": "greeting", "value": "aGVsbG8="}
    assert "map(.flags = 0)" in refusal(path, json.dumps([entry]), dump=DumpFormat.CONSUL)
    found = pairs(path, json.dumps([entry | {"flags": 0}]), FileLayout(dump=DumpFormat.CONSUL))
    assert found == [(b"greeting", b"hello")]


def page(at: int, count: int, *, more: bool) -> dict[str, object]:
    return ETCD | {"kvs": [KVS[at]], "count": count, "more": more}


@pytest.mark.parametrize(
    "responses",
    [
        [page(0, 2, more=True)],
        [page(0, 1, more=False), page(1, 2, more=True)],
        [page(0, 5, more=True), page(1, 1, more=False)],
        [{"header": {}, "count": 2}],
    ],
    ids=["limit", "second range", "first range", "only a count"],
)
def test_an_incomplete_dump_of_etcd_is_refused_before_any_write(
    kvstore: Command, tmp_path: Path, responses: list[object]
) -> None:
    (path := tmp_path / "dump").write_text("\n".join(map(json.dumps, responses)))
    refused = kvstore("import", str(path), "--format", "etcd")
    assert (refused.code, "without --limit" in refused.err) == (2, True)
    assert kvstore("get", "db/host").code == 1


def test_pages_that_add_up_to_a_range_are_a_whole_dump(tmp_path: Path) -> None:
    text = json.dumps(page(0, 2, more=True)) + json.dumps(page(1, 1, more=False))
    assert len(pairs(tmp_path / "dump", text, FileLayout(dump=DumpFormat.ETCD))) == 2


def test_what_an_import_omits_is_reported_once(command: Command, tmp_path: Path) -> None:
    (tmp_path / "dump").write_text(json.dumps([each | {"flags": 42} for each in CONSUL]))
    finished = command("import", str(tmp_path / "dump"), "--format", "consul", "--dry-run")
    warning = "some keys have flags"
    assert (finished.code, finished.out.count(b"\n"), finished.err.count(warning)) == (0, 2, 1)


@pytest.mark.parametrize(("name", "dump"), [("etcd", ETCD), ("etcd", KVS[:1]), ("consul", CONSUL)])
def test_a_dump_is_not_decoded_without_the_format_option_which_is_suggested(
    command: Command, tmp_path: Path, name: str, dump: object
) -> None:
    path = tmp_path / "dump.json"
    path.write_text(json.dumps(dump))
    assert f"--format {name}" in error_line(command("import", str(path), "--dry-run"))
    finished = command("import", str(path), "--dry-run", "--value", "value")
    assert (finished.code, finished.err.count(f"--format {name}")) == (2, 1)
    assert b"alpha" not in finished.out


@pytest.mark.parametrize(
    ("dump", "text", "what"),
    [
        (
            DumpFormat.ETCD,
            "db/host\nalpha\n",
            "line 1: this is not the output of `etcdctl get -w json`",
        ),
        (DumpFormat.ETCD, '{"data": []}', "line 1: this is not the output of `etcdctl"),
        (DumpFormat.ETCD, json.dumps(CONSUL[1:]), "line 1: this is not the output of `etcdctl"),
        (DumpFormat.ETCD, json.dumps([KVS[0] | {"key": "a b"}]), "line 1: key is not valid base64"),
        (DumpFormat.ETCD, json.dumps(ETCD)[:-20], "line 1: not JSON: the file ends in the middle"),
        (
            DumpFormat.CONSUL,
            json.dumps(ETCD),
            "line 1: this is not the output of `consul kv export`",
        ),
    ],
)
def test_an_invalid_dump_is_refused(tmp_path: Path, dump: DumpFormat, text: str, what: str) -> None:
    assert refusal(tmp_path / "a", text, dump=dump).startswith(what)


@pytest.mark.parametrize(
    ("dump", "content", "advice"),
    [
        (DumpFormat.ETCD, CONSUL, "--format consul"),
        (DumpFormat.ETCD, CONSUL[1], "--format consul"),
        (DumpFormat.CONSUL, ETCD, "--format etcd"),
        (DumpFormat.CONSUL, KVS, "--format etcd"),
        *(
            (dump, content, "omit --format")
            for dump in DumpFormat
            for content in (
                {"key": "user/123", "value": "Anna"},
                [{"key": "user/123", "value": "Anna"}],
                [{"KEY": "user/123", "FLAGS": 0, "VALUE": "Anna"}],
                [CONSUL[1] | {"ttl_ms": 5}],
                {"count": 1},
                ["text"],
            )
        ),
    ],
)
def test_a_file_of_another_kind_is_refused_with_the_right_option(
    tmp_path: Path, dump: DumpFormat, content: object, advice: str
) -> None:
    assert advice in refusal(tmp_path / "a", json.dumps(content), dump=dump)


@pytest.mark.parametrize(
    ("dump", "entry"),
    [
        (DumpFormat.ETCD, {"key": base64_of(b"a"), **REVISIONS, "value": None, "lease": 0}),
        (DumpFormat.CONSUL, {"key": "a", "flags": 0, "value": None, "partition": "default"}),
        (
            DumpFormat.CONSUL,
            {"Key": "a", "Flags": 0, "Value": None, "LockIndex": 0, "ModifyIndex": 7},
        ),
    ],
)
def test_a_null_value_of_a_dump_is_empty(tmp_path: Path, dump: DumpFormat, entry: object) -> None:
    for content in (entry, [entry]):
        assert pairs(tmp_path / "a", json.dumps(content), FileLayout(dump=dump)) == [(b"a", b"")]


# --- quotes


@pytest.mark.parametrize("delimiter", ['"', "\n"])
def test_a_reserved_character_is_refused_as_delimiter(delimiter: str) -> None:
    with pytest.raises(ConfigurationError, match="double quotes enclose cells, and line breaks"):
        FileLayout(delimiter=delimiter)


@pytest.mark.parametrize(
    "titles",
    [
        ['"Blue" and other songs', "plain"],
        ['"Come in, she said.', "It was late.", 'And stay."', "plain"],
        ['"Never closed', "plain"],
    ],
)
def test_tsv_with_plain_quotes_is_refused_or_read_line_by_line(
    tmp_path: Path, titles: list[str]
) -> None:
    path = tmp_path / "a.tsv"
    text = "id\ttitle\n" + "".join(f"t{n}\t{title}\n" for n, title in enumerate(titles))
    refused = refusal(path, text, key="id", value="title")
    assert refused.startswith("line 2: ")
    assert "--no-quotes" in refused
    assert list(read(path, text, key="id", value="title", quotes=False).values()) == titles


def test_quoted_cells_of_tsv_may_have_several_lines(tmp_path: Path) -> None:
    path, layout = tmp_path / "a.tsv", {"key": "id", "value": "text"}
    assert read(path, 'id\ttext\n1\t"a\nb"\n', **layout) == {"1": "a\nb"}
    assert read(path, 'id\ttext\n1\t"a\n2\tb"\n', **layout, quotes=True) == {"1": "a\n2\tb"}


@pytest.mark.parametrize("header", [True, False])
def test_exported_tsv_is_never_ambiguous(tmp_path: Path, header: bool) -> None:
    rows = {b"1": b"a\n2\tb", b"2": b"a\t\n2\tb", b"3": b"a\t\n\n2\tb\t"}
    assert round_trip(tmp_path / "a.tsv", rows, FileLayout(header=header)) == rows


# --- numbers


@pytest.mark.parametrize(
    "number",
    ["1234567.123456789012345678", "1e400", "-1E-400", "9007199254740993.0", "1e" + "9" * 30],
)
def test_numbers_keep_their_digits(tmp_path: Path, number: str) -> None:
    path, row = tmp_path / "a.json", f'{{"id": {number}, "v": [{{"ä": {number}}}, 0.1, null]}}'
    assert read(path, row, key="id", value="id") == {number: number}
    assert read(path, row, key="id") == {number: row}
    for name in ("b.jsonl", "b.csv"):
        with row_writer(tmp_path / name, FileLayout(key="id")) as writer:
            writer.write(number.encode(), row.encode())
        assert (tmp_path / name).read_text().count(number) == 2


def test_an_integer_may_have_thousands_of_digits_but_a_ttl_may_not(tmp_path: Path) -> None:
    digits = "9" * 5000
    assert read(tmp_path / "a.json", f'{{"key": "a", "value": {digits}}}') == {"a": digits}
    for name, text in (
        ("a.json", f'{{"key": "a", "value": 1, "ttl_ms": {digits}}}'),
        ("a.csv", f"key,value,ttl_ms\na,1,{digits}\n"),
    ):
        assert "it must be a number from 1 to" in refusal(tmp_path / name, text)


# --- spreadsheets

FORMULAS = ["=1+1", "+1+1", "-1+1", "@SUM(A1)", "\t=1", "\r=1", " =1", "＝1", '=A1&",x"']
OTHERS = ["-5", "-1.5", "a=1", "'quoted'", "'=1", "''=1", "'-5", ""]


def cells_of(path: Path) -> list[list[str]]:
    with path.open(newline="") as file:
        return list(csv.reader(file))


def test_an_export_for_spreadsheets_has_no_formulas_and_loses_nothing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    rows = {f"{cell}k".encode(): cell.encode() for cell in FORMULAS + OTHERS}
    path = tmp_path / "a.csv"
    assert round_trip(path, rows, FileLayout(spreadsheet=True)) == rows
    assert capsys.readouterr().err == ""
    values = [value for _key, value, _ttl in cells_of(path)[1:]]
    assert values[: len(FORMULAS) + 4] == [f"'{cell}" for cell in FORMULAS] + OTHERS[:4]
    assert "give --spreadsheet" in refusal(path, path.read_bytes())


@pytest.mark.parametrize("cell", ["'-1'", "'+41 44 000'", "'@ada'"])
def test_text_in_single_quotes_is_no_escaped_formula(tmp_path: Path, cell: str) -> None:
    assert read(tmp_path / "a.csv", f"key,value\na,{cell}\n") == {"a": cell}
    rows = {b"a": cell.encode(), b"b": cell[1:].encode()}
    assert round_trip(tmp_path / "a.csv", rows, FileLayout(spreadsheet=True)) == rows


def test_column_names_are_escaped_for_spreadsheets_too(tmp_path: Path) -> None:
    path, layout = tmp_path / "a.csv", FileLayout(key="id", spreadsheet=True)
    with row_writer(path, layout) as writer:
        writer.write(b"1", b'{"id": "1", "=1+1": "=2"}')
    assert cells_of(path) == [["id", "'=1+1"], ["1", "'=2"]]
    assert rows_of(path, layout)[0].value == b'{"id": "1", "=1+1": "=2"}'


def test_a_plain_export_keeps_formulas_and_warns(kvstore: Command, tmp_path: Path) -> None:
    path = tmp_path / "a.csv"
    kvstore("put", "balance", "-5")
    assert "formula" not in kvstore("export", "--live", str(path)).err
    kvstore("put", "note", "=1+1")
    assert "1 of the cells as formulas; --spreadsheet" in kvstore("export", "--live", str(path)).err
    assert cells_of(path)[2] == ["note", "=1+1", ""]
    finished = kvstore("export", "--live", str(path), "--spreadsheet")
    assert "formula" not in finished.err
    assert cells_of(path)[2] == ["note", "'=1+1", ""]
    refused = kvstore("export", str(tmp_path / "a.json"), "--spreadsheet")
    assert error_line(refused) == "--spreadsheet is for CSV and TSV, not for JSON"


# --- tables that other programs have saved or joined


@pytest.mark.parametrize("dump", DumpFormat)
@pytest.mark.parametrize("text", ["", "\n"])
def test_the_empty_output_of_a_failed_dump_is_refused(
    tmp_path: Path, dump: DumpFormat, text: str
) -> None:
    assert "the input is empty" in refusal(tmp_path / "dump", text, dump=dump)


@pytest.mark.parametrize(
    ("cell", "ttl_ms"),
    [
        ("60000.0", 60000),
        ("6.0E+04", 60000),
        ("60000 ", 60000),
        ("NaN", 0),
        ("Infinity", 0),
        ("\\N", 0),
        ("NULL", 0),
    ],
)
def test_a_ttl_may_be_spelt_as_a_float_or_as_missing(
    tmp_path: Path, cell: str, ttl_ms: int
) -> None:
    (tmp_path / "a.csv").write_text(f"key,value,ttl_ms\na,1,{cell}\n")
    assert [row.ttl_ms for row in rows_of(tmp_path / "a.csv", FileLayout())] == [ttl_ms]


@pytest.mark.parametrize("cell", ["60.000", "60,000", "inf", "-1.0", "0.0"])
def test_an_ambiguous_or_impossible_ttl_is_refused(tmp_path: Path, cell: str) -> None:
    assert "must be a number" in refusal(tmp_path / "a.csv", f"key;value;ttl_ms\na;1;{cell}\n")


@pytest.mark.parametrize("delimiter", "\t,;")
@pytest.mark.parametrize("blank", ["  ", "\t", " | ", "\xa0"])
def test_a_line_of_white_space_is_skipped_unless_it_is_quoted(
    tmp_path: Path, delimiter: str, blank: str
) -> None:
    text = f'key|value\na|1\n{blank}\n" "|" "\n'.replace("|", delimiter)
    assert read(tmp_path / "a", text) == {"a": "1", " ": " "}


@pytest.mark.parametrize("header", ["key,value", "\ufeffKey, Value", '\ufeff"key","value"'])
def test_the_header_of_a_second_file_is_skipped(tmp_path: Path, header: str) -> None:
    text = f"key,value\na,1\n{header}\nkey,2\n"
    assert pairs(tmp_path / "a.csv", text, FileLayout()) == [(b"a", b"1"), (b"key", b"2")]


def test_a_second_header_in_another_order_is_refused(tmp_path: Path) -> None:
    assert "line 3: a second header" in refusal(
        tmp_path / "a.csv", "key,value\na,1\nvalue,key\n2,b"
    )


@pytest.mark.parametrize("name", ["a", "a.csv", "a.json", "a.jsonl"])
def test_an_empty_file_is_refused(tmp_path: Path, name: str) -> None:
    assert "there is no data" in refusal(tmp_path / name, "")
