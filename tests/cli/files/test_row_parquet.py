"""Parquet files: DuckDB and Polars read ours, and we read theirs."""

import gzip
import json
import os
import subprocess
import sys
import tracemalloc

import duckdb
import polars
import pyarrow
import pyarrow.parquet
import pytest

from kvstore import Client
from kvstore.datatools.files import row_parquet
from kvstore.datatools.files.input_file import InputFile
from kvstore.datatools.files.row_layout import FileLayout
from kvstore.datatools.files.row_reader import read_rows
from kvstore.datatools.files.row_writer import row_writer
from kvstore.errors import ConfigurationError

TEXT = [(b"a", "Zürich".encode(), 0), (b"b", b"", 60_000), (b"c", b'{"base64": "AA=="}', 0)]
BINARY = [*TEXT, (b"d\xff", b"\0\xfe", 1)]


@pytest.fixture
def path(tmp_path):
    return tmp_path / "rows.parquet"


def write(path, rows, **options):
    with row_writer(path, FileLayout(**options)) as writer:
        for row in rows:
            writer.write(*row)


def read(path, **options):
    with InputFile(path) as file:
        return [row[:3] for row in read_rows(file, FileLayout(**options))]


def sql(query):
    with duckdb.connect() as connection:
        return connection.execute(query).fetchall()


def from_duckdb(path, select, options=""):
    sql(f"COPY ({select}) TO '{path}' (FORMAT parquet{options})")


@pytest.mark.parametrize("rows", [[], TEXT, BINARY], ids=["none", "text", "binary"])
def test_an_import_reads_what_an_export_wrote(path, rows):
    write(path, rows)
    assert read(path) == rows


def test_text_appears_as_strings_in_duckdb_and_polars(path):
    write(path, TEXT)
    assert sql(f"SELECT * FROM '{path}' WHERE key < 'c'") == [
        ("a", "Zürich", None),
        ("b", "", 60000),
    ]
    table = polars.read_parquet(path)
    assert table.schema == {"key": polars.String, "value": polars.String, "ttl_ms": polars.Int64}


def test_only_a_column_with_other_bytes_than_utf_8_is_binary(path):
    write(path, [(b"a", b"text", 0), (b"b", b"\xff", 0)])
    expected = [("a", b"text", None), ("b", b"\xff", None)]
    assert sql(f"SELECT * FROM '{path}'") == polars.read_parquet(path).rows() == expected


def test_the_fields_of_json_values_become_typed_columns(path):
    values = [
        {"age": 36, "score": 1, "admin": True, "tags": ["x"], "big": 2**60, "mixed": 2**60},
        {"age": None, "score": 2.5, "big": 1, "mixed": 0.5},
    ]
    rows = [(b"user/%d" % n, json.dumps(value).encode(), 0) for n, value in enumerate(values)]
    write(path, rows, key="user/{id}")
    assert sql(f"SELECT * FROM '{path}'") == [
        ("0", 36, 1.0, True, '["x"]', 2**60, str(2**60)),
        ("1", None, 2.5, None, None, 1, "0.5"),
    ]
    assert [key for key, *_ in read(path, key="user/{id}")] == [b"user/0", b"user/1"]


def test_an_export_of_no_json_values_is_a_readable_file(path):
    write(path, [], key="user/{id}")
    assert sql(f"SELECT count(id) FROM '{path}'") == [(0,)]


@pytest.mark.parametrize("codec", ["uncompressed", "snappy", "gzip", "zstd", "brotli", "lz4"])
def test_files_of_duckdb_and_polars_are_read_with_any_compression(path, codec):
    write(path.with_name("ours.parquet"), BINARY)
    from_duckdb(path, f"FROM '{path.with_name('ours.parquet')}'", f", COMPRESSION {codec}")
    assert read(path) == BINARY
    polars.read_parquet(path.with_name("ours.parquet")).write_parquet(path, compression=codec)
    assert read(path) == BINARY


