"""No page or message installs kvstore by its name: on PyPI, that name is another project's."""

import re

import pytest

from tests.docs.test_pages import PAGES, ROOT

_BY_NAME = re.compile(
    r"\b(?:pip[3x]? install|(?:uv|poetry) add|uv tool install)"
    r"(?: [^\s`#&|;]+)*? ['\"]?kvstore(?![\w/-]|\.\w)"
)


@pytest.mark.parametrize(
    ("text", "is_by_name"),
    [
        ("$ pip install kvstore", True),
        ("Run pip install --upgrade kvstore.", True),
        ("`python -m pip install 'kvstore[telemetry]'`", True),
        ("uv add kvstore==0.3.0", True),
        ("$ pip install .        # install kvstore", False),
        ("pip install --force-reinstall kvstore-0.3.0-py3-none-any.whl", False),
        ("pip install . && kvstore local up", False),
    ],
)
def test_an_installation_by_name_is_recognized(text: str, is_by_name: bool) -> None:
    assert bool(_BY_NAME.search(text)) is is_by_name


def test_nothing_installs_kvstore_by_its_name() -> None:
    sources = [*ROOT.glob("kvstore/**/*.py"), *ROOT.glob("examples/*.[ps][yh]")]
    found = [
        f"{path.relative_to(ROOT)}: {line}"
        for path in (*PAGES, *sources, ROOT / "Dockerfile", ROOT / "Makefile")
        for line in path.read_text().splitlines()
        if _BY_NAME.search(line)
    ]
    assert found == []
