"""The table of liveness on real nodes, with a real proxy and name lookups. Its bounds need a
machine that is not overloaded.

`pytest -m chaos -s` prints each cell. To compare with an earlier release, whose clients and nodes
then run instead, set KVSTORE_RELEASED_PYTHON as `make test-upgrade` does.
"""

import asyncio
import json
import shutil
import signal
from asyncio.subprocess import PIPE
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import pytest

from tests.liveness.rig import ENVIRONMENT, NODES, PYTHON, Nodes, Wire, proxies
from tests.liveness.table import CALLS, violations
from tests.support.nginx import NGINX

pytestmark = [pytest.mark.process, pytest.mark.chaos]

PROGRAM = Path(__file__).with_name("program.py")
SLACK_S = 2
COLUMN_S_MAX = 200

needs_nginx = pytest.mark.skipif(NGINX is None, reason="needs nginx")
needs_compiler = pytest.mark.skipif(shutil.which("cc") is None, reason="needs a C compiler")


@pytest.fixture(scope="module")
def healthy_nodes(tmp_path_factory):
    with Nodes(tmp_path_factory.mktemp("nodes")).running() as nodes:
        yield nodes


def inject(place, leader, nodes, wires, silence_file):
    match place:
        case "connection" | "proxy":
            for wire in wires.values():
                wire.forget_connections()
        case "lookup":
            silence_file.touch()
            for wire in wires.values():
                wire.break_connections()
        case "follower":
            wires[next(each for each in NODES if each != leader)].is_slow = True
        case "leader":
            nodes.processes[leader].send_signal(signal.SIGSTOP)
        case "disk" | "disks":
            for node in [leader] if place == "disk" else NODES:
                nodes.hang_disk(node)


async def check_column(place, nodes, folder):
    endpoints, silence_file = [",".join(nodes.addresses.values())] * len(CALLS), folder / "silence"
    async with AsyncExitStack() as stack, asyncio.timeout(COLUMN_S_MAX):
        wires = {
            node: await stack.enter_async_context(Wire(nodes.ports[node]).listening(port))
            for node, port in nodes.wire_ports.items()
        }
        if place == "proxy":
            endpoints = stack.enter_context(proxies(folder, nodes, len(CALLS)))
        program = await asyncio.create_subprocess_exec(
            *(PYTHON, PROGRAM, place, silence_file, *endpoints),
            stdin=PIPE,
            stdout=PIPE,
            env=ENVIRONMENT,
        )
        stack.push_async_callback(stop, program)
        leader = (await program.stdout.readline()).decode().strip()
        assert leader in NODES
        inject(place, leader, nodes, wires, silence_file)
        output, _ = await program.communicate(b"\n")
    outcomes = json.loads(output)
    cells = [f"{call} {took_s:.1f} {error}".strip() for call, (error, took_s) in outcomes.items()]
    print(f"\n{place}: {', '.join(cells)}")  # noqa: T201 - the figures are for people
    assert not violations(place, outcomes, SLACK_S)


async def stop(program):
    with suppress(ProcessLookupError):
        program.kill()
    await program.communicate()


@pytest.mark.parametrize(
    "place", ["connection", pytest.param("proxy", marks=needs_nginx), "follower", "lookup"]
)
async def test_each_call_ends_within_its_bound_on_a_bad_path(place, healthy_nodes, tmp_path):
    await check_column(place, healthy_nodes, tmp_path)


@pytest.mark.parametrize(
    "place", ["leader", *(pytest.param(each, marks=needs_compiler) for each in ("disk", "disks"))]
)
async def test_each_call_ends_within_its_bound_while_nodes_are_stuck(place, tmp_path):
    with Nodes(tmp_path).running(may_hang=place != "leader") as nodes:
        await check_column(place, nodes, tmp_path)
