"""Mistakes are found and undone on real nodes, with the backup of `kvstore local up --backup`."""

import json
import re
import shlex
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from itertools import count
from random import Random

import pytest
from redis import Redis

from kvstore import Client, LocalCluster
from kvstore.cli.history import source
from kvstore.datatools.archive.names import format_time
from kvstore.local.continuous_backup import backup_process
from kvstore.local.processes import ProcessState, state_of
from kvstore.local.state import archive_of
from tests.datatools.archive.conftest import now_ms
from tests.support.waiting import block_until
from tests.support.warm_commands import warm_program

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]
KVSTORE = (sys.executable, "-m", "kvstore")


@pytest.fixture(scope="module")
def cluster():
    with LocalCluster(3, partitions=4) as cluster:
        folder = cluster.data_dir
        subprocess.run(
            [warm_program(), "local", "up", "--backup", f"--data-dir={folder}"], check=True
        )
        backup = backup_process(folder)
        yield cluster
    assert (state_of(backup), folder.exists()) == (ProcessState.DOWN, False)


@pytest.fixture
def kv(cluster, monkeypatch):
    monkeypatch.setenv("KVSTORE_ENDPOINTS", cluster.endpoints)
    monkeypatch.setenv("KVSTORE_BACKUP", str(archive_of(cluster.data_dir)))
    monkeypatch.setenv("KVSTORE_TIMEOUT", "120")
    with Client(cluster.endpoints, timeout_s=120) as kv:
        yield kv


def history(command, *words):
    return [*map(json.loads, command("history", *words, "--output=json").out.splitlines())]


@contextmanager
def repeating(work):
    def repeat():
        for number in count():
            work(number)
            if is_over.wait(0.05):
                break
        return number + 1

    is_over = threading.Event()
    with ThreadPoolExecutor(1) as pool:
        rounds = pool.submit(repeat)
        try:
            yield rounds
        finally:
            is_over.set()
        rounds.result()


def test_history_and_undo_see_a_put_without_a_pause(cluster, command, kv):
    kv.put("config", "good")
    assert history(command, "config")[0]["value"] == "good"
    kv.put("config", "bad")
    undo = "undo", "config", "--since", history(command, "config")[0]["time"]
    assert command(*undo, "--dry-run").out == b"dry run: 1 restored\n"
    assert (command(*undo).code, kv.get("config")) == (2, b"bad")
    kv.put("config", "worse")
    assert (command(*undo, "--yes").code, kv.get("config")) == (0, b"good")
    assert b"backup running" in command("local", "status", f"--data-dir={cluster.data_dir}").out


def test_the_backup_of_the_default_local_cluster_is_found(cluster, command, kv, monkeypatch):
    monkeypatch.delenv("KVSTORE_BACKUP")
    monkeypatch.setattr(source, "default_folder", lambda: cluster.data_dir)
    kv.put("found", "yes")
    assert [each["value"] for each in history(command, "found")] == ["yes"]


def test_beside_transfers_an_undo_keeps_the_total_or_refuses(command, kv):
    def transfer(_number):
        (one, other), amount = random.sample(accounts, 2), random.randint(1, 2)
        kv.run(lambda txn: (txn.increment(one, -amount), txn.increment(other, amount)))

    random, accounts = Random(1), [f"account/{number}" for number in range(300)]
    kv.put_many(dict.fromkeys(accounts, "0"))
    history(command, accounts[0])
    transfer(0)
    with repeating(transfer):
        for _ in range(3):
            at = history(command, "--prefix=account/", "--summary", "--limit=1")[0]["time"]
            assert command("undo", "--prefix=account/", "--since", at, "--yes").code in (0, 6)
    assert sum(map(int, kv.get_many(accounts).values())) == 0


@pytest.mark.parametrize("fault", ["kill", "interrupt"])
@pytest.mark.parametrize("keys", [5000, pytest.param(50_000, marks=pytest.mark.chaos)])
def test_a_disturbed_undo_is_all_or_nothing_and_keeps_later_writes(
    cluster, command, kv, keys, fault
):
    prefix = f"{fault}{keys}/"
    good = {f"{prefix}old/{number % 2}/{number}".encode(): b"%d" % number for number in range(keys)}
    kv.put_many(good)
    history(command, prefix)
    with repeating(lambda number: kv.put(f"other/{number}", "x")):
        kv.put_many(dict.fromkeys(list(good)[::2], "bad"))
        kv.delete_range(prefix=f"{prefix}old/1/")
        rows = [
            row for row in history(command, "--prefix", prefix, "--summary") if not row["added"]
        ]
    assert [sum(row[kind] for row in rows) for kind in ("changed", "deleted")] == [keys / 2] * 2
    damaged = dict(kv.scan(prefix=prefix))
    undo = (
        "undo",
        "--yes",
        "--prefix",
        prefix,
        "--since",
        rows[-1]["time"],
        "--until",
        rows[0]["time"],
    )
    with repeating(lambda number: kv.put(f"{prefix}later/{number}", "x")) as later:
        with subprocess.Popen([*KVSTORE, *undo]) as first:
            block_until(
                lambda: (
                    first.poll() is not None
                    or any(node.open_transactions for node in kv.status().nodes)
                )
            )
            if fault == "kill":
                cluster.kill(leader := kv.status().partitions[0].leader or "n1")
                assert (
                    command("local", "restart", leader, f"--data-dir={cluster.data_dir}").code == 0
                )
            else:
                first.send_signal(signal.SIGINT)
        block_until(lambda: not any(node.open_transactions for node in kv.status().nodes))
        assert dict(kv.scan(prefix=f"{prefix}old/")) in (good, damaged)
        second = command(*undo)
    assert second.code == 0, second.err
    assert dict(kv.scan(prefix=f"{prefix}old/")) == good
    assert kv.count(prefix=f"{prefix}later/") == later.result()


