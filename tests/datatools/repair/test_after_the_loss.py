"""A repair from a backup that cannot have the lost keys says so, and where they are."""

from __future__ import annotations

import asyncio
from collections.abc import Collection
from pathlib import Path

import pytest

from kvstore import Client, HistoryGone, LocalCluster
from kvstore.cli import exits
from kvstore.cli.backups import restore_jobs, restore_missing
from kvstore.client.admin.changed_keys import ChangedKeys
from kvstore.datatools.archive.repair.later import LaterKeys
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.archive.timeline import Timeline
from tests.conftest import Command
from tests.datatools.archive.conftest import at, await_mark, backing_up, end_ms
from tests.datatools.repair.conftest import ALL, Scene, create, printed_command
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

LOST = {b"order/%d" % number: b"paid" for number in range(20)}


def lose_and_recover(scene: Scene, recoveries: int) -> None:
    """Leaves a continuous backup whose newest state has a session that is now deleted."""
    scene.kv.put("survived", "yes")
    with scene.rolled_back():
        scene.kv.put_many(LOST)
        scene.record_present()
    for _ in range(recoveries):
        scene.record_present()
        scene.recover()
    scene.kv.put("session", "valid")
    scene.record_present()
    scene.kv.delete("session")


def test_the_newest_state_is_refused_with_a_command_that_brings_the_keys_back(scene: Scene) -> None:
    lose_and_recover(scene, recoveries=1)
    before = dict(scene.kv.scan())

    refused = scene.command("restore", "archive", "--missing-in", ALL)
    assert dict(scene.kv.scan()) == before
    assert (refused.code, refused.out) == (5, b"")
    assert "has 20 keys that the cluster lacks" in refused.err
    named = printed_command(refused.err)
    for _ in range(2):
        scene.run(*named)
        assert dict(scene.kv.scan(prefix="order/")) == LOST
    assert "--at" not in scene.repair("archive")


def test_after_two_losses_the_newest_state_adds_no_key_and_points_to_the_list(scene: Scene) -> None:
    lose_and_recover(scene, recoveries=2)
    said = scene.repair("archive")
    assert not scene.kv.get_many([b"session", *LOST])
    assert "For an earlier loss or a later mistake, choose a time with --list and --at" in said


