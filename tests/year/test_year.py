"""A cluster with all its services can be left alone for a year."""

import platform
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests.year.caps import CAPS
from tests.year.census import find_growth
from tests.year.deployment import SEGMENT_BYTES

ROOT = Path(__file__).parents[2]


@pytest.mark.process
@pytest.mark.skipif(
    platform.libc_ver()[0] != "glibc" or not shutil.which("cc"),
    reason="moving the clocks needs glibc and a C compiler",
)
@pytest.mark.parametrize(
    "plan",
    [
        pytest.param("short", marks=pytest.mark.timeout(600)),
        pytest.param("full", marks=[pytest.mark.chaos, pytest.mark.timeout(3600)]),
    ],
)
def test_nothing_grows_and_no_call_fails_in_a_year(plan, tmp_path) -> None:
    command = [sys.executable, "-m", "tests.year", plan, tmp_path]
    with subprocess.Popen(command, cwd=ROOT) as year:
        try:
            assert year.wait() == 0, f"the logs and censuses are in {tmp_path}"
        finally:
            year.terminate()


@pytest.mark.parametrize(
    ("thing", "counts", "grows"),
    [
        ("descriptors", (20, 30, 40), True),
        ("descriptors", (20, 20, 120), True),
        ("descriptors", (20, 120, 120), False),
        ("descriptors", (40, 20, 40), False),
        ("rows SESSIONS", (0, 8, 16), True),
        ("rows FENCES", (100, 200, 300), True),
        ("bytes log", (SEGMENT_BYTES, 2 * SEGMENT_BYTES, 3 * SEGMENT_BYTES), False),
        ("bytes log", (6 * SEGMENT_BYTES,) * 3, True),
    ],
)
def test_the_census_reports_growth_unless_it_is_within_a_cap(thing, counts, grows) -> None:
    censuses = [{"n1": Counter({thing: count})} for count in counts]
    assert bool(find_growth(censuses, least=8)) == grows


@pytest.mark.parametrize("cap", CAPS, ids=lambda cap: cap.words)
def test_the_manual_states_every_cap(cap) -> None:
    assert cap.words in (ROOT / "docs" / cap.page).read_text()
