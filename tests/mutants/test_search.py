"""Which mutants the tool selects, what counts as finding one, and what it records."""

import asyncio
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest

from tests.support.checkouts import commit, write
from tools.mutants import search
from tools.mutants.__main__ import _parser, find_all, select, touched_since
from tools.mutants.finders import read_finders, record_finder
from tools.mutants.planting import Mutant, read_catalogue

FIRST, SECOND, *_ = read_catalogue().values()
FILE = "tests/test_it.py"
TESTS = {
    "hangs": "if PLANTED: pytest_timeout.timeout_timer(request.node, SETTINGS)",
    "is_killed": "if PLANTED: os.kill(os.getpid(), 9)",
    "is_broken": "assert False",
    "passes": "pass",
    "finds": "assert not PLANTED",
    "also_finds": "assert not PLANTED",
}
HEAD = """import os, types, pytest_timeout
PLANTED = os.path.basename(os.getcwd()) == "planted"
SETTINGS = types.SimpleNamespace(disable_debugger_detection=True)
"""


@pytest.fixture(name="finders")
def _finders(tmp_path: Path) -> Path:
    write(tmp_path, {"finders.json": "{}"})
    return tmp_path / "finders.json"


@pytest.fixture(name="find")
def _find(finders: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]):
    """Searches a tiny checkout that has the given tests, and returns the exit code and output."""
    clean, planted = finders.parent / "clean", finders.parent / "planted"
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTEST_ADDOPTS", "-q -p pytest_timeout")
    monkeypatch.setattr(search, "ROOT", clean)
    monkeypatch.setattr(search, "planted", lambda _mutant: nullcontext(planted))
    monkeypatch.setattr(search, "tests_for", lambda _mutant: ([], [FILE]))

    def find(*tests: str, record: bool = True, promised: tuple[str, ...] = ()) -> tuple[int, str]:
        text = HEAD + "".join(f"def test_{name}(request):\n    {TESTS[name]}\n" for name in tests)
        for tree in (clean, planted):
            write(tree, {FILE: text, "pytest.ini": ""})
        pairs = {FIRST.name: [f"{FILE}::test_{name}" for name in promised]} if promised else {}
        code = asyncio.run(find_all([FIRST], 1, finders, pairs, record=record))
        return code, capsys.readouterr().out

    return find


@pytest.mark.parametrize("test", ["hangs", "is_killed"])
def test_a_test_that_does_not_end_has_found_nothing(find, finders: Path, test: str) -> None:
    record_finder(finders, FIRST.name, f"{FILE}::test_{test}")
    code, output = find("passes", test)
    assert code == 1
    assert f"TIMEOUT: {FIRST.mistake}\n    did not end: {FILE}::test_{test}\n" in output
    assert output.endswith(f"0 of 1 found\n  timeout: {FIRST.name}\n")
    assert read_finders(finders) == {}


def test_the_search_goes_on_after_tests_that_prove_nothing(find, finders: Path) -> None:
    code, output = find("hangs", "is_broken", "finds")
    assert code == 0
    assert f"fails without any mutant: {FILE}::test_is_broken\n" in output
    assert read_finders(finders) == {FIRST.name: f"{FILE}::test_finds"}


def test_the_recorded_test_is_tried_first(find, finders: Path) -> None:
    record_finder(finders, FIRST.name, f"{FILE}::test_also_finds")
    assert f": {FILE}::test_also_finds\n" in find("finds", "also_finds")[1]


def test_a_test_that_ci_leaves_out_is_no_finder(find, finders: Path) -> None:
    marks = "def pytest_itemcollected(item):\n    item.add_marker(MARKS[item.name])\n"
    names = {"test_finds": "nightly", "test_also_finds": "chaos"}
    write(finders.parent / "planted", {"conftest.py": f"MARKS = {names}\n{marks}"})
    assert find("finds", "also_finds")[0] == 1
    assert read_finders(finders) == {}


def test_every_test_that_a_promise_names_must_find_its_mutant(find) -> None:
    assert find(*TESTS, promised=("finds", "also_finds"))[0] == 0
    code, output = find(*TESTS, promised=("finds", "passes", "is_broken"))
    assert code == 1
    assert f"passes although its promise is broken: {FILE}::test_passes\n" in output
    assert f"fails without any mutant: {FILE}::test_is_broken\n" in output


def test_nothing_is_recorded_unless_asked(find, finders: Path) -> None:
    assert find("finds", record=False)[0] == 0
    assert read_finders(finders) == {}


def test_recording_keeps_other_results_and_drops_unknown_mutants(finders: Path) -> None:
    finders.write_text(f'{{"{FIRST.name}": "a", "removed-since": "b"}}')
    record_finder(finders, SECOND.name, "c")
    assert read_finders(finders) == {FIRST.name: "a", SECOND.name: "c"}


def test_shards_divide_the_catalogue_and_do_not_shift_as_tests_are_recorded() -> None:
    def names(*arguments: str) -> list[str]:
        options = _parser().parse_args(arguments)
        return [each.name for each in select(options, {FIRST.name: "a"}, {})]

    shards = [names("--shard", f"{number}/3") for number in (1, 2, 3)]
    assert sorted(name for shard in shards for name in shard) == sorted(names())
    assert names("--shard", "1/3", "--missing") == shards[0][1:]
    assert names("--shard", "2/3", "--missing") == shards[1]


def test_the_mutants_of_promises_can_be_selected_and_need_no_recorded_test() -> None:
    def chosen(option: str) -> list[Mutant]:
        return select(_parser().parse_args([option]), {}, {SECOND.name: ["a"]})

    assert chosen("--promises") == [SECOND]
    assert SECOND not in chosen("--missing")


def test_since_selects_by_module_entry_and_recorded_test(tmp_path: Path) -> None:
    names = ("module", "entry", "finder", "untouched")
    entries = "".join(f'[{name}]\nold = "{name}"\nnew = ""\n' for name in names)
    write(tmp_path, {f"kvstore/{name}.py": name for name in names})
    write(tmp_path, {"tools/mutants/catalogue/all.toml": entries, FILE: ""})
    commit(tmp_path)
    write(tmp_path, {"kvstore/module.py": "module = 1"})
    commit(tmp_path)
    write(tmp_path, {FILE: "# not committed"})
    mutants = [Mutant(name, "", name, "", ()) for name in names]
    mutants[1] = replace(mutants[1], new="other")
    finders = {"finder": [f"{FILE}::test_it"]}
    assert touched_since("HEAD~", mutants, finders, tmp_path) == mutants[:3]
    assert touched_since("HEAD", mutants, finders, tmp_path) == mutants[1:3]
