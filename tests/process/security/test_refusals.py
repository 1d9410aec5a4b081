"""Commands and gateways of users with narrow roles: what is refused, changed and logged."""

import asyncio
import fcntl
import json
import re
import shlex
import subprocess
import sys
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit
from urllib.request import ProxyHandler, Request, build_opener

import pytest
import redis

from kvstore import AsyncClient, Client, Delete, LocalCluster, OutcomeUnknown, Tls, Unavailable
from kvstore.client.admin.access import CHANGE_ACCESS, UserManager
from kvstore.datatools.mirror.promotion_records import has_other_keys
from tests.conftest import Command
from tests.support.waiting import block_until

pytestmark = pytest.mark.process

TIMEOUT_S = 60


@dataclass
class Site:
    cluster: LocalCluster
    command: Command
    folder: Path

    def run(self, line: str, token: str | None = None) -> Any:
        """Runs a command with `token`, or as the cluster's admin."""
        return self.command(*self.words(line, token))

    def words(self, line: str, token: str | None = None) -> list[str]:
        tls, file = self.cluster.tls, self.folder / "token"
        file.write_text(token or "")
        admin = f"--tls-cert={tls.cert}", f"--tls-key={tls.key}"
        flags = f"--endpoints={self.cluster.endpoints}", f"--tls-ca={tls.ca}"
        login = admin if token is None else (f"--token-file={file}",)
        return [*line.split(), *flags, f"--timeout={TIMEOUT_S}", *login]

    def add_user(self, name: str, rights: str) -> str:
        for line in (f"role set {name} {rights}", f"user add {name}", f"user grant {name} {name}"):
            assert self.run(line).code == 0
        return self.run(f"user token {name}").out.decode().strip()

    def redis(self, token: str, database: int) -> redis.Redis:
        url = urlsplit(self.cluster.start_redis(timeout_s=TIMEOUT_S))
        return redis.Redis(url.hostname, url.port, database, token, protocol=2, socket_timeout=120)

    def refusals(self) -> list[str]:
        return re.findall(r".*event=refused.*", self.cluster.logs("n1"))


@pytest.fixture(scope="module")
def secure() -> Iterator[LocalCluster]:
    with LocalCluster(nodes=1, partitions=2, secure=True, ready_timeout_s=TIMEOUT_S) as cluster:
        yield cluster


@pytest.fixture
def site(secure: LocalCluster, command: Command, tmp_path: Path) -> Site:
    return Site(secure, command, tmp_path)


@pytest.fixture
def kv(secure: LocalCluster) -> Iterator[Client]:
    with Client(secure.endpoints, tls=secure.tls, timeout_s=TIMEOUT_S) as client:
        yield client


def test_users_of_gateways_who_stay_within_their_roles_cause_no_refusals(
    site: Site, kv: Client
) -> None:
    before = site.refusals()
    token = site.add_user("honest", "--read redis/3/ --write redis/3/")
    with site.redis(token, 3) as honest:
        honest.hset("large", mapping=dict.fromkeys(range(2000), "x" * 100))
        honest.delete("large")
        assert honest.eval("return redis.call('INCR', KEYS[1])", 1, "count") == 1
        assert honest.keys() == [b"count"]
        honest.info()
        honest.flushdb()
        block_until(lambda: not kv.count(prefix="redis/3/"))  # the sweeper has visited
        url = site.cluster.start_http(timeout_s=TIMEOUT_S)
        listing = Request(
            f"{url}/v1/kv?prefix=redis/3/", None, {"Authorization": f"Bearer {token}"}
        )
        with build_opener(ProxyHandler({})).open(listing, timeout=120) as response:
            assert response.status == 200
        assert site.refusals() == before

        honest.execute_command("SELECT", 4)
        with pytest.raises(redis.exceptions.NoPermissionError):
            honest.get("salaries")
    (line,) = site.refusals()[len(before) :]
    assert "user=honest" in line
    assert "salaries" in line


def test_a_wrong_guess_in_a_trial_run_of_a_script_causes_no_refusal(site: Site) -> None:
    script = """for i = 1, 9 do redis.call('get', 'own:' .. i) end
        return redis.call('get', 'own:flag') or redis.call('get', 'secret')"""
    before, rights = site.refusals(), "--read redis/5/own: --write redis/5/own:"
    with site.redis(site.add_user("scripter", rights), 5) as scripter:
        scripter.set("own:flag", "set")
        with site.redis(site.add_user("other", rights), 5) as other:  # which has not seen the flag
            assert other.eval(script, 0) == b"set"
        assert site.refusals() == before
        scripter.delete("own:flag")
        with pytest.raises(redis.exceptions.NoPermissionError):
            scripter.eval(script, 0)
    assert "secret" in site.refusals()[-1]


def test_an_undo_obeys_permissions_and_tries_nothing_beyond_them(site: Site, kv: Client) -> None:
    keys, archive = ["undo/a", "undo/b"], site.folder / "archive"
    reader = site.add_user("reader", "--read undo/ --write undo/a")
    narrow = site.add_user("narrow", " ".join(f"--read {key} --write {key}" for key in keys))
    kv.put_many(dict.fromkeys(keys, "good"))
    backup = [sys.executable, "-m", "kvstore", *site.words(f"backup --continuous {archive}")]
    with subprocess.Popen(backup) as process:
        try:
            block_until(lambda: site.run(f"restore {archive} --list").code == 0)
            site.run(f"history undo/a --backup {archive}")  # waits for the backup
            kv.transaction(then=[*map(Delete, keys)])
            changes = site.run(f"history undo/a --backup {archive} --output json").out
        finally:
            process.terminate()
    since = json.loads(changes.splitlines()[0])["time"].replace(" ", "T")
    undo = f"undo --prefix undo/ --backup {archive} --since {since} --until {since} --yes"
    refused = site.run(undo, reader)
    assert (refused.code, kv.get_many(keys)) == (5, {}), refused.err
    before = site.refusals()
    kv.put_many({f"elsewhere/{number}": "x" for number in range(20)})  # the backup lacks these
    # This user may not watch the prefix, so the keys may have been put and deleted again unseen.
    assert (site.run(undo, narrow).code, kv.get_many(keys)) == (6, {})
    assert site.run(f"{undo} --revive", narrow).code == 0
    assert (kv.count(prefix="undo/"), site.refusals()) == (2, before)


