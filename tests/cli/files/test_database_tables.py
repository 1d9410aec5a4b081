"""Each value of a database's table comes back as it was, or the import says what to do instead."""

import gzip
import json
import os
import re
import shutil
import subprocess
import tempfile
from dataclasses import replace
from pathlib import Path
from random import Random

import pytest

from kvstore.datatools.files.row_layout import FileLayout
from kvstore.datatools.files.row_writer import row_writer
from kvstore.errors import ConfigurationError
from tests.cli.files.programs import CSV, STYLES, Style
from tests.cli.files.rows import layout_options, rows_of
from tests.support.waiting import block_until

TABLES = int(os.environ.get("DATABASE_TABLES", "150"))
PIECES = [
    *"|\t\n\r\\\"' ,;-+.:#*_\b\x01",
    *("a", "b", "n", "t", "12", "-1.5", "word", "two words", "漢字", "e\u0301", "😀", "\r\n", "  "),
]
WHOLE = [
    *("", None, "NULL", r"\N", r"\.", "---", "-----", "-", "--+--", ":-:", "(1 row)", "(2 rows)"),
    *('"Ada"', '"Smith, Ada"', '""', '12" pipe', "'-1'", "'=1+1", "=1+1", "ends with |", "a | b"),
    *(r"C:\temp", r"C:\Users", r"\\host\share", r"\x01", r"x \| y", "one\ntwo", " 42", "42"),
    *('{"a": "x\\ny"}', '{"base64": "aGk="}', "[1, 2]", '"[1]"', "sep=;", "etc.", "C++"),
]
BETTER = ("psql --csv", "mysql --batch", "sqlite3 -csv -header")
"""The commands that a refusal may advise. Their tables must never need such advice."""


def draw_table(random, style):
    """Returns a table with a few awkward cells among plain ones, so that none hides another."""

    def awkward():
        while True:
            text = "".join(random.choices(PIECES, k=random.randint(1, 4)))
            text = random.choice(WHOLE) if random.random() < 0.4 else text
            if not re.search(style.hides, text or ""):
                return text

    columns = random.choice((2, 2, 3))
    rows = [[f"k{n}", "plain", "x"][:columns] for n in range(random.randint(1, 4))]
    for _ in range(random.choice((1, 1, 2, 4))):
        row, at, text = random.choice(rows), random.choice((0, 1, 1, columns - 1)), awkward()
        # A row needs a key. Without a header, the first line must show the columns.
        is_key = text and text.replace('"', "").strip() and (row is not rows[0] or "\r" not in text)
        if at or is_key:
            row[at] = text
    return [("id", "note", "more")[:columns], *map(tuple, rows)]


def check(path, table, name, styles):
    """Imports `table` in the style `name`, and follows the advice of each refusal."""
    style, given = styles[name], []
    data = style.write(table).encode()
    path.write_bytes(gzip.compress(data, 0) if len(data) % 5 == 0 else data)
    fields = ("id", "note") if style.options.get("header", True) else ("1", "2")
    while True:
        layout = FileLayout(key=fields[0], value=fields[1], **style.options | layout_options(given))
        try:
            found = [(row.key.decode(), row.value.decode()) for row in rows_of(path, layout)]
            break
        except ConfigurationError as problem:
            message = str(problem)
        answers = (each for each in style.answers if re.search(f"{each}(?! --)", message))
        if answer := next((each for each in answers if each not in given), None):
            given.append(answer)
            continue
        if "move it down" in message:
            return check(path, [table[0], ("top",) * len(table[0]), *table[1:]], name, styles)
        program = name.split()[0]
        better = [each for each in BETTER if each in message and each.startswith(program)]
        assert better not in ([], [name]), (name, table, given, message)
        if not any(re.search(styles[better[0]].hides, each or "") for row in table for each in row):
            check(path, table, better[0], styles)
        return "refused"
    # Only \N tells NULL from text. With --no-quotes alone, it stays as the file has it.
    nulls = {style.null}
    if r"\N" in style.write([table[0], ("k", None, "")[: len(table[0])]]):
        nulls = {r"\N"} if given[:1] == ["--no-quotes"] and not layout.escapes else {"null"}
    expected = [(key, min(nulls) if note is None else note) for key, note, *_ in table[1:]]
    assert found == expected, (name, table, given, data)
    return "asked" if given else "read"


