"""A mirror and its standby, when one of the two clusters is recovered."""

import subprocess

import pytest

from kvstore import Client, LocalCluster
from tests.conftest import Command
from tests.datatools.mirror.test_command import mirroring

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]


def test_a_mirror_exits_when_its_source_is_recovered(command: Command) -> None:
    with LocalCluster(nodes=1, partitions=1) as source, LocalCluster(nodes=1) as standby:
        at = ("--endpoints", source.endpoints, "--timeout", "30")
        with mirroring(*at, "--to", standby.endpoints, stderr=subprocess.PIPE) as mirror:
            assert command("recover", "--rolled-back", "--yes", *at).code == 0
            assert mirror.wait(60) == 5
            assert "the source was recovered" in mirror.stderr.read()


def test_a_recovered_standby_follows_again_unless_programs_have_written_to_it(
    command: Command,
) -> None:
    with LocalCluster(nodes=1, partitions=2) as source, LocalCluster(nodes=1) as standby:
        mirror = ("--endpoints", source.endpoints, "--to", standby.endpoints, "--timeout", "30")
        mirror += ("--writable",)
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
