"""A standby follows its source's users, and keeps those that were created only there."""

import subprocess
from itertools import count
from random import Random

import pytest

from kvstore import InvalidArgument, LocalCluster
from kvstore.client.admin.access import UserManager, user_message
from kvstore.client.admin.following.user_changes import (
    Entry,
    FollowedUsers,
    Link,
    compared,
    differences,
    entries_of,
    plan_changes,
)
from kvstore.datatools.mirror import users as following
from kvstore.datatools.mirror.switchover import Switchover
from kvstore.generated.kvstore.v1.admin_pb2 import ChangeAccessRequest
from kvstore.security import access as rules
from kvstore.security.access import Access, Role, TokenHash, cluster_tag
from kvstore.server.service.admin.access_service import _change_of
from tests.conftest import Command
from tests.datatools.mirror.sites import Sites, crash, numbered, start, two_sites
from tests.datatools.mirror.test_command import mirroring

TOKEN_IDS = (f"{number:016x}" for number in count())
LINK, BACK = Link("source", "standby"), Link("standby", "source")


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


def followed(
    known: FollowedUsers, source: Access, standby: Access, link: Link = LINK
) -> tuple[FollowedUsers, list[Access]]:
    """Returns what a mirror knows in the end, and each state that the standby has had."""
    states = [standby]
    while True:
        known = compared(known, source, states[-1], link)
        if not (changes := plan_changes(known, source, states[-1], link)):
            return known, states
        for change in changes:
            states.append(changed(states[-1], _change_of(states[-1], change.request)))


@pytest.mark.parametrize("seed", range(40))
def test_a_standby_gets_each_change_and_loses_nothing_that_is_valid_or_its_own(seed):
    random = Random(seed)
    source, known = Access(), FollowedUsers()
    own = standby = after_random_changes(Access(), random, "xyz")
    for _ in range(10):
        source = after_random_changes(source, random, "abc")
        lasting = entries_of(standby).keys() & entries_of(source).keys() | entries_of(own).keys()
        known, states = followed(known, source, standby)
        assert all(entries_of(each).keys() >= lasting for each in states)
        standby = states[-1]
        assert entries_of(standby) == entries_of(source) | entries_of(own)
        assert differences(source, standby) == differences(Access(), own)
        assert followed(known.swapped(), standby, source, BACK)[1] == [source]


@pytest.mark.parametrize("has_certificate", [False, True])
def test_the_mirrors_own_login_stays_whatever_the_source_does_and_shelters_nobody(has_certificate):
    tokens = tuple(TokenHash(next(TOKEN_IDS), bytes(32)) for _ in range(2))
    root, ada = Role("root", (b"",), (b"",), is_admin=True), rules.User("ada", ("root",))
    mirror = rules.User("mirror", ("root",), tokens)
    before = Access(1, [root], [ada, mirror])
    link = LINK._replace(user="mirror", token_id="" if has_certificate else tokens[0].id)
    known, _ = followed(FollowedUsers(), before, before, link)
    for source in (Access(2), Access(2, [Role("root")], [ada, mirror])):
        later, states = followed(known, source, before, link)
        for each in states:
            assert each.rights_of("mirror").is_admin
            assert each.rights_of("mirror").covers_all_keys
        assert states[-1].users["mirror"].tokens == tokens[: not has_certificate]
        assert not states[-1].rights_of("ada").is_admin
        assert differences(source, followed(later, source, states[-1])[1][-1]) == []
        assert differences(before, followed(later, before, states[-1], link)[1][-1]) == []


@pytest.mark.parametrize("right", [{"read": (b"",)}, {"write": (b"",)}, {"is_admin": True}])
def test_a_role_loses_each_kind_of_right_as_in_the_source_also_at_the_first_look(right):
    source, standby = Access(2, [Role("app")]), Access(1, [Role("app", **right)])
    assert differences(source, standby) == ["role app differs"]
    assert followed(FollowedUsers(), source, standby)[1][-1].roles == source.roles


