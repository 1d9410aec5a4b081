"""Tables of pandas, Polars, DuckDB and Spark are read as their writers meant them."""

import json
import math
import os
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from random import Random

import duckdb
import pandas as pd
import polars
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from kvstore.cli.main import main
from kvstore.datatools.files.row_layout import FileLayout
from kvstore.datatools.files.row_reader import open_input, read_rows
from kvstore.datatools.files.row_writer import row_writer
from kvstore.errors import ConfigurationError

SEEDS = int(os.environ.get("TABLE_SEEDS", "8"))
CODES = {"code": ["a", "b"]}


@pytest.fixture
def path(tmp_path):
    return tmp_path / "table.parquet"


def imported(path, **options):
    with open_input(path) as file:
        return [row[:3] for row in read_rows(file, FileLayout(**options))]


def objects(path, key="code"):
    return [json.loads(value) for _, value, _ in imported(path, key=key)]


# --- the index of pandas


@pytest.mark.parametrize(
    ("index", "fields"),
    [
        (pd.RangeIndex(2), {}),
        (pd.RangeIndex(701, 705, 2, name="id"), {"id": 703}),
        (pd.Index([5, 3], name="id"), {"id": 3}),
        (pd.Index(["north", "south"]), {"__index_level_0__": "south"}),
        (pd.Index([date(2024, 5, 1), date(2024, 5, 2)]), {"__index_level_0__": "2024-05-02"}),
        (
            pd.MultiIndex.from_tuples([(1, 2), (3, 4)]),
            {"__index_level_0__": 3, "__index_level_1__": 4},
        ),
    ],
)
def test_an_index_that_holds_data_is_stored(path, capsys, index, fields):
    pd.DataFrame(CODES, index=index).to_parquet(path)
    assert objects(path)[1] == {"code": "b", **fields}
    assert capsys.readouterr().err == ""


@pytest.mark.parametrize("index", [pd.RangeIndex(2023, 2025), pd.Index([2030, 2024])])
def test_integers_without_a_name_are_left_out_with_a_warning_but_may_be_the_key(
    path, capsys, index
):
    pd.DataFrame(CODES, index=index).to_parquet(path)
    assert imported(path, key="__index_level_0__", value="code")[1] == (b"2024", b"b", 0)
    assert capsys.readouterr().err == ""
    assert objects(path)[1] == {"code": "b"}
    assert "__index_level_0__ is left out" in capsys.readouterr().err


def test_a_range_is_counted_across_batches_and_row_groups(path):
    table = pd.DataFrame({"id": range(1000, 1200), "n": range(200)})
    table.set_index(pd.RangeIndex(1000, 1200, name="key"))[["n"]].to_parquet(
        path, row_group_size=70
    )
    assert imported(path, value="n") == [(b"%d" % (1000 + n), b"%d" % n, 0) for n in range(200)]


def test_a_range_that_partitioning_has_lost_is_not_guessed(path, capsys):
    table = pd.DataFrame({**CODES, "land": ["x", "y"]}, index=pd.RangeIndex(7, 9, name="id"))
    table.to_parquet(path, partition_cols=["land"])
    assert objects(path) == [{"code": "a", "land": "x"}, {"code": "b", "land": "y"}]
    assert capsys.readouterr().err.count("the index id is not in the file") == 1


@pytest.mark.parametrize("note", ["{", "7", "{}", '{"index_columns": [{"start": "a"}]}'])
def test_damaged_metadata_of_pandas_is_ignored(path, note):
    pq.write_table(pa.table(CODES, metadata={"pandas": note}), path)
    assert objects(path) == [{"code": "a"}, {"code": "b"}]


# --- the timestamps of Spark


def test_int96_timestamps_keep_their_year_even_in_nested_columns(path):
    ends = [datetime.min, datetime.max]
    columns = {"end": ends, "all": [ends, None], "term": [{"end": each} for each in ends]}
    pq.write_table(pa.table(CODES | columns), path, flavor="spark", store_schema=False)
    first, last = "0001-01-01 00:00:00.000000", "9999-12-31 23:59:59.999999"
    assert objects(path) == [
        {"code": "a", "end": first, "all": [first, last], "term": {"end": first}},
        {"code": "b", "end": last, "all": None, "term": {"end": last}},
    ]


def test_int96_timestamps_keep_their_nanoseconds(path):
    table = pa.table({"key": range(200), "value": pa.array(range(200), pa.timestamp("ns"))})
    pq.write_table(table, path, flavor="spark", store_schema=False, row_group_size=70)
    expected = [b"1970-01-01 00:00:00.%09d" % n for n in range(200)]
    assert [value for _, value, _ in imported(path)] == expected


