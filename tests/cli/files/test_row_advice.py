"""The advice of a refused import leads to the values that the author of a typed file meant."""

import json
import re
import shlex
import shutil
import subprocess

import pytest

from kvstore.datatools.files.importer import describe_speed
from tests.cli.files.rows import read, refusal
from tests.conftest import error_line

WORD = r"""(?:'[^']*'|[\w./=-]*\w)"""
OPTION = rf"--(?:key|value|delimiter|format|encoding)[ =]{WORD}|--[a-z-]+"
CONSUL = '[{"key": "a", "flags": 0, "value": "MQ=="}]'
LEASED = '{"kvs": [{"key": "YQ==", "value": "MQ=="}, {"key": "Yg==", "lease": 7}]}'
NAMESPACES = CONSUL[:-1] + ', {"key": "a", "flags": 0, "value": "Mg==", "namespace": "n"}]'
A = [("a", "1")]
SPLIT = [("a", '"1'), ("b", '2"')]


def advised_options(message):
    """Returns the alternatives that `message` offers, each as a shell would split it."""
    return [shlex.split(each) for each in re.findall(rf"(?:{OPTION})(?: (?:{OPTION}))*", message)]


def imported(command, path, *options):
    finished = command("import", str(path), "--dry-run", *options)
    assert (finished.code, finished.err) == (0, "")
    return [tuple(json.loads(line).values()) for line in finished.out.splitlines()]


@pytest.mark.parametrize(
    ("text", "given", "results"),
    [
        ("", "", [[]]),
        ('{"key": {"id": "a"}, "value": 1}', "", [A]),
        ('{"_id": {"$oid": "a"}, "n": 1}', "--key 'u/{_id}' --value n", [[("u/a", "1")]]),
        ('{"key": "a", "value": 1, "x": 2}', "", [A]),
        ('{"key": "a", "value": 1, "ttl_ms": "soon"}', "", [A]),
        (",key,value\n0,a,1\n", "", [A]),
        ("a,1,x\n", "--no-header", [A]),
        ("a,x\ty\n", "--no-header", [[("a,x", "y")], [("a", "x\ty")]]),
        ("a;1,5\n", "--no-header", [[("a;1", "5")], [("a", "1,5")]]),
        ("key,value\na, 1\n", "", [A, [("a", " 1")]]),
        ("n,id\n1, a\n", "--key id --value n", [A, [(" a", "1")]]),
        ("key,value\na,'=1\n", "", [[("a", "=1")], [("a", "'=1")]]),
        ('key\tvalue\na\t"1\nb\t2"\n', "", [SPLIT, [("a", "1\nb\t2")], SPLIT]),
        ("key,value\na,\udce9\n", "", [[("a", "é")]]),
        ("id,n\na,\udce9\n", "--key id --value n", [[("a", "é")]]),
        ("id,n\na,2\na,1\n", "--key id --value n", [[("a", "2"), *A]]),
        (
            "id,ttl_ms\na,5\n",
            "--key id",
            [[("a", '{"id": "a"}', 5)], [("a", '{"id": "a", "ttl_ms": "5"}')]],
        ),
        ("id,n,TTL_MS\na,1,5\n", "--key id --value n", [[("a", "1", 5)], A]),
        (CONSUL, "--value value", [A, [("a", "MQ==")]]),
        (LEASED, "--format etcd", [[*A, ("b", "")]]),
        (NAMESPACES, "--format consul", [[("default/a", "1"), ("n/a", "2")]]),
        (NAMESPACES, "--format consul --key 'c/{key}'", [[("c/default/a", "1"), ("c/n/a", "2")]]),
    ],
)
def test_each_advised_option_gives_what_the_message_says(command, tmp_path, text, given, results):
    (path := tmp_path / "rows").write_bytes(text.encode(errors="surrogateescape"))
    refused = command("import", str(path), "--dry-run", *shlex.split(given))
    assert refused.code == 2
    for options, rows in zip(advised_options(refused.err), results, strict=True):
        assert imported(command, path, *shlex.split(given), *options) == rows


