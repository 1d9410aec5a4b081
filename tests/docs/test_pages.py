"""Links between pages resolve, and the files that a page mentions exist."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
_PATTERNS = (
    "*.md",
    "docs/**/*.md",
    "benchmarks/README.md",
    "examples/*/README.md",
    "deploy/**/*.md",
)
PAGES = sorted(page for pattern in _PATTERNS for page in ROOT.glob(pattern))
_FENCED = re.compile(r"^```.*?^```$", re.DOTALL | re.MULTILINE)
_LINK = re.compile(r"\]\((?!https?:)([^)#\s]*)(?:#([^)\s]+))?\)")
_FILE = re.compile(r"`((?:benchmarks|cluster|examples|kvstore|proto|tests|tools)/[\w./-]+)`")


def anchor_of(heading: str) -> str:
    return re.sub(r"[^\w -]", "", heading.lower()).replace(" ", "-")


def anchors_of(page: Path) -> set[str]:
    """Returns the anchors that GitHub generates from the page's headings."""
    headings = re.findall(r"^#+ (.+)$", _FENCED.sub("", page.read_text()), re.MULTILINE)
    return {anchor_of(heading) for heading in headings}


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_the_links_of_a_page_resolve(page: Path) -> None:
    for file, anchor in _LINK.findall(_FENCED.sub("", page.read_text())):
        target = (page.parent / file).resolve() if file else page
        assert target.exists(), f"{page.name} links to {file}"
        if anchor:
            assert anchor in anchors_of(target), f"{page.name} links to {file}#{anchor}"


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_the_files_that_a_page_mentions_exist(page: Path) -> None:
    missing = [name for name in _FILE.findall(page.read_text()) if not (ROOT / name).exists()]
    assert not missing, f"{page.name} names files that have moved: {missing}"
