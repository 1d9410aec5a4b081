"""backup and restore with real nodes."""

import asyncio
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kvstore import AsyncClient, Client, LocalCluster
from kvstore.backup.writer import BackupWriter
from kvstore.cli.backups.backup_jobs import write_backup
from kvstore.datatools.files.importer import Importer
from kvstore.datatools.mirror.state import MirrorState
from kvstore.errors import Unavailable
from tests.backup.files import write_file
from tests.conftest import Command, Finished, error_line
from tests.support.open_files import open_files

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

VALUE_BYTES_MAX = 64 << 10
SOME = {b"some/%03d\xff" % number: b"v" * number for number in range(300)}


def only_object(finished: Finished) -> dict[str, Any]:
    assert finished.code == 0, finished.err
    (line,) = finished.out.splitlines()
    found: dict[str, Any] = json.loads(line)
    return found


@pytest.fixture(scope="module")
def other_cluster() -> Iterator[LocalCluster]:
    """One node, five partitions, small values."""
    settings = {"value_bytes_max": VALUE_BYTES_MAX}
    with LocalCluster(nodes=1, partitions=5, settings=settings) as running:
        yield running


@pytest.fixture
def empty(other_cluster: LocalCluster) -> Iterator[LocalCluster]:
    """A cluster that is empty before and after the test."""
    yield other_cluster
    with Client(other_cluster.endpoints, timeout_s=20) as kv:
        kv.delete_range(start="")


def data_of(cluster: LocalCluster) -> dict[bytes, bytes]:
    with Client(cluster.endpoints, timeout_s=20) as kv:
        return dict(kv.scan())


def at(cluster: LocalCluster) -> tuple[str, ...]:
    return ("--endpoints", cluster.endpoints, "--timeout", "20")


@pytest.fixture
def some_backup(tmp_path: Path) -> Path:
    write_file(tmp_path / "some.backup", SOME)
    return tmp_path / "some.backup"


async def back_up_and_kill(
    cluster: LocalCluster, path: Path, data: dict[bytes, bytes], per_partition: bool
) -> None:
    """Writes `data` and backs it up, killing the leader of partition 0 after the first chunk."""
    async with AsyncClient(cluster.endpoints, timeout_s=20) as kv:
        await kv.put_many(data)
        leader = (await kv.status()).partitions[0].leader
        assert leader is not None
        killed: list[str] = []

        class Killing(BackupWriter):
            def write_rows(self, rows: bytes) -> None:
                super().write_rows(rows)
                if not killed:
                    killed.append(leader)
                    cluster.kill(leader)

        with Killing(path) as writer:
            _header, footer = await write_backup(kv, writer, per_partition=per_partition)
        assert footer.records == len(data)


@pytest.mark.parametrize(
    ("per_partition", "warning"),
    [
        (False, b"the backup starts over: "),
        (True, b"partition 0 was interrupted and starts over: "),
    ],
    ids=["snapshot", "per partition"],
)
def test_a_backup_survives_a_killed_leader_and_restores_all_data(
    per_partition: bool,
    warning: bytes,
    command: Command,
    empty: LocalCluster,
    tmp_path: Path,
    capsysbinary: pytest.CaptureFixture[bytes],
) -> None:
    path = tmp_path / "a.backup"
    data = {b"k%04d" % number: os.urandom(60_000) for number in range(800)}
    with LocalCluster(nodes=3, partitions=2) as cluster:
        asyncio.run(back_up_and_kill(cluster, path, data, per_partition))
    stderr = capsysbinary.readouterr().err
    assert warning in stderr
    assert command("restore", "--check", str(path)).code == 0
    restored = only_object(
        command("restore", str(path), "--verify", "--output", "json", *at(empty))
    )
    assert (restored["records"], restored["put"], restored["verified"]) == (800, 800, True)
    assert data_of(empty) == data


