"""Reads and writes rows as Parquet, a few at a time. Needs the extra `parquet`."""

import math
import pickle
import shutil
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, suppress
from decimal import Decimal
from functools import partial
from tempfile import TemporaryFile
from typing import IO, Any, Final

from kvstore.codec.text import to_json
from kvstore.console.printing import shortened
from kvstore.datatools.files.input_file import DECOMPRESSION_ERRORS, InputFile
from kvstore.datatools.files.row_json import (
    ExactNumber,
    LineError,
    NumberedRow,
    dump_json,
    parse_json,
)
from kvstore.datatools.files.row_layout import (
    COLUMNS_MAX,
    TTL_FIELD,
    RowMapper,
    abbreviated,
    field_bytes,
    is_binary,
)
from kvstore.errors import ConfigurationError
from kvstore.installing import install_command

try:
    import pyarrow as pa
    import pyarrow.parquet as pq
except ImportError as missing:
    raise ConfigurationError(
        f"Parquet needs kvstore's extra `parquet` ({missing}): {install_command('pyarrow')}"
    ) from missing

_READ_ROWS: Final = 64
"""Few, because a file does not say how large its rows are once they are decoded."""
_READ_BUFFER_BYTES: Final = 64 << 10
_GROUP_BYTES: Final = 16 << 20
_GROUP_CELLS: Final = 300_000
"""A row group ends at `_GROUP_BYTES`, or at this many cells."""
_EXACT_FLOAT_MAX: Final = 1 << 53
_INTERVAL_BYTES: Final = 12
_UNNAMED_INDEX: Final = "__index_level_0__"
"""The column of an index of pandas without a name, such as the row numbers of a sorted table."""
_UNIT_EXPONENTS: Final = {"s": 0, "ms": -3, "us": -6, "ns": -9}

_open: Final = partial(
    pq.ParquetFile,
    buffer_size=_READ_BUFFER_BYTES,
    pre_buffer=False,
    page_checksum_verification=True,
)


# --- reading


def parquet_rows(
    file: InputFile,
    partition: dict[str, object],
    guessed_types: dict[str, str],
    mapper: RowMapper,
    warn: Callable[[str], None],
) -> Iterator[NumberedRow]:
    """Yields each row as its number and a dict of JSON values by column name. Raises LineError.

    `partition` has the cells of further columns, which are the same in all rows. A warning names
    the `guessed_types` of those that are used, unless the file has the column too.
    """
    number = 0
    with ExitStack() as stack:
        try:
            source: Any = file.contents
            if file.is_compressed or file.size_bytes is None:  # the index is at the file's end
                source = stack.enter_context(TemporaryFile())
                shutil.copyfileobj(file.contents, source)
            table = _open(source)
            ranges, left_out = _pandas_index(table, partition, mapper, warn)
            columns = _choose_columns(table, mapper, left_out)
            names = mapper.field_names([*columns, *ranges])
            more = dict(zip(mapper.field_names(list(partition)), partition.values(), strict=True))
            more = {name: cell for name, cell in more.items() if name not in names}
            _warn_of_guesses(guessed_types, names, mapper, warn)
            # The cells of other columns stay unread, and only their names appear in messages.
            unused = dict.fromkeys(name for name in columns if not mapper.uses(name))
            columns = {name: at for name, at in columns.items() if name not in unused}
            names = mapper.field_names([*columns, *ranges])
            rows = _rows(table, columns)
            if any(leaf.physical_type == "INT96" for leaf in table.schema):
                wide = _open(source, coerce_int96_timestamp_unit="us")
                rows = map(_unwrapped, rows, _rows(wide, columns))
            for number, cells in enumerate(rows, 1):
                index = [each[number - 1] for each in ranges.values()]
                yield number, dict(zip(names, (*cells, *index), strict=True)) | more | unused
        except (pa.ArrowException, OSError, *DECOMPRESSION_ERRORS) as problem:
            if getattr(problem, "errno", None):  # from the system, not about the file's contents
                raise
            raise LineError(number + 1, f"cannot be read as Parquet: {problem}") from problem


def _warn_of_guesses(
    types: dict[str, str], in_file: list[str], mapper: RowMapper, warn: Callable[[str], None]
) -> None:
    guesses = ", ".join(
        f"column {abbreviated(name)} as {kind}"
        for name, kind in zip(mapper.field_names(list(types)), types.values(), strict=True)
        if name not in in_file and mapper.uses(name)
    )
    if guesses:
        warn(f"the types of partitions are guessed from folder names: {guesses}")