# --- directories


def part(path, name, **columns):
    (path / name).parent.mkdir(parents=True, exist_ok=True)
    pq.write_table(pa.table(columns), path / name)


def test_a_directory_is_read_with_the_columns_in_its_paths(path):
    part(path, "year=2024/zip=007/_land=a%2Fb/part-0", code=["a"])
    part(path, "year=__HIVE_DEFAULT_PARTITION__/zip=12/_land=/part-0", code=["b"])
    for marker in ("_SUCCESS", ".part-0.crc", "README.md", "year=2024_$folder$"):
        (path / marker).touch()
    assert objects(path) == [
        {"code": "a", "year": 2024, "zip": "007", "_land": "a/b"},
        {"code": "b", "year": None, "zip": "12", "_land": ""},
    ]


def test_the_command_imports_a_directory(path, capfd):
    part(path, "key=a/part-0", value=["x"])
    assert main(["import", str(path), "--dry-run"]) == 0
    assert capfd.readouterr() == ('{"key": "a", "value": "x"}\n', "")


@pytest.mark.parametrize("name", ["land=Peru", "land=Peru/part-0"])
def test_a_part_of_a_table_warns_of_the_missing_column(path, capsys, name):
    part(path, "land=Peru/part-0", code=["a"])
    assert objects(path / name) == [{"code": "a"}]
    assert "the partition land=Peru is not added" in capsys.readouterr().err


def test_folders_without_a_column_name_give_one_warning(path, capsys):
    part(path, "10115/part-0", code=["a"])
    part(path, "20095/part-0", code=["b"])
    assert objects(path) == [{"code": "a"}, {"code": "b"}]
    (warning,) = capsys.readouterr().err.splitlines()
    assert warning.endswith("rename them as in COLUMN=10115")
    for folder in list(path.iterdir()):
        folder.rename(path / f"zip={folder.name}")
    assert objects(path) == [{"code": "a", "zip": 10115}, {"code": "b", "zip": 20095}]


@pytest.mark.parametrize("name", ["_b.parquet", ".old/b.parquet"])
def test_a_skipped_file_that_may_hold_rows_gives_a_warning(path, capsys, name):
    part(path, "a.parquet", code=["a"])
    (path / "_temporary/0").mkdir(parents=True)
    for marker in ("_SUCCESS", ".a.parquet.crc"):
        (path / marker).touch()
    assert (objects(path), capsys.readouterr().err) == ([{"code": "a"}], "")
    part(path, name, code=["b"])
    assert objects(path) == [{"code": "a"}]
    assert f"skipped {name}" in capsys.readouterr().err
    (path / name).rename(path / "b.parquet")
    assert objects(path) == [{"code": "a"}, {"code": "b"}]


def test_a_table_with_unfinished_rows_is_refused(path):
    part(path, "a.parquet", code=["a"])
    part(path, "_temporary/0/part-1", code=["b"])
    with pytest.raises(ConfigurationError, match="_temporary holds unfinished rows"):
        objects(path)


def test_one_warning_names_the_guessed_types_of_partitions(path, capsys):
    part(path, "zip=10115/open=true/price=1.50/land=Peru/n=1/0", code=["a"], n=[1])
    part(path, "zip=20095/open=false/price=2.25/land=Chad/n=2/0", code=["b"], n=[2])
    objects(path)
    (warning,) = capsys.readouterr().err.splitlines()
    assert warning.endswith(": column zip as number, column open as boolean, column price as text")
    imported(path, key="code", value="land")
    assert capsys.readouterr().err == ""


def test_an_error_names_the_file_within_the_directory(path):
    part(path, "0.parquet", code=["a"])
    part(path, "1.parquet", code=["b", None])
    with pytest.raises(ConfigurationError, match=r"1\.parquet, row 2: code is empty"):
        objects(path)


@pytest.mark.parametrize(
    ("name", "message"),
    [
        ("_SUCCESS", "a directory without Parquet files"),
        ("notes.csv", "notes.csv is not Parquet"),
        ("_delta_log", "a table of Delta Lake"),
    ],
)
def test_another_directory_is_refused_before_its_first_row(tmp_path, name, message):
    (tmp_path / name).touch()
    with pytest.raises(ConfigurationError, match=message):
        open_input(tmp_path)


# --- random tables


def text(random):
    words = ["007", "7", "1e3", "true", "NaN", "a/b=c", "50%", "x+y z", "Zürich", '"', "漢\n"]
    return "".join(random.choices(words, k=random.choice((1, 1, 2))))


def moment(random):
    return datetime.min + random.random() * (datetime.max - datetime.min - timedelta(1))


