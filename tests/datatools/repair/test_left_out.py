"""A repair brings back a program's lost data, and nothing else."""

from __future__ import annotations

import sqlite3
import time
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest

from kvstore import Client, LocalCluster, PermissionDenied, Unavailable
from kvstore.cli.backups import restore_missing
from kvstore.client.admin.changed_keys import ChangedKeys
from kvstore.client.admin.positions import Position
from kvstore.client.lock.holder import new_owner
from kvstore.client.lock_records import QUEUE_MARKER
from kvstore.datatools.archive.repair.verdict import Verdict, decide
from kvstore.datatools.archive.table import BackupTable
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.mirror.state import MirrorState
from kvstore.redis.core.layout import KeyLayout
from kvstore.redis.tree import layout
from tests.backup.files import write_file
from tests.conftest import Command
from tests.datatools.archive.test_replace import SAVED, standby_with_increment
from tests.datatools.repair.conftest import ALL, Scene
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

OWNER = new_owner(Random(1), is_named=False)
REDIS, DATABASE, ID = KeyLayout(), b"redis/0/", b"{tag}" + b"0" * 24
WITH_TTL = {
    b"lock": OWNER,
    b"lock/queue/{lock}/": QUEUE_MARKER,
    b"lock/queue/{lock}/%016x/%b" % (1, OWNER.hex().encode()): b"5000",
    REDIS.cursor(0, 7): b"position",
    DATABASE + layout.LEASES + ID: b"",
}
MESSAGES = {REDIS.channel(b"news"): b"old", REDIS.private_channel(0, b"event"): b"old"}
GARBAGE = {
    layout.page_key(DATABASE, ID, 1): b"a page without a root",
    DATABASE + layout.REGISTRY + ID: b"gone",
    DATABASE + layout.GARBAGE + ID: layout.encode_garbage_list([1]),
}
DATA = {b"order": b"paid", REDIS.script(b"0" * 40): b"return 1", REDIS.channel(b"setting"): b"KEA"}


def write_all_kinds(kv: Client) -> None:
    kv.put_many(DATA | GARBAGE)
    kv.put_many(WITH_TTL | {b"session": b"valid", b"my/{channels}/a": b"data"}, ttl=3600)
    kv.put_many(MESSAGES, ttl=10)


@pytest.mark.parametrize("source", ["file", "standby"])
def test_locks_messages_and_garbage_do_not_come_back(scene: Scene, source: str) -> None:
    if source == "standby":
        with scene.kept_only_by_standby():
            write_all_kinds(scene.kv)
    else:
        write_all_kinds(scene.kv)
        scene.run("backup", "file.backup")
        scene.kv.delete_range(start="")
        scene.recover()
    scene.repair(f"{source}.backup")
    assert dict(scene.kv.scan()) == DATA | {b"session": b"valid", b"my/{channels}/a": b"data"}


def test_a_standby_neither_ends_nor_replaces_a_lock_that_has_survived(scene: Scene) -> None:
    held = {b"released": OWNER, b"passed on": OWNER}
    scene.kv.put_many(held, ttl=3600)
    with scene.kept_only_by_standby():
        scene.kv.delete("released")
        scene.kv.put("passed on", new_owner(Random(2), is_named=False), ttl=3600)
    scene.repair("standby.backup")
    assert dict(scene.kv.scan()) == held


def test_the_increment_that_a_standby_was_applying_is_finished(scene: Scene) -> None:
    state = MirrorState.model_validate_json((keys := standby_with_increment())[STATE_KEY_SUFFIX])
    keys[STATE_KEY_SUFFIX] = state.changed(source=scene.kv.cluster_map().cluster_id).encode()
    write_file(Path("standby.backup"), keys, is_snapshot=True)
    scene.repair("standby.backup")
    assert dict(scene.kv.scan()) == SAVED


@pytest.mark.parametrize(
    "doubt", ["none", "no mark", "no position", "promoting", "no recovery", "no snapshot"]
)
def test_a_standby_deletes_only_in_its_prefix_and_only_without_doubt(
    scene: Scene, doubt: str
) -> None:
    scene.kv.put_many({"app/deleted": "old", "other": "old"})
    cluster = scene.kv.cluster_map()
    mark = dict.fromkeys(range(4), 1 << 60)
    state = MirrorState(
        owner="mirror",
        source=cluster.cluster_id,
        copy_from=None,
        mark=mark,
        position=Position(cluster.cluster_id, cluster.recovery_index + 1, mark),
    )
    changes = {
        "no mark": {"mark": None},
        "no position": {"position": None},
        "promoting": {"is_promoting": True},
        "no recovery": {"position": Position(cluster.cluster_id, cluster.recovery_index, mark)},
    }
    keys = {b"app/" + STATE_KEY_SUFFIX: state.changed(**changes.get(doubt, {})).encode()}
    keys[layout.page_key(DATABASE, ID, 1)] = b"a page of the standby's own"
    write_file(Path("standby.backup"), keys, is_snapshot=doubt != "no snapshot")
    scene.repair("standby.backup")
    staying = [b"other"] if doubt == "none" else [b"app/deleted", b"other"]
    assert list(scene.kv.scan_keys()) == staying


