"""Tells which files a stage of CI need not collect, which each of its workers would do again.

The markers still select the tests. These rules only rule files out, by their path and their text.
"""

import re
from pathlib import Path

from tests.support import schedule, slow_tests

NAMES = ("quick", "no-clock", "real-clock")
_ALL_START_PROCESSES = re.compile(r"^pytestmark = \[?pytest\.mark\.process\b", re.MULTILINE)


def needs(stage: str, file: Path) -> bool:
    """Returns whether the test file `file` may have a test of `stage`."""
    if stage == "quick":
        return _may_have_quick_tests(file)
    if stage == "no-clock" and not schedule.is_in_folder_without_clock(file):
        return False
    return slow_tests.may_have_slow_tests(file)


def _may_have_quick_tests(file: Path) -> bool:
    if file in slow_tests.NEED_LARGE_PACKAGES:
        return False
    text = file.read_text()
    return "smoke" in text or not _ALL_START_PROCESSES.search(text)
