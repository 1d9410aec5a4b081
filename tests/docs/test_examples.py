"""Runs every Python block of the pages on the client, and of the recipes, on a real cluster and on
a model. Blocks that use `run`, `begin`, `sizes`, `locks` or a snapshot run only on the cluster,
because the model has none of them."""

import ast
import asyncio
import gc
import inspect
import re
import subprocess
import sys
import textwrap
from pathlib import Path
from types import CodeType
from typing import Any
from unittest.mock import AsyncMock

import pytest

from kvstore import AsyncClient, LocalCluster, OutcomeUnknown, Unavailable
from tests.client.background import in_background

ROOT = Path(__file__).parents[2]
PAGES = [
    *(
        ROOT / f"docs/use/{name}.md"
        for name in ("python", "keys", "transactions", "locks", "watches")
    ),
    ROOT / "examples/recipes/README.md",
]
_BLOCK = re.compile(r"^```python\n(.*?)^```$", re.DOTALL | re.MULTILINE)
_TIMEOUT_S = 60.0


def _examples(page: Path) -> list[Any]:
    """Returns each Python block as a test parameter, named after its heading."""
    title, examples = page.stem, []
    for part in re.split(r"^## (.*)$", page.read_text(), flags=re.MULTILINE):
        blocks = _BLOCK.findall(part)
        if not blocks:
            title = part
        for number, block in enumerate(blocks):
            examples.append(pytest.param(block, id=f"{title} {number + 1}"))
    return examples


EXAMPLES = [example for page in PAGES for example in _examples(page)]
ON_THE_MODEL = [
    each
    for each in EXAMPLES
    if not re.search(r"\.(run|begin|snapshot|sizes|locks)\(", each.values[0])
]


def _compiled(block: str) -> CodeType:
    code = compile(
        block, "example", "exec", flags=ast.PyCF_ALLOW_TOP_LEVEL_AWAIT, dont_inherit=True
    )
    assert isinstance(code, CodeType)
    return code


def _run(block: str, endpoints: str) -> None:
    """Runs an example. An exception in one of its tasks or callbacks fails the test, too."""
    unhandled: list[dict[str, Any]] = []
    with asyncio.Runner() as runner:
        runner.get_loop().set_exception_handler(lambda _loop, context: unhandled.append(context))
        runner.run(_execute(block, endpoints))
    gc.collect()  # a task reports an exception that nobody retrieved when it is collected
    assert unhandled == []


async def _execute(block: str, endpoints: str) -> None:
    async with asyncio.timeout(_TIMEOUT_S), AsyncClient(endpoints, timeout_s=20) as kv:
        names: dict[str, Any] = {"kv": kv, "endpoints": endpoints}
        code = _compiled(block)
        if code.co_flags & inspect.CO_COROUTINE:
            await eval(code, names)
        else:
            await asyncio.to_thread(exec, code, names)


def test_the_examples_cover_the_main_operations() -> None:
    text = "".join(page.read_text() for page in PAGES)
    assert len(ON_THE_MODEL) >= 20
    for name in ("put", "delete", "increment", "append", "touch", "transaction", "lock"):
        assert re.search(rf"kv\.{name}\(", text), name
    for name in (
        "update",
        "live",
        "get_many",
        "put_many",
        "get_record",
        "if_absent",
        "if_revision",
        "if_value",
    ):
        assert name in text


@pytest.mark.parametrize("block", ON_THE_MODEL)
def test_an_example_runs_on_the_model(block: str) -> None:
    with in_background() as background:
        _run(block, ",".join(background.cluster.endpoints))


@pytest.mark.process
@pytest.mark.parametrize("block", EXAMPLES)
def test_an_example_runs_on_a_real_cluster(cluster: LocalCluster, block: str) -> None:
    _run(block, cluster.endpoints)


@pytest.mark.parametrize(
    "start",
    ["get_running_loop().call_soon(lambda: 1 / 0)", "create_task(asyncio.sleep('1 s'))"],
    ids=["callback", "task"],
)
def test_an_exception_in_a_task_or_callback_fails_an_example(start: str) -> None:
    block = f"import asyncio\nasyncio.{start}\nawait asyncio.sleep(0)"
    with in_background() as background, pytest.raises(AssertionError, match="Error"):
        _run(block, ",".join(background.cluster.endpoints))


UNKNOWN, REFUSED = OutcomeUnknown("no response"), Unavailable("no leader")


@pytest.mark.parametrize(
    ("outcomes", "result"),
    [
        ([UNKNOWN, "done"], "done"),
        ([UNKNOWN, REFUSED, "done"], "done"),
        ([REFUSED], REFUSED),
        ([UNKNOWN, REFUSED, REFUSED], UNKNOWN),
    ],
    ids=["repeated", "repeated twice", "not applied", "still unknown"],
)
async def test_the_retry_loop_never_reports_an_unknown_outcome_as_a_failure(outcomes, result):
    (block,) = (each.values[0] for each in EXAMPLES if "def retry(" in each.values[0])
    names: dict[str, Any] = {}
    exec(block.partition("\nassert ")[0], names)
    write = AsyncMock(side_effect=outcomes)

    assert await asyncio.gather(names["retry"](write), return_exceptions=True) == [result]
    assert write.await_count == len(outcomes)


def test_the_work_queue_passes_mypy(tmp_path: Path) -> None:
    (block,) = (each.values[0] for each in EXAMPLES if each.id.startswith("A work queue"))
    program = tmp_path / "work_queue.py"
    head = "from kvstore import AsyncClient\nasync def main() -> None:\n    kv = AsyncClient()\n"
    program.write_text(head + textwrap.indent(block, "    "))
    command = sys.executable, "-m", "mypy", program
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout
