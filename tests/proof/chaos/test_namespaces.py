"""The network namespace mesh, with fake commands instead of root: active rules and cleanup."""

import asyncio
import os
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path
from unittest.mock import ANY

import pytest

from kvstore.cli.commands import parser_of
from kvstore.cli.options import Options
from kvstore.cli.proof.chaos_run import choose_target, reproduce_command
from kvstore.errors import ConfigurationError, Unavailable
from kvstore.proof.chaos import NetworkKind, commands
from kvstore.proof.chaos import namespace_mesh as mesh_module
from kvstore.proof.chaos.hosts.names import CommandLine
from kvstore.proof.chaos.local_target import LocalTarget
from kvstore.proof.chaos.namespace_mesh import NamespaceMesh
from kvstore.proof.chaos.target import ClusterPart
from tests.conftest import Command as Typed
from tests.conftest import error_line


class FakeMachine:
    """Fake `ip` and `iptables` that record commands. One that contains `fails_at` fails."""

    def __init__(self) -> None:
        self.rules: dict[str, list[str]] = {}
        self.namespaces: list[str] = []
        self.links: list[str] = ["lo"]
        self.killed: list[str] = []
        self.alive: set[int] = set()
        self.fails_at = "no such command"

    def run(self, command: CommandLine, stdin: str | None = None) -> str:
        line = " ".join(command)
        if self.fails_at in f"{line} {stdin}":
            raise Unavailable(f"`{line}` failed: no")
        match command[1:]:
            case ("netns", "add", name):
                self.namespaces.append(name)
            case ("netns", "delete", name):
                self.namespaces.remove(name)
            case ("-batch", "-"):
                self.links.append(stdin.split()[2])
            case ("link", "delete", name):
                self.links.remove(name)
            case ("netns", "exec", name, "iptables-restore", *_):
                self.rules[name.rpartition("-")[2]] = stdin.splitlines()[1:-1]
        return ""

    def active_rules(self) -> list[str]:
        return [f"{host} {rule}" for host, rules in self.rules.items() for rule in rules]


@pytest.fixture
def machine(monkeypatch: pytest.MonkeyPatch) -> FakeMachine:
    machine = FakeMachine()
    monkeypatch.setattr(commands, "why_namespaces_unavailable", lambda: None)
    monkeypatch.setattr(commands, "run", machine.run)
    monkeypatch.setattr(commands, "routes", list)
    monkeypatch.setattr(commands, "namespaces", lambda: list(machine.namespaces))
    monkeypatch.setattr(commands, "links", lambda: list(machine.links))
    monkeypatch.setattr(commands, "kill_all_in", machine.killed.append)
    monkeypatch.setattr(commands, "is_running", machine.alive.__contains__)
    return machine


def make_mesh(notify: Callable[[str], None] = lambda _sentence: None) -> NamespaceMesh:
    return NamespaceMesh(("n1", "n2", "n3"), notify)


async def test_cuts_are_cleared_selectively_or_all_at_once(machine: FakeMachine) -> None:
    mesh = make_mesh()
    await mesh.open()
    assert not machine.active_rules(), "the probe rules are removed again"
    await mesh.cut([("n1", "n2"), ("n3", "n2")])
    await mesh.cut([("n1", "n2")])
    assert len(machine.active_rules()) == 2
    await mesh.clear()
    assert not machine.active_rules()
    await mesh.cut([("n1", "n2")])
    await mesh.cut([("n2", "n1")])
    await mesh.clear([("n2", "n1"), ("n2", "n3")])
    assert [line.split()[0] for line in machine.active_rules()] == ["n2"]


async def test_a_cut_that_failed_halfway_is_cleared(machine: FakeMachine) -> None:
    mesh = make_mesh()
    await mesh.open()
    machine.fails_at = "n3 iptables"
    with pytest.raises(Unavailable, match=r"n3 iptables-restore .* failed"):
        await mesh.cut([("n1", "n2"), ("n1", "n3")])
    machine.fails_at = "no such command"
    await mesh.clear()
    assert not machine.active_rules()


async def test_a_reset_rule_is_removed_after_its_duration_or_on_cancellation(
    machine: FakeMachine, monkeypatch: pytest.MonkeyPatch
) -> None:
    mesh = make_mesh()
    await mesh.open()
    monkeypatch.setattr(mesh_module, "_RESET_S", 0.01)
    await mesh.reset("n1", "n2")
    assert not machine.active_rules()
    monkeypatch.setattr(mesh_module, "_RESET_S", 3600)
    reset = asyncio.create_task(mesh.reset("n1", "n2"))
    async with asyncio.timeout(20):
        while not machine.active_rules():
            await asyncio.sleep(0.005)
    assert "tcp-reset" in machine.active_rules()[0]
    reset.cancel()
    with pytest.raises(asyncio.CancelledError):
        await reset
    assert not machine.active_rules()


