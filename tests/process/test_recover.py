"""`kvstore recover` on real nodes. tests/simulation/faults/test_recovery.py has the finer cases."""

import asyncio
import io
import json
import shlex
import shutil
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from kvstore import AsyncClient, Client, LocalCluster
from kvstore.client.admin.access import UserManager
from kvstore.local.processes import ProcessState
from kvstore.security.access import Role
from tests.conftest import Command, Finished, error_line, wait_for_status

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]

ORDERS = {b"order/%d" % number: b"paid" for number in range(200)}


class Terminal(io.StringIO):
    """What the operator types."""

    def isatty(self) -> bool:
        return True


def lose(cluster: LocalCluster, command: Command, *names: str) -> None:
    """Kills nodes once every replica has applied all writes, and waits until that is noticed."""

    def has_no_lag(status: Any) -> bool:
        lags = [each["lag"] for each in (status["meta"], *status["partitions"])]
        return bool(status["healthy"]) and not any(any(lag.values()) for lag in lags)

    wait_for_status(command, has_no_lag)
    for name in names:
        cluster.kill(name)


def has_all_replicas(status: Any) -> bool:
    is_full = all(len(each["replicas"]) == 3 for each in status["partitions"])
    return is_full and bool(status["healthy"]) and not status["waiting"]