def _rows(table: Any, columns: dict[str, int]) -> Iterator[Sequence[object]]:
    """Yields the cells of `columns` in each row."""
    first = 1
    for whole in table.iter_batches(_READ_ROWS, use_threads=False):
        batch = whole.select(list(columns.values()))
        yield from _json_rows(batch, first) if columns else [()] * len(whole)
        first += len(whole)


def _unwrapped(exact: Any, wide: Any) -> Any:
    """Merges two readings of cells with Spark's INT96 timestamps. In `exact` they have nanoseconds,
    but wrap around outside the years 1677 to 2262. In `wide` they have microseconds."""
    if isinstance(exact, tuple | list):
        return list(map(_unwrapped, exact, wide))
    if isinstance(exact, dict):
        return dict(map(_unwrapped, exact.items(), wide.items()))
    return wide if isinstance(exact, str) and exact[:5] != wide[:5] else exact  # another year


def _pandas_index(
    table: Any, partition: dict[str, object], mapper: RowMapper, warn: Callable[[str], None]
) -> tuple[dict[str, range], str | None]:
    """Returns the index that pandas has saved only as a range, by its name, and the column to leave
    out. A single index of integers without a name counts as row numbers."""
    schema, name, numbers = table.schema_arrow, _UNNAMED_INDEX, None
    with suppress(LookupError, TypeError, ValueError):  # the index is in columns, or is absent
        (saved,) = schema.pandas_metadata["index_columns"]
        numbers = range(saved["start"], saved["stop"], saved["step"])
        if saved["name"] is not None and saved["name"] not in (*schema.names, *partition):
            name = str(saved["name"])
    is_wanted = name != _UNNAMED_INDEX or _is_named(name, mapper)
    if numbers is None:
        is_single = name in schema.names and "__index_level_1__" not in schema.names
        if is_wanted or not is_single or not pa.types.is_integer(schema.field(name).type):
            return {}, None
    elif is_wanted and len(numbers) == table.metadata.num_rows:
        return {name: numbers}, None
    elif is_wanted and mapper.uses(name):  # pandas has split the table into partitions
        warn(f"the index {abbreviated(name)} is not in the file; save it with index=True")
    has_gaps = numbers is None or (numbers.start, numbers.step) != (0, 1)
    if has_gaps and not is_wanted and (mapper.is_native or mapper.value_field is None):
        warn(f"pandas' index {name} is left out as row numbers; if it holds data, name it uniquely")
    return {}, name


def _is_named(column: str, mapper: RowMapper) -> bool:
    """Returns whether the key or the value is `column`, or a field within it."""
    fields = filter(None, (*mapper.key_fields, mapper.value_field))
    return any(f"{each}.".casefold().startswith(f"{column}.".casefold()) for each in fields)


def _choose_columns(table: Any, mapper: RowMapper, left_out: str | None) -> dict[str, int]:
    """Returns the positions of the columns, by their field names. Raises LineError."""
    schema = table.schema_arrow
    names = mapper.field_names(schema.names)
    if repeated := [
        name for name, times in Counter(names).items() if times > 1 and mapper.uses(name)
    ]:
        raise LineError(1, f"several columns have the name {abbreviated(repeated[0])!r}")
    for at, name in enumerate(names):
        if mapper.uses(name) and (kind := _opaque_type(table, schema[at])):
            raise LineError(
                1,
                f"column {abbreviated(name)} has the type {kind}, which cannot be read: convert it"
                " to text, or choose other columns by --key and --value",
            )
    return {name: at for at, name in enumerate(names) if name != left_out}


