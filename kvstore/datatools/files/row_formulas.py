"""Prefixes cells with an apostrophe, so that spreadsheets do not evaluate them as formulas."""

import re
from typing import Final

_FORMULA: Final = r"(?!-[0-9]++(?:\.[0-9]++)?\Z)(?:[\t\r]|\s*+[-=+@－＝＋＠])"
"""The start of a cell that some spreadsheet evaluates. A negative number stays a number."""
_BARE: Final = re.compile(_FORMULA)
_AFTER_APOSTROPHES: Final = re.compile(f"'*+{_FORMULA}")


def is_formula(cell: str) -> bool:
    """Returns whether a spreadsheet may evaluate `cell`."""
    return _BARE.match(cell) is not None


def escape_formula(cell: str) -> str:
    """Puts an apostrophe before a cell that a spreadsheet would evaluate as a formula.

    A cell that already looks escaped is escaped again, so that unescaping restores it.
    """
    return f"'{cell}" if _AFTER_APOSTROPHES.match(cell) else cell


def may_be_escaped_formula(cell: str) -> bool:
    """Returns whether `cell` looks like a result of `escape_formula`, and not like '-1'."""
    return unescape_formula(cell) != cell and not (cell.endswith("'") and cell.count("'") == 2)


def unescape_formula(cell: str) -> str:
    """Removes the apostrophe that `escape_formula` puts before a spreadsheet formula."""
    return cell[1:] if cell.startswith("'") and _AFTER_APOSTROPHES.match(cell) else cell
