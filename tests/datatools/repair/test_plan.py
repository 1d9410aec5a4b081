"""A merge says what it will change before it writes, and what it may leave wrong."""

from __future__ import annotations

import json
import signal
import subprocess
import sys

import pytest

from kvstore.datatools.archive.repair.keys import Repair
from tests.datatools.repair.conftest import ALL, Scene

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

IN_PART = "transactions may be applied in part"


def test_the_plan_names_the_changes_and_the_conflicts_before_the_first_write(
    scene: Scene, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def interrupt(*_arguments: object, **_options: object) -> None:
        raise SystemExit(143)

    names = ("ann", "bob", "closed", "reopened", "removed", "same")
    scene.kv.put_many(dict.fromkeys(names, "1000"))
    with scene.rolled_back():
        scene.kv.put_many({"ann": "100", "bob": "1900", "removed": "0"})
        scene.kv.put_many({f"order/{number}": "paid" for number in range(6)})
        scene.kv.delete_many(("closed", "reopened"))
        scene.run("backup", "file.backup")
    scene.recover()
    scene.kv.put_many({"ann": "999", "reopened": "1", "same": "1000", "new": "1"})
    scene.kv.delete("removed")

    with monkeypatch.context() as patch:
        patch.setattr(Repair, "run", interrupt)
        plans = [
            scene.command("restore", "file.backup", "--missing-in", ALL, *flags).err
            for flags in ((), ("--reapply",))
        ]
    assert "will overwrite 0 keys\nkvstore: will delete 0 keys\n" in plans[0]
    assert "will overwrite 1 key: bob\nkvstore: will delete 1 key: closed\n" in plans[1]
    for plan in plans:
        assert "will add 6 keys: order/0, order/1, order/2, order/3, order/4, …\n" in plan
        assert "3 possible conflicts" in plan
        assert "since the recovery: ann, removed, reopened\n" in plan
        assert IN_PART in plan

    done = scene.run("restore", "file.backup", "--missing-in", ALL, "--reapply", "--output=json")
    assert json.loads(done.out)["conflicts"] == 3
    assert "without TTLs" in done.err


def test_a_merge_that_can_change_nothing_still_reports_its_conflicts(scene: Scene) -> None:
    scene.kv.put("counter", "5")
    with scene.rolled_back():
        scene.kv.put("counter", "8")
        scene.run("backup", "file.backup")
        scene.record_present()
    scene.recover()
    scene.kv.put("counter", "6")
    scene.record_present()
    for source in ("file.backup", "archive"):
        said = scene.repair(source, ALL, "--reapply")
        assert "will add 0 keys" in said
        assert "1 possible conflict" in said
        assert IN_PART in said
    assert scene.kv.get("counter") == b"6"


def test_a_merge_is_silent_on_transactions_only_if_the_cluster_equals_one_moment(
    scene: Scene,
) -> None:
    scene.kv.put_many({"ann": "1000", "bob": "1000"})
    scene.run("backup", "old.backup")
    scene.kv.put("ann", "100")  # the half of a transfer that a recovery has kept
    scene.run("backup", "equal.backup")
    scene.recover()
    said = scene.repair("old.backup", ALL, "--reapply")
    assert IN_PART in said
    assert "conflict" not in said
    assert IN_PART not in scene.repair("equal.backup", ALL, "--reapply")
    assert IN_PART in scene.repair("equal.backup", "0", "--reapply")


TERMINATED_AFTER_A_CALL = """
import os, signal, sys
from kvstore import AsyncClient
from kvstore.cli.main import main

name = sys.argv.pop(1)
method = getattr(AsyncClient, name)

async def call_and_terminate(*arguments, **options):
    result = await method(*arguments, **options)
    setattr(AsyncClient, name, method)
    os.kill(os.getpid(), signal.SIGTERM)
    return result

setattr(AsyncClient, name, call_and_terminate)
sys.exit(main())
"""


@pytest.mark.parametrize("step", ["get_many_records", "put"], ids=["planning", "writing"])
def test_sigterm_ends_a_merge_without_a_traceback_and_a_second_run_finishes_it(
    scene: Scene, step: str
) -> None:
    lost = dict.fromkeys((b"a", b"b", b"c"), b"value")
    scene.kv.put_many(lost)
    scene.run("backup", "file.backup")
    scene.kv.delete_many(lost)
    words = [step, "restore", "file.backup", "--missing-in", ALL, "--reapply"]
    ended = subprocess.run(
        [sys.executable, "-c", TERMINATED_AFTER_A_CALL, *words],
        capture_output=True,
        text=True,
        check=False,
    )
    assert ended.returncode == 128 + signal.SIGTERM
    assert "Traceback" not in ended.stderr
    scene.repair("file.backup", ALL, "--reapply")
    assert dict(scene.kv.scan()) == lost
