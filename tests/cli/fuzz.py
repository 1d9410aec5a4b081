"""Random files and options for import: `python -m tests.cli.fuzz --seconds 600`.

A file is read or refused with a short message, in little time. Whatever was read must survive an
export and an import with the same options.
"""

import gzip
import io
import lzma
import re
import tempfile
import time
from compression import zstd
from contextlib import redirect_stderr
from dataclasses import replace
from functools import partial
from pathlib import Path
from random import Random

from kvstore.datatools.files.input_file import InputFile
from kvstore.datatools.files.row_layout import DumpFormat, FileFormat, FileLayout
from kvstore.datatools.files.row_reader import read_rows
from kvstore.datatools.files.row_writer import row_writer
from kvstore.errors import ConfigurationError
from tests.cli.files.rows import layout_options
from tests.support.fuzzing import damaged, main

SEEDS = (
    b'{"key": "a", "value": "1"}\n{"key": {"base64": "/w=="}, "value": [1.50], "ttl_ms": 5}\n',
    b'[\n {"id": 1, "v": {"a": 1.00000000000000000001, "b": [1e400, NaN]}},\n {"id": "\\u00fc"}]',
    b'key,value,ttl_ms\na,"x\n""y""",\nb,=1+1,5000\nc,"{""base64"": ""/w==""}",\n',
    b'id\tv\n1\t"Come in\n2\tand stay"\n3\t\'=1\n',
    b" id | v \n----+---\n a  | x+\n    | 1\n(1 row)\n",
    b"| id | v |\n|:--|--:|\n| a | x \\| y |\n",
    b'id\tv\n1\ta\\nb\\\n"c"\r\n2\t\\N\n\\.\n',
    "sep=;\r\nid;v\r\n1;Zürich\r\n".encode("utf-8-sig"),
    "id\tv\n1\t漢\n".encode("utf-16"),
    b'{"header":{"revision":3},"kvs":[{"key":"YQ==","value":"/w==","lease":7}],"count":1}\n',
    b'[\n\t{\n\t\t"key": "a/b",\n\t\t"flags": 0,\n\t\t"value": "YQ=="\n\t}\n]\n',
)
WORDS = (
    *(each.encode() for each in "\"'{}[],:;\t\r\n\0\\ =-\ufeff\u202e"),
    *(b"\\ud800", b"1e999999999999999999999", b"9" * 5000, b"null", b"sep=", b'{"base64":'),
    *(b"[" * 400, b"[" * 900 + b"1e400" + b"]" * 900, b'{"a":' * 2000, b'"ttl_ms":', b"\xff"),
)
OPTIONS: dict[str, tuple[object, ...]] = {
    "format": tuple(FileFormat),
    "dump": tuple(DumpFormat),
    "key": ("id", "key", "1", "u/{id}/{v}", "{v.a}", "{", "{}", "99999999999", "\udcff{id}", ""),
    "value": ("v", "value", "2", "v.b", ""),
    "encoding": ("utf-16", "utf-16-be", "latin-1", "utf-7", "idna", "unicode_escape", "\0"),
    "delimiter": tuple(",;\t a\0\\]^'"),
    "header": (False,),
    "quotes": (False, True),
    "spreadsheet": (True,),
    "escapes": (False, True),
}
MESSAGE_CHARACTERS_MAX = 10_000
CASE_S_MAX = 2.0


def rows_in(path: Path, layout: FileLayout) -> list[tuple[bytes, bytes, int]]:
    with InputFile(path) as file:
        return [row[:3] for row in read_rows(file, layout)]


def case(random: Random) -> str:
    """Runs one random import, and returns its outcome."""
    data = damaged(random, random.choice(SEEDS), WORDS)
    if random.random() < 0.1:
        pack = random.choice((gzip.compress, zstd.compress, partial(lzma.compress, preset=0)))
        data = damaged(random, pack(data))
    options = {name: random.choice(of) for name, of in OPTIONS.items() if random.random() < 0.12}
    if random.random() < 0.4:
        options.setdefault("key", "id")
    began_s = time.process_time()
    with tempfile.TemporaryDirectory() as folder, redirect_stderr(io.StringIO()):
        path = Path(folder, "rows")
        path.write_bytes(data)
        try:
            rows = rows_in(path, FileLayout(**options))  # type: ignore[arg-type]
        except ConfigurationError as problem:
            message = str(problem).replace(folder, "")
            assert len(message) < MESSAGE_CHARACTERS_MAX
            return " ".join(re.findall(r"[a-zA-Z]{2,}", message)[2:5])
        finally:
            assert time.process_time() - began_s < CASE_S_MAX
        check_export(random, path, rows)
    return "read"


def check_export(random: Random, path: Path, rows: list[tuple[bytes, bytes, int]]) -> None:
    layout = FileLayout(format=random.choice(tuple(FileFormat)))
    if layout.format in (FileFormat.CSV, FileFormat.TSV):
        has_ttl = any(ttl_ms for _key, _value, ttl_ms in rows)
        header = has_ttl or random.random() < 0.5
        layout = replace(layout, spreadsheet=random.random() < 0.5, header=header)
    with row_writer(path, layout) as writer:
        for row in rows:
            writer.write(*row)
    if rows:  # an empty file needs --allow-empty
        assert rows_in(path, replace(layout, **layout_options(writer.import_options))) == rows
    try:  # treat values as JSON objects, which they may not be
        with row_writer(path, replace(layout, key="k")) as writer:
            for row in rows:
                writer.write(*row)
    except ConfigurationError:
        pass


if __name__ == "__main__":
    main(case)
