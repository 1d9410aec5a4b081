"""The oracle of a standby's users: whatever both sides change, and wherever the mirror is killed,
no login of the source gains a right in the standby, and none keeps one that was revoked. The
standby keeps its own names and tokens, and a mirror of a prefix gives nobody a right."""

from collections.abc import Callable
from contextlib import suppress
from random import Random
from types import SimpleNamespace

import pytest

from kvstore import InvalidArgument
from kvstore.client.admin.access import user_message
from kvstore.client.admin.following.user_changes import FollowedUsers, entries_of
from kvstore.datatools.mirror import users as following
from kvstore.datatools.mirror.state import MirrorState, decode_state
from kvstore.generated.kvstore.v1.admin_pb2 import ChangeAccessRequest
from kvstore.security import access as rules
from kvstore.security.access import Access, Role, TokenHash, cluster_tag
from kvstore.server.service.admin.access_service import _change_of

PREFIXES = b"a/", b"a/1", b"b/", b""
ROOT = Role("A", (b"",), (b"",), is_admin=True)


class Killed(Exception):
    """The mirror's process has ended."""


class Cluster:
    """The users of one cluster, with as much of a client and a UserManager as a mirror needs."""

    def __init__(self, name: str, random: Random) -> None:
        self.name, self.access, self.random = name, Access(), random
        self.made: set[str] = set()
        """The ids of the tokens that were made here."""
        self.tags = [cluster_tag(name)]
        """The endings of their ids."""
        self.on_change: Callable[[Access], None] = lambda _before: None
        self._core = SimpleNamespace(login=SimpleNamespace(token_id=""), tls=None)

    def apply(self, rule, *arguments) -> None:
        if change := rule(self.access, *arguments):
            self.access = self.access.with_change(change)

    def new_token(self) -> TokenHash:
        self.made.add(token_id := self.random.randbytes(5).hex() + self.random.choice(self.tags))
        return TokenHash(token_id, bytes(32))

    def restore(self, user: rules.User) -> None:
        message = user_message(user, with_hashes=True)
        self.apply(_change_of, ChangeAccessRequest(restore_user=message))

    def change_at_random(self, names: str, changes: int, spared: str = "") -> None:
        choice = self.random.choice
        for _ in range(self.random.randrange(changes)):
            user, role = choice(names.replace(spared, "")), choice(names).upper()
            held = (
                [e.id for e in self.access.users[user].tokens] if user in self.access.users else []
            )
            read = tuple(self.random.sample(PREFIXES, choice((1, 2))))
            rights = Role(role, read, (choice(PREFIXES),), choice((False, True)))
            change = choice(
                [
                    *[(rules.add_user, user), (rules.set_role, rights)] * 2,
                    *[(rules.grant, user, role)] * 3,
                    *[(rules.add_token, user, self.new_token())] * 3 * (len(held) < 3),
                    (rules.revoke, user, role),
                    (rules.revoke_tokens, user, choice(held or [""])),
                    choice([(rules.remove_user, user), (rules.remove_role, role)]),
                ]
            )
            if not (
                spared
                and change[0] in (rules.set_role, rules.remove_role)
                and self.is_needed(role, spared)
            ):
                with suppress(InvalidArgument):
                    self.apply(*change)

    def is_needed(self, role: str, user: str) -> bool:
        return any(each.name == role for each in self.access.roles_of(user))

    async def cluster_map(self):
        return SimpleNamespace(settings=SimpleNamespace(value_bytes_max=1 << 20))

    async def export(self) -> Access:
        return self.access

    async def change_at(self, epoch: int, request: ChangeAccessRequest) -> int:
        before = self.access
        assert epoch == before.epoch
        self.apply(_change_of, request)
        self.on_change(before)
        return self.access.epoch

    async def wait_until_propagated(self, _epoch: int) -> None:
        pass


class Target:
    """Keeps a mirror's state across its restarts."""

    def __init__(self, client: Cluster, prefix: bytes) -> None:
        self.client, self.prefix = client, prefix
        self.state = MirrorState(owner="o", source="source", target="standby")

    async def save(self, state: MirrorState) -> None:
        self.state = decode_state(state.encode())

    async def require_claim(self) -> None:
        pass


