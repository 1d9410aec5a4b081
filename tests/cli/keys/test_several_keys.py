"""`kvstore exists`, and `kvstore delete` with several keys."""

import json

import pytest

from kvstore import AsyncClient, BatchFailed, OutcomeUnknown, PermissionDenied, Unavailable
from kvstore.errors import KVStoreError
from tests.conftest import Command, error_line


@pytest.fixture(autouse=True)
def _keys(kvstore: Command) -> None:
    assert kvstore("put", "a", "1").code == kvstore("put", "empty", "").code == 0


@pytest.mark.parametrize(
    ("line", "code", "printed"),
    [
        ("a", 0, b"yes\n"),
        ("a empty", 0, b"yes\nyes\n"),
        ("a none a", 1, b"yes\nno\nyes\n"),
        ("none --quiet", 1, b""),
        ("a --quiet --output table", 0, b""),
        ("none --output json", 1, b'{"key": "none", "exists": false}\n'),
    ],
)
def test_exists_prints_a_result_for_each_key(
    kvstore: Command, line: str, code: int, printed: bytes
) -> None:
    finished = kvstore("exists", *line.split())
    assert (finished.code, finished.out, finished.err) == (code, printed, "")


def test_delete_accepts_several_keys_and_counts_each_once(kvstore: Command) -> None:
    finished = kvstore("delete", "a", "empty", "a", "--output", "json")
    assert (finished.code, json.loads(finished.out)) == (0, {"keys": 2, "deleted": 2})
    assert kvstore("exists", "a", "empty").out == b"no\nno\n"


def test_a_missing_key_does_not_keep_the_others_from_being_deleted(kvstore: Command) -> None:
    finished = kvstore("delete", "none", "a")
    assert finished.code == 1
    assert error_line(finished) == "deleted 1 of 2 keys; the rest did not exist"
    assert kvstore("exists", "a", "empty").out == b"no\nyes\n"


@pytest.mark.parametrize(
    "arguments",
    [
        ("delete", "a", "empty", "--if-revision", "0"),
        ("delete", "a", "empty", "--if-value", ""),
        ("txn", "--then", "delete a empty"),
    ],
)
def test_conditions_and_transactions_refuse_several_keys(
    kvstore: Command, arguments: tuple[str, ...]
) -> None:
    finished = kvstore(*arguments)
    assert finished.code == 2
    assert "one key" in error_line(finished)
    assert kvstore("exists", "a", "empty").code == 0


@pytest.mark.parametrize(
    ("failed", "code", "cause"),
    [
        (
            {b"b": Unavailable("no leader"), b"c": Unavailable("no leader")},
            3,
            "b'b' failed: no leader",
        ),
        (
            {b"b": Unavailable("no leader"), b"c": PermissionDenied("denied")},
            5,
            "b'c' failed: denied",
        ),
        ({b"b": PermissionDenied("denied"), b"c": OutcomeUnknown("sent")}, 4, "b'c' failed: sent"),
    ],
)
def test_a_delete_that_fails_in_part_exits_with_the_code_of_its_cause(
    kvstore: Command,
    monkeypatch: pytest.MonkeyPatch,
    failed: dict[bytes, KVStoreError],
    code: int,
    cause: str,
) -> None:
    async def delete_many(*_arguments: object, **_options: object) -> int:
        raise BatchFailed("some", {b"a": 7}, failed)

    monkeypatch.setattr(AsyncClient, "delete_many", delete_many)
    finished = kvstore("delete", "a", "b", "c")
    assert finished.code == code
    assert error_line(finished) == f"1 of 3 keys are gone; deleting {cause}"
