"""A mirror and an import from Redis continue from the state that a release has left."""

import json
import subprocess
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from kvstore import Client, LocalCluster, ReadOnly
from kvstore.datatools.mirror.state import decode_state
from tests.cli.from_redis.servers import Server, redis_server
from tests.compat.released import V0_15, V0_16, Release, for_releases_since
from tests.conftest import Command
from tests.support.waiting import block_until
from tests.support.warm_commands import start_command

pytestmark = pytest.mark.process


@for_releases_since(V0_15, having="mirror.tar.xz")
def test_a_mirror_continues_from_the_position_that_a_release_has_saved(
    release: Release, tmp_path: Path, command: Command
) -> None:
    """The mirror ran with --read-only. After its stop, the source changed order/1 and deleted
    order/2. Since 0.16.0, it also removed the user bob and added eve, and the standby has a user
    operator of its own."""
    has_users = release.level >= V0_16.level

    def users_of(cluster: LocalCluster) -> dict[str, list[str]]:
        at = "--endpoints", cluster.endpoints, "--timeout", "30", "--output", "json"
        users = json.loads(command("user", "list", *at).out)["users"]
        return {user["user"]: user["roles"] for user in users}

    with (
        release.cluster(tmp_path, "mirror") as source,
        LocalCluster(data_dir=tmp_path / "standby") as standby,
        Client(source.endpoints, timeout_s=30) as kv,
        Client(standby.endpoints, timeout_s=30) as copy,
    ):
        assert [copy.get(f"order/{n}") for n in range(3)] == [b"followed", b"copied", b"copied"]
        if has_users:
            assert users_of(standby) == {"ada": ["app"], "bob": ["app"], "operator": []}
            assert decode_state(copy.get(".kvstore-mirror")).position.watermarks.keys() == {1}
        untouched = copy.get_record("order/3")
        clusters = "--endpoints", source.endpoints, "--to", standby.endpoints
        words = "mirror", *clusters, "--read-only", "--timeout", "60", "--output", "json"
        with start_command(*words, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as mirror:
            try:
                assert any(json.loads(line)["lag_s"] is not None for line in mirror.stdout)
                kv.put("order/new", "later")
                block_until(lambda: copy.exists("order/new"))
                if has_users:  # only the saved state tells bob from the standby's own user
                    followed = {"ada": ["app"], "eve": [], "operator": []}
                    block_until(lambda: users_of(standby) == followed)
            finally:
                mirror.kill()
            assert b"comparing all keys" not in mirror.stderr.read()

        assert dict(copy.scan(prefix="order/")) == dict(kv.scan(prefix="order/"))
        assert (copy.get("order/1"), copy.get("order/2")) == (b"missed", None)
        assert copy.get_record("order/3") == untouched
        assert copy.ttl("session") > 0
        with pytest.raises(ReadOnly):
            copy.put("order/3", "stray")


@for_releases_since(V0_15, having="import.tar.xz")
def test_an_import_overwrites_only_what_the_journal_of_a_release_shows_as_imported(
    release: Release, tmp_path: Path, command: Command
) -> None:
    """All values were "imported". Then a program wrote the key changed, and deleted the key
    deleted. The Redis server is another process now, so its lack of a key proves nothing."""
    with release.cluster(tmp_path, "import") as cluster, redis_server(tmp_path) as source:
        source.db().mset({"same": "imported", "newer": "2", "changed": "2", "deleted": "2"})
        source.db().hset("hash", "field", "2")
        at = "--endpoints", cluster.endpoints, "--timeout", "60", "--output", "json"
        finished = command("import", source.url, *at)
        *listed, _summary = map(json.loads, finished.out.splitlines())
        problems = {each["key"]: each["problem"] for each in listed}
        assert finished.code == 1
        assert "has changed in kvstore since it was imported" in problems["changed"]
        assert "was deleted in kvstore since it was imported" in problems["deleted"]
        with Server(urlsplit(cluster.start_redis(timeout_s=60)).port) as gateway:
            assert {key: value for key, (value, _has_ttl) in gateway.contents().items()} == {
                b"same": b"imported",
                b"newer": b"2",
                b"hash": {b"field": b"2"},
                b"changed": b"by a program",
                b"gone": b"imported",
            }