def rights(access: Access, user: str | None, prefix: bytes = b"") -> set[str]:
    found = access.rights_of(user or "")
    keys = [key for key in (b"a/1", b"a/2", b"b/1", b"c") if key.startswith(prefix)]
    allowed = {f"read {key}" for key in keys if found.reads.has(key)}
    allowed |= {f"write {key}" for key in keys if found.writes.has(key)}
    return allowed | ({"admin"} if found.is_admin else set())


def rights_of_token(access: Access, token_id: str, prefix: bytes = b"") -> set[str]:
    return rights(access, access.owner_of(token_id), prefix)


def granted(access: Access, user: str, prefix: bytes) -> set[str]:
    """Returns the rights that `user` has through prefixes that begin with `prefix`."""
    roles = [
        Role(e.name, *(tuple(p for p in own if p.startswith(prefix)) for own in (e.read, e.write)))
        for e in access.roles_of(user)
    ]
    return rights(Access(1, roles, access.users.values()), user)


class World:
    """A source, and a standby that got its users from a backup. The mirror logs in as `a`."""

    def __init__(self, seed: int, prefix: bytes = b"") -> None:
        self.random = random = Random(seed)
        self.source, self.standby = Cluster("source", random), Cluster("standby", random)
        self.target, self.prefix = Target(self.standby, prefix), prefix
        self.source.change_at_random("abcd", 60)
        for change in ((rules.set_role, ROOT), (rules.add_user, "a"), (rules.grant, "a", "A")):
            self.source.apply(*change)
        self.source.apply(rules.add_token, "a", self.source.new_token())
        for role in self.source.access.roles.values():
            self.standby.apply(rules.set_role, role)
        for user in self.source.access.users.values():
            self.standby.restore(user)
        if seed % 3:  # 0.16.0 made tokens without a tag, and a rebuilt standby has a new id
            self.standby.tags += "000000", cluster_tag("former standby")
        if seed % 3 == 1:  # its own backup
            for name in "xy":
                tokens = tuple(self.standby.new_token() for _ in range(3))
                self.standby.restore(rules.User(name, ("A",), tokens))
        if seed % 2:
            self.standby.apply(rules.add_token, "a", self.standby.new_token())
        self.login = self.standby._core.login.token_id = (
            self.standby.access.users["a"].tokens[-1].id
        )
        if seed % 6 == 5 and not prefix:  # the state that a mirror of 0.16.0 has saved
            shared = entries_of(self.source.access).keys()
            own = entries_of(self.standby.access).keys() - shared
            self.target.state = self.target.state.changed(users=FollowedUsers((*shared,), (*own,)))
        self.standby.on_change = self.check_step
        self.is_mortal = False

    def check_step(self, before: Access) -> None:
        source, standby = self.source.access, self.standby.access
        for token in self.source.made - {self.login}:
            gained = rights_of_token(standby, token) - rights_of_token(before, token)
            assert gained <= rights_of_token(source, token)
        assert rights_of_token(standby, self.login) == rights(
            Access(1, [ROOT], [rules.User("a", ("A",))]), "a"
        )
        for token in self.standby.made:  # it goes only with a user whom the source has removed
            if (owner := before.owner_of(token)) and not standby.owner_of(token):
                assert not self.prefix
                assert owner not in source.users
        if self.prefix:
            self.check_step_of_prefix(before)
        if self.is_mortal and self.random.random() < 0.2:
            raise Killed

    def check_step_of_prefix(self, before: Access) -> None:
        source, standby = self.source.access, self.standby.access
        assert standby.users.keys() == before.users.keys()
        for name, user in before.users.items():
            assert {*standby.users[name].tokens} <= {*user.tokens}
            assert rights(standby, name) <= rights(before, name)
            lost = rights(before, name) - rights(standby, name)
            assert not lost & rights(source, name)
            assert not (lost and name in "xy")
            assert granted(before, name, b"b/") <= rights(standby, name)
            if not user.tokens or any(each.id in self.standby.made for each in user.tokens):
                assert lost <= rights(before, name, self.prefix) - {"admin"}

    async def mirror(self, *, is_mortal: bool) -> None:
        self.is_mortal = is_mortal
        follower = following.UserFollower(self.source, self.target, lambda _warning: None)
        with suppress(Killed):
            await follower.read()
            await follower.follow()

    def own_logins(self) -> dict[str, str]:
        """Returns the standby's tokens whose users have names that the source never uses."""
        owners = {each: self.standby.access.owner_of(each) for each in self.standby.made}
        return {token: user for token, user in owners.items() if user in ("x", "y")}