async def test_the_mesh_cleans_up_after_itself_and_after_killed_runs(machine: FakeMachine) -> None:
    machine.namespaces = ["other", "kvchaos-7-hub", "kvchaos-7-n1", "kvchaos-8-n1"]
    machine.links = ["lo", "kvchaos-7", "kvchaos-8"]
    machine.alive.add(8)
    messages: list[str] = []
    mesh = make_mesh(messages.append)
    await mesh.open()
    assert len(messages) == 1
    assert "a run that was killed (pid 7)" in messages[0]
    assert machine.killed == ["kvchaos-7-hub", "kvchaos-7-n1"]
    assert f"kvchaos-{os.getpid()}-n3" in machine.namespaces
    await mesh.close()
    assert machine.namespaces == ["other", "kvchaos-8-n1"]
    assert machine.links == ["lo", "kvchaos-8"]


async def test_a_partially_created_network_is_torn_down(machine: FakeMachine) -> None:
    mesh = make_mesh()
    machine.fails_at = "-n2 -batch"
    with pytest.raises(Unavailable, match="-n2 -batch -` failed: no"):
        await mesh.open()
    await mesh.close()
    assert (machine.namespaces, machine.links) == ([], ["lo"])


def test_faults_that_need_link_delays_or_new_nodes_are_refused(machine: FakeMachine) -> None:
    target = LocalTarget(network=NetworkKind.NAMESPACES)
    refused = [
        part
        for part in ClusterPart
        if part not in (ClusterPart.DISKS, ClusterPart.PACKET_DELAY)
        and target.why_unsupported(part) is not None
    ]
    assert refused == [ClusterPart.LINK_SPEED, ClusterPart.MEMBERS]


@pytest.mark.parametrize(
    ("euid", "lacks", "sentence"),
    [
        (1000, "", "only root may make them"),
        (0, "ip", "there is no ip command: install it"),
        (0, "iptables", "there is no iptables command: install it"),
    ],
)
def test_the_error_names_what_is_missing_for_namespaces(
    monkeypatch: pytest.MonkeyPatch, euid: int, lacks: str, sentence: str
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: euid)
    monkeypatch.setattr(shutil, "which", lambda name: None if name == lacks else f"/sbin/{name}")
    with pytest.raises(ConfigurationError, match=f"network is namespaces, and {sentence}"):
        make_mesh()


@pytest.mark.parametrize(
    "named", [("--endpoints", "127.0.0.1:1"), ("--compose", "docker-compose.yml")]
)
def test_namespaces_are_refused_for_an_external_cluster(named: tuple[str, str]) -> None:
    args = parser_of("chaos").read((*named, "--network", "namespaces"))
    with pytest.raises(ConfigurationError, match="--network namespaces is for a cluster of proc"):
        choose_target(args, Options())


def test_a_failed_command_is_reported_with_its_last_line_of_stderr() -> None:
    with pytest.raises(Unavailable, match="`sh -c echo one >&2; echo two >&2; exit 3` failed: two"):
        commands.run(("sh", "-c", "echo one >&2; echo two >&2; exit 3"))
    with pytest.raises(Unavailable, match="`no-such-command-here x` failed: "):
        commands.run(("no-such-command-here", "x"))


def test_a_zombie_process_does_not_count_as_running() -> None:
    assert commands.is_running(os.getpid())
    with subprocess.Popen(["sleep", "3600"]) as process:
        assert commands.is_running(process.pid)
        process.kill()
        # Without reaping it.
        os.waitid(os.P_PID, process.pid, os.WEXITED | os.WNOWAIT)
        assert Path(f"/proc/{process.pid}").exists()
        assert not commands.is_running(process.pid)
    assert not commands.is_running(process.pid)


def test_the_reproduce_command_keeps_the_options_of_the_run() -> None:
    words = ("--seed", "7", "--duration", "1m", "--network", "namespaces", "--rate", "0.5")
    words += ("--zones", "3", "--round-trip", "40ms", "--redis", "--fault-duration", "2m")
    args = parser_of("chaos").read(words)
    program, name, *again = reproduce_command(args, ["bank"], [])
    assert (program, name) == ("kvstore", "chaos")
    assert vars(parser_of("chaos").read(again)) == {
        **vars(args),
        "faults": "none",
        "workload": "bank",
        "typed_options": ANY,  # the spelling may differ
    }


def test_without_root_the_command_fails_before_it_creates_anything(
    command: Typed, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    done = command("chaos", "--network", "namespaces")
    assert done.code == 2
    assert "network is namespaces, and only root may make them" in error_line(done)
    assert not list(tmp_path.iterdir())
