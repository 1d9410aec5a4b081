"""`promises.toml` quotes the manual, and names a test and a mutant for each promise.

`make mutants` checks that each test finds its mutant, and `tests/mutants` that CI runs the test.
"""

import tomllib

import pytest

from tests.support.checkouts import write
from tools.mutants.planting import ROOT, PlantingError, read_catalogue
from tools.mutants.promises import PROMISES, read_promises

PAGES = tomllib.loads(PROMISES.read_text())


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.rpartition("/")[2])
def test_each_promise_is_on_its_page(page):
    text = (ROOT / "docs" / page).read_text()
    assert [words for words in PAGES[page] if words not in text] == []


def test_each_promise_has_its_test():
    tests = {promise.test.partition("[")[0] for promise in read_promises()}
    for file, name in (test.split("::") for test in tests):
        assert f"def {name}(" in (ROOT / file).read_text()


def test_each_promise_has_a_mutant_that_breaks_it():
    assert {promise.mutant for promise in read_promises()} - read_catalogue().keys() == set()


@pytest.mark.parametrize(
    ("entry", "error"),
    [
        ('"test_once"', 'write "words" = { test'),
        ('{ test = "test_once" }', 'write "words" = { test'),
        ('{ test = "test_gone", mutant = "m" }', "no test has this name"),
        ('{ test = "test_twice", mutant = "m" }', "write one of tests/test_a.py::test_twice, "),
    ],
    ids=["only a name", "no mutant", "unknown test", "ambiguous test"],
)
def test_an_incomplete_entry_is_refused(tmp_path, entry, error):
    files = {
        "tests/test_a.py": "def test_once(): ...\ndef test_twice(): ...",
        "tests/test_b.py": "async def test_twice(): ...",
        "promises.toml": f'["page.md"]\nwords = {entry}',
    }
    write(tmp_path, files)
    with pytest.raises(PlantingError, match=error):
        read_promises(tmp_path / "promises.toml", tmp_path)
