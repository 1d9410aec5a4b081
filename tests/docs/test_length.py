"""The manual stays short: a page that grows is paid for by another that shrinks."""

from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]


@pytest.mark.parametrize(
    ("patterns", "words_max"),
    [
        ("docs/**/*.md", 99_000),
        ("docs/start/*.md docs/use/*.md docs/operate/*.md docs/internals/*.md", 64_000),
        ("docs/operate/performance.md", 2_500),
        ("CHANGELOG.md", 4_000),
        ("README.md", 1_100),
    ],
)
def test_the_manual_stays_within_its_word_limits(patterns, words_max):
    pages = [page for pattern in patterns.split() for page in ROOT.glob(pattern)]
    words = sum(len(page.read_text(encoding="utf-8").split()) for page in pages)
    assert 0 < words <= words_max, "state each fact once, and link to it from the other pages"