@pytest.mark.parametrize(
    ("text", "given"),
    [
        ("key,value\na,1\n", ""),
        ("a,1\n", "--no-header"),
        ("id,n\na,1\n", "--key id --value n"),
        (CONSUL, "--format consul"),
    ],
)
def test_the_advice_for_a_prefix_keeps_the_values(command, tmp_path, text, given):
    (path := tmp_path / "rows").write_text(text)
    refused = error_line(command("import", str(path), *given.split(), "--prefix", "{it's} $x/"))
    options = shlex.split(re.search("give (.*) instead of --prefix", refused)[1])
    assert imported(command, path, *given.split(), *options) == [("{it's} $x/a", "1")]


@pytest.mark.skipif(not shutil.which("jq"), reason="needs jq")
@pytest.mark.parametrize(
    ("text", "given"),
    [
        ('{"my-rows": [{"key": "a", "value": 1}]}', ""),
        ('{"key": ["a"], "value": [1]}', ""),
        (LEASED, "--format etcd"),
    ],
)
def test_the_advised_filter_gives_the_rows(command, tmp_path, text, given):
    text = text.replace('"YQ==",', '"YQ==", "create_revision": 1, "mod_revision": 1,')
    (path := tmp_path / "rows").write_text(text)
    refused = command("import", str(path), "--dry-run", *given.split())
    jq = shlex.split(re.search(r"jq '[^']*'", refused.err)[0])
    path.write_bytes(subprocess.run([*jq, path], capture_output=True, check=True).stdout)
    assert imported(command, path, *given.split()) == A


def test_a_wrong_suffix_gets_advice_on_the_delimiter(tmp_path):
    assert refusal(tmp_path / "a.tsv", "key,value\na,1\n").endswith("with --delimiter")


def test_columns_are_not_advised_if_the_first_row_lacks_them(tmp_path):
    assert "--key" not in refusal(tmp_path / "a.csv", "a,1\nb,2,3\n", header=False)


@pytest.mark.parametrize(
    ("text", "advice"),
    [
        ('{"key": "a", "value": 1, "ttl": 60}', "write ttl_ms, in milliseconds"),
        ('{"key": "a", "value": 1, "ttl_ms": 0}', "or null for a key that does not expire"),
        ('{"my-rows": [{"key": "a"}]}', "jq '.\"my-rows\"' prints its rows"),
        ('[\n{"key": "a",\n"value" 1}]', "column 9 of line 3"),
    ],
)
def test_a_refusal_of_json_says_what_to_edit(tmp_path, text, advice):
    assert advice in refusal(tmp_path / "a.json", text)


def test_columns_that_are_aligned_with_tabs_are_not_advised_to_drop_the_values(tmp_path):
    advice = refusal(tmp_path / "a.tsv", "a\t\t1\n", header=False)
    assert advice.endswith("a second one adds an empty cell")


def test_an_empty_cell_does_not_hide_the_advice_to_quote(tmp_path):
    advice = refusal(tmp_path / "a.csv", "id,zip,city\n1,,Paris, TX\n", key="id")
    assert "in double quotes" in advice


@pytest.mark.parametrize("delimiter", "\t;")
def test_a_mistyped_row_does_not_change_the_delimiter(tmp_path, delimiter):
    text = "a;1,5\nb;2,5\nc 3,5\nd;4,5\ne;5,5\n".replace(";", delimiter)
    assert "several characters" in refusal(tmp_path / "rows", text, header=False)


def test_inch_marks_do_not_confuse_the_detection_of_the_delimiter(tmp_path):
    found = read(tmp_path / "rows", 'a;55"\nb;32", black\n', header=False)
    assert found == {"a": '55"', "b": '32", black'}


def test_no_encoding_is_advised_that_would_garble_earlier_lines(tmp_path):
    advice = refusal(tmp_path / "a.tsv", "key\tvalue\na\té\n".encode() + b"b\t\xe9\n")
    assert advice.startswith("line 3: not UTF-8, although earlier lines are")
    assert "--encoding" not in advice


def test_a_rate_of_one_is_singular():
    assert describe_speed(1, 0.9)[0] == "in 0.9 s (1 record/s)"


@pytest.mark.parametrize("comment", ["# prices", "# prices, in euros; from May"])
@pytest.mark.parametrize("options", [{}, {"header": False, "delimiter": "|"}])
def test_a_leading_comment_gets_advice_on_comments(tmp_path, comment, options):
    text = f"{comment}\nkey|value\na|1\n"
    assert refusal(tmp_path / "a.csv", text, **options).endswith("as with grep -v '^#'")