@pytest.mark.parametrize(
    ("expression", "stored"),
    [
        ("42::UBIGINT", "42"),
        ("0.1::FLOAT", "0.1"),
        ("'NaN'::DOUBLE", "null"),
        ("12345678901234567890.10::DECIMAL(30, 2)", "12345678901234567890.10"),
        ("'-inf'::DOUBLE", "-infinity"),
        ("'infinity'::TIMESTAMP", "infinity"),
        ("'infinity'::TIMESTAMPTZ", "infinity"),
        ("'-infinity'::DATE", "-infinity"),
        ("NULL::TEXT", "null"),
        ("true", "true"),
        ("DATE '2026-12-26'", "2026-12-26"),
        ("TIMESTAMP_NS '2026-12-26 14:02:59.123456789'", "2026-12-26 14:02:59.123456789"),
        ("TIMESTAMPTZ '2026-12-26 14:02:59+01'", "2026-12-26 13:02:59.000000Z"),
        ("'00000000-0000-0000-0000-000000000001'::UUID", "00000000-0000-0000-0000-000000000001"),
        ("'{\"a\":1}'::JSON", '{"a":1}'),
        ("'x'::ENUM('x', 'y')", "x"),
        ("[[1, NULL], NULL, []]", "[[1, null], null, []]"),
        ("[{'on': DATE '2026-12-26'}, NULL]", '[{"on": "2026-12-26"}, null]'),
        ("MAP {1: 'a', 2: NULL}", '{"1": "a", "2": null}'),
    ],
)
def test_each_type_of_duckdb_is_stored_as_text_or_json(path, expression, stored):
    from_duckdb(path, f"SELECT range AS id, {expression} AS cell FROM range(70)")
    assert read(path, key="n/{id}", value="cell")[-1] == (b"n/69", stored.encode(), 0)


def test_a_whole_row_of_polars_becomes_a_json_object(path):
    columns = {"id": [7], "kind": ["a"], "took": [1500], "pair": [[1, 2]], "ttl_ms": [5000.0]}
    types = {
        "kind": polars.Categorical,
        "took": polars.Duration("ms"),
        "pair": polars.Array(polars.Int8, 2),
    }
    polars.DataFrame(columns).cast(types).write_parquet(path)
    value = b'{"id": 7, "kind": "a", "took": "1.5s", "pair": [1, 2]}'
    assert read(path, key="id", ttls=True) == [(b"7", value, 5000)]


def test_a_null_key_names_its_row(path):
    from_duckdb(path, "FROM (VALUES ('a', NULL), (NULL, 'x')) AS t(Key, Value)")
    with pytest.raises(ConfigurationError, match="row 2: key is empty"):
        read(path)


@pytest.mark.parametrize(
    "cells",
    [
        pyarrow.array([0, 1 << 30], pyarrow.date32()),
        pyarrow.array([0, 1 << 62], pyarrow.timestamp("us", "UTC")),
        pyarrow.array([b"a", b"\xff"]).view(pyarrow.string()),
    ],
    ids=["date", "timestamp", "text"],
)
def test_an_unreadable_cell_ends_the_import_at_its_row_only_if_it_is_used(path, cells):
    table = pyarrow.table([["a", "b"], cells, cells, [1, 2]], ["id", "x", "x", "n"])
    pyarrow.parquet.write_table(table, path)
    assert read(path, key="id", value="n") == [(b"a", b"1", 0), (b"b", b"2", 0)]
    pyarrow.parquet.write_table(pyarrow.table({"key": ["a", "b"], "value": cells}), path)
    with InputFile(path) as file:
        rows = read_rows(file)
        assert next(rows).key == b"a"
        with pytest.raises(ConfigurationError, match="row 2: a cell cannot be read"):
            next(rows)


def test_a_file_is_recognized_by_its_contents_even_if_compressed(path):
    write(path, BINARY)
    path.with_name("part-0").write_bytes(gzip.compress(path.read_bytes()))
    assert read(path.with_name("part-0")) == BINARY


