"""A standby follows its source's users, and keeps those that were created only there."""

from __future__ import annotations

import subprocess
from itertools import count
from random import Random

import pytest

from kvstore import InvalidArgument, LocalCluster
from kvstore.client.admin.access import UserManager, user_message
from kvstore.client.admin.following.user_changes import (
    FollowedUsers,
    compared,
    differences,
    entries_of,
    login_entries,
    plan_changes,
)
from kvstore.datatools.mirror import users as following
from kvstore.generated.kvstore.v1.admin_pb2 import ChangeAccessRequest
from kvstore.security import access as rules
from kvstore.security.access import Access, Role, TokenHash
from kvstore.server.service.admin.access_service import _change_of
from tests.conftest import Command
from tests.datatools.mirror.sites import Process, Sites, crash, numbered, start, two_sites
from tests.datatools.mirror.test_command import mirroring

TOKEN_IDS = (f"{number:016x}" for number in count())


def changed(access: Access, change) -> Access:
    return access if change is None else access.with_change(change)


def after_random_changes(access: Access, random: Random, names: str) -> Access:
    for _ in range(random.randrange(1, 25)):
        user, role = random.choice(names), random.choice(names).upper()
        held = [each.id for each in access.users[user].tokens] if user in access.users else []
        rule, *arguments = random.choice(
            [
                *[(rules.add_user, user)] * 2,
                *[(rules.set_role, Role(role, (random.randbytes(1),)))] * 2,
                *[(rules.add_token, user, TokenHash(next(TOKEN_IDS), bytes(32)))] * 8,
                *[(rules.grant, user, role)] * 2,
                (rules.revoke, user, role),
                (rules.revoke_tokens, user, random.choice(held or [""])),
                random.choice([(rules.remove_user, user), (rules.remove_role, role)]),
            ]
        )
        try:
            access = changed(access, rule(access, *arguments))
        except InvalidArgument:
            continue
    return access


@pytest.mark.parametrize("seed", range(40))
def test_a_standby_gets_each_change_and_loses_nothing_that_is_valid_or_its_own(seed):
    random = Random(seed)
    source, known = Access(), FollowedUsers()
    own = standby = after_random_changes(Access(), random, "xyz")
    for _ in range(10):
        source = after_random_changes(source, random, "abc")
        known = compared(known, source, standby)
        lasting = entries_of(standby).keys() & entries_of(source).keys() | entries_of(own).keys()
        for change in plan_changes(known, source, standby, spared=()):
            standby = changed(standby, _change_of(standby, change.request))
            assert entries_of(standby).keys() >= lasting
        known = compared(known, source, standby)
        assert entries_of(standby) == entries_of(source) | entries_of(own)
        assert plan_changes(known, source, standby, spared=()) == []
        assert plan_changes(known.swapped(), standby, source, spared=()) == []


def test_the_mirrors_own_login_stays_whatever_the_source_does():
    tokens = tuple(TokenHash(next(TOKEN_IDS), bytes(32)) for _ in range(2))
    standby = Access(1, [Role("m", is_admin=True)], [rules.User("mirror", ("m",), tokens)])
    known = compared(FollowedUsers(), standby, standby)
    spared = login_entries(standby, "mirror", tokens[0].id)
    for source in (Access(2), Access(2, [Role("m")], [rules.User("mirror")])):
        changes = plan_changes(known, source, standby, spared)
        assert [str(each.entry) for each in changes] == [f"token {tokens[1].id} of user mirror"]


def test_a_role_on_which_the_clusters_never_agreed_is_reported_but_not_replaced():
    source, standby = Access(1, [Role("app", write=(b"",))]), Access(1, [Role("app")])
    assert plan_changes(compared(FollowedUsers(), source, standby), source, standby, ()) == []
    assert differences(source, standby) == ["role app differs"]


@pytest.mark.parametrize("right", [{"read": (b"",)}, {"write": (b"",)}, {"is_admin": True}])
def test_a_role_loses_each_kind_of_right_as_in_the_source(right):
    source, standby = Access(2, [Role("app")]), Access(1, [Role("app", **right)])
    (change,) = plan_changes(compared(FollowedUsers(), standby, standby), source, standby, ())
    assert changed(standby, _change_of(standby, change.request)).roles == source.roles


