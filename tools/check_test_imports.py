"""Keeps the number of files that import from a test_*.py file from rising.

    python -m tools.check_test_imports

What several tests share belongs in a module that says what it holds, such as tests/support/bank.py.
"""

import re
import sys
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).parents[1]
BORROWERS_MAX: Final = 91
_IMPORT: Final = re.compile(r"^ *(from|import) tests\b.*\btest_", re.MULTILINE)


def imports_a_test(source: str) -> bool:
    """Returns whether `source` imports a test_*.py file, or a name from one."""
    return _IMPORT.search(source) is not None


def main() -> int:
    """Returns the exit code: 1 if too many files import from tests."""
    files = sorted((ROOT / "tests").rglob("*.py"), key=lambda file: file.stat().st_mtime)
    borrowers = [file for file in files if imports_a_test(file.read_text())]
    if len(borrowers) <= BORROWERS_MAX:
        return 0
    newest = ", ".join(str(file.relative_to(ROOT)) for file in borrowers[-5:])
    print(
        f"{len(borrowers)} files import from a test_*.py file, and at most {BORROWERS_MAX} may."
        f" Move what they share into a module of its own. The last to change were {newest}",
        file=sys.stderr,
    )
    return 1


if __name__ == "__main__":
    sys.exit(main())
