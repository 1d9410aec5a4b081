"""docs/security.md says what each call needs, as the nodes have it."""

from __future__ import annotations

import re
from pathlib import Path

from kvstore.service.auth.permissions import REQUIRED_CALLERS

PAGE = Path(__file__).parents[2] / "docs" / "security.md"


def test_the_page_has_every_call_beside_what_it_needs() -> None:
    rows = re.findall(r"^\| ([^|`]+) \| (`\w+\.\w+`.*) \|$", PAGE.read_text(), re.MULTILINE)
    told = {call: need for need, calls in rows for call in re.findall(r"`(\w+\.\w+)`", calls)}
    assert told == {
        path.rpartition(".")[2].replace("/", "."): need.value
        for path, need in REQUIRED_CALLERS.items()
    }