def test_a_state_without_the_lost_pages_is_refused_with_a_command_that_brings_them_back(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(exits, "_MESSAGE_MAX", 100)  # as if the command named 500 partitions
    scene.redis(create("prices"))
    scene.record_present()
    scene.kv.delete_many(scene.pages())
    scene.recover()
    scene.record_present()
    refused = scene.command("restore", "archive", "--missing-in", ALL)
    assert refused.code == 5
    assert "the lost pages of 1 Redis collection" in refused.err
    scene.run(*printed_command(refused.err))
    assert len(scene.redis("HGETALL prices")[0]) == 400

    scene.record_present()  # both states have the pages that a later mistake deletes
    scene.kv.delete_many(scene.pages())
    assert "--at" not in scene.repair("archive")
    assert len(scene.redis("HGETALL prices")[0]) == 400


def test_the_newest_state_of_a_running_backup_revives_no_key_that_is_deleted_meanwhile(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    def revoke_the_session(*_arguments: object) -> None:
        scene.kv.delete("session")
        await_mark(archive, scene.kv)
        recorded_ms = end_ms(archive)
        block_until(lambda: Timeline(DirectoryStore(archive)).head.confirmed_ms >= recorded_ms)

    with scene.rolled_back():
        scene.kv.put_many(LOST)
        scene.record_present()
    scene.recover()
    scene.kv.put("session", "valid")
    with backing_up(archive := Path.cwd() / "archive", *at(scene.cluster)):
        before = await_mark(archive, scene.kv)
        with monkeypatch.context() as patch:
            patch.setattr(restore_jobs, "check_backup", revoke_the_session)
            refused = scene.command("restore", "archive", "--missing-in", ALL)
        assert (refused.code, scene.kv.get("session")) == (5, None), refused.err
        scene.run("restore", "archive", "--at", before, "--missing-in", ALL)
        assert scene.kv.get("session") == b"valid"

        scene.run(*printed_command(refused.err))
        await_mark(archive, scene.kv)
        with monkeypatch.context() as patch:
            patch.setattr(restore_jobs, "check_backup", revoke_the_session)
            assert "left out 1 that programs have deleted" in scene.repair("archive")
        assert scene.kv.get("session") is None


def test_a_stopped_backup_repairs_a_mistake_long_after_a_recovery(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def history_is_gone(*_arguments: object) -> None:
        raise HistoryGone("a month has passed")

    scene.kv.put_many({"order": "paid", "session": "valid"})
    scene.record_present()
    scene.recover()
    scene.kv.delete("session")
    with backing_up(archive := Path.cwd() / "archive", *at(scene.cluster)) as backup:
        await_mark(archive, scene.kv)
        recorded_ms = end_ms(archive)
        block_until(lambda: Timeline(DirectoryStore(archive)).head.confirmed_ms >= recorded_ms)
        backup.kill()
    scene.kv.delete("order")
    monkeypatch.setattr(ChangedKeys, "catch_up", history_is_gone)
    monkeypatch.setattr(restore_missing, "BEAT_S", 0.1)
    said = scene.repair("archive")
    assert "has 1 key that the cluster lacks, which programs may have deleted since" in said
    assert scene.kv.get_many(("order", "session")) == {b"order": b"paid"}

    min(archive.glob("bases/*.backup")).unlink()  # as `--keep` does
    scene.kv.delete("order")
    assert "--at" not in scene.repair("archive")
    assert scene.kv.get("order") == b"paid"


def test_keys_that_were_deleted_between_two_recoveries_are_not_offered(scene: Scene) -> None:
    scene.kv.put_many({"survived": "yes", "session": "valid"})
    scene.record_present()
    for _ in range(2):
        scene.recover()
        scene.kv.delete("session")
        scene.record_present()
    assert "kvstore restore" not in scene.repair("archive")
    assert scene.kv.get("session") is None


def test_keys_that_another_repair_writes_meanwhile_are_not_reported_as_deleted(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def after_the_other_repair(later: LaterKeys, keys: Collection[bytes]) -> set[bytes]:
        await asyncio.to_thread(scene.kv.put_many, LOST)
        return await among(later, keys)

    scene.kv.put_many(LOST)
    scene.run("backup", "earlier.backup")
    scene.kv.delete_many(LOST)
    scene.recover()
    among = LaterKeys.among
    monkeypatch.setattr(LaterKeys, "among", after_the_other_repair)
    assert scene.repair("earlier.backup").endswith("and kept 20 that the cluster has\n")


def test_a_newest_state_that_already_has_the_deletion_points_to_an_earlier_time(
    command: Command, tmp_path: Path
) -> None:
    with LocalCluster(nodes=1, partitions=1) as cluster:
        with backing_up(archive := tmp_path / "archive", *at(cluster)):
            pass
        for flag in ("--prefix=order/", "--missing-in=0"):
            finished = command("restore", str(archive), flag, *at(cluster))
            assert finished.code == 0
            assert "an earlier time with --at" in finished.err


def test_a_later_file_is_refused_unless_it_repairs_a_later_mistake(scene: Scene) -> None:
    scene.recover()
    scene.kv.put("later", "value")
    scene.run("backup", "later.backup")
    refused = scene.command("restore", "later.backup", "--missing-in", ALL)
    assert refused.code == 5
    assert "from after the cluster's recovery" in refused.err
    scene.kv.delete("later")
    for _ in range(2):
        scene.repair("later.backup")
        assert scene.kv.get("later") == b"value"


def test_a_later_file_of_partitions_that_survived_proves_no_loss(scene: Scene) -> None:
    scene.kv.put("survived", "yes")
    scene.recover()
    scene.run("backup", "later.backup")
    assert "from after the cluster's recovery" in scene.repair("later.backup")


def test_the_backup_of_the_survivors_is_refused_for_a_partition_without_a_copy(
    command: Command, tmp_path: Path
) -> None:
    with LocalCluster(nodes=2, partitions=2, replicas=1) as cluster:
        flags = ("--endpoints", cluster.addresses["n1"], "--timeout", "60")
        earlier, survivors = str(tmp_path / "earlier"), str(tmp_path / "survivors")
        with Client(cluster.endpoints, timeout_s=60) as kv:
            kv.put_many(LOST)
        assert command("backup", earlier, *flags).code == 0
        with Client(cluster.endpoints, timeout_s=60) as kv:
            key = next(each for each in LOST if kv.locate(each).leader == "n1")
            partition = str(kv.locate(key).partition)
            kv.delete(key)
        cluster.kill("n2")
        # A mistake can be repaired while another partition is down.
        repaired = command("restore", earlier, "--missing-in", partition, *flags)
        assert repaired.out.startswith(b"restored 1 missing"), repaired.err
        recovered = command("recover", "--lost", "n2", "--yes", "--backup", survivors, *flags)
        lost = recovered.out.decode().split()[-2:]
        refused = command("restore", survivors, *lost, *flags)
        assert refused.code == 5
        assert f"no survivor had a copy of partition {lost[1]}" in refused.err
        assert command("restore", earlier, *lost, *flags).code == 0
        with Client(flags[1], timeout_s=60) as kv:
            assert dict(kv.scan()) == LOST
