"""The example service passes its tests and both type checkers, which also reject common traps."""

import json
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.surroundings import settings_of_another_cluster

ROOT = Path(__file__).parents[2]
EXAMPLE = ROOT / "examples" / "fastapi_shop"
TYPED_PROGRAM = """
from shop import Product

from kvstore import AsyncClient, Client, Codec, Put

async def main(kv: Client, async_kv: AsyncClient) -> Product:
    products = kv.with_codec(Codec.of(Product))
    kv.put("k", "new", if_value=kv.get("k"))
    await async_kv.delete("k", if_value=await async_kv.get("k"))
    products.put("k", Product(), if_value=products.get("k"))
    Put("k", "new", if_revision=None)
    kv.delete_range(start="log/", end=kv.get("cut-off"))  # rejected
    products.update("k", lambda old: Product(stock=old.stock + 1))  # rejected
    products.put("k", 7)  # rejected
    kv.run(lambda txn: txn.using(products).put("k", Product()))
    kv.run(lambda txn: txn.using(products).put("k", 7))  # rejected
    with products.live() as live, products.register("k", Product()) as registration:
        registration.update(live["k"])
    return products.decode(products.wait_for("k"))
"""


def run(module, *arguments, cwd=ROOT):
    command = sys.executable, "-m", module, *map(str, arguments)
    return subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)


@pytest.mark.process
def test_the_tests_of_the_service_pass_for_a_user_of_another_cluster(tmp_path):
    shutil.copytree(EXAMPLE, tmp_path / "shop")
    with settings_of_another_cluster(tmp_path):
        done = run("pytest", cwd=tmp_path / "shop")
    assert done.returncode == 0, done.stdout
    assert "3 passed" in done.stdout


def mypy_errors(folder):
    found = run("mypy", "--strict", folder).stdout
    return {(name, int(line)) for name, line in re.findall(r"(\w+\.py):(\d+): error", found)}, found


def pyright_errors(folder):
    (folder / "pyrightconfig.json").write_text(json.dumps({"extraPaths": [str(ROOT)]}))
    found = run("pyright", "--pythonpath", sys.executable, cwd=folder).stdout
    errors = re.findall(r"(\w+\.py):(\d+):\d+ - error", found)
    return {(name, int(line)) for name, line in errors}, found


@pytest.mark.parametrize("errors_in", [mypy_errors, pyright_errors])
def test_a_type_checker_accepts_the_service_and_rejects_the_traps(tmp_path, errors_in):
    for source in EXAMPLE.glob("*.py"):
        assert not re.search(r"\bcast\(|ignore", source.read_text())
        shutil.copy(source, tmp_path)
    (tmp_path / "typed.py").write_text(TYPED_PROGRAM)
    lines = enumerate(TYPED_PROGRAM.splitlines(), 1)
    errors, output = errors_in(tmp_path)
    assert errors == {("typed.py", at) for at, line in lines if "# rejected" in line}, output
