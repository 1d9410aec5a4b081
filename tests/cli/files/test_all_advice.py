"""Each piece of advice that an import prints about a text file works as printed."""

import ast
import json
import re
import shlex
import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest

from kvstore.datatools import files

A = {"a": "1"}
KV = "key,value\n"
TSV = "key\tvalue\n"
PSQL = " key | value \n-----+-------\n a   | %s\n(1 row)\n"
MARKDOWN = "| key | value |\n|---|---|\n| a | %s |\n"
ENTRY = '{"key": "YQ==", "value": "MQ==", "create_revision": 1, "mod_revision": 1, "lease": 0}'
LEASED = ENTRY.replace("YQ==", "Yg==").replace('"lease": 0', '"lease": 7')
RESPONSE = f'{{"header": {{}}, "kvs": [{ENTRY}]}}'
CONSUL = '{"key": "a", "flags": 0, "value": "MQ=="}'
NAMESPACES = f'[{CONSUL}, {CONSUL[:-1]}, "namespace": "n"}}]'
COPY = "COPY public.t (key, value) FROM stdin;\na\t1\\n\n\\.\n\n\n--\n-- Done\n"
WITHOUT_LEASES = "jq 'walk(select((.lease? // 0) == 0))'"
OF_COPY = r"awk '/^\\\./ {exit} rows; /^COPY / {rows = 1}'"


class Case(NamedTuple):
    """A file that is refused or draws a warning, and one way to follow the message."""

    text: str
    given: str
    advice: tuple[str, ...]
    """Parts of the message. Options are added, and a filter is applied to the file."""
    rows: dict[str, str] = A
    edited: str | None = None
    """The file after advice that a person or another program has to carry out."""
    options: str | None = None
    """The options afterwards, if the advice does not spell them out."""


def case(text, given, *advice, **more):
    return Case(text, given, advice, **more)