def test_a_backup_reports_its_contents(
    at_cluster: Command, cluster: LocalCluster, tmp_path: Path
) -> None:
    with Client(cluster.endpoints, timeout_s=20) as kv:
        kv.put("backup/other", "value")
        revision = kv.put("backup/key", "value")
        partition = kv.locate("backup/key").partition
    path = tmp_path / "a.backup"
    taken = only_object(at_cluster("backup", str(path), "--output", "json"))
    assert (taken["file"], taken["snapshot"], taken["has_users"]) == (str(path), True, True)
    assert [each["partition"] for each in taken["partitions"]] == list(range(16))
    assert taken["partitions"][partition]["revision"] >= revision
    assert taken["records"] == sum(each["records"] for each in taken["partitions"]) >= 2
    assert taken["bytes"] == path.stat().st_size
    checked = only_object(at_cluster("restore", "--check", str(path), "--output", "json"))
    assert {name: checked[name] for name in taken if name != "seconds"} == {
        name: value for name, value in taken.items() if name != "seconds"
    }
    small = tmp_path / "small.backup"
    line = at_cluster("backup", str(small), "--compress", "--per-partition").out.decode()
    assert "each partition at its own moment" in line
    assert line.startswith(f"backed up {taken['records']} records, ")
    again = only_object(at_cluster("restore", "--check", str(small), "--output", "json"))
    assert again["contents_hash"] == checked["contents_hash"]


def test_an_existing_file_is_replaced_only_by_force(
    command: Command, empty: LocalCluster, tmp_path: Path
) -> None:
    path = tmp_path / "precious"
    path.write_bytes(b"precious")
    finished = command("backup", str(path), *at(empty))
    assert finished.code == 2
    assert f"{path} exists: choose another name, or give --force" in finished.err
    assert path.read_bytes() == b"precious"
    assert command("backup", str(path), "--force", *at(empty)).code == 0
    assert command("restore", "--check", str(path)).code == 0
    assert os.listdir(tmp_path) == ["precious"]