def test_recover_restores_a_cluster_that_lost_two_of_five_nodes(
    command: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with (
        LocalCluster(5, partitions=5, data_dir=tmp_path / "cluster") as cluster,
        Client(cluster.endpoints, timeout_s=30) as kv,
    ):
        monkeypatch.setenv("KVSTORE_ENDPOINTS", cluster.endpoints)
        monkeypatch.setenv("KVSTORE_TIMEOUT", "30")
        kv.put_many(ORDERS)
        pair = sorted(kv.status().partitions[0].replicas)[:2]
        lost = ",".join(pair)
        assert "is not lost" in error_line(command("recover", "--lost", lost, "--yes"))
        lose(cluster, command, *pair)

        assert command("recover", "--lost", lost).code == 2, "without a terminal, it needs --yes"
        tried = json.loads(command("recover", "--lost", lost, "--dry-run", "--output", "json").out)
        assert (tried["changed"], tried["empty"], 0 in tried["at_risk"]) == (False, [], True)
        monkeypatch.setattr(sys, "stdin", Terminal("no\nyes\n"))
        assert command("recover", "--lost", lost).code == 1
        assert len(kv.status().nodes) == 5
        done = command("recover", "--lost", lost)

        assert done.code == 0, done.err
        assert b"may lose their latest writes" in done.out
        assert dict(kv.scan()) == ORDERS, "the same client keeps working"
        assert b"recovered already" in command("recover", "--lost", lost, "--yes").out
        wait_for_status(command, has_all_replicas)
        assert command("scrub").code in (0, 3), "replicas are equal, or one was slow"

        cluster.start(pair[0], wait=False)
        deadline_s = time.monotonic() + 120
        while cluster.process_state(pair[0]) is not ProcessState.DOWN:
            assert time.monotonic() < deadline_s
            time.sleep(0.05)
        assert "--join" in cluster.logs(pair[0]), "the lost node is refused, and told what to do"


def test_only_an_admin_recovers_a_secure_cluster_whose_survivor_has_crashed(
    command: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with LocalCluster(partitions=2, data_dir=tmp_path / "cluster", secure=True) as cluster:
        assert cluster.tls is not None
        monkeypatch.setenv("KVSTORE_ENDPOINTS", cluster.endpoints)
        monkeypatch.setenv("KVSTORE_TIMEOUT", "30")
        monkeypatch.setenv("KVSTORE_TLS_CA", str(cluster.tls.ca))

        async def make_users() -> dict[str, str]:
            async with AsyncClient(cluster.endpoints, tls=cluster.tls, timeout_s=30) as kv:
                await kv.put_many(ORDERS)
                users, tokens = UserManager(kv), {}
                for name in ("app", "root"):
                    await users.add(name)
                    await users.set_role(Role(name, read=(b"",), is_admin=name == "root"))
                    await users.grant(name, name)
                    tokens[name] = await users.new_token(name)
                return tokens

        def run_as(user: str, *words: str) -> Finished:
            monkeypatch.setenv("KVSTORE_TOKEN", tokens[user])
            return command(*words)

        tokens = asyncio.run(make_users())
        monkeypatch.setenv("KVSTORE_TOKEN", tokens["root"])
        lose(cluster, command, "n2", "n3")
        wait_for_status(command, lambda status: status["lacks_majority"])
        assert b"kvstore recover" in command("status").out
        cluster.kill("n1")  # it will have its users only in its log
        cluster.start("n1")

        refused = run_as("app", "recover", "--lost", "n2,n3", "--yes")
        assert (refused.code, "for an admin" in error_line(refused)) == (5, True)
        done = run_as("root", "recover", "--lost", "n2,n3", "--yes", "--keep-tokens")

        assert done.code == 0, done.err
        assert run_as("app", "get", "order/7").out == b"paid"
        wait_for_status(command, lambda status: status["healthy"])
        assert run_as("root", "status", "--check").code == 1, "each partition has a single copy"
        done = run_as("root", "recover", "--rolled-back", "--yes")
        assert b"all login tokens but yours are revoked" in done.out
        assert b"the continuous backup and the mirror new tokens" in done.out
        assert run_as("root", "get", "order/7").out == b"paid"
        assert "revoked" in error_line(run_as("app", "get", "order/7"))


def test_a_backup_of_a_crashed_survivor_restores_its_writes(
    command: Command, tmp_path: Path
) -> None:
    file = str(tmp_path / "survivors.backup")
    records = ORDERS | {b"large/%d" % number: bytes(200_000) for number in range(6)}
    with LocalCluster(partitions=2, data_dir=tmp_path / "old") as cluster:
        options = ("--endpoints", cluster.endpoints, "--timeout", "30")
        with Client(cluster.endpoints, timeout_s=30) as kv:
            kv.put_many({b"deleted": b""})
            assert "no recovery is unfinished" in error_line(command(*options, "recover", "--yes"))
            cluster.kill("n3")  # so that every write reaches n1
            kv.put_many(records)
            kv.delete(b"deleted")
        cluster.kill("n2")
        cluster.kill("n1")
        cluster.start("n1", wait=False)
        tried = command(*options, "recover", "--lost", "n2,n3", "--dry-run", "--backup", file)

        assert tried.code == 0, tried.err
        assert b"last contact with a leader: not since the node started" in tried.out
        again = command(*options, "recover", "--lost", "n2,n3", "--yes", "--backup", file)
        assert error_line(again).endswith("if an earlier run has written it, leave out --backup")
    with LocalCluster(1, data_dir=tmp_path / "new") as cluster, Client(cluster.endpoints) as kv:
        restored = command("--endpoints", cluster.endpoints, "restore", file, "--verify")
        assert restored.code == 0, restored.err
        assert dict(kv.scan()) == records


def test_a_rollback_with_two_written_branches_asks_and_saves_the_branch_that_loses(
    command: Command, tmp_path: Path
) -> None:
    volumes, older = tmp_path / "cluster", ("n1", "n2")
    with LocalCluster(partitions=2, data_dir=volumes) as cluster:
        options = ("--endpoints", cluster.endpoints, "--timeout", "30")
        for name in cluster.node_ids:
            cluster.stop(name)
        for name in older:
            shutil.copytree(volumes / name, tmp_path / name)
        cluster.up()
        with Client(cluster.endpoints, timeout_s=30) as kv:
            kv.put_many(ORDERS)
            kv.scrub()  # so that n3 has applied them
        for name in ("n3", *older):
            cluster.stop(name)
        for name in older:
            shutil.rmtree(volumes / name)
            (tmp_path / name).rename(volumes / name)
        for name in older:
            cluster.start(name, wait=False)
        assert command(*options, "put", "late", "write").code == 0
        cluster.start("n3", wait=False)

        asked = command(*options, "--output", "json", "recover", "--rolled-back", "--yes")
        assert (asked.code, "nothing was changed" in asked.err) == (2, True), asked.err
        newer, other = json.loads(asked.out)["choices"]
        assert (newer["examples"], other["keys"]) == (["late"], len(ORDERS))
        done = command(*shlex.split(newer["command"])[1:], "--timeout", "30", "--output", "json")
        assert done.code == 0, done.err
        saved = json.loads(done.out)["set_aside"][0]
        (file,) = (volumes / saved["node"]).rglob(saved["file"])
        assert b"late" in file.read_bytes()
        with Client(cluster.endpoints, timeout_s=30) as kv:
            assert dict(kv.scan()) == ORDERS
