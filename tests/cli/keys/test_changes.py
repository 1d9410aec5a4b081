"""Conditional writes, increments, appends and TTLs on the command line."""

import io
import json
from typing import Any

import pytest

from kvstore.codec.record import decode_record
from tests.client.background import BackgroundCluster
from tests.conftest import Command, error_line


def stdout(kvstore: Command, *arguments: str) -> bytes:
    finished = kvstore(*arguments)
    assert (finished.code, finished.err) == (0, "")
    return finished.out


def as_json(kvstore: Command, *arguments: str) -> Any:
    return json.loads(stdout(kvstore, "--output", "json", *arguments))


def expiry_ms(background: BackgroundCluster, key: bytes) -> int:
    cluster = background.cluster
    return decode_record(cluster.partitions[cluster.partition_of(key)].data[key]).expiry_ms


def test_ttl_prints_the_remaining_time(kvstore: Command) -> None:
    stdout(kvstore, "put", "mortal", "x", "--ttl", "2m")
    stdout(kvstore, "put", "immortal", "x")
    assert stdout(kvstore, "ttl", "mortal") == b"120.000\n"
    assert stdout(kvstore, "ttl", "immortal") == b"never\n"
    assert as_json(kvstore, "ttl", "mortal") == {"key": "mortal", "ttl_s": 120.0}
    absent = kvstore("ttl", "absent")
    assert (absent.code, error_line(absent)) == (1, "there is no key absent")


def test_a_failed_condition_is_exit_code_6(kvstore: Command) -> None:
    revision = stdout(kvstore, "put", "k", "1", "--if-absent").decode().strip()
    for arguments in (
        ("put", "k", "2", "--if-absent"),
        ("put", "k", "2", "--if-revision", "99"),
        ("put", "k", "2", "--if-value", "other"),
        ("delete", "k", "--if-revision", "99"),
        ("delete", "k", "--if-value", "other"),
    ):
        finished = kvstore(*arguments)
        assert finished.code == 6
        assert f"has revision {revision}" in error_line(finished)
    assert stdout(kvstore, "get", "k") == b"1"
    second = stdout(kvstore, "put", "k", "2", "--if-revision", revision, "--if-value", "1")
    assert int(second) > int(revision)
    assert stdout(kvstore, "delete", "k", "--if-value", "2") == b""
    gone = kvstore("delete", "k", "--if-value", "2")
    assert (gone.code, "does not exist" in error_line(gone)) == (6, True)


def test_the_previous_value_is_printed_on_request(kvstore: Command) -> None:
    assert stdout(kvstore, "put", "k", "one", "--previous") == b""
    assert stdout(kvstore, "put", "k", "two", "--previous") == b"one"
    result = as_json(kvstore, "put", "k", "three", "--previous")
    assert result["previous"]["value"] == "two"
    assert result["revision"] == result["previous"]["mod_revision"] + 1
    table = kvstore("--output", "table", "put", "k", "four", "--previous").out.decode()
    assert "three" in table
    assert stdout(kvstore, "delete", "k", "--previous") == b"four"
    gone = kvstore("delete", "k", "--previous", "--output", "json")
    assert (gone.code, json.loads(gone.out)) == (
        1,
        {"key": "k", "deleted": False, "previous": None},
    )
    assert as_json(kvstore, "put", "k", "1", "--if-absent").keys() == {"key", "revision"}


def test_ttls_have_units(kvstore: Command, background: BackgroundCluster) -> None:
    stdout(kvstore, "put", "k", "1", "--ttl", "2h")
    assert expiry_ms(background, b"k") == 1_000_000 + 7_200_000
    stdout(kvstore, "touch", "k", "--ttl", "1.5")
    assert as_json(kvstore, "get", "k")["expiry_ms"] == 1_001_500
    assert as_json(kvstore, "touch", "k", "--no-ttl") == {"key": "k", "touched": True}
    assert expiry_ms(background, b"k") == 0
    stdout(kvstore, "increment", "k", "--ttl", "250ms")
    assert expiry_ms(background, b"k") == 1_000_250
    stdout(kvstore, "append", "k", "0", "--ttl", "1d")
    assert expiry_ms(background, b"k") == 1_000_000 + 86_400_000


