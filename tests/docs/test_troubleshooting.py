"""The commands print each message that monitoring.md quotes, in the case that it describes."""

import re
import socket
from itertools import chain
from pathlib import Path

import pytest

from kvstore import LocalCluster
from kvstore.local.state import archive_of
from tests.support.waiting import block_until

pytestmark = pytest.mark.process

PAGE = Path(__file__).parents[2] / "docs/operate/monitoring.md"


def connecting_and_starting(command, cluster, folder):
    with socket.create_server(("127.0.0.1", 0)) as silent:
        yield command("status", f"--endpoints=127.0.0.1:{silent.getsockname()[1]}", "--timeout=3")
    gateway = cluster.start_redis(0).removeprefix("redis://")
    port = gateway.rpartition(":")[2]
    yield (refused := command("get", "a", "--endpoints", gateway, "--timeout=3"))
    yield refused
    yield command("local", "up", f"--data-dir={folder}/second", "--base-port", port)
    yield command("serve", "--node-id=n1", "--listen", gateway, f"--data-dir={folder}/node")
    node = "--node-id=n1", f"--initial-nodes=n1={gateway}", f"--data-dir={folder}/node"
    yield command("serve", "--check", f"--listen=0.0.0.0:{port}", *node)


def writing(command, folder):
    yield command("put", "a", "x" * 2_000_000)
    command("put", "a", "good")
    yield command("put", "a", "again", "--if-absent")
    (folder / "rows.csv").write_text("id,name\n1,Ada\n")
    yield command("import", f"{folder}/rows.csv")


def backups_and_undo(command, cluster, folder):
    local, backup = f"--data-dir={cluster.data_dir}", f"--backup={archive_of(cluster.data_dir)}"
    undo = "undo", "a", backup, "--yes", "--since"
    yield command("history", "a", backup)
    command("local", "up", "--backup", local)
    yield command(*undo, "1h")
    command("put", "a", "bad")
    at = command("history", "a", backup).out.decode().partition("\t")[0]
    command("local", "stop", "backup", local)
    yield command(*undo, at)
    command("put", "a", "later")
    yield command(*undo, at, "--until", at)
    yield command(*undo, at, "--until", at, "--skip-changed")
    command("backup", f"{folder}/one.backup")
    yield command("restore", f"{folder}/one.backup")


def outages(command, cluster):
    cluster.kill("n2")
    block_until(lambda: "missing nodes" in command("status", "--timeout=2").out.decode())
    yield command("status")
    yield command("get", "a", "--timeout=5")
    yield command("health", cluster.endpoints.split(",")[1])


def test_each_message_on_the_page_is_printed(command, tmp_path, monkeypatch):
    section = PAGE.read_text().partition("## Error messages")[2]
    messages = re.findall(r"^\| `(.+?)` \|", section, re.MULTILINE)
    with LocalCluster(nodes=2, partitions=1, replicas=2, data_dir=tmp_path / "cluster") as cluster:
        monkeypatch.setenv("KVSTORE_ENDPOINTS", cluster.endpoints)
        monkeypatch.setenv("KVSTORE_TIMEOUT", "20")
        results = chain(
            connecting_and_starting(command, cluster, tmp_path),
            writing(command, tmp_path),
            backups_and_undo(command, cluster, tmp_path),
            outages(command, cluster),
        )
        for message, finished in zip(messages, results, strict=True):
            pattern = ".+".join(map(re.escape, message.split("…")))
            assert re.search(pattern, finished.err + finished.out.decode()), (message, finished)
