"""Sphinx's configuration for `make site`.

The source folder is the whole repository, so the pages' relative links work both there and on the
site. The README is the start page, and the table in docs/README.md gives the reading order.
"""

import re
import shutil
import tomllib
from pathlib import Path
from posixpath import normpath

from sphinx.application import Sphinx

_PROJECT = tomllib.loads((Path(__file__).parents[1] / "pyproject.toml").read_text())["project"]
_INDEX = "docs/README"
_OUTSIDE_THE_MANUAL = ("benchmarks/", "deploy/", "examples/")
"""Pages in these folders can be linked to, but are neither in the navigation nor in the search."""

project = _PROJECT["name"]
release = _PROJECT["version"]

extensions = ["myst_parser"]
root_doc = "README"
include_patterns = [
    "*.md",
    "docs/**.md",
    "benchmarks/**.md",
    "deploy/**.md",
    "examples/*/README.md",
]
exclude_patterns = [".*", "build", "dist", "venv"]
myst_heading_anchors = 6  # the anchors that GitHub gives to headings
highlight_language = "none"
suppress_warnings = ["myst.header", "misc.highlighting_failure"]  # neither affects a reader
smartquotes = False  # would turn the -- of a flag into a dash

html_theme = "furo"
html_title = f"{project} {release}"
html_static_path = ["site.css"]
html_css_files = ["site.css"]
html_copy_source = False
html_show_copyright = False
html_use_index = False


def _navigation(table: str) -> str:
    """Returns a hidden table of contents for each part that the manual's table names in bold."""
    trees = []
    for part in re.split(r"^\| \*\*", table, flags=re.MULTILINE)[1:]:
        links = [normpath(f"docs/{each}") for each in re.findall(r"\]\(([\w./-]+)\.md\)", part)]
        pages = "\n".join(page for page in links if not page.startswith(_OUTSIDE_THE_MANUAL))
        caption = part.partition("**")[0]
        trees.append(f"\n```{{toctree}}\n:hidden:\n:caption: {caption}\n\n{pages}\n```\n")
    return "".join(trees)


def _add_directives(app: Sphinx, page: str, source: list[str]) -> None:
    """Adds to a page's text what Sphinx needs and a reader of the repository should not see."""
    if page == root_doc:
        source[0] += _navigation((app.srcdir / f"{_INDEX}.md").read_text(encoding="utf-8"))
    elif page == _INDEX or page.startswith(_OUTSIDE_THE_MANUAL):
        source[0] = f"---\norphan: true\nnosearch: true\n---\n{source[0]}"


def _write_index(app: Sphinx, error: Exception | None) -> None:
    """Copies the start page to the name under which web servers look for it."""
    if error is None:
        shutil.copy(app.outdir / f"{root_doc}.html", app.outdir / "index.html")


def setup(app: Sphinx) -> None:
    """Registers the hooks. Sphinx calls this function."""
    app.connect("source-read", _add_directives)
    app.connect("build-finished", _write_index)