def _opaque_type(table: Any, field: Any) -> str | None:
    """Returns the name of a type in `field` of which Arrow shows only the internal encoding."""
    kind = field.type
    # An extension is a type if its library is loaded, and otherwise a note in the metadata.
    extension = getattr(kind, "extension_name", "").encode()
    if b"pandas.period" in (extension, (field.metadata or {}).get(b"ARROW:extension:name")):
        return "Period"
    if pa.types.is_fixed_size_binary(kind) and kind.byte_width == _INTERVAL_BYTES:
        is_interval = (
            leaf.name == field.name and leaf.converted_type == "INTERVAL" for leaf in table.schema
        )
        return "INTERVAL" if any(is_interval) else None
    parts = [kind.field(at) for at in range(kind.num_fields)]
    # Arrow shows the annotation of a group only in the text of the schema.
    if any(part.name == "metadata" for part in parts) and (
        f" {field.name} (Variant" in str(table.schema)
    ):
        return "VARIANT"
    return next(filter(None, (_opaque_type(table, part) for part in parts)), None)


def _json_rows(batch: Any, first: int) -> Iterator[tuple[object, ...]]:
    """Yields the cells of each row of `batch`, whose first row has the number `first`."""
    columns: list[list[object]] = []
    try:
        columns.extend(map(_json_values, batch.columns))
    except ValueError as problem:
        if len(batch) == 1:
            name = abbreviated(batch.schema.names[len(columns)])
            raise LineError(first, f"a cell cannot be read: column {name}: {problem}") from problem
        for offset in range(len(batch)):  # to yield the rows before the wrong one, and name it
            yield from _json_rows(batch.slice(offset, 1), first + offset)
    else:
        yield from zip(*columns, strict=True)


def _json_values(column: Any) -> list[object]:
    """Converts an Arrow array to the values that a JSON file would have."""
    kind = column.type
    if pa.types.is_dictionary(kind):
        return _json_values(column.dictionary_decode())
    if pa.types.is_nested(getattr(kind, "storage_type", kind)):
        return _nested_values(getattr(column, "storage", column))
    if pa.types.is_duration(kind):
        return [_duration(count, kind.unit) for count in column.view(pa.int64()).to_pylist()]
    if pa.types.is_temporal(kind):  # Python's types have no nanoseconds, and end in 9999
        return _time_values(column)
    if pa.types.is_float32(kind):  # as text, 0.1 does not turn into 0.10000000149
        column = column.cast(pa.string()).cast(pa.float64())
    return [_json_scalar(value) for value in column.to_pylist()]


def _duration(count: int | None, unit: str) -> str | None:
    """Returns a duration in seconds, such as "1.5s". It has more digits than a float if needed."""
    if count is None:
        return None
    seconds = Decimal(count).scaleb(_UNIT_EXPONENTS[unit])
    return f"{dump_json(parse_json(f'{seconds:.9f}'))}s"


def _time_values(column: Any) -> list[object]:
    """Converts dates or times to text. Raises ValueError if Arrow cannot format one."""
    kind = column.type
    texts = column.cast(pa.string()).to_pylist()
    # With a time zone, a year that is out of range wraps around. Without one, the text says so.
    plain = column.view(pa.timestamp(kind.unit)) if pa.types.is_timestamp(kind) else column
    numbers = column.view(pa.int32() if kind.bit_width == 32 else pa.int64()).to_pylist()
    infinite = (1 << kind.bit_width - 1) - 1  # as in DuckDB and PostgreSQL
    for at, text in enumerate(plain.cast(pa.string()).to_pylist()):
        if text and abs(numbers[at]) >= infinite:
            texts[at] = _infinity(numbers[at])
        elif text and text.startswith("<value out of range"):
            raise ValueError("the date is out of range; convert its column to text")
    return list(texts)


def _infinity(sign: float) -> str:
    return "infinity" if sign > 0 else "-infinity"


def _nested_values(column: Any) -> list[object]:
    kind = column.type
    if pa.types.is_struct(kind):
        names = [field.name for field in kind]
        rows = zip(*map(_json_values, column.flatten()), column.is_valid().to_pylist(), strict=True)
        return [dict(zip(names, row, strict=False)) if row[-1] else None for row in rows]
    lists: list[Any] = [_json_values(each.values) if each.is_valid else None for each in column]
    if not pa.types.is_map(kind):
        return lists
    return [None if pairs is None else dict(map(_json_member, pairs)) for pairs in lists]


def _json_member(pair: dict[str, object]) -> tuple[str, object]:
    name, value = pair.values()
    return name if isinstance(name, str) else dump_json(name), value


def _json_scalar(value: object) -> object:
    match value:
        case bytes():
            return to_json(value)
        case float() if not math.isfinite(value):  # JSON has no such numbers
            return None if math.isnan(value) else _infinity(value)
        case Decimal():
            return ExactNumber(f"{value:f}")
    return value if isinstance(value, int | float | None) else str(value)


