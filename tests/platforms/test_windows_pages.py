"""The README and the tutorial work for a user of Windows whose nodes run on Linux.

The nodes have the default ports, so `make test-windows` creates a network namespace. Refused
connections are delayed, as on real Windows.
"""

import re
import shlex
from pathlib import Path

import pytest

from kvstore import LocalCluster
from tests.docs.console import commands_in
from tests.platforms import wine
from tests.support import slow_refusals

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("wine_server")]


@pytest.fixture
def nodes(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    with LocalCluster(base_port=7001) as cluster:
        monkeypatch.setenv("PYTHONPATH", wine.windows_path(Path(slow_refusals.__path__[0])))
        yield cluster


def blocks_of(page: str, first: str, end: str) -> list[tuple[str, str]]:
    """Returns the blocks of code from the heading `first` to the heading `end`."""
    text = (wine.ROOT / page).read_text()
    text = text[text.index(f"\n## {first}\n") : text.index(f"\n## {end}\n")]
    return re.findall(r"```(console|python)\n(.*?)```", text, re.DOTALL)


def follow(block: str, nodes: LocalCluster) -> list[str]:
    """Runs the client's commands on Windows, kills and starts nodes on Linux, and compares the
    output with the page. Returns the commands that ran on Windows."""
    ran = []
    for line, shown in commands_in(block):
        match shlex.split(line.removeprefix("docker compose up -d && "), comments=True):
            case ["kvstore", "local", "kill", node] | ["docker", "compose", "kill", node]:
                nodes.kill(node)
            case ["kvstore", "local", "start", node]:
                nodes.start(node)
            case ["kvstore", "local" | "chaos", *_] | ["docker" | "curl", *_]:
                pass
            case [*words, "||", "echo", "failed"]:
                failed = wine.run(*words)
                assert failed.returncode in (3, 4), failed.stderr
            case words:
                printed = wine.output_of(*words)
                assert not shown or printed.rstrip("\n") == shown.rstrip("\n"), line
                ran.append(" ".join(words))
    return ran


def test_the_readme_kills_a_node_and_runs_a_transaction(nodes):
    kill, start, program = blocks_of("README.md", "Kill a node", "Test against a real cluster")
    assert follow(kill[1], nodes) == ["kvstore put greeting hello", "kvstore get greeting"]
    assert "n1" in wine.output_of("kvstore", "status")
    follow(start[1], nodes)
    assert wine.output_of("python", "-W", "error", "-c", program[1]) == "b'70'\n"


def test_commands_write_after_the_compose_example_has_killed_n1(nodes):
    ((_kind, block),) = blocks_of("README.md", "With Docker Compose", "Guarantees")
    assert len(follow(block, nodes)) == 3
    written = wine.run("kvstore", "put", "greeting", "again")
    assert (written.returncode, "is down; using n2" in written.stderr) == (0, True), written.stderr
    assert wine.output_of("kvstore", "get", "greeting") == "again"


def test_the_tutorial_works(nodes):
    ran = []
    for kind, block in blocks_of(
        "docs/start/tutorial.md", "Start a cluster", "Let kvstore test itself"
    ):
        if kind == "python":
            Path("transfer.py").write_text(block)
        else:
            ran += follow(block, nodes)
    assert ran.count("python transfer.py") == 2
