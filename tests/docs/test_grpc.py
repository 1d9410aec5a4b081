"""The programs of docs/use/grpc.md work. tests/proxies runs its recipes and configurations."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore import LocalCluster

ROOT = Path(__file__).parents[2]
PAGE = (ROOT / "docs" / "use" / "grpc.md").read_text()
COMMANDS = re.findall(r"^\$ (.*)", PAGE, re.MULTILINE)


def at(cluster: LocalCluster, text: str) -> str:
    return text.replace("127.0.0.1:7001", cluster.addresses["n1"])


def block(language: str) -> str:
    (found,) = re.findall(rf"```{language}\n(.*?)```", PAGE, re.DOTALL)
    return str(found)


def output_of(*words: str | Path) -> str:
    return subprocess.run(words, stdout=subprocess.PIPE, text=True, check=True, timeout=120).stdout


def include_directory() -> Path:
    return Path(output_of(sys.executable, *shlex.split(COMMANDS[0])[1:]).strip())


def test_the_package_has_the_proto_files() -> None:
    directory = include_directory()
    shipped = {each.relative_to(directory) for each in directory.rglob("*.proto")}
    names = ("admin", "kv", "map", "recovery", "relay")
    assert shipped == {Path(f"kvstore/v1/{name}.proto") for name in names}


@pytest.mark.process
def test_the_grpcio_example_works(cluster: LocalCluster) -> None:
    assert output_of(sys.executable, "-c", at(cluster, block("python"))) == "user/1 Ada\n"


@pytest.mark.process
@pytest.mark.skipif(not shutil.which("grpcurl"), reason="needs grpcurl")
def test_the_grpcurl_examples_work(cluster: LocalCluster) -> None:
    put, watch = (shlex.split(at(cluster, each)) for each in COMMANDS[1:])
    assert '"revision"' in output_of(*put)
    with subprocess.Popen(watch, stdout=subprocess.PIPE, text=True) as watching:
        try:
            assert any('"value": "QWRh"' in line for line in watching.stdout or ())
        finally:
            watching.kill()