def test_a_promotion_of_a_prefix_tries_no_other_keys(site: Site) -> None:
    token, before = site.add_user("standby", "--read site/ --write site/"), site.refusals()

    async def look() -> bool:
        tls = Tls(ca=site.cluster.tls.ca)
        async with AsyncClient(site.cluster.endpoints, tls=tls, token=token, timeout_s=60) as kv:
            return await has_other_keys(kv, b"site/")

    assert (asyncio.run(look()), site.refusals()) == (False, before)


def test_a_refused_flushall_has_deleted_nothing(site: Site) -> None:
    with site.redis(site.add_user("cache", "--read redis/0/ --write redis/0/"), 0) as cache:
        cache.mset({"a": 1, "b": 2})
        with pytest.raises(redis.exceptions.NoPermissionError):
            cache.flushall()
        assert cache.dbsize() == 2


def test_a_refused_delete_range_has_deleted_nothing(site: Site, kv: Client) -> None:
    kv.put_many({"team/shop/1": "x", "team/web/1": "x"})
    token = site.add_user("shop", "--read team/ --write team/shop/")
    refused = site.run("delete-range --prefix team/", token)
    assert (refused.code, kv.count(prefix="team/")) == (5, 2)
    assert "deleted" not in refused.err


def test_an_import_that_is_denied_midway_does_not_exit_as_if_nothing_was_applied(
    site: Site, kv: Client
) -> None:
    rows = [json.dumps({"key": key, "value": "x"}) for key in ("own/1", "foreign/1")]
    (file := site.folder / "rows.jsonl").write_text("\n".join(rows))
    denied = site.run(f"import {file}", site.add_user("loader", "--write own/"))
    assert (denied.code, kv.get("own/1")) == (4, b"x")
    assert "1 record" in denied.err


@pytest.mark.parametrize(("is_applied", "is_down"), [(True, False), (False, False), (False, True)])
def test_a_token_is_printed_although_the_outcome_of_its_creation_was_unknown(
    site: Site, monkeypatch: pytest.MonkeyPatch, is_applied: bool, is_down: bool
) -> None:
    old, call = site.add_user("ada", "--admin"), UserManager._call
    lost = []

    async def lose_reply(users: UserManager, method: Any, request: Any) -> Any:
        if is_down and lost:
            raise Unavailable("no node responds")
        if method is not CHANGE_ACCESS:
            return await call(users, method, request)
        lost.append(request)
        if is_applied:
            await call(users, method, request)
        raise OutcomeUnknown("the connection was lost")

    with monkeypatch.context() as patch:
        patch.setattr(UserManager, "_call", lose_reply)
        replaced = site.run("user token ada --revoke-others", old)
    assert replaced.code == (0 if is_applied else 4)
    assert replaced.out.startswith(b"kvstore_")
    assert site.run("user list", replaced.out.decode() if is_applied else old).code == 0


@pytest.mark.parametrize(
    ("name", "script"),
    [
        ("twice", "for _ in 1 2; do ({rotate} > new.token && mv new.token token) & done; wait"),
        ("closed", "! {rotate} >&-"),
        ("piped", "{rotate} --token-file <(cat token) > new.token && mv new.token token"),
    ],
)
def test_an_admin_who_rotates_their_token_is_left_with_one_that_works(
    site: Site, name: str, script: str
) -> None:
    words = site.words(f"user token {name} --revoke-others", site.add_user(name, "--admin"))
    rotate = shlex.join([sys.executable, "-m", "kvstore", *words])
    subprocess.run(["bash", "-c", script.format(rotate=rotate)], cwd=site.folder, check=True)
    assert site.run("user list", (site.folder / "token").read_text()).code == 0


def test_a_rotation_does_not_wait_forever_for_a_stopped_one(site: Site) -> None:
    words = site.words("user token patient --revoke-others", site.add_user("patient", "--admin"))
    with (site.folder / "log").open("a") as log:
        fcntl.lockf(log, fcntl.LOCK_EX)
        rotate = [sys.executable, "-m", "kvstore", *words, "--timeout=5"]
        subprocess.run(rotate, stdout=log, check=True, timeout=TIMEOUT_S)
    assert site.run("user list", (site.folder / "log").read_text()).code == 0


def test_a_rotation_with_an_empty_token_file_is_an_error_of_usage(site: Site) -> None:
    assert site.run("user token admin --revoke-others", "").code == 2


def test_a_node_that_stops_logs_the_repeats_that_it_has_counted(site: Site) -> None:
    token = site.add_user("eve", "--read eve/")
    for _ in range(3):
        assert site.run("user list", token).code == 5
    site.cluster.stop("n1")
    try:
        lines = [each for each in site.refusals() if "user=eve" in each]
        assert sum(int((re.search(r"times=(\d+)", each) or "01")[1]) for each in lines) == 3
    finally:
        site.cluster.start("n1")