CASES = [
    # Escapes
    case(TSV + "a\t1\\n\n", "", "--escapes", rows={"a": "1\n"}),
    case(TSV + "a\t1\\n\n", "", "--no-escapes", rows={"a": "1\\n"}),
    case(TSV + "a\t\\N\n", "", "--escapes", rows={"a": "null"}),
    case(TSV + "a\t1\n\\.\n", "", "--escapes"),
    case(KV + '"a",\\N\n', "", "--escapes --quotes", rows={"a": "null"}),
    case(KV + 'a,"\\"1"\n', "", "--escapes --quotes", rows={"a": '"1'}),
    case(TSV + "a\t\\d\n", "--escapes", "--no-escapes", rows={"a": "\\d"}),
    case(TSV + "a\t1\r2\n", "", "--escapes", rows={"a": "1\r2"}),
    case(TSV + "a\t2\ra\t1\n", "--key {key} --value value --last-wins", "--no-escapes"),
    case(KV + "a,1,2\n", "--escapes", "a backslash", edited=KV + "a,1\\,2\n", rows={"a": "1,2"}),
    case("key,value\ra,1\r", "--escapes", "the same line ending", edited=KV + "a,1\n"),
    case(COPY, "", OF_COPY, "--no-header --escapes", rows={"a": "1\n"}),
    case(f"--\n-- A dump\n{COPY * 2}", "", OF_COPY, "--no-header --escapes", rows={"a": "1\n"}),
    case(MARKDOWN % r"\*1", "", "--escapes", rows={"a": "*1"}),
    case(MARKDOWN % r"\*1", "", "--no-escapes", rows={"a": r"\*1"}),
    case(PSQL % r"C:\r", "", "--no-escapes", rows={"a": r"C:\r"}),
    # Templates
    case("a,b,value\nx,y,1\n", "--key a,b --value value", "--key '{a}/{b}'", rows={"x/y": "1"}),
    # Quotes
    case('key|value\na|"1"\n', "", "--no-quotes", rows={"a": '"1"'}),
    case('key|value\na|"1"\n', "", "--quotes"),
    case(TSV + 'a\t"1"\nb\t\\\\\n', "", "--escapes --no-quotes", rows={"a": '"1"', "b": "\\"}),
    case(TSV + 'a\t"1\nb\t\\N\n', "", "--escapes --no-quotes", rows={"a": '"1', "b": "null"}),
    case(KV + 'a,1\\"\n', "", "--escapes", rows={"a": '1"'}),
    case(KV + 'a,"1"\n', "--escapes", "--quotes"),
    case('key|value\na|"1""2"\n(1 row)\n', "", "--no-quotes", rows={"a": '"1""2"'}),
    case(TSV + 'a\t"1\nb\t2"\n', "", "--quotes", rows={"a": "1\nb\t2"}),
    case(KV + 'a,"1\n', "", "--no-quotes", rows={"a": '"1'}),
    case(KV + 'a,"1"2"\n', "", "twice", edited=KV + 'a,"1""2"\n', rows={"a": '1"2'}),
    case(KV + "a,1,2\n", "", "in double quotes", edited=KV + 'a,"1,2"\n', rows={"a": "1,2"}),
    case(KV + "a,1,2\n", "--no-quotes", "no cell can hold", edited=KV + "a,1\n"),
    # Spaces and formulas
    case(KV + "a, 1\n", "", "--strip-spaces"),
    case(KV + "a, 1\n", "", "--keep-spaces", rows={"a": " 1"}),
    case(PSQL % " x", "", "--strip-spaces", rows={"a": "x"}),
    case(PSQL % " x", "", "--keep-spaces", rows={"a": " x"}),
    case(KV + "a,'=1\n", "", "--spreadsheet", rows={"a": "=1"}),
    case(KV + "a,'=1\n", "", "--no-spreadsheet", rows={"a": "'=1"}),
    # Headers, delimiters and lines that are no rows
    case("a,1\n", "", "--no-header"),
    case("a,1\n", "--key id --value n", "--no-header --key 1 --value 2"),
    case("a,1\n", "--key id", "--no-header --key 1", rows={"a": '{"1": "a", "2": "1"}'}),
    case(
        "a,b,1\n",
        "--key u/{{{x}}}/{y} --value n",
        "--no-header --key 'u/{{{1}}}/{2}' --value 3",
        rows={"u/{a}/b": "1"},
    ),
    case("id,n\na,1\n", "", "with --key, and", options="--key id --value n"),
    case("a,1,x\n", "--no-header", "--key 1 --value 2"),
    case("key,value,x\na,1,2\n", "", "--value value"),
    case(
        "key,value,x,x\na,1,2,3\n", "--key key", "with --value", options="--key key --value value"
    ),
    case("key:value\na:1\n", "", "with --delimiter", options="--delimiter :"),
    case("a:1\n", "--no-header", "with --delimiter", options="--no-header --delimiter :"),
    case("a\t1,5\n", "--no-header", r"--delimiter '\t'", rows={"a": "1,5"}),
    case("# prices\n" + KV + "a,1\n", "", "grep -v '^#'"),
    case(KV + "# prices\na,1\n", "", "grep -v '^#'"),
    case(KV + "---,---\na,1\n", "", "delete it", edited=KV + "a,1\n"),
    case(KV + "--,--\na,1\n", "", "move it", edited=KV + "a,1\n--,--\n", rows=A | {"--": "--"}),
    case(
        KV + "---,-----\na,1\n",
        "",
        "move it down",
        edited=KV + "a,1\n---,-----\n",
        rows=A | {"---": "-----"},
    ),
    case("key|value\na|1\na|1|\n", "", "delete all such", edited="key|value\na|1\n"),
    case(MARKDOWN % "1|2", "", r"\| for", edited=MARKDOWN % r"1\|2", rows={"a": "1|2"}),
    case(MARKDOWN % 1 + "\n| x |\n|---|\n", "", "each table alone", edited=MARKDOWN % 1),
    case("+-----+\n| key |\n", "", "mysql --batch", edited=TSV + "a\t1\n"),
    case(PSQL % "1    +", "", "psql --csv", edited=KV + "a,1\n"),
    # Formats and encodings
    case("", "", "--allow-empty", rows={}),
    case("[a]\t1\n", "--no-header", "--format csv", rows={"[a]": "1"}),
    case(KV + "a,\udce9\n", "", "--encoding windows-1252", rows={"a": "é"}),
    case(KV + "a,ā\n", "--encoding windows-1252", "leave out any", options="", rows={"a": "ā"}),
    case("\ufeff" + KV + "a,\udce9\n", "", "correct the characters", edited=KV + "a,1\n"),
    # JSON
    case('{"key": ["a"], "value": [1]}', "", "--format json", rows={'["a"]': "[1]"}),
    case(
        '{"key": ["a"], "value": [1]}',
        "",
        "jq '[to_entries[] | [{(.key): .value[]}]] | transpose[] | add'",
    ),
    case('{"data": [{"key": "a", "value": 1}]}', "", "jq .data"),
    case('{"id": {"s": "a"}, "n": 1}', "--key ID --value n", "--key ID.s"),
    case('{"key": {"a.b": "a"}, "value": 1}', "", "--key key.a.b --value value"),
    case('{"key": {"a": null, "b": "a"}, "value": 1}', "", "--key key.b --value value"),
    case('{"key": "a", "value": 1, "ttl_ms": "soon"}', "", "--no-ttls"),
    case("id,n,TTL_MS\na,1,5\n", "--key id --value n", "--ttls"),
    case("id,n\na,2\na,1\n", "--key id --value n", "--last-wins"),
    # Dumps
    case(RESPONSE, "", "--format etcd"),
    case(CONSUL, "", "--format consul"),
    case(CONSUL, "", "--format json --value value", rows={"a": "MQ=="}),
    case(CONSUL, "--format etcd", "--format consul"),
    case('{"key": "a", "value": 1}', "--format etcd", "omit --format", options=""),
    case(
        '{"key": "a", "value": "MQ=="}', "--format consul", "jq '[.] | flatten | map(.flags = 0)'"
    ),
    case(RESPONSE[:-1] + ', "more": true}', "--format etcd", "without --limit", edited=RESPONSE),
    case(f"{ENTRY}{LEASED}", "--format etcd", "--no-ttls", rows=A | {"b": "1"}),
    case(f"{ENTRY}{LEASED}", "--format etcd", WITHOUT_LEASES),
    case(f"[{ENTRY},{LEASED}]", "--format etcd", WITHOUT_LEASES),
    case(RESPONSE.replace("]", f",{LEASED}]"), "--format etcd", WITHOUT_LEASES),
    case(
        NAMESPACES,
        "--format consul --key Key",
        "--key '{namespace}/{key}'",
        rows={"default/a": "1", "n/a": "1"},
    ),
]