def test_a_touch_of_a_missing_key_is_exit_code_1(kvstore: Command) -> None:
    finished = kvstore("touch", "absent", "--ttl", "5")
    assert (finished.code, error_line(finished)) == (1, "there is no key absent")
    assert "no" in kvstore("--output", "table", "touch", "absent", "--no-ttl").out.decode()


def test_an_increment_stops_at_its_bound_with_exit_code_5(kvstore: Command) -> None:
    assert stdout(kvstore, "increment", "k", "--by", "-2", "--min", "-2") == b"-2\n"
    for arguments in (
        ("increment", "k", "--by", "-1", "--min", "-2"),
        ("increment", "k", "--by", "3", "--max", "0"),
        ("txn", "--then", "increment k --by -1 --min -2"),
    ):
        finished = kvstore(*arguments)
        assert finished.code == 5
        assert "the number is -2, and the sum would pass its bound" in error_line(finished)
    assert stdout(kvstore, "increment", "k", "--by", "2", "--max", "0") == b"0\n"


def test_increments_print_the_sum(kvstore: Command) -> None:
    assert stdout(kvstore, "increment", "k") == b"1\n"
    assert stdout(kvstore, "increment", "k", "--by", "-5") == b"-4\n"
    assert as_json(kvstore, "increment", "n", "--initial", "10") == {"key": "n", "number": 11}
    assert "-3" in kvstore("--output", "table", "increment", "k").out.decode()
    stdout(kvstore, "put", "k", "text")
    for arguments, words in (
        (("increment", "k"), "not a 64-bit decimal number"),
        (("increment", "n", "--by", str(2**63 - 1)), "the number is 11"),
        (("increment", "n", "--by", str(2**63)), "by is 9223372036854775808"),
    ):
        finished = kvstore(*arguments)
        assert finished.code == 5
        assert words in error_line(finished)


def test_appends_print_the_length(kvstore: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    assert stdout(kvstore, "append", "k", "ab") == b"2\n"
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"\xffcd")))
    assert as_json(kvstore, "append", "k", "-") == {"key": "k", "length": 5}
    assert stdout(kvstore, "get", "k") == b"ab\xffcd"


def test_several_keys_are_printed_in_the_requested_order(kvstore: Command) -> None:
    for key in "abc":
        stdout(kvstore, "put", key, key.upper())
    assert stdout(kvstore, "get", "c", "a", "c") == b"c\tC\na\tA\n"
    some = kvstore("get", "b", "x", "--output", "json")
    assert (some.code, some.err) == (1, "kvstore: there is no key x\n")
    assert [json.loads(line)["value"] for line in some.out.splitlines()] == ["B"]
    table = kvstore("--output", "table", "get", "a", "b").out.decode()
    assert table.index("A") < table.index("B")


@pytest.mark.parametrize(
    ("arguments", "words"),
    [
        (("put", "", "v", "--ttl", "5"), "key has 0 bytes"),
        (("put", "k" * 4097, "v", "--if-absent"), "key has 4097 bytes"),
        (("put", "k", "v" * ((1 << 20) + 1), "--previous"), "value has 1048577 bytes"),
        (("put", "k", "v", "--if-revision", str(1 << 64)), "if_revision is 18446744073709551616"),
        (("delete", "", "--previous"), "key has 0 bytes"),
        (("increment", ""), "key has 0 bytes"),
        (("increment", "k", "--initial", str(-(1 << 63) - 1)), "initial is -9223372036854775809"),
        (("append", "", "v"), "key has 0 bytes"),
        (("append", "k", "v" * ((1 << 20) + 1)), "suffix has 1048577 bytes"),
        (("touch", "", "--no-ttl"), "key has 0 bytes"),
        (("get", "a", ""), "key has 0 bytes"),
    ],
)
def test_exceeding_a_limit_is_exit_code_5_and_sends_nothing(
    kvstore: Command, background: BackgroundCluster, arguments: tuple[str, ...], words: str
) -> None:
    finished = kvstore(*arguments)
    assert finished.code == 5
    assert words in error_line(finished)
    assert background.cluster.calls == 0
