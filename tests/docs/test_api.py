"""The API reference of the Python library matches the docstrings, and is complete."""

import builtins
import re
import typing

import pytest

import kvstore
from tools.generate_api_docs import ALIASES, TARGET, Undocumented, render


def test_the_page_is_up_to_date() -> None:
    assert TARGET.read_text() == render(), "run tools/generate_api_docs.py"


def test_every_public_name_has_a_heading() -> None:
    headings = re.findall(r"^### (\w+)", render(), re.MULTILINE)
    assert sorted([*headings, "UNSET"]) == sorted(kvstore.__all__)


def test_methods_are_listed_with_signature_and_docstring() -> None:
    page = render()
    assert "#### AsyncClient.put\n\n```python\nawait put(\n    key,\n    value: V | str," in page
    assert "return_previous=False,\n" in page
    assert "#### AsyncClient.scan\n" in page
    assert "async for … in backup(" in page
    assert "- `token`: The fencing token of the later lock holder, or 0 if none is known." in page
    assert "ttl: Ttl = 10.0" in page


def test_a_common_parameter_shows_its_type_only_where_that_is_unusual() -> None:
    page = render()
    assert "- `timeout_s: float | None`" in page
    assert "await ttl(key, *, timeout_s=None)" in page
    assert "wait_ready(timeout_s: float = 60.0)" in page
    assert "index_of(key: bytes)" in page


def test_transactions_list_their_reads_and_writes() -> None:
    page = render()
    methods = {"get", "get_many", "put", "delete", "increment", "append", "touch", "do"}
    assert set(re.findall(r"^#### AsyncTransaction\.(\w+)", page, re.MULTILINE)) >= methods


def test_a_blocking_class_names_the_members_that_it_lacks() -> None:
    page = render()
    assert "as in AsyncClient, without `await`, except `aclose`, `backup`.\n" in page
    assert "as in AsyncTransaction, without `await`, except `commit`.\n" in page
    assert "as in Lock, without `await`.\n" in page


def test_a_page_that_a_docstring_names_is_linked() -> None:
    page = render()
    assert "([Guarantees](../use/guarantees.md))" in page
    assert "docs/" not in page


def test_a_blocking_class_describes_only_the_members_that_its_twin_lacks() -> None:
    assert re.findall(r"^#### SyncWatch\.(\w+)", render(), re.MULTILINE) == ["close"]


def test_the_reads_of_a_snapshot_link_to_those_of_the_client() -> None:
    page = render()
    assert "[`scan_keys`](#asyncclientscan_keys)" in page
    assert "lack the parameters `consistency`, `consistent`, `progress`, `receipts`.\n" in page
    assert re.findall(r"^#### AsyncSnapshot\.(\w+)", page, re.M) == ["prefixed", "with_codec"]


def test_internals_are_left_out() -> None:
    assert not re.findall(r"\.there\b|in_order|\.measuring|\.value_of", render())


def test_every_type_in_a_signature_is_explained() -> None:
    page = render()
    signatures = re.findall(r"^#### .*\n\n```python\n([^`]*)```", page, re.MULTILINE)
    signatures += re.findall(r"^- `([^`]*)`", page, re.MULTILINE)
    named = set(re.findall(r"\b[A-Z][a-z]\w+", " ".join(signatures)))
    explained = re.findall(r"^###+ (\w+)", page, re.MULTILINE)
    explained += re.findall(r"\w+", " ".join(ALIASES))
    explained += re.findall(r"`(\w+)` is", page)
    of_python = {*dir(builtins), *typing.__all__, "Path", "PathLike", "AbstractContextManager"}
    unexplained = named - set(explained) - of_python
    assert not unexplained, "add them to OTHER_TYPES or ALIASES in tools/generate_api_docs.py"


def test_a_missing_docstring_is_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kvstore.Put, "__doc__", None)
    with pytest.raises(Undocumented, match="Put has no docstring"):
        render()


def test_a_new_name_has_to_be_given_a_section(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kvstore, "__all__", [*kvstore.__all__, "Novelty"])
    with pytest.raises(Undocumented, match="Novelty"):
        render()