@pytest.mark.parametrize("tag", ["000000", cluster_tag("standby"), cluster_tag("source")])
def test_a_token_that_an_earlier_mirror_took_for_the_standbys_own_goes_only_by_its_tag(tag):
    token = TokenHash(next(TOKEN_IDS)[6:] + tag, bytes(32))
    source = Access(2, [], [rules.User("web")])
    standby = Access(1, [], [rules.User("web", (), (token,))])
    known = FollowedUsers((Entry("user", "web").digest,), (Entry("token", "web", token.id).digest,))
    expected = source if tag == cluster_tag("source") else standby
    assert followed(known, source, standby)[1][-1].users == expected.users


def test_a_user_of_the_standby_with_a_token_without_a_tag_outlasts_a_later_namesake():
    token = TokenHash(next(TOKEN_IDS), bytes(32))
    known, states = FollowedUsers(), [Access(1, [], [rules.User("ops", (), (token,))])]
    for source in (Access(1), Access(2, [], [rules.User("ops")]), Access(3)):
        known, states = followed(known, source, states[-1])
    assert states[-1].owner_of(token.id) == f"ops.standby-{token.id[:6]}"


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

    def give(self, name: str, role: Role) -> None:
        self.run(self.manager.set_role(role))
        self.run(self.manager.add(name))
        self.run(self.manager.grant(name, role.name))

    def new_token(self, name: str) -> str:
        return self.run(self.manager.new_token(name))

    def restore_from(self, other: Users) -> None:
        self.run(self.manager.restore(other.access))

    def reads(self, token: str, key: bytes) -> bool:
        access = self.access
        return access.rights_of(access.user_of(token) or "").reads.has(key)

    @property
    def access(self) -> Access:
        return self.run(self.manager.export())

    @property
    def names(self) -> set[str]:
        return {*self.access.users}


@pytest.fixture
def a(sites):
    return Users(sites, sites.kv.a)


@pytest.fixture
def b(sites):
    return Users(sites, sites.kv.b)


READER = Role("reader", read=(b"",))
REVOCATIONS = {
    "token": lambda users: users.revoke_token("bob"),
    "user": lambda users: users.remove("bob"),
    "grant": lambda users: users.revoke("bob", "reader"),
    "narrowed role": lambda users: users.set_role(Role("reader", read=(b"app/public/",))),
    "removed role": lambda users: users.remove_role("reader"),
}


@pytest.mark.parametrize("prefix", [b"", b"app/"])
@pytest.mark.parametrize("revoked", REVOCATIONS)
def test_a_revocation_before_the_first_look_reaches_the_standby(sites, a, b, revoked, prefix):
    a.give("bob", READER)
    token = a.new_token("bob")
    b.restore_from(a)
    b.give("monitor", Role("own", read=(b"",)))
    own = b.new_token("monitor")
    sites.run(REVOCATIONS[revoked](a.manager))
    assert not sites.run(following.compare_users(sites.kv.a, sites.kv.b, prefix)).is_followed
    sites.mirror_once(prefix)
    assert (b.reads(token, b"app/secret"), b.reads(own, b"app/secret")) == (False, True)
    assert sites.run(following.compare_users(sites.kv.a, sites.kv.b, prefix)).is_followed


def test_a_user_without_a_sign_of_the_source_stays_and_is_named(sites, a, b):
    for name in ("ada", "bob"):
        a.give(name, READER)
    b.restore_from(a)
    sites.run(b.manager.add("monitor"))
    a.remove("bob")
    warnings = sites.mirror_once().warnings
    assert b.names == {"ada", "bob", "monitor"}
    assert warnings[0] == "these users are only in the target, and stay there: bob; monitor"


def test_a_token_of_the_standby_stays_with_its_user_but_a_grant_there_does_not(sites, a, b):
    a.give("bob", Role("public", read=(b"public/",)))
    b.restore_from(a)
    own = b.new_token("bob")
    b.give("bob", READER)
    sites.mirror_once()
    assert (b.reads(own, b"public/key"), b.reads(own, b"secret")) == (True, False)