@pytest.mark.parametrize("damage", ["empty", "truncated", "flipped"])
def test_a_damaged_file_is_refused(path, damage):
    value = os.urandom(4000)
    write(path, [(b"a", value, 0)])
    data = path.read_bytes()
    flipped = data.replace(value[2000:2020], bytes(20))
    path.write_bytes({"empty": b"", "truncated": data[:-10], "flipped": flipped}[damage])
    with pytest.raises(ConfigurationError, match="row 1: cannot be read as Parquet"):
        read(path)


def test_options_for_text_are_refused(path):
    with pytest.raises(ConfigurationError, match="Parquet is not text"):
        write(path, TEXT, delimiter=";")


def test_without_pyarrow_the_error_names_the_extra(path, monkeypatch):
    monkeypatch.delitem(sys.modules, row_parquet.__name__)
    monkeypatch.setitem(sys.modules, "pyarrow", None)
    with pytest.raises(ConfigurationError, match=r"extra `parquet` .* install pyarrow$"):
        write(path, TEXT)
    assert not list(path.parent.iterdir())


def test_memory_does_not_grow_with_the_file(path, monkeypatch):
    monkeypatch.setattr(row_parquet, "_GROUP_BYTES", 1 << 20)
    rows = ((b"%d" % number, os.urandom(5000).hex().encode(), 0) for number in range(4000))
    tracemalloc.start()
    try:
        write(path, rows)
        pyarrow.parquet.write_table(pyarrow.parquet.read_table(path), path)  # one row group
        arrow_bytes = pyarrow.total_allocated_bytes()
        with InputFile(path) as file:
            held = [pyarrow.total_allocated_bytes() - arrow_bytes for _ in read_rows(file)]
        python_peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert len(held) == 4000
    assert python_peak < 25 << 20
    assert max(held) < 30 << 20


@pytest.mark.process
def test_keys_pass_from_an_export_to_an_import_through_a_pipe(cluster):
    command = f"'{sys.executable}' -m kvstore --endpoints {cluster.endpoints} --timeout 20"
    line = (
        f"{command} export - --format parquet --prefix piped/ --key 'piped/{{id}}' --value v"
        f" | {command} import - --key 'arrived/{{id}}' --value v"
    )
    with Client(cluster.endpoints, timeout_s=20) as kv:
        kv.put(b"piped/\xff", b"\xfe", ttl=3600)
        subprocess.run(line, shell=True, check=True, capture_output=True, timeout=120)
        assert kv.get(b"arrived/\xff") == b"\xfe"
        assert 3000 < kv.ttl(b"arrived/\xff") <= 3600


@pytest.mark.parametrize(
    ("expression", "kind"),
    [
        ("INTERVAL 3 DAY", "INTERVAL"),
        ("{'waits': [INTERVAL 3 DAY]}", "INTERVAL"),
        ("{'a': 1}::VARIANT", "VARIANT"),
    ],
)
def test_a_column_is_refused_rather_than_stored_in_its_internal_encoding(path, expression, kind):
    from_duckdb(path, f"SELECT 1 AS id, 'Ada' AS name, {expression} AS extra")
    for options in ({}, {"value": "Extra"}):
        with pytest.raises(ConfigurationError, match=f"column extra has the type {kind}"):
            read(path, key="id", **options)
    assert read(path, key="id", value="name") == [(b"1", b"Ada", 0)]


def test_a_period_of_pandas_is_not_stored_as_a_number(path):
    note = {"ARROW:extension:name": "pandas.period", "ARROW:extension:metadata": '{"freq": "M"}'}
    month = pyarrow.field("month", "int64", metadata=note)
    pyarrow.parquet.write_table(pyarrow.table({"month": [600]}, pyarrow.schema([month])), path)
    with pytest.raises(ConfigurationError, match="column month has the type Period"):
        read(path, key="month")


def test_the_row_numbers_of_pandas_are_left_out_unless_they_are_named(path):
    from_duckdb(path, "SELECT 'a' AS key, 'x' AS value, 7 AS __index_level_0__")
    assert read(path) == [(b"a", b"x", 0)]
    assert read(path, key="key") == [(b"a", b'{"key": "a", "value": "x"}', 0)]
    assert read(path, key="__index_level_0__", value="value") == [(b"7", b"x", 0)]
