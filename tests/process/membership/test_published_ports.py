"""Nodes that clients can reach only through published ports, not at their advertised addresses."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from kvstore import Client
from kvstore.local.ports import free_ports
from tests.support.holes import black_hole
from tests.support.warm_commands import start_command, warm_program

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

NODES = ("n1", "n2", "n3")
KEYS = [f"key/{number}" for number in range(30)]
"""Enough keys to cover nearly all partitions."""


class Published:
    """Three nodes; the map has them at addresses where nobody listens."""

    def __init__(self, folder: Path) -> None:
        *ports, self.own_port = free_ports("127.0.0.1", len(NODES) + 1)
        self.ports = {node: f"127.0.0.1:{port}" for node, port in zip(NODES, ports, strict=True)}
        self._folder = folder
        self._processes: dict[str, subprocess.Popen[bytes]] = {}

    @property
    def addresses(self) -> dict[str, str]:
        """The advertised addresses, which are in the cluster map."""
        return {node: f"127.9.9.{number}" for number, node in enumerate(NODES, 1)}

    @property
    def endpoints(self) -> str:
        return ",".join(self.ports.values())

    def start(self, node: str) -> None:
        names = ",".join(f"{each}={at}:{self.own_port}" for each, at in self.addresses.items())
        via = ",".join(f"{each}={at}" for each, at in self.ports.items() if each != node)
        command = ["serve", "--node-id", node]
        command += ["--listen", self.ports[node], "--data-dir", str(self._folder / node)]
        command += ["--initial-nodes", names, "--peer-via", via]
        with (self._folder / f"{node}.log").open("ab") as log:
            self._processes[node] = start_command(*command, stderr=log, stdout=log)

    def kill(self, node: str) -> None:
        process = self._processes.pop(node)
        process.kill()
        process.wait()

    def end(self) -> None:
        for node in list(self._processes):
            self.kill(node)

    def run(self, *words: str, stdin: str | None = None) -> str:
        """Runs a command, asserts that it succeeds, and returns its output."""
        command = [warm_program(), "--endpoints", self.endpoints, *words]
        done = subprocess.run(
            command, input=stdin, capture_output=True, text=True, timeout=120, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout


@pytest.fixture(scope="module")
def published(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Published]:
    published = Published(tmp_path_factory.mktemp("published"))
    try:
        for node in NODES:
            published.start(node)
        with Client(published.endpoints, timeout_s=60) as kv:
            for key in KEYS:
                kv.put(key, key)
        yield published
    finally:
        published.end()


def test_cli_commands_work_through_published_ports(published: Published, tmp_path: Path) -> None:
    file = tmp_path / "a.backup"
    commands = [
        f"get {KEYS[0]}",
        "count --prefix key/",
        "status --output json",
        f"explain {KEYS[0]}",
        "scrub",
        "put gone 1",
        "delete-range --prefix gone",
        "leaders gather n2",
        f"backup {file}",
    ]
    said = published.run("shell", "--strict", stdin="\n".join(commands)).splitlines()
    assert said[:2] == [KEYS[0], str(len(KEYS))]
    assert '"reachable": false' not in "\n".join(said)
    assert published.run("restore", "--check", str(file))


def test_keys_stay_available_while_a_node_is_down_and_after_it_returns(
    published: Published,
) -> None:
    """The advertised addresses are black holes, which do not even refuse connections."""
    with ExitStack() as stack:
        for host in published.addresses.values():
            stack.enter_context(black_hole(host, published.own_port))
        kv = stack.enter_context(Client(published.endpoints, timeout_s=60))
        assert all(kv.get(key) for key in KEYS)
        published.kill("n2")
        for key in KEYS:
            kv.put(key, "without n2")
        published.start("n2")
        while not all(node.is_reachable for node in kv.status().nodes):
            pass
        assert kv.gather_leaders("n2").unsettled == ()
        for key in KEYS:
            kv.put(key, "with n2")
            assert kv.get(key) == b"with n2"
