"""Console blocks that a page marks with <!-- run --> do what it shows: … stands for any text."""

import os
import re
import subprocess
import textwrap
from collections.abc import Iterator
from pathlib import Path

import pytest

from kvstore import LocalCluster
from tests.support.warm_commands import warm_path

pytestmark = pytest.mark.process

PAGES = Path(__file__).parents[2] / "docs"
_BLOCK = re.compile(r"<!-- run -->\n *```console\n(.*?) *```", re.DOTALL)
BLOCKS = [
    pytest.param(textwrap.dedent(block), id=f"{page.stem} {number}")
    for page in sorted(PAGES.rglob("*.md"))
    for number, block in enumerate(_BLOCK.findall(page.read_text()), 1)
]


@pytest.fixture(scope="module")
def endpoints(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A cluster in which nothing was written before this module: pages show revisions."""
    folder = tmp_path_factory.mktemp("cluster")
    with LocalCluster(nodes=1, partitions=16, data_dir=folder) as cluster:
        yield cluster.endpoints


@pytest.mark.parametrize("block", BLOCKS)
def test_a_console_block_prints_the_documented_output(
    block: str, endpoints: str, tmp_path: Path
) -> None:
    environment = {
        **{name: value for name, value in os.environ.items() if not name.startswith("KVSTORE_")},
        "PATH": warm_path(),
        "KVSTORE_ENDPOINTS": endpoints,
        "KVSTORE_TIMEOUT": "20",
    }
    for part in re.split(r"^\$ ", block, flags=re.MULTILINE)[1:]:
        # A trailing backslash continues the line.
        line, _end, shown = re.sub(r"\\\n", "", part).partition("\n")
        finished = subprocess.run(
            line,
            shell=True,
            cwd=tmp_path,
            env=environment,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            check=False,
        )
        assert finished.returncode == 0, f"{line}: {finished.stdout}"
        if shown:
            expected = re.escape(shown.rstrip("\n")).replace("…", ".*")
            assert re.fullmatch(expected, finished.stdout.rstrip("\n"), re.DOTALL), finished.stdout
