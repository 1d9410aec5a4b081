"""The advice of a refused import leads to the values that the author of a typed file meant."""

import pytest

from kvstore.datatools.files.importer import describe_speed
from kvstore.datatools.files.row_layout import DumpFormat
from tests.cli.files.test_row_layouts import read, refusal


@pytest.mark.parametrize(
    ("name", "text", "advice", "options"),
    [
        (
            "a.jsonl",
            '{"key": {"id": "a"}, "value": 1}',
            "key.id; give that as --key, together with --value value",
            {"key": "key.id", "value": "value"},
        ),
        (
            "a.jsonl",
            '{"key": "a", "value": 1, "x": 2}',
            "value leaves that out",
            {"value": "value"},
        ),
        ("a.tsv", "key,value\na,1\n", "with --delimiter", {"delimiter": ","}),
        (
            "a.json",
            '[{"key": "a", "flags": 0, "value": "MQ=="}]',
            "--format consul decodes",
            {"dump": DumpFormat.CONSUL},
        ),
        (
            "a.json",
            '{"kvs": [{"key": "YQ==", "value": "MQ=="}]}',
            "--format etcd decodes",
            {"dump": DumpFormat.ETCD},
        ),
    ],
)
def test_the_advised_options_give_the_right_values(tmp_path, name, text, advice, options):
    assert refusal(tmp_path / name, text).endswith(advice)
    assert read(tmp_path / name, text, **options) == {"a": "1"}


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


@pytest.mark.parametrize(("delimiter", "advice"), [("\t", "line 3: 1 cell"), (";", "several")])
def test_a_mistyped_row_does_not_change_the_delimiter(tmp_path, delimiter, advice):
    text = "a;1,5\nb;2,5\nc 3,5\nd;4,5\ne;5,5\n".replace(";", delimiter)
    assert advice in refusal(tmp_path / "rows", text, header=False)


def test_inch_marks_do_not_confuse_the_detection_of_the_delimiter(tmp_path):
    found = read(tmp_path / "rows", 'a;55"\nb;32", black\n', header=False)
    assert found == {"a": '55"', "b": '32", black'}


def test_no_encoding_is_advised_that_would_garble_earlier_lines(tmp_path):
    advice = refusal(tmp_path / "a.tsv", "key\tvalue\na\té\n".encode() + b"b\t\xe9\n")
    assert advice.startswith("line 3: not UTF-8, although earlier lines are")
    assert "--encoding" not in advice


@pytest.mark.parametrize("text", ["ID\tN\tTTL_MS\na\t1\t5\n", '{"ID": "a", "N": 1, "TTL_MS": 5}'])
def test_naming_the_fields_does_not_drop_ttls_silently(tmp_path, capsys, text):
    assert read(tmp_path / "rows", text, key="ID", value="N") == {"a": "1"}
    assert "write ttl_ms in lower case" in capsys.readouterr().err


def test_a_rate_of_one_is_singular():
    assert describe_speed(1, 0.9)[0] == "in 0.9 s (1 record/s)"


@pytest.mark.parametrize("comment", ["# prices", "# prices, in euros; from May"])
@pytest.mark.parametrize("options", [{}, {"header": False, "delimiter": "|"}])
def test_a_leading_comment_gets_advice_on_comments(tmp_path, comment, options):
    text = f"{comment}\nkey|value\na|1\n"
    assert refusal(tmp_path / "a.csv", text, **options).endswith("as with grep -v '^#'")