def test_a_user_of_the_standby_makes_way_for_one_of_the_source_and_keeps_its_rights(sites, a, b):
    a.add("web")
    b.give("ops", READER)
    own, mirror = b.new_token("ops"), sites.mirror()
    mirror.catch_up()
    a.give("ops", Role("public", read=(b"public/",)))
    token = a.new_token("ops")
    mirror.catch_up()
    assert b.access.users["ops"] == a.access.users["ops"]
    assert (b.reads(token, b"secret"), b.reads(own, b"secret")) == (False, True)
    assert any(f"own is now {b.access.user_of(own)}" in each for each in mirror.warnings)
    a.remove("ops")
    mirror.catch_up()
    assert b.reads(own, b"secret")


def test_an_overwrite_of_a_promoted_standby_removes_whom_the_source_has_removed(sites, a, b):
    for name in ("ada", "bob"):
        sites.run(a.manager.add(name))
    b.add("monitor")
    sites.mirror_once()
    sites.promote(sites.kv.b)
    a.remove("bob")
    sites.mirror_once(overwrite=True)
    assert b.names == {"ada", "monitor"}


@pytest.mark.parametrize("moment", ["_pause", "_demote_source"])
def test_a_revocation_during_a_switchover_reaches_the_target(sites, a, b, moment, monkeypatch):
    async def revoke_first(switchover: Switchover, *arguments):
        monkeypatch.undo()
        await UserManager(switchover._source).remove("bob")
        if moment == "_demote_source":
            raise InvalidArgument("interrupted after the decision")
        return await getattr(switchover, moment)(*arguments)

    a.add("web", "bob")
    monkeypatch.setattr(Switchover, moment, revoke_first)
    try:
        sites.switchover().result()
    except InvalidArgument:
        sites.switchover().result()
    assert b.names == {"web"}


def test_a_removal_reaches_the_standby_also_while_the_mirror_is_down(sites, a, b):
    a.add("web", "bob", "eve")
    b.add("monitor")
    mirror = sites.mirror()
    mirror.catch_up()
    assert b.names == {"web", "bob", "eve", "monitor"}
    a.remove("bob")
    mirror.catch_up()
    assert mirror.warnings[1:] == ["removed user bob from the target, as in the source"]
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
        mirror.catch_up()
        assert [each.split(" in ")[0] for each in mirror.warnings] == [
            "set role app",
            "set user web",
        ]
    else:
        sites.run(a.manager.set_role(Role("app", read=(b"app/img/",))))
        sites.mirror_once()
    assert sites.run(following.compare_users(sites.kv.a, sites.kv.b)).lines == []


def test_a_mirror_of_a_prefix_adds_no_user_and_leaves_those_of_other_keys_alone(sites, a, b):
    a.give("moved", Role("other", read=(b"other/",)))
    a.add("moved")
    b.restore_from(a)
    a.remove("moved")
    a.add("web")
    sites.mirror_once(b"app/")
    assert b.names == {"moved"}


@pytest.mark.parametrize("revoked", REVOCATIONS)
def test_a_revocation_after_the_switchover_of_a_prefix_comes_back(sites, a, b, revoked):
    a.give("bob", READER)
    token = a.new_token("bob")
    sites.switchover(b"app/").result()
    sites.run(REVOCATIONS[revoked](b.manager))
    sites.switchover(b"app/", back=True).result()
    assert not a.reads(token, b"app/secret")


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
    assert sites.run(following.compare_users(sites.kv.a, sites.kv.b)).lines == []


def test_many_users_hold_up_no_key_and_fit_into_a_promotion(sites, a, b):
    a.add_many(100)
    mirror = sites.mirror()
    sites.until(lambda: mirror.mirror.users.added)
    sites.run(sites.kv.a.put("key", "v"))
    sites.wait(3 * following.TURN_S)
    assert not sites.differences()
    assert len(b.names) < 100
    sites.until(lambda: mirror.mirror.users.added["user"] == 100)
    mirror.catch_up()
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
        verified = command("mirror", "--verify", "--wait", "0", *mirror)
        assert (verified.code, "user m is only in the source" in verified.err) == (1, True)
        with mirroring(*mirror):
            run(source, "user remove admin")
        with mirroring(*mirror):
            verified = command("mirror", "--verify", *mirror)
        assert verified.code == 0
        assert verified.err.endswith("user admin is only in the target\n")
