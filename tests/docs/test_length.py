"""The manual stays short: a page that grows is paid for by another that shrinks."""

from __future__ import annotations

from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"
WORDS_MAX = 100_101
"""The length of the manual of release 0.3.0."""


def test_the_manual_is_no_longer_than_that_of_release_0_3_0() -> None:
    words = sum(len(page.read_text(encoding="utf-8").split()) for page in DOCS.rglob("*.md"))
    assert 0 < words <= WORDS_MAX, "state each fact once, and link to it from the other pages"
