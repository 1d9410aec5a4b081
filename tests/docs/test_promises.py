"""`promises.toml` quotes the manual, and names tests that exist."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PROMISES = tomllib.loads((ROOT / "tests/docs/promises.toml").read_text())


@pytest.mark.parametrize("page", PROMISES)
def test_each_promise_is_on_its_page(page):
    text = (ROOT / "docs/use" / page).read_text()
    assert [words for words in PROMISES[page] if words not in text] == []


def test_each_promise_has_its_test():
    sources = "".join(each.read_text() for each in (ROOT / "tests").rglob("test_*.py"))
    named = {test for of_page in PROMISES.values() for test in of_page.values()}
    assert named - set(re.findall(r"def (test_\w+)", sources)) == set()