class Users:
    """Manages the users of one simulated cluster."""

    def __init__(self, sites: Sites, client) -> None:
        self.run, self.manager = sites.run, UserManager(client)

    def add(self, *names: str) -> None:
        for name in names:
            self.run(self.manager.add(name))
            self.run(self.manager.new_token(name))

    def add_many(self, users: int) -> None:
        """Gives a cluster its first users, each with eight tokens."""
        for number in range(users):
            tokens = tuple(TokenHash(next(TOKEN_IDS), bytes(32)) for _ in range(8))
            user = user_message(rules.User(f"user{number}", (), tokens), with_hashes=True)
            self.run(self.manager.change_at(number, ChangeAccessRequest(restore_user=user)))

    def remove(self, name: str) -> None:
        self.run(self.manager.remove(name))

    @property
    def names(self) -> set[str]:
        return {*self.run(self.manager.export()).users}


@pytest.fixture
def a(sites):
    return Users(sites, sites.kv.a)


@pytest.fixture
def b(sites):
    return Users(sites, sites.kv.b)


def follow(sites: Sites, mirror: Process) -> None:
    sites.wait(following.READ_EVERY_S)
    mirror.catch_up()


def test_a_removal_reaches_the_standby_also_while_the_mirror_is_down(sites, a, b):
    a.add("web", "bob", "eve")
    b.add("monitor")
    mirror = sites.mirror()
    mirror.catch_up()
    assert b.names == {"web", "bob", "eve", "monitor"}
    a.remove("bob")
    follow(sites, mirror)
    assert mirror.warnings == ["removed user bob from the target, as in the source"]
    mirror.end_process()
    a.remove("eve")
    sites.mirror_once()
    assert b.names == {"web", "monitor"}
    b.add("eve")
    a.add("job")
    sites.mirror_once()
    assert b.names == {"web", "monitor", "eve", "job"}


def test_a_standby_that_gets_a_new_source_loses_the_users_that_only_the_former_had(sites, a, b):
    a.add("web", "bob")
    b.add("monitor")
    sites.mirror_once()
    state = sites.state(sites.kv.b).changed(source="a former cluster")
    sites.run(sites.kv.b.put(".kvstore-mirror", state.encode()))
    a.remove("bob")
    sites.mirror_once(overwrite=True)
    assert b.names == {"web", "monitor"}


def test_a_user_whom_the_mirror_has_added_just_before_its_end_is_removed_later(sites, a, b):
    a.add("bob")
    mirror = sites.mirror()
    sites.until(lambda: mirror.mirror.users.added)
    mirror.end_process()
    assert b.names == {"bob"}
    a.remove("bob")
    sites.mirror_once()
    assert b.names == set()


@pytest.mark.parametrize("is_running", [False, True])
def test_a_mistaken_change_of_a_shared_role_or_user_in_the_standby_is_put_back(
    sites, a, b, is_running
):
    a.add("web")
    sites.run(a.manager.set_role(Role("app", read=(b"app/",))))
    mirror = sites.mirror()
    mirror.catch_up()
    if not is_running:
        mirror.end_process()
    sites.run(b.manager.set_role(Role("app", read=(b"",))))
    b.remove("web")
    if is_running:
        follow(sites, mirror)
        assert [each.split(" in ")[0] for each in mirror.warnings] == [
            "put back role app",
            "put back user web",
        ]
    else:
        sites.run(a.manager.set_role(Role("app", read=(b"app/img/",))))
        sites.mirror_once()
    assert sites.run(following.compare_users(sites.kv.a, sites.kv.b)) == []


def test_a_mirror_of_a_prefix_leaves_the_users_alone(sites, a, b):
    a.add("web")
    sites.mirror_once(b"app/")
    assert b.names == set()


def test_a_switchover_of_a_prefix_merges_no_users_of_the_same_name(sites, a, b):
    a.add("web", "job")
    b.add("job")
    before = sites.run(b.manager.export()).users["job"]
    assert sites.switchover(b"app/").result().users == 1
    assert sites.run(b.manager.export()).users["job"] == before


@pytest.mark.parametrize("mirrors_back", [False, True])
def test_a_rehearsal_brings_back_changes_but_not_the_standbys_own_users(sites, a, b, mirrors_back):
    a.add("web", "bob")
    b.add("monitor")
    sites.switchover().result()
    b.remove("bob")
    b.add("job")
    if mirrors_back:
        sites.mirror_once(back=True)
    sites.switchover(back=True).result()
    sites.mirror_once()
    assert (a.names, b.names) == ({"web", "job"}, {"web", "job", "monitor"})


def test_a_failback_revives_no_removed_user_and_brings_none_of_the_standbys_own(sites, a, b):
    a.add("web", "bob")
    b.add("monitor")
    sites.mirror_once()
    a.add("late")
    sites.promote(sites.kv.b)
    b.remove("bob")
    b.add("job")
    sites.mirror_once(back=True, overwrite=True)
    assert a.names == {"web", "late", "job"}


