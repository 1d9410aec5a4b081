"""A method of etcd's or FoundationDB's client gets an error that names our call."""

import pytest

from kvstore import AsyncClient, Client


@pytest.mark.parametrize("kind", [AsyncClient, Client])
@pytest.mark.parametrize(
    ("habit", "ours"),
    [("lease", "register"), ("get_prefix", "scan"), ("watch_prefix", "watch"), ("clear", "delete")],
)
def test_a_client_names_its_own_call(kind: type, habit: str, ours: str) -> None:
    kv = kind().prefixed("app/")
    with pytest.raises(AttributeError, match=f"has no attribute '{habit}'; .*`{ours}"):
        getattr(kv, habit)
    assert hasattr(kv, ours)


def test_any_other_name_gets_the_usual_error() -> None:
    with Client() as kv, pytest.raises(AttributeError) as raised:
        _ = kv.gte
    assert (str(raised.value), raised.value.name) == (
        "'Client' object has no attribute 'gte'",
        "gte",
    )


@pytest.mark.parametrize(
    ("habit", "advice"),
    [("clear", "use `delete`"), ("get_range", "use `scan"), ("commit", "return from the function")],
)
def test_a_transaction_names_its_own_call(habit: str, advice: str) -> None:
    with Client() as kv, pytest.raises(AttributeError, match=advice):
        getattr(kv.begin(), habit)