def test_an_undo_in_batches_finishes_after_a_kill_and_keeps_later_writes(command, kv):
    def write(number):
        kv.put(key := keys[number * 37 % len(keys)], "later")
        expected[key] = b"later"

    keys = [b"batches/%04d" % number for number in range(3000)]
    kv.put_many(expected := dict.fromkeys(keys, b"good"))
    history(command, keys[-1].decode())
    kv.run(lambda txn: [txn.put(key, "bad") for key in keys])
    at = history(command, "--prefix=batches/", "--summary", "--limit=1")[0]["time"]
    undo = "undo", "--prefix=batches/", "--since", at, "--until", at, "--yes"
    undo += "--skip-changed", "--in-batches"
    with repeating(write):
        with subprocess.Popen([*KVSTORE, *undo]) as first:
            block_until(
                lambda: first.poll() is not None or b"good" in kv.get_many(keys[:9]).values()
            )
            first.kill()
        assert command(*undo).code == 0
    assert dict(kv.scan(prefix="batches/")) == expected


def test_the_exact_times_of_a_job_take_all_of_it_back(command, kv):
    keys = [f"job/{number}" for number in range(50)]
    kv.put_many(dict.fromkeys(keys, "several\nlines"))
    history(command, keys[0])
    since = format_time(now_ms() + 1)
    for key in keys:
        kv.delete(key)
    undo = "undo", "--prefix=job/", "--yes"
    done = command(*undo, "--since", since, "--until", format_time(now_ms() + 1))
    if late := re.search("more changes follow.*?(--.*)", done.err):  # a busy machine delays marks
        done = command(*undo, "--since", since, *shlex.split(late[1]))
    assert (done.out.startswith(b"undone"), kv.count(prefix="job/")) == (True, len(keys))


def test_a_token_that_is_issued_and_revoked_during_the_question_stays_revoked(command, kv, answer):
    kv.put("token", "first")
    history(command, "token")
    kv.delete("token")
    answer("yes\n", meanwhile=lambda: (kv.put("token", "second"), kv.delete("token")))
    refused = command("undo", "token", "--since", history(command, "token")[0]["time"])
    assert (refused.code, kv.get("token")) == (6, None)


def test_a_mistake_while_the_backup_was_stopped_is_undone_as_advised(cluster, command, kv):
    folder = f"--data-dir={cluster.data_dir}"
    kv.put("unseen", "good")
    history(command, "unseen")
    assert command("local", "stop", "backup", folder).code == 0
    assert b"wrote a base" in command("local", "logs", "backup", folder).out
    kv.delete("unseen")
    refusal = command("undo", "unseen", "--since=now", "--yes").err
    start, undo = map(shlex.split, re.search(r"\(kvstore (.*)\).*: kvstore (.*)", refusal).groups())
    assert command(*start).code == command("local", "restart", "backup", folder).code == 0
    assert (command(*undo).code, kv.get("unseen")) == (0, b"good")


def test_small_collections_are_undone_and_large_ones_restored_as_advised(
    cluster, command, kv, answer, monkeypatch
):
    def undo_delete(name):
        history(command, key := f"redis/0/{name}")
        redis.delete(name)
        since = history(command, key)[0]["time"]
        return command("undo", key, "--since", since, f"--endpoints={cluster.endpoints}")

    url, folder = cluster.start_redis(), f"--data-dir={cluster.data_dir}"
    assert url in command("local", "restart", "redis", folder).err
    answer("yes\n")
    with Redis.from_url(url, socket_timeout=120) as redis:
        redis.sadd("small", "celery")
        redis.rpush("large", *["x" * 1000] * 100)
        assert undo_delete("small").out == b"undone: 1 restored\n"
        restore = shlex.split(re.search(": kvstore (restore .*)", undo_delete("large").err)[1])
        monkeypatch.delenv("KVSTORE_ENDPOINTS")
        assert command(*restore).code == 0
        assert (redis.smembers("small"), len(redis.lrange("large", 0, -1))) == ({b"celery"}, 100)
    assert command("local", "kill", "redis", folder).code == 0