def has_connected(pid: int) -> bool:
    """Whether the process has finished its imports and connected to a node."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    connections = {f"socket:[{row[9]}]" for row in rows if row[3] == "01"}
    return not connections.isdisjoint(open_files(pid))


@pytest.mark.parametrize("how", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_an_interrupted_backup_leaves_no_file_and_does_not_block_the_next(
    command: Command, empty: LocalCluster, tmp_path: Path, how: signal.Signals
) -> None:
    path = tmp_path / "a.backup"
    node = next(iter(empty.addresses))
    empty.pause(node)
    try:
        line = (sys.executable, "-m", "kvstore", "backup", str(path), *at(empty))
        with subprocess.Popen(line, stderr=subprocess.PIPE, text=True) as running:
            partial = tmp_path / "a.backup.partial"
            while not (partial.exists() and has_connected(running.pid)):
                time.sleep(0.01)
                assert running.poll() is None
            running.send_signal(how)
            _out, err = running.communicate(timeout=30)
    finally:
        empty.resume(node)
    if how != signal.SIGKILL:
        assert running.returncode == 128 + how
        assert err == f"kvstore: nothing was written to {path}\n"
        assert os.listdir(tmp_path) == []
    assert command("backup", str(path), *at(empty)).code == 0
    assert os.listdir(tmp_path) == [path.name]


@pytest.mark.parametrize("prefix", [b"", b"some/"])
def test_a_cluster_that_is_restored_from_a_standby_is_no_standby(
    command: Command, empty: LocalCluster, tmp_path: Path, prefix: bytes
) -> None:
    state = MirrorState(owner="mirror", source="old site", copy_from=None, mark={0: 1})
    write_file(tmp_path / "a.backup", {**SOME, prefix + b".kvstore-mirror": state.encode()})
    assert command("restore", str(tmp_path / "a.backup"), "--verify", *at(empty)).code == 0
    assert data_of(empty) == SOME


def test_a_restore_recreates_the_backed_up_keys(
    command: Command, empty: LocalCluster, some_backup: Path
) -> None:
    finished = command("restore", str(some_backup), *at(empty), "--verify")
    assert finished.code == 0, finished.err
    assert finished.out.startswith(b"restored 300 records in ")
    assert b"; read back, contents " in finished.out
    assert data_of(empty) == SOME


def test_a_restore_refuses_a_cluster_that_is_not_empty(
    command: Command, empty: LocalCluster, some_backup: Path
) -> None:
    with Client(empty.endpoints) as kv:
        kv.put("mine", "1")
    finished = command("restore", str(some_backup), *at(empty))
    assert finished.code == 5
    assert error_line(finished).startswith("the cluster is not empty: it has key mine;")
    finished = command("restore", str(some_backup), "--resume", *at(empty))
    assert finished.code == 5
    assert "the cluster has 1 key, and 0 of them are in" in error_line(finished)
    assert data_of(empty) == {b"mine": b"1"}


def test_an_import_of_a_backup_points_to_restore(
    command: Command, empty: LocalCluster, some_backup: Path
) -> None:
    assert "load it with kvstore restore" in command("import", str(some_backup), *at(empty)).err


def test_an_interrupted_restore_is_resumed(
    command: Command, empty: LocalCluster, some_backup: Path
) -> None:
    with Client(empty.endpoints) as kv:
        kv.put_many(dict(list(SOME.items())[:100]))
    assert command("restore", str(some_backup), *at(empty)).code == 5
    resumed = only_object(
        command("restore", str(some_backup), "--resume", "--verify", "--output", "json", *at(empty))
    )
    assert resumed["records"] == 300
    assert 200 <= resumed["put"] <= 300
    finished = command("restore", str(some_backup), "--resume", *at(empty))
    assert b"restored 0 records" in finished.out
    assert b"300 were there already" in finished.out


def test_a_corrupt_backup_restores_nothing(
    command: Command, empty: LocalCluster, some_backup: Path
) -> None:
    bad = bytearray(some_backup.read_bytes())
    bad[-1000] ^= 1
    some_backup.write_bytes(bad)
    finished = command("restore", str(some_backup), *at(empty))
    assert finished.code == 2
    assert "it is damaged: use another copy or another backup" in error_line(finished)
    assert data_of(empty) == {}
    checked = command("restore", "--check", str(some_backup))
    assert checked.code == 1
    assert "it is damaged" in error_line(checked)


def test_an_oversized_value_is_reported_before_anything_is_restored(
    command: Command, at_cluster: Command, empty: LocalCluster, tmp_path: Path
) -> None:
    path = tmp_path / "large.backup"
    at_cluster("put", "backup/large", "x" * (VALUE_BYTES_MAX + 1))
    try:
        assert at_cluster("backup", str(path)).code == 0
    finally:
        at_cluster("delete", "backup/large")
    finished = command("restore", str(path), *at(empty))
    assert finished.code == 5
    limits = f"has {VALUE_BYTES_MAX + 1} bytes; the cluster's limit is {VALUE_BYTES_MAX}"
    assert f"the value of key backup/large {limits}" in error_line(finished)
    assert data_of(empty) == {}


@pytest.mark.parametrize(
    ("arguments", "sentence"),
    [
        (("restore", "absent.backup"), "absent.backup: No such file or directory"),
        (("restore", "--check", "absent.backup"), "absent.backup: No such file or directory"),
        (("restore", "README.md"), "README.md is not a kvstore backup"),
        (("restore", "--check", "README.md"), "README.md is not a kvstore backup"),
        (("restore", "--check", "--resume", "a"), "--check writes nothing"),
        (("backup", "absent/a.backup"), "absent/a.backup.partial: No such file or directory"),
    ],
)
def test_wrong_usage_is_exit_code_2(
    command: Command,
    monkeypatch: pytest.MonkeyPatch,
    arguments: tuple[str, ...],
    sentence: str,
) -> None:
    monkeypatch.chdir(Path(__file__).parents[3])
    finished = command(*arguments)
    assert finished.code == 2
    assert sentence in error_line(finished)


def test_a_backup_of_an_unreachable_cluster_leaves_no_file(
    command: Command, tmp_path: Path
) -> None:
    path = tmp_path / "a.backup"
    finished = command("--endpoints", "127.0.0.1:1", "--timeout", "0.2", "backup", str(path))
    assert finished.code == 3
    assert f"nothing was written to {path}" in finished.err
    assert os.listdir(tmp_path) == []


def test_a_failed_restore_says_how_to_resume(
    command: Command, empty: LocalCluster, some_backup: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def put_some(importer: Importer, client: AsyncClient) -> None:
        await client.put(b"some/000\xff", b"")
        importer.done += 1
        raise Unavailable("no majority")

    with monkeypatch.context() as patched:
        patched.setattr(Importer, "run", put_some)
        finished = command("restore", str(some_backup), *at(empty))
    assert finished.code == 3
    assert finished.err.splitlines() == [
        "kvstore: 1 record had been put when the restore ended: to resume, kvstore restore"
        f" --resume {some_backup} --endpoints {empty.endpoints}",
        "kvstore: no majority",
    ]
    assert command("restore", str(some_backup), "--resume", "--verify", *at(empty)).code == 0
