"""Each page and heading of the manual that code, messages, alerts or the chart name exists."""

import re
from collections.abc import Iterator

import pytest

from tests.docs.test_pages import ROOT, anchor_of, anchors_of

_SOURCES = (
    "Dockerfile Makefile *.toml *.yml .ci/* .github/**/*.yml benchmarks/**/*.py"
    " cluster/**/*.py deploy/**/* examples/**/*.py examples/*.sh kvstore/**/*.py"
    " kvstore/dashboard/**/*.js monitoring/**/* proto/**/*.proto tools/**/*.py tools/**/*.toml"
)
_REFERENCE = re.compile(
    r"""(?:"(?P<before>[A-Z][^"]*)"\ in\ )?   # "Fail back" in docs/operate/disasters.md
        (?<![\w/.-])(?P<page>docs/[\w/-]+\.md)
        (?:\#(?P<anchor>[\w-]+)               # docs/operate/disasters.md#fail-back
        |,\ (?P<after>[A-Z][\w\ ]+)\))?       # (docs/operate/disasters.md, Fail back)
    """,
    re.VERBOSE,
)
_WITHOUT_FOLDER = re.compile(r"\b[Ss]ee ([\w-]+\.md)")


def broken_references(text: str) -> Iterator[str]:
    for found in _REFERENCE.finditer(text):
        page, heading = ROOT / found["page"], found["before"] or found["after"]
        anchor = anchor_of(heading) if heading else found["anchor"]
        if not page.is_file() or (anchor and anchor not in anchors_of(page)):
            yield found[0]
    for name in _WITHOUT_FOLDER.findall(text):
        if not (ROOT / name).exists() and not any((ROOT / "docs").rglob(name)):
            yield name


@pytest.mark.parametrize(
    ("text", "is_broken"),
    [
        ("(docs/README.md)", False),
        ("(docs/gone.md)", True),
        ("docs/README.md#the-manual", False),
        ("docs/README.md#nowhere", True),
        ('follow "The manual" in docs/README.md', False),
        ('follow "Nowhere" in docs/README.md', True),
        ("(docs/README.md, The manual)", False),
        ("(docs/README.md, Nowhere)", True),
        ("see api.md", False),
        ("see gone.md", True),
    ],
)
def test_a_missing_page_or_heading_is_recognized(text: str, is_broken: bool) -> None:
    assert bool(list(broken_references(text))) is is_broken


def test_every_page_and_heading_that_a_source_names_exists() -> None:
    broken = [
        f"{path.relative_to(ROOT)}: {reference}"
        for pattern in _SOURCES.split()
        for path in ROOT.glob(pattern)
        if path.is_file()
        for reference in broken_references(path.read_text(errors="replace"))
    ]
    assert broken == []
