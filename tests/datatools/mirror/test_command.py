"""`kvstore mirror` as a process, between clusters that lose nodes or require users."""

import asyncio
import json
import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from random import Random
from urllib.parse import urlsplit

import pytest

from kvstore import AsyncClient, Client, KVStoreError, LocalCluster, ReadOnly
from kvstore.client.admin.read_only import set_read_only
from tests.cli.from_redis.servers import Server
from tests.conftest import Command, error_line
from tests.support.warm_commands import start_command

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


@contextmanager
def mirroring(*arguments: str, stderr: int | None = None) -> Iterator[subprocess.Popen[str]]:
    """Runs a mirror, and kills it at the end. Yields once it has caught up."""
    words = ("mirror", "--output", "json", *arguments)
    with start_command(*words, stdout=subprocess.PIPE, stderr=stderr, text=True) as process:
        try:
            assert any(json.loads(each)["lag_s"] is not None for each in process.stdout)
            yield process
        finally:
            process.kill()


def change_keys(kv: Client, random: Random) -> None:
    keys = [f"key/{random.randrange(300)}" for _ in range(100)]
    with suppress(KVStoreError):  # whatever the source has applied must reach the target
        kv.put_many({key: random.randbytes(8) for key in keys}, ttl=random.choice([None, 3600]))
        for key in keys[:10]:
            kv.delete(key)


@pytest.mark.chaos
def test_both_clusters_end_up_equal_after_kills_on_both_sides_and_of_the_mirror(
    command: Command,
) -> None:
    random = Random(1)
    with (
        LocalCluster(partitions=4) as source,
        LocalCluster(partitions=8) as target,
        Client(source.endpoints, timeout_s=30) as kv,
    ):
        options = ("--endpoints", source.endpoints, "--to", target.endpoints, "--timeout", "60")
        change_keys(kv, random)
        with mirroring(*options):
            for cluster in (source, target):
                change_keys(kv, random)
                cluster.kill("n1")
                change_keys(kv, random)
        change_keys(kv, random)
        with mirroring(*options):
            for cluster in (source, target):
                cluster.start("n1")
                change_keys(kv, random)
                cluster.kill("n2")
                change_keys(kv, random)
            verified = command("mirror", "--verify", "--wait", "120", *options)
        assert verified.out == b"both clusters are equal: %d keys\n" % kv.count()


def test_each_side_has_its_own_credentials(command: Command, tmp_path: Path) -> None:
    with (
        LocalCluster(nodes=1, partitions=1, secure=True) as source,
        LocalCluster(nodes=1, partitions=2, secure=True) as target,
        Client(source.endpoints, tls=source.tls, timeout_s=30) as original,
        Client(target.endpoints, tls=target.tls, timeout_s=30) as copy,
    ):
        logins: list[str] = []
        for cluster, flag, rights in ((source, "--", ""), (target, "--to-", "--write app/")):
            tls, file = cluster.tls, tmp_path / f"{flag}token"
            admin = f"--endpoints {cluster.endpoints} --timeout 30 --tls-ca {tls.ca}"
            admin += f" --tls-cert {tls.cert} --tls-key {tls.key}"
            for words in (f"role set m --read app/ {rights}", "user add m", "user grant m m"):
                assert command(*words.split(), *admin.split()).code == 0
            file.write_bytes(command("user", "token", "m", *admin.split()).out)
            logins += [f"{flag}tls-ca", str(tls.ca), f"{flag}token-file", str(file)]
        both = ("--endpoints", source.endpoints, "--to", target.endpoints, "--timeout", "30")
        original.put("app/a", "1")

        without_token = command("mirror", *both, *logins[:-2])
        assert error_line(without_token).startswith("target: ")
        assert "requires authentication" in without_token.err
        assert error_line(command("mirror", *both, *logins)).startswith("source: ")
        mirror = (*both, *logins, "--prefix", "app/")
        before = [each.logs("n1").count("event=refused") for each in (source, target)]
        differing = command("mirror", "--verify", "--wait", "0", *mirror)
        assert (differing.code, differing.out.splitlines()[0]) == (1, b"app/a: only in the source")
        with mirroring(*mirror) as process:
            assert copy.get("app/a") == b"1"
            assert [each.logs("n1").count("event=refused") for each in (source, target)] == before
            claim = copy.get_record("app/.kvstore-mirror").value
            refused = command("switchover", *mirror)
            assert error_line(refused).startswith("source: ")
            assert "may not write" in refused.err
            assert json.loads(claim)["owner"].encode() in copy.get("app/.kvstore-mirror")
            process.send_signal(signal.SIGINT)
            assert process.wait() == 130


@pytest.mark.parametrize(
    ("arguments", "sentence"),
    [
        ((), "--to is missing"),
        (("--to", "127.0.0.1:1", "--verify", "--overwrite"), "--verify changes nothing"),
        (("--to", "127.0.0.1:1", "--verify", "--read-only"), "--verify changes nothing"),
        (("--to", "127.0.0.1:1", "--writable", "--read-only"), "--writable excludes"),
        (("--to", "127.0.0.1:1", "--to-tls-cert", "a.pem"), "--to-tls-ca is missing"),
    ],
)
def test_wrong_usage_is_exit_code_2(
    command: Command, arguments: tuple[str, ...], sentence: str
) -> None:
    finished = command("mirror", "--endpoints", "127.0.0.1:1", *arguments)
    assert finished.code == 2
    assert error_line(finished).startswith(sentence)