def first_import(command, folder, case):
    (path := folder / "rows").write_bytes(case.text.encode(errors="surrogateescape"))
    return path, command("import", str(path), "--dry-run", *case.given.split()).err


@pytest.mark.parametrize("case", CASES, ids=lambda case: case.advice[0])
def test_following_the_advice_gives_the_values(command, tmp_path, case):
    path, message = first_import(command, tmp_path, case)
    options = shlex.split(case.given if case.options is None else case.options)
    for advice in case.advice:
        assert advice in message
        if advice.startswith("--"):
            options += shlex.split(advice)
        elif (program := advice.split()[0]) in ("jq", "awk", "grep"):
            if not shutil.which(program):
                pytest.skip(f"needs {program}")
            path.write_bytes(subprocess.check_output(["sh", "-c", advice], input=path.read_bytes()))
    if case.edited is not None:
        path.write_text(case.edited)
    finished = command("import", str(path), "--dry-run", *options)
    assert (finished.code, finished.err) == (0, "")
    rows = map(json.loads, finished.out.splitlines())
    assert {row["key"]: row["value"] for row in rows} == case.rows


OF_EXPORTS = {"exporter", "row_writer", "columns", "to_fields", "_note_exported", "_parse_object"}
OF_WRONG_OPTIONS = {"__post_init__", "check", "_parse_key_template", "import_options"}
OF_OTHER_CAUSES = {"row_parquet", "_records", "_check_signature", "_read_multi_chunk_value", "_put"}
OF_OTHER_CAUSES |= {"zstandard"}
"""Files that are not text, rows of more than 100 Mi characters, and failures of the cluster."""


def pieces_of_advice(node):
    """Yields the strings below `node` that name an option or a filter."""
    name = getattr(node, "name", None)
    if name in OF_EXPORTS | OF_WRONG_OPTIONS | OF_OTHER_CAUSES or isinstance(node, ast.Expr):
        return
    if isinstance(node, ast.Constant) and re.search(r"--[a-z]|\b(jq|awk) ", str(node.value)):
        yield node.value
    for child in ast.iter_child_nodes(node):
        yield from pieces_of_advice(child)


def test_each_option_and_filter_that_the_source_advises_has_a_case(command, tmp_path):
    printed = "".join(first_import(command, tmp_path, case)[1] for case in CASES)
    modules = Path(files.__file__).parent.glob("*.py")
    trees = [
        ast.parse(each.read_text())
        for each in modules
        if each.stem not in OF_EXPORTS | OF_OTHER_CAUSES
    ]
    pieces = [piece for tree in trees for piece in pieces_of_advice(tree)]
    assert len(pieces) > 40
    assert [each for each in pieces if each not in printed and "snapshot of etcd" not in each] == []