@pytest.mark.parametrize("name", STYLES)
def test_each_value_comes_back_or_the_advice_leads_to_it(tmp_path, name):
    random = Random(name)
    tables = (draw_table(random, STYLES[name]) for _ in range(TABLES))
    outcomes = [check(tmp_path / "rows", table, name, STYLES) for table in tables]
    assert outcomes.count("read") > TABLES / 4


@pytest.mark.parametrize("header", [True, False])
@pytest.mark.parametrize("delimiter", ",\t|;")
@pytest.mark.parametrize("key", [None, "1"], ids=["pairs", "whole rows"])
def test_an_export_is_imported_with_the_options_that_it_prints(tmp_path, key, delimiter, header):
    random, path = Random(f"{key}{delimiter}{header}"), tmp_path / "rows.csv"
    layout = FileLayout(key=key, delimiter=delimiter, header=header)
    for _ in range(TABLES // 2):
        rows = []
        for name, text, *_ in draw_table(random, STYLES["psql --csv"])[1:]:
            value = json.dumps({"1": name, "2": text or ""}, ensure_ascii=False) if key else text
            ttl_ms = random.choice((0, 5)) if header and not key else 0
            rows.append((name.encode(), (value or "").encode(), ttl_ms))
        with row_writer(path, layout) as writer:
            for row in rows:
                writer.write(*row)
        found = rows_of(path, replace(layout, **layout_options(writer.import_options)))
        assert [row[:3] for row in found] == rows
        if header and not key:
            assert set(writer.import_options) <= {"--no-spreadsheet"}


# --- the real programs

SERVER_USER = "nobody" if os.geteuid() == 0 else None
"""The servers refuse to run as root."""
REAL_TABLES = TABLES // 25


def program(name):
    folders = [os.environ["PATH"], *map(str, Path("/usr/lib/postgresql").glob("*/bin"))]
    return shutil.which(name, path=os.pathsep.join(folders)) or pytest.skip(f"needs {name}")


def output(*command, text="", user=None):
    environment = os.environ | {"LC_ALL": "C.UTF-8"}
    done = subprocess.run(
        command,
        input=text.encode(),
        capture_output=True,
        user=user,
        cwd="/",
        env=environment,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    return done.stdout.decode()


@pytest.fixture
def folder():
    """A folder that a server can write, with a path that is short enough for a socket."""
    with tempfile.TemporaryDirectory() as name:
        if SERVER_USER:
            shutil.chown(name, SERVER_USER)
        yield Path(name)


@pytest.fixture
def start_server(folder):
    servers = []

    def start(*command, probe):
        quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
        servers.append(subprocess.Popen(command, user=SERVER_USER, cwd=folder, **quiet))
        block_until(lambda: subprocess.call(probe, stdin=subprocess.DEVNULL, **quiet) == 0)

    yield start
    for server in servers:
        server.terminate()
        server.wait()


def select(table, literal):
    """Returns a query for `table`. `literal` spells text that is given in hexadecimal digits."""
    return " UNION ALL ".join(
        "SELECT "
        + ", ".join(
            f"{'NULL' if text is None else literal.format(text.encode().hex())} AS {name}"
            for name, text in zip(table[0], row, strict=True)
        )
        for row in table[1:]
    )


def check_real(tmp_path, writers, others):
    """Checks that `writers` write what their models do, and that the styles `others` are safe."""
    styles = {name: replace(STYLES[name], write=write) for name, write in writers.items()} | others
    for name, style in styles.items():
        random = Random(f"real {name}")
        for table in (draw_table(random, style) for _ in range(REAL_TABLES)):
            if name in writers:
                assert style.write(table) == STYLES[name].write(table), (name, table)
            else:
                check(tmp_path / "rows", table, name, styles)


@pytest.mark.slow
def test_the_tables_of_postgresql(tmp_path, folder, start_server):
    client = (program("psql"), "-X", "-h", folder, "-U", "u", "postgres")
    data = ("-D", folder / "data")
    output(program("initdb"), *data, "-NU", "u", "-E", "UTF8", "--no-locale", user=SERVER_USER)
    start_server(program("postgres"), *data, "-F", "-h", "", "-k", folder, probe=client)

    def psql(*options, query="{}"):
        literal = r"convert_from('\x{}', 'UTF8')"
        return lambda table: output(*client, *options, "-c", query.format(select(table, literal)))

    def copy(options):
        return psql(query=f"COPY ({{}}) TO STDOUT ({options})")

    writers = {
        "psql": psql(),
        "psql -A": psql("-A"),
        "psql -A -F tab": psql("-A", "-F", "\t"),
        "psql --csv": psql("--csv"),
        "COPY": copy("HEADER"),
        "COPY without a header": copy("FORMAT text"),
        "COPY with bars": copy("HEADER, DELIMITER '|'"),
        "COPY with commas": copy("HEADER, DELIMITER ','"),
        "COPY as CSV": copy("HEADER, FORMAT csv"),
    }
    settings = "-x -xPborder=0 -xPborder=2 -xPlinestyle=unicode -Pborder=0 -Pborder=2 -Pfooter=off"
    settings += " -Plinestyle=unicode -Plinestyle=old-ascii -Pformat=wrapped"
    others = {
        f"psql {each}": replace(STYLES["psql"], write=psql("-Pcolumns=18", each))
        for each in settings.split()
    }
    check_real(tmp_path, writers, others)


@pytest.mark.slow
def test_the_tables_of_mysql(tmp_path, folder, start_server):
    socket = f"--socket={folder}/socket"
    client = (
        program("mysql"),
        "--no-defaults",
        socket,
        "-uroot",
        "--default-character-set=utf8mb4",
    )
    server = (program("mysqld"), "--no-defaults", f"--datadir={folder}/data")
    if "MariaDB" in output(*server[:2], "--version"):
        pytest.skip("needs the server of MySQL")
    output(*server, "--initialize-insecure", user=SERVER_USER)
    local = ("--skip-networking", "--mysqlx=OFF", f"--secure-file-priv={folder}")
    start_server(*server, socket, *local, probe=client)

    def mysql(*options, more=""):
        literal = "CONVERT(x'{}' USING utf8mb4)"
        return lambda table: output(*client, *options, "-e", select(table, literal) + more)

    def outfile(options=""):
        def write(table):
            (file := folder / "rows").unlink(missing_ok=True)
            mysql(more=f" INTO OUTFILE '{file}' CHARACTER SET utf8mb4 {options}")(table)
            return file.read_bytes().decode()

        return write

    writers = {
        "mysql --batch": mysql("--batch"),
        "mysql --raw": mysql("--batch", "--raw"),
        "mysql OUTFILE": outfile(),
        "mysql OUTFILE as CSV": outfile(
            r"""FIELDS TERMINATED BY ',' ENCLOSED BY '"' LINES TERMINATED BY '\r\n'"""
        ),
    }
    others = {f"mysql {each}": Style(mysql(each), ()) for each in ("--table", "--vertical")}
    check_real(tmp_path, writers, others)


def test_the_tables_of_sqlite_and_jq(tmp_path):
    def sqlite(*options):
        literal = "CAST(x'{}' AS TEXT)"
        return lambda table: output(
            program("sqlite3"), *options, ":memory:", select(table, literal)
        )

    def jq(table):
        return output(program("jq"), "-r", ".[] | @tsv", text=json.dumps(table))

    others = {
        f"sqlite3 {each}": Style(sqlite(each, "-header"), ())
        for each in ("-table", "-box", "-column")
    }
    # Since 3.50, sqlite3 shows control characters as ^A, even in CSV.
    others["sqlite3 -csv -header"] = Style(sqlite("-csv", "-header"), CSV, hides="[\0-\b\r]")
    check_real(tmp_path, {"jq @tsv": jq}, others)
