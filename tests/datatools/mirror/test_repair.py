"""After a recovery, a backup of the standby brings back the writes that the source has lost."""

from __future__ import annotations

import re
import shutil
from pathlib import Path

import pytest

from kvstore import Client, LocalCluster
from tests.conftest import Command
from tests.datatools.mirror.test_command import mirroring

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


def test_a_standby_repairs_its_source_after_a_rollback(
    command: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with LocalCluster(nodes=1, partitions=2) as source, LocalCluster(nodes=1) as standby:
        at = ("--endpoints", source.endpoints, "--timeout", "30")
        mirror, backup = (*at, "--to", standby.endpoints), str(tmp_path / "standby.backup")
        volume, copy = source.data_dir / "n1", tmp_path / "copy"
        with Client(source.endpoints, timeout_s=30) as kv:
            kv.put_many(dict.fromkeys(("same", "changed", "deleted", "newer", "newer2"), "old"))
            kv.put_many(dict.fromkeys(("session", "ended session"), "old"), ttl=1000)
            source.stop("n1")
            shutil.copytree(volume, copy)
            source.start("n1")
            kv.put_many(dict.fromkeys(("added", "changed", "newer"), "lost"))
            kv.delete_many(("deleted", "newer2", "ended session"))
        with mirroring(*mirror):
            pass
        source.kill("n1")
        shutil.rmtree(volume)
        copy.rename(volume)
        source.start("n1")
        assert command("backup", backup, "--endpoints", standby.endpoints).code == 0
        assert command("mirror", *mirror).code == 5
        assert command("recover", "--rolled-back", "--yes", *at).code == 0
        with Client(source.endpoints, timeout_s=30) as kv:
            kv.put_many(dict.fromkeys(("newer", "newer2"), "after the recovery"))

            repaired = command("restore", backup, "--missing-in", "0-1", *at)

            assert dict(kv.scan()) == {
                b"same": b"old",
                b"added": b"lost",
                b"changed": b"lost",
                b"newer": b"after the recovery",
                b"newer2": b"after the recovery",
                b"session": b"old",
            }
            assert b"overwrote 2 and deleted 2" in repaired.out
            replaced = re.search(r"\S+\.jsonl", repaired.err)[0]
            assert command("import", replaced, *at).code == 0
            assert kv.get_many(("changed", "deleted")) == {b"changed": b"old", b"deleted": b"old"}


def test_a_mirror_exits_when_its_source_is_recovered(command: Command) -> None:
    with LocalCluster(nodes=1, partitions=1) as source, LocalCluster(nodes=1) as standby:
        at = ("--endpoints", source.endpoints, "--timeout", "30")
        with mirroring(*at, "--to", standby.endpoints) as mirror:
            assert command("recover", "--rolled-back", "--yes", *at).code == 0
            assert mirror.wait(60) == 5


def test_a_repair_leaves_out_the_keys_that_the_standby_has_outside_the_prefix(
    command: Command, tmp_path: Path
) -> None:
    with (
        LocalCluster(nodes=1, partitions=1) as source,
        LocalCluster(nodes=1, partitions=1) as standby,
        Client(source.endpoints, timeout_s=30) as kv,
        Client(standby.endpoints, timeout_s=30) as other,
    ):
        at, backup = ("--endpoints", source.endpoints), str(tmp_path / "standby.backup")
        kv.put("app/key", "v")
        other.put("own/key", "v")
        with mirroring(*at, "--to", standby.endpoints, "--prefix", "app/"):
            pass
        for flags in ((), ("--force", "--per-partition")):
            assert command("backup", backup, *flags, "--endpoints", standby.endpoints).code == 0
            kv.delete("app/key")
            assert command("restore", backup, "--missing-in", "0", *at).code == 0
            assert dict(kv.scan()) == {b"app/key": b"v"}


def test_a_recovered_standby_follows_again_unless_programs_have_written_to_it(
    command: Command,
) -> None:
    with LocalCluster(nodes=1, partitions=2) as source, LocalCluster(nodes=1) as standby:
        mirror = ("--endpoints", source.endpoints, "--to", standby.endpoints, "--timeout", "30")
        at = ("--endpoints", standby.endpoints, "--timeout", "30")
        for balance in ("90", "100"):
            with Client(source.endpoints, timeout_s=30) as kv:
                kv.put("balance", balance, ttl=1000)
            with mirroring(*mirror):
                pass
            assert command("recover", "--rolled-back", "--yes", *at).code == 0
        with Client(standby.endpoints, timeout_s=30) as kv:
            kv.put_many(written := {b"balance": b"70", b"order": b"paid"})
            stopped = command("mirror", *mirror)
            assert stopped.code == 5
            assert "another client has written" in stopped.err
            assert kv.get_many(written) == written
