"""The manual stays short: a page that grows is paid for by another that shrinks."""

from __future__ import annotations

from pathlib import Path

DOCS = Path(__file__).parents[2] / "docs"
WORDS_MAX = 105_000


def test_the_manual_stays_within_its_word_limit() -> None:
    words = sum(len(page.read_text(encoding="utf-8").split()) for page in DOCS.rglob("*.md"))
    assert 0 < words <= WORDS_MAX, "state each fact once, and link to it from the other pages"
