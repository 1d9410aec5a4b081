"""The site's configuration is strict. `make site` applies it to the real pages."""

import subprocess
import sys

from tests.docs.test_pages import ROOT

README = """# Start

[gone](docs/gone.md), [no heading](docs/listed.md#nowhere), [fine](docs/listed.md#a---flag)
"""
INDEX = """# The manual

| part | pages |
| --- | --- |
| **use** | [listed](listed.md) |
"""


def test_a_broken_link_a_broken_anchor_and_an_unlisted_page_fail_the_build(tmp_path):
    (tmp_path / "docs").mkdir()
    (tmp_path / "README.md").write_text(README)
    (tmp_path / "docs" / "README.md").write_text(INDEX)
    (tmp_path / "docs" / "listed.md").write_text("# Listed\n\n## A `--flag`\n")
    (tmp_path / "docs" / "unlisted.md").write_text("# Unlisted\n")
    sphinx = [sys.executable, "-m", "sphinx", "--quiet", "--fail-on-warning"]
    command = [*sphinx, "--conf-dir", ROOT / "docs", tmp_path, tmp_path / "build"]
    built = subprocess.run(command, capture_output=True, text=True, check=False)
    assert built.returncode == 1
    assert built.stderr.count("WARNING") == 3, built.stderr
    for fault in ("docs/gone", "nowhere", "unlisted.md"):
        assert fault in built.stderr