def test_a_switchover_and_a_promotion_say_what_they_did_or_what_to_do(command: Command) -> None:
    with (
        LocalCluster(nodes=1, partitions=1) as old,
        LocalCluster(nodes=1, partitions=4) as new,
        Client(old.endpoints, timeout_s=30) as kv,
    ):
        at_old = ("--endpoints", old.endpoints, "--timeout", "30")
        kv.put("app/key", "v")
        assert "is no standby" in error_line(command("promote", *at_old))

        switched = command("switchover", *at_old, "--to", new.endpoints, "--prefix", "app/")

        assert switched.out.startswith(f"switched over to {new.endpoints}".encode())
        assert "each mirror and continuous backup" in switched.err.splitlines()[-1]
        refused = command("put", "app/key", "later", *at_old)
        assert refused.code == 5
        assert f"moved the keys to {new.endpoints}" in refused.err
        assert error_line(command("promote", *at_old)).endswith("give --prefix app/")
        assert "give --force" in error_line(command("promote", "--prefix", "app/", *at_old))
        with mirroring(
            "--endpoints", new.endpoints, "--to", old.endpoints, "--prefix", "app/"
        ) as back:
            back.terminate()
            assert back.wait() == 0
        promoted = command("promote", "--prefix", "app/", *at_old)
        assert promoted.out.startswith(b"promoted: the cluster has every write")
        kv.put("app/key", "later")


def test_promote_lifts_the_read_only_state_of_an_interrupted_command_only_with_force(
    command: Command,
) -> None:
    async def interrupt_restore(endpoints: str) -> None:
        async with AsyncClient(endpoints, timeout_s=30) as kv:
            await set_read_only(kv, b"", owner=b"restore", reason="a restore is in progress")

    with LocalCluster(nodes=1, partitions=2) as cluster:
        at = ("--endpoints", cluster.endpoints, "--timeout", "30")
        asyncio.run(interrupt_restore(cluster.endpoints))
        assert "a restore is in progress" in error_line(command("promote", *at))
        assert command("promote", "--force", *at).out == b"the keys are writable again\n"
        assert command("put", "key", "v", *at).code == 0


def test_a_script_does_not_stop_a_mirror_but_a_write_does_and_an_overwrite_asks(
    command: Command,
) -> None:
    with (
        LocalCluster(nodes=1, partitions=1) as source,
        LocalCluster(nodes=1, partitions=2) as standby,
        Client(source.endpoints, timeout_s=30) as original,
        Client(standby.endpoints, timeout_s=30) as copy,
        Server(urlsplit(standby.start_redis(timeout_s=60)).port) as gateway,
    ):
        both = ("--endpoints", source.endpoints, "--to", standby.endpoints, "--timeout", "30")
        with mirroring(*both, "--writable") as process:
            assert gateway.db().eval("return 1", 0) == 1
            original.put("balance", "100")
            assert command("mirror", "--verify", "--wait", "60", *both).code == 0
            copy.put_many({"balance": "70", "order": "paid"})
            assert process.wait() == 5

        terminal, its_end = pty.openpty()
        os.write(terminal, b"no\n")
        line = (sys.executable, "-m", "kvstore", "mirror", "--overwrite", *both)
        asked = subprocess.run(line, stdin=its_end, capture_output=True, text=True, check=False)
        os.close(terminal)
        os.close(its_end)
        assert "will delete 1 key in the target: order" in asked.stderr
        assert "will replace 1 key in the target: balance" in asked.stderr
        assert "nothing was changed" in asked.stderr

        promoted = command("promote", "--endpoints", standby.endpoints)
        assert b"differs from it in keys such as balance, order" in promoted.out
        assert dict(copy.scan()) == {b"balance": b"70", b"order": b"paid"}


def test_a_standby_refuses_writes_and_is_erased_unattended_only_with_yes(command: Command) -> None:
    with (
        LocalCluster(nodes=1, partitions=1) as source,
        LocalCluster(nodes=1, partitions=1) as standby,
        LocalCluster(nodes=1, partitions=1) as empty,
        Client(source.endpoints, timeout_s=30) as original,
        Client(standby.endpoints, timeout_s=30) as copy,
    ):

        def onto_standby(cluster: LocalCluster) -> tuple[str, ...]:
            return "--endpoints", cluster.endpoints, "--to", standby.endpoints, "--timeout", "30"

        def require_refusal(name: str, cluster: LocalCluster) -> None:
            refused = command(name, "--overwrite", *onto_standby(cluster))
            assert (refused.code, "give --yes" in refused.err) == (5, True)
            assert copy.get("order") is not None

        original.put("order", "paid")
        with mirroring(*onto_standby(source)), pytest.raises(ReadOnly, match="kvstore promote"):
            copy.put("order", "lost")
        require_refusal("mirror", empty)
        require_refusal("switchover", empty)

        assert command("promote", "--endpoints", standby.endpoints, "--timeout", "30").code == 0
        copy.put("order", "shipped")
        require_refusal("mirror", source)
        with mirroring("--overwrite", "--yes", *onto_standby(source)):
            assert copy.get("order") == b"paid"
