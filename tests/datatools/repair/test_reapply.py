"""A backup of the cluster itself brings back lost updates and deletions, but only if asked."""

from __future__ import annotations

import asyncio
import json
import os
import re
from pathlib import Path

import pytest

from kvstore import AsyncClient
from kvstore.client.admin.read_only import lift_read_only, set_read_only
from kvstore.datatools.archive.repair import ancestry, later, plan
from kvstore.errors import PermissionDenied
from tests.conftest import Finished
from tests.datatools.repair.conftest import ALL, Scene, printed_command

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

OLD = dict.fromkeys((b"same", b"changed", b"deleted", b"newer", b"newer2", b"gone"), b"old")


def test_the_printed_commands_bring_back_all_that_a_continuous_backup_has(scene: Scene) -> None:
    scene.kv.put_many(OLD | {b"tick": b"", b"rewritten": b"old", b"limited": b"old"})
    scene.kv.put_many({"session": "old", "renewed": "old", "made lasting": "old"}, ttl=1000)
    with scene.rolled_back():
        scene.kv.put_many(dict.fromkeys(("changed", "newer", "gone"), "lost"))
        scene.kv.put_many({"rewritten": "old", "made lasting": "old"})
        scene.kv.touch("renewed", ttl=5000)
        scene.kv.touch("limited", ttl=5000)
        scene.kv.delete_many(("deleted", "newer2"))
        scene.record_present()
    scene.recover()
    scene.kv.put_many(dict.fromkeys(("newer", "newer2"), "later"))
    scene.kv.delete("gone")
    scene.record_present()
    before = dict(scene.kv.scan_records())

    advice = scene.repair("archive")
    assert "4 updates and 1 deletion that the cluster seems to have lost" in advice
    assert "their new keys and values count among these" in advice
    assert dict(scene.kv.scan()) == {key: record.value for key, record in before.items()}

    reapplied = scene.run(*printed_command(advice))
    assert b"overwrote 4 and deleted 1, as in the backup" in reapplied.out
    assert "between a rollback and its recovery" in reapplied.err
    expected = {b"same": b"old", b"changed": b"lost", b"newer": b"later", b"newer2": b"later"}
    assert scene.kv.get_many(OLD) == expected
    assert scene.kv.ttl("session") <= 1000 < min(map(scene.kv.ttl, ("renewed", "limited")))
    assert not scene.kv.get_record("made lasting").expiry_ms
    for key in (b"same", b"session", b"rewritten"):
        assert scene.kv.get_record(key).mod_revision == before[key].mod_revision
    assert "--reapply" not in scene.repair("archive")

    scene.run("import", re.search(r"\S+\.jsonl", reapplied.err)[0])
    assert scene.kv.get_many(("changed", "deleted")) == {b"changed": b"old", b"deleted": b"old"}


def test_a_file_reapplies_only_when_asked_and_only_where_its_revisions_prove_a_loss(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def refuse(*_arguments: object) -> None:
        raise PermissionDenied("this user may not read all keys")

    other = scene.name_in_other_partition("changed", prefix="")
    scene.kv.put("{changed}ahead", "older")
    scene.run("backup", "behind.backup")
    scene.kv.put_many({"{changed}ahead": "old", "changed": "old", "{changed}deleted": "old"})
    scene.kv.put_many({other: "old", f"{{{other}}}deleted": "old"})
    with scene.rolled_back():
        scene.kv.put("{changed}reused", "lost")
        scene.kv.put_many({"changed": "lost", other: "lost"})
        scene.kv.delete_many(("{changed}deleted", f"{{{other}}}deleted"))
        scene.run("backup", "file.backup")
        scene.run("backup", "parts.backup", "--per-partition")
    scene.kv.put("{changed}reused", "after the rollback")
    before, partition = dict(scene.kv.scan()), str(scene.kv.locate("changed").partition)
    scene.command("restore", "file.backup", "--missing-in", ALL, "--reapply")
    assert dict(scene.kv.scan()) == before, "a backup has no mark until the cluster is recovered"
    scene.recover()

    assert "overwrote 0 and deleted 0" in scene.repair("behind.backup", ALL, "--reapply")
    assert "only missing keys are added" in scene.repair("parts.backup", ALL, "--reapply")
    assert "--reapply needs" in scene.command("restore", "file.backup", "--reapply").err
    with monkeypatch.context() as patch:
        for module in (plan, later):
            patch.setattr(module, "require_watchable", refuse)
        assert "--reapply" in scene.repair("file.backup")
        assert scene.command("restore", "file.backup", "--missing-in", ALL, "--reapply").code == 5
    counted = scene.run("restore", "file.backup", "--missing-in", partition, "--output=json")
    assert json.loads(counted.out)["outdated"] == 2
    assert dict(scene.kv.scan()) == before
    assert not list(Path.cwd().glob("replaced-*"))

    scene.recover()  # an interrupted recovery may be repeated
    scene.run(*printed_command(counted.err))
    del before[b"{changed}deleted"]
    assert dict(scene.kv.scan()) == before | {b"changed": b"lost"}


def test_a_backup_from_after_a_recovery_that_the_cluster_does_not_know_only_adds_keys(
    scene: Scene,
) -> None:
    scene.kv.put_many(OLD)
    with scene.rolled_back():
        scene.recover()
        scene.kv.put_many({"changed": "other part", "added": "other part"})
        scene.kv.delete("deleted")
        scene.run("backup", "file.backup")
        scene.record_present()
    scene.recover()
    for source in ("file.backup", "archive"):
        assert "only missing keys are added" in scene.repair(source, ALL, "--reapply")
        assert scene.kv.get_many([*OLD, b"added"]) == OLD | {b"added": b"other part"}


def test_a_file_from_long_after_an_earlier_recovery_says_why_it_cannot_reapply(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ancestry, "_ENTRIES_BETWEEN_RECOVERIES_MAX", 0)
    scene.recover()
    scene.kv.put_many(OLD)
    scene.run("backup", "file.backup")
    scene.recover()
    for flags in ((), ("--reapply",)):
        assert "only within a million log entries" in scene.repair("file.backup", ALL, *flags)


def test_the_printed_command_does_not_name_a_pipe(scene: Scene) -> None:
    scene.kv.put("changed", "old")
    with scene.rolled_back():
        scene.kv.put("changed", "lost")
        scene.run("backup", "file.backup")
    scene.recover()
    reading, writing = os.pipe()
    with open(writing, "wb") as pipe:
        pipe.write(Path("file.backup").read_bytes())
    with open(reading, "rb"):
        advice = scene.repair(f"/dev/fd/{reading}")
    assert printed_command(advice)[:2] == ["restore", "FILE"]


def test_a_repair_that_is_refused_midway_does_not_claim_to_have_written_nothing(
    scene: Scene,
) -> None:
    async def repair_twice() -> list[Finished]:
        async with AsyncClient(scene.cluster.endpoints, timeout_s=60) as kv:
            await set_read_only(kv, b"frozen/", owner=b"test", reason="a move")
            try:
                words = ("restore", "file.backup", "--missing-in", ALL)
                return [await asyncio.to_thread(scene.command, *words) for _ in range(2)]
            finally:
                await lift_read_only(kv, b"frozen/")

    scene.kv.put_many({"frozen/key": "v", "open/key": "v"})
    scene.run("backup", "file.backup")
    scene.kv.delete_range(start="")
    first, second = asyncio.run(repair_twice())
    assert dict(scene.kv.scan()) == {b"open/key": b"v"}
    assert (first.code, second.code) == (4, 5)
    assert "1 key had been repaired" in first.err