# --- writing


class ParquetWriter:
    """Writes exported keys and values to a Parquet file.

    The rows wait in `spool` until `finish`, because the type of a column depends on all its cells.
    """

    def __init__(self, file: IO[bytes], spool: IO[bytes], mapper: RowMapper) -> None:
        self._file: Final = file
        self._spool: Final = spool
        self._mapper: Final = mapper
        self._kinds: dict[str, set[type]] = {name: set() for name in mapper.columns or ()}
        """The kinds of the cells in each column."""
        self._rows = 0

    def write(self, key: bytes, value: bytes, ttl_ms: int = 0) -> None:
        """Adds a row. `ttl_ms` is the remaining TTL, or 0 if the key does not expire. Raises
        ConfigurationError if the options cannot represent the row."""
        try:
            fields = self._mapper.to_fields(key, value, ttl_ms)
            for name, cell in fields.items():
                name.encode()  # JSON can spell text that has no UTF-8
                self._kinds.setdefault(name, set()).add(_kind_of(cell, name))
            if len(self._kinds) > COLUMNS_MAX:
                raise ValueError(f"the rows have more than {COLUMNS_MAX} different fields")
        except ValueError as problem:
            raise ConfigurationError(f"key {shortened(key)}: {problem}") from problem
        pickle.dump((len(key) + len(value), fields), self._spool)
        self._rows += 1

    def finish(self) -> None:
        """Writes the file. Call this after the last row."""
        # Readers refuse a file without columns.
        kinds = self._kinds or {name: set() for name in self._mapper.key_fields}
        for name, each in kinds.items():
            if {int, float} <= each and _is_named(name, self._mapper):
                each.add(str)  # as a float, the 1 in a key would come back as 1.0
        schema = pa.schema([(name, _column_type(name, each)) for name, each in kinds.items()])
        with pq.ParquetWriter(
            self._file, schema, compression="zstd", write_page_checksum=True
        ) as writer:
            for rows in self._row_groups(max(1, _GROUP_CELLS // len(schema))):
                columns = [_column(rows, field) for field in schema]
                writer.write_batch(pa.record_batch(columns, schema=schema))

    @property
    def import_options(self) -> list[str]:
        """The options that an import of the finished file needs beyond those of the export."""
        return self._mapper.import_options

    def _row_groups(self, rows_max: int) -> Iterator[list[dict[str, object]]]:
        self._spool.seek(0)
        rows, group_bytes = [], 0
        for _ in range(self._rows):
            size, fields = pickle.load(self._spool)  # noqa: S301 - written by `write`
            rows.append(fields)
            group_bytes += size
            if len(rows) == rows_max or group_bytes >= _GROUP_BYTES:
                yield rows
                rows, group_bytes = [], 0
        if rows:
            yield rows


class _LongInteger:
    """The kind of an integer that fits in 64 bits, but that a float would round."""


def _kind_of(cell: object, name: str) -> type:
    """Returns the kind of a cell. Cells of the kind `str` are written as text or as JSON."""
    if isinstance(cell, int) and abs(cell) > _EXACT_FLOAT_MAX:
        return _LongInteger if -(1 << 63) <= cell < 1 << 63 else str
    if cell is None or isinstance(cell, int | float):
        return type(cell)
    field_bytes(cell, name)  # raises now, while the error can name the key
    return bytes if is_binary(cell) else str


def _column_type(name: str, kinds: set[type]) -> Any:
    """Returns the Arrow type that holds cells of all `kinds` without loss."""
    kinds = kinds - {type(None)}
    if not kinds:
        return pa.int64() if name == TTL_FIELD else pa.string()
    if kinds == {bool}:
        return pa.bool_()
    if kinds <= {int, _LongInteger}:
        return pa.int64()
    if kinds <= {int, float}:
        return pa.float64()
    return pa.binary() if bytes in kinds else pa.string()


def _column(rows: Sequence[dict[str, object]], field: Any) -> Any:
    name = field.name
    cells = [row.get(name) for row in rows]
    if field.type in (pa.string(), pa.binary()):
        cells = [None if cell is None else field_bytes(cell, name) for cell in cells]
    return pa.array(cells, field.type)