def number(random):
    return random.choice((0.1, -0.0, 5e-324, 1e308, math.inf, -math.inf, random.gauss(0, 1e9)))


def nanoseconds(random):
    return random.randrange(-(10**18), 10**18) // 10 ** random.randrange(18)


def cell_bytes(cell):
    return cell if isinstance(cell, bytes) else cell.encode()


KINDS = {
    "flag": (pa.bool_(), lambda random: random.random() < 0.5, bool),
    "small": (pa.int8(), lambda random: random.randrange(-128, 128), int),
    "long": (pa.int64(), lambda random: random.randrange(-(2**63), 2**63), int),
    "unsigned": (pa.uint64(), lambda random: random.randrange(2**64), int),
    "real": (pa.float64(), number, float),
    "undefined": (pa.float64(), lambda random: random.choice((1.5, math.nan)), float),
    "money": (
        pa.decimal128(25, 4),
        lambda random: Decimal(random.randrange(10 ** random.randrange(25))).scaleb(-4),
        lambda cell: Decimal(str(cell)),
    ),
    "text": (pa.string(), text, str),
    "blob": (pa.binary(), lambda random: random.randbytes(random.randrange(4)), cell_bytes),
    "day": (pa.date32(), lambda random: moment(random).date(), date.fromisoformat),
    "clock": (pa.time64("us"), lambda random: moment(random).time(), time.fromisoformat),
    "local": (pa.timestamp("us"), moment, datetime.fromisoformat),
    "instant": (
        pa.timestamp("us", "UTC"),
        lambda random: moment(random).replace(tzinfo=UTC),
        datetime.fromisoformat,
    ),
    "precise": (pa.timestamp("ns"), nanoseconds, lambda cell: pd.Timestamp(cell).value),
    "took": (pa.duration("ns"), nanoseconds, lambda cell: Decimal(cell[:-1]).scaleb(9)),
    "tags": (pa.list_(pa.string()), lambda random: [text(random), None], json.loads),
    "place": (
        pa.struct({"name": pa.string(), "x": pa.float64()}),
        lambda random: {"name": text(random), "x": random.choice((0.25, None, math.nan))},
        json.loads,
    ),
}
"""For each column: its type, a function that draws a cell, and one that parses an exported cell."""


def without_nan(cell):
    if isinstance(cell, dict):
        return {name: without_nan(each) for name, each in cell.items()}
    return None if isinstance(cell, float) and math.isnan(cell) else cell


def write_with_pandas(table, path, partitions, random):
    frame = table.to_pandas(types_mapper=pd.ArrowDtype)
    if random.random() < 0.5:
        frame = frame.drop(columns="id").set_index(pd.RangeIndex(1, len(table) + 1, name="id"))
    frame.to_parquet(path, partition_cols=partitions or None, index=bool(partitions) or None)


def write_with_polars(table, path, partitions, _random):
    polars.from_arrow(table).write_parquet(path, partition_by=partitions or None)


def write_with_duckdb(table, path, partitions, _random):
    options = f", PARTITION_BY ({', '.join(partitions)})" if partitions else ""
    with duckdb.connect() as connection:
        connection.register("source", table)
        connection.execute(f"COPY source TO '{path}' (FORMAT parquet{options})")


@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.parametrize("write", [write_with_pandas, write_with_polars, write_with_duckdb])
def test_every_value_comes_back_and_nan_as_null(path, write, seed):
    random = Random(f"{write.__name__} {seed}")
    count, names = random.choice((1, 5, 70)), random.sample(list(KINDS), 9)
    if write is write_with_duckdb:  # it writes durations as INTERVAL, which an import refuses
        names = [name for name in names if name != "took"]
    cells = {
        name: [None if random.random() < 0.2 else KINDS[name][1](random) for _ in range(count)]
        for name in names
    }
    columns = {name: pa.array(cells[name], KINDS[name][0]) for name in names}
    partitions = [name for name in names if name in ("flag", "small", "text", "day")]
    partitions = partitions[: random.randrange(3)]
    write(pa.table({"id": range(1, count + 1), **columns}), path, partitions, random)

    with row_writer(exported := path.with_name("exported.parquet"), FileLayout(key="id")) as writer:
        for row in imported(path, key="id"):
            writer.write(*row)

    back = pq.read_table(exported).sort_by("id").to_pydict()
    assert back.pop("id") == list(range(1, count + 1))
    assert back.keys() == cells.keys()
    for name in names:
        parse = KINDS[name][2]
        found = [None if cell is None else parse(cell) for cell in back[name]]
        if name == "text" and name in partitions:  # a path does not say whether 7 is text
            found = [cell and cell.replace("True", "true") for cell in found]
        assert found == list(map(without_nan, cells[name])), name