@pytest.fixture(autouse=True)
def without_clusters(monkeypatch: pytest.MonkeyPatch) -> None:
    async def nothing_recorded(*_arguments: object) -> FollowedUsers:
        return FollowedUsers()

    monkeypatch.setattr(following, "UserManager", lambda cluster, *_timeout: cluster)
    monkeypatch.setattr(following, "recall_users", nothing_recorded)


SEEDS = 20


async def play(world: World, check: Callable[[], None], names: str = "abcdxy") -> None:
    for _ in range(8):
        world.source.change_at_random("abcd", 20)
        world.standby.change_at_random(names, 20, spared="a")
        own = world.own_logins()
        is_mortal = world.random.random() < 0.5
        await world.mirror(is_mortal=is_mortal)
        assert world.own_logins() == own
        if not is_mortal:
            check()


def check_followed(world: World) -> None:
    source, standby = world.source.access, world.standby.access
    for token in world.source.made - {world.login}:
        assert rights_of_token(standby, token) <= rights_of_token(source, token)
    assert source.roles.items() <= standby.roles.items()
    for name in source.users.keys() - {"a"}:  # a certificate logs in by the name alone
        assert {*standby.users[name].roles} == {*source.users[name].roles}
        assert {*standby.users[name].tokens} >= {*source.users[name].tokens}


@pytest.mark.parametrize("first", range(0, 50 * SEEDS, SEEDS))
async def test_no_login_of_the_source_has_more_rights_in_the_standby(first: int) -> None:
    for seed in range(first, first + SEEDS):
        world = World(seed)
        await play(world, lambda world=world: check_followed(world))


@pytest.mark.parametrize("first", range(0, 50 * SEEDS, SEEDS))
async def test_a_mirror_of_a_prefix_carries_over_each_revocation(first: int) -> None:
    def check() -> None:
        source, standby = world.source.access, world.standby.access
        for token in world.source.made - {world.login}:
            # The mirror's own user keeps its rights, and so do its valid tokens.
            if (standby.owner_of(token), source.owner_of(token)) != ("a", "a"):
                allowed = rights_of_token(source, token, b"a/")
                assert rights_of_token(standby, token, b"a/") <= allowed
        if seed % 2:  # only a look tells that a user without a token is the source's
            for name in standby.users.keys() & {*"bcd"}:
                assert granted(standby, name, b"a/") <= rights(source, name)

    for seed in range(first, first + SEEDS):
        world = World(seed, b"a/")
        for (
            role
        ) in world.standby.access.roles:  # the target's own users hold the source's roles too
            with suppress(InvalidArgument):
                world.standby.apply(rules.grant, "x", role)
        if seed % 2:
            await world.mirror(is_mortal=False)
        await play(world, check, names="xy")


@pytest.mark.parametrize("first", range(0, 50 * SEEDS, SEEDS))
async def test_a_mirror_of_a_prefix_leaves_the_target_what_it_has_granted(first: int) -> None:
    def check() -> None:
        source, standby = world.source.access, world.standby.access
        for token in world.source.made - {world.login}:
            assert source.owner_of(token) or not rights_of_token(standby, token, b"a/")

    def check_step(before: Access) -> None:
        for name in before.users:
            own = [each for each in before.roles_of(name) if each.name in ("X", "Y")]
            assert {*own} <= {*world.standby.access.roles_of(name)}
        world.check_step(before)

    for seed in range(first, first + SEEDS):
        world = World(seed, b"a/")
        await world.mirror(is_mortal=False)
        world.standby.on_change = check_step
        await play(world, check)