def test_a_rollback_of_the_source_changes_no_user_of_the_standby(sites, a, b):
    (node,) = sites.a.machines.values()
    a.add("bob")
    volume = node.files.copy(), node.engine.after_crash()
    a.remove("bob")
    a.add("web")
    sites.mirror_once()
    crash(sites.a)
    node.files, node.engine = volume
    start(sites.a)
    sites.wait(3)
    with pytest.raises(InvalidArgument, match="rolled back"):
        sites.mirror_once()
    assert b.names == {"web"}


def test_a_user_over_a_limit_holds_up_neither_keys_nor_other_users(sites, a, b):
    a.add("full", "web")
    for _ in range(rules.TOKENS_PER_USER_MAX):
        b.add("full")
    sites.run(sites.kv.a.put("key", "v"))
    mirror = sites.mirror()
    mirror.catch_up()
    sites.wait(3 * following.RETRY_EVERY_S)
    assert (b.names, sites.differences()) == ({"full", "web"}, {})
    assert ["has 8 tokens" in each for each in mirror.warnings] == [True]
    assert not mirror.mirror.status.has_users
    sites.run(b.manager.revoke_token("full"))
    sites.until(lambda: mirror.mirror.status.has_users)
    assert sites.run(following.compare_users(sites.kv.a, sites.kv.b)) == []


def test_many_users_hold_up_no_key_and_fit_into_a_promotion(sites, a, b):
    a.add_many(100)
    mirror = sites.mirror()
    sites.until(lambda: mirror.mirror.users.added)
    sites.run(sites.kv.a.put("key", "v"))
    sites.wait(3 * following.TURN_S)
    assert not sites.differences()
    assert len(b.names) < 100
    sites.until(lambda: mirror.mirror.users.added["user"] == 100)
    follow(sites, mirror)
    mirror.end_process()
    sites.promote(sites.kv.b)
    b.remove("user7")
    sites.mirror_once(back=True, overwrite=True)
    assert a.names == b.names


def test_users_that_would_fill_the_state_hold_up_no_key():
    with two_sites(b={"value_bytes_max": 4096}) as sites:
        Users(sites, sites.kv.a).add_many(18)
        sites.run(sites.kv.a.put_many(numbered(100)))
        mirror = sites.mirror()
        mirror.catch_up()
        assert not sites.differences()
        assert not mirror.mirror.status.has_users
        assert "--value-bytes-max" in mirror.warnings[0]
        sites.run(sites.kv.b.configure(value_bytes_max=8192))
        sites.until(lambda: mirror.mirror.users.added["user"] == 18)


@pytest.mark.process
def test_only_an_admin_follows_users_and_it_keeps_its_certificates_login(
    command: Command, tmp_path
):
    with (
        LocalCluster(nodes=1, partitions=1, secure=True) as source,
        LocalCluster(nodes=1, partitions=1, secure=True) as target,
    ):

        def login(cluster: LocalCluster, flag: str = "--") -> list[str]:
            files = {"ca": cluster.tls.ca, "cert": cluster.tls.cert, "key": cluster.tls.key}
            return [f"{flag}tls-{name}={path}" for name, path in files.items()]

        def run(cluster: LocalCluster, line: str) -> bytes:
            at = "--endpoints", cluster.endpoints, "--timeout", "30"
            result = command(*line.split(), *at, *login(cluster))
            assert result.code == 0, result.err
            return result.out

        for line in ("role set m --read-all", "user add m", "user grant m m"):
            run(source, line)
        (tmp_path / "token").write_bytes(run(source, "user token m"))
        mirror = ["--endpoints", source.endpoints, "--to", target.endpoints, "--timeout", "30"]
        mirror += [f"--tls-ca={source.tls.ca}", f"--token-file={tmp_path / 'token'}"]
        mirror += login(target, "--to-")
        with mirroring(*mirror, stderr=subprocess.PIPE) as process:
            assert "make the mirror's user an admin" in process.stderr.readline()
        assert "users were not compared" in command("mirror", "--verify", *mirror).err

        run(source, "role set m --read-all --admin")
        verified = command("mirror", "--verify", *mirror)
        assert (verified.code, "user m is only in the source" in verified.err) == (0, True)
        with mirroring(*mirror):
            run(source, "user remove admin")
        with mirroring(*mirror):
            verified = command("mirror", "--verify", *mirror)
        assert verified.err.endswith("users differ: user admin is only in the target\n")
