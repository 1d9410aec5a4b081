"""Converting bytes to JSON values and table cells, and back from JSON."""

import json
import subprocess

import pytest
from hypothesis import given
from hypothesis import strategies as st

from kvstore.codec.text import from_json, to_cell, to_json, to_shell_word


@given(st.binary())
def test_bytes_survive_json(data: bytes) -> None:
    assert from_json(json.loads(json.dumps(to_json(data))), "value") == data


def test_utf8_is_a_string_and_the_rest_is_base64() -> None:
    assert to_json("grüße".encode()) == "grüße"
    assert to_json(b"\xff\x00") == {"base64": "/wA="}


@pytest.mark.parametrize(
    ("value", "sentence"),
    [
        (7, "key is neither a string nor"),
        (None, "key is neither a string nor"),
        ({"base64": "/wA=", "more": 1}, "key is neither a string nor"),
        ({"base64": 7}, "key is neither a string nor"),
        ({"base64": "/wA"}, "key is not valid base64"),
        ({"base64": "/w A="}, "key is not valid base64"),
        ({"base64": "ü"}, "key is not valid base64"),
        ("\ud800", "key has half of a surrogate pair"),
    ],
)
def test_an_invalid_json_value_is_refused_with_the_name_of_its_field(
    value: object, sentence: str
) -> None:
    with pytest.raises(ValueError, match=sentence):
        from_json(value, "key")


@given(st.binary())
def test_a_table_cell_contains_no_control_characters(data: bytes) -> None:
    assert not any(c < " " or "\x7f" <= c < "\xa0" for c in to_cell(data))


@pytest.mark.parametrize("data", [b"", b"app/", "New Zürich's".encode(), b"\xffa1'\\!$x", b"a\n1"])
def test_a_shell_reads_a_word_as_the_original_bytes(data):
    script = f"printf %s {to_shell_word(data)}".encode()
    assert subprocess.check_output(["bash", "-c", script]) == data