def test_ttls_have_run_on_since_the_backup(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    scene.kv.put("ended", "session", ttl=1000)
    scene.kv.put("running", "session", ttl=5000)
    scene.run("backup", "file.backup")
    scene.kv.delete_range(start="")
    real = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: real() + 2000 * 10**9)
    assert "left out 1 whose TTL has ended" in scene.repair("file.backup")
    assert list(scene.kv.scan_keys()) == [b"running"]
    assert 2000 < scene.kv.ttl("running") <= 3000


def test_a_key_whose_ttl_ends_after_the_plan_stays_absent(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    def decide_slowly(*arguments: object) -> Verdict:
        monkeypatch.setattr(time, "time_ns", lambda: real() + 2000 * 10**9)
        return decide(*arguments)

    scene.kv.put("session", "valid", ttl=1000)
    scene.run("backup", "file.backup")
    scene.kv.delete("session")
    real = time.time_ns
    monkeypatch.setattr(restore_missing, "decide", decide_slowly)
    assert "left out 1 whose TTL has ended" in scene.repair("file.backup")
    assert scene.kv.get("session") is None


@pytest.mark.parametrize(
    ("method", "problem", "code"),
    [
        ("current_revisions", PermissionDenied("not for this user"), 0),
        ("catch_up", Unavailable("no changes arrive"), 3),
        ("add_keys", sqlite3.OperationalError("disk is full"), 2),
    ],
)
def test_a_history_that_cannot_be_read_is_never_taken_for_an_empty_one(
    scene: Scene, monkeypatch: pytest.MonkeyPatch, method: str, problem: Exception, code: int
) -> None:
    scene.kv.put("session", "valid")
    scene.run("backup", "file.backup")
    scene.recover()
    scene.kv.delete("session")
    owner = BackupTable if method == "add_keys" else ChangedKeys
    monkeypatch.setattr(owner, method, Mock(side_effect=problem))
    finished = scene.command("restore", "file.backup", "--missing-in", ALL)
    assert finished.code == code
    assert ("can come back" in finished.err) == (code == 0)
    assert scene.kv.get("session") == (b"valid" if code == 0 else None)


@pytest.mark.parametrize("source", ["file", "standby"])
def test_a_key_that_was_deleted_since_the_recovery_stays_deleted(scene: Scene, source: str) -> None:
    scene.kv.put("survived", "valid")
    with scene.kept_only_by_standby():
        scene.kv.put_many(dict.fromkeys(("lost", "put again", "expired again"), "valid"))
        scene.run("backup", "file.backup")
    scene.kv.put("put again", "new")
    scene.kv.put("expired again", "new", ttl=0.01)
    scene.kv.delete_many(("survived", "put again"))
    block_until(lambda: scene.kv.get("expired again") is None)
    for _ in range(2):
        said = scene.repair(f"{source}.backup")
        assert dict(scene.kv.scan()) == {b"lost": b"valid"}
        assert "left out 3 that programs have deleted since the recovery" in said
        assert "can come back" not in said


@pytest.mark.parametrize("history_s", [1, 0])
def test_without_a_history_the_repair_warns_and_goes_on(
    command: Command, tmp_path: Path, history_s: int
) -> None:
    with (
        LocalCluster(nodes=1, partitions=1, settings={"history_s": history_s}) as cluster,
        Client(cluster.endpoints, timeout_s=60) as kv,
    ):
        at, file = ("--endpoints", cluster.endpoints, "--timeout"), str(tmp_path / "backup")
        kv.put("session", "valid")
        assert command("backup", file, *at, "60").code == 0
        assert command("recover", "--rolled-back", "--yes", *at, "60").code == 0
        kv.delete("session")
        runs = []

        def has_come_back() -> bool:
            kv.put("other", "write")  # an idle partition keeps its history
            runs.append(command("restore", file, "--missing-in", "0", *at, "3"))
            return runs[-1].code == 0 and kv.get("session") is not None

        block_until(has_come_back)
        warning = "keys that were deleted since the recovery can come back"
        assert any(warning in each.err for each in runs)
