"""`kvstore top` as people and scripts use it: at a terminal, and in pipes."""

import asyncio
import json
import subprocess
import sys
from collections.abc import Coroutine, Iterator
from typing import Any

import pytest

from kvstore import AsyncClient, LocalCluster
from tests.cli.live_terminal import PROMPT, LiveTerminal, shell
from tests.client.background import BackgroundCluster
from tests.conftest import Command, error_line

KVSTORE = (sys.executable, "-m", "kvstore")
TOP = f"{sys.executable} -m kvstore top --interval 200ms"
ALL_UP = "All is well"


@pytest.fixture
def terminal(background: BackgroundCluster) -> Iterator[LiveTerminal]:
    """A shell in which kvstore connects to a fake cluster."""
    with shell({"KVSTORE_ENDPOINTS": ",".join(background.cluster.endpoints)}) as terminal:
        yield terminal


def on_loop(background: BackgroundCluster, work: Coroutine[Any, Any, None]) -> None:
    asyncio.run_coroutine_threadsafe(work, background.loop).result(30)


@pytest.mark.parametrize("key", ["q", "\x03", "\x04"], ids=["q", "ctrl-c", "ctrl-d"])
def test_quitting_leaves_the_terminal_as_it_was(terminal: LiveTerminal, key: str) -> None:
    modes = terminal.modes
    terminal.type(f"{TOP}; echo ended: $?\r")
    terminal.shows(ALL_UP)
    assert (terminal.is_alternate, terminal.has_cursor) == (True, False)
    terminal.type(key)
    text = terminal.shows(f"\nended: 0\n{PROMPT}")
    assert (terminal.is_alternate, terminal.has_cursor) == (False, True)
    assert terminal.modes == modes
    assert text.strip().count("\n") == 2  # the command and these two lines; nothing of the view


def test_top_fills_a_terminal_of_any_size(terminal: LiveTerminal) -> None:
    terminal.type(f"{TOP}\r")
    for columns, lines in ((80, 24), (132, 50), (200, 24), (30, 8), (80, 24)):
        terminal.resize(columns, lines)
        text = terminal.shows(lambda text: text.splitlines()[-1].startswith("q quit"))
        assert text[10:].startswith(ALL_UP)
        assert ("connections address" in text) == (columns == 200)


def test_only_lines_that_changed_are_sent_again(terminal: LiveTerminal) -> None:
    terminal.type(f"{TOP}\r")
    clock = terminal.shows(ALL_UP)[:8]
    begun = len(terminal.sent)
    terminal.shows(lambda text: text[:8] != clock)
    again = terminal.sent[begun:]
    assert again.count(ALL_UP.encode()) == 1
    assert b"n1 " not in again
    assert b"\x1b[2J" not in again


def test_top_shows_nodes_going_down_and_coming_back(
    terminal: LiveTerminal, background: BackgroundCluster
) -> None:
    terminal.type(f"{TOP}\r")
    terminal.shows(ALL_UP)
    nodes = background.cluster.nodes.values()
    first = background.cluster.nodes[1]
    on_loop(background, first.stop())
    terminal.shows("n1 is down; nothing was lost; 2 partitions choose new leaders")
    for node in nodes:
        on_loop(background, node.stop())
    terminal.shows("None of the 3 nodes answers")
    for node in nodes:
        on_loop(background, node.start())
    terminal.shows(ALL_UP)


def test_ctrl_z_gives_the_terminal_back_until_fg(terminal: LiveTerminal) -> None:
    modes = terminal.modes
    terminal.type(f"{TOP}\r")
    terminal.shows(ALL_UP)
    terminal.type("\x1a")
    terminal.shows(lambda text: text.endswith(PROMPT) or f"\n{PROMPT}" in text)
    assert (terminal.is_alternate, terminal.has_cursor, terminal.modes) == (False, True, modes)
    terminal.type("fg\r")
    terminal.shows(ALL_UP)
    assert (terminal.is_alternate, terminal.has_cursor) == (True, False)
    terminal.type("q")
    terminal.shows(lambda _text: not terminal.is_alternate and terminal.modes == modes)


def test_keystrokes_come_from_the_terminal_even_if_standard_input_is_closed(
    terminal: LiveTerminal,
) -> None:
    terminal.type(f"{TOP} <&-; echo ended: $?\r")
    terminal.shows("[r reads]")
    terminal.type("w")
    terminal.shows("[w writes]")
    terminal.shows("writes/s  share")
    terminal.type("q")
    terminal.shows("ended: 0")


def test_an_unreachable_cluster_is_a_one_line_error(command: Command) -> None:
    finished = command("top", "--endpoints", "127.0.0.1:1", "--timeout", "1")
    assert finished.code == 3
    assert "127.0.0.1:1" in error_line(finished)


def test_a_pipe_gets_one_record_after_each_interval(kvstore: Command) -> None:
    line = (*KVSTORE, "top", "--interval", "100ms", "--output", "json")
    with subprocess.Popen(line, stdout=subprocess.PIPE, text=True) as process:
        assert process.stdout is not None
        frames = [json.loads(process.stdout.readline()) for _ in range(3)]
        process.stdout.close()
        assert process.wait(30) == 141
    assert frames[0]["at"] < frames[1]["at"] < frames[2]["at"]
    assert [node["state"] for node in frames[0]["nodes"]] == ["up"] * 3
    assert frames[0]["state"] == ALL_UP
    assert frames[0]["reads"] is None  # like 0.1.0, the fake nodes report no metrics


async def put_often(cluster: LocalCluster, key: bytes) -> None:
    async with AsyncClient(cluster.endpoints, timeout_s=20) as kv:
        await asyncio.gather(*[kv.put(key, "1") for _ in range(3000)])


@pytest.mark.process
def test_top_shows_the_metrics_and_hot_keys_of_real_nodes(
    at_cluster: Command, cluster: LocalCluster
) -> None:
    key = b"top/\x1b[2J"
    asyncio.run(put_often(cluster, key))  # hotter than the keys of other tests
    frame = json.loads(at_cluster("top", "--once", "--by", "writes", "--output", "json").out)
    assert key.decode() in [each["key"] for each in frame["hot_keys"]]
    assert [node["node"] for node in frame["nodes"]] == ["n1", "n2", "n3"]
    for node in frame["nodes"]:
        assert node["cpu"] > 0
        assert node["memory_bytes"] > 1 << 20
        assert node["connections"] > 0
    printed = at_cluster("top", "--once", "--interval", "100ms", "--by", "writes").out
    assert rb"top/\x1b[2J" in printed
