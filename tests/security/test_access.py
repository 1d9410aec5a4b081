"""Users, roles and tokens: who may do what, and how that changes."""

import hashlib

import pytest

from kvstore.errors import InvalidArgument
from kvstore.security import access as rules
from kvstore.security.access import (
    NO_RIGHTS,
    Access,
    AccessChange,
    Role,
    User,
    hash_token,
    new_token,
)

APP = Role("app", read=(b"app/", b"shared/"), write=(b"app/",))
ADMIN = Role("admin", is_admin=True)


def changed(access: Access, change: AccessChange | None) -> Access:
    assert change is not None
    after = access.with_change(change)
    assert after.epoch == access.epoch + 1
    return after


@pytest.fixture
def access() -> Access:
    """Alice has both roles, Bob none."""
    return Access(7, [APP, ADMIN], [User("alice", ("app", "admin")), User("bob")])


def test_a_user_may_do_what_any_of_its_roles_allows(access: Access) -> None:
    rights = access.rights_of("alice")
    assert rights.reads.has(b"shared/x")
    assert not rights.writes.has(b"shared/x")
    assert rights.writes.has(b"app/x")
    assert rights.is_admin


def test_the_admin_role_alone_grants_no_access_to_keys() -> None:
    rights = Access(1, [ADMIN], [User("root", ("admin",))]).rights_of("root")
    assert rights.is_admin
    assert not rights.reads.has(b"x")
    assert not rights.writes.has(b"x")


def test_without_a_role_or_without_a_user_nothing_is_allowed(access: Access) -> None:
    for name in ("bob", "nobody"):
        rights = access.rights_of(name)
        assert not rights.reads.has(b"app/x")
        assert not rights.is_admin
    assert access.rights_of("nobody") is NO_RIGHTS


def test_a_token_identifies_its_user_until_it_is_revoked(access: Access) -> None:
    first, second = new_token(), new_token()
    for token in (first, second):
        kept = hash_token(token)
        assert kept is not None
        access = changed(access, rules.add_token(access, "alice", kept))
    assert access.user_of(first) == access.user_of(second) == "alice"
    kept = hash_token(first)
    assert kept is not None
    access = changed(access, rules.revoke_tokens(access, "alice", kept.id))
    assert access.user_of(first) is None
    assert access.user_of(second) == "alice"
    access = changed(access, rules.revoke_tokens(access, "alice"))
    assert access.user_of(second) is None


def test_a_new_token_may_revoke_all_others(access: Access) -> None:
    first, second = new_token(), new_token()
    kept, later = hash_token(first), hash_token(second)
    assert kept is not None
    assert later is not None
    access = changed(access, rules.add_token(access, "alice", kept))
    access = changed(access, rules.add_token(access, "alice", later, revoke_others=True))
    assert access.user_of(first) is None
    assert access.user_of(second) == "alice"


def test_a_token_with_a_valid_id_and_a_wrong_secret_matches_no_user(access: Access) -> None:
    token = new_token()
    kept = hash_token(token)
    assert kept is not None
    access = changed(access, rules.add_token(access, "alice", kept))
    forged = token[:-43] + new_token()[-43:]
    assert hash_token(forged) is not None
    assert access.user_of(forged) is None
    for nonsense in ("", "kvstore", token[:-1], token + "A", token.upper(), "ä" * 68):
        assert access.user_of(nonsense) is None


def test_a_stored_token_does_not_reveal_its_secret() -> None:
    token = new_token()
    kept = hash_token(token)
    assert kept is not None
    user = User("alice", tokens=(kept,))
    assert token.split("_", 2)[2] not in repr(user) + repr(Access(1, users=[user]))
    assert kept.hash.hex() not in repr(user)
    assert kept.hash == hashlib.sha256(token.encode()).digest()


def test_a_change_based_on_an_older_epoch_is_ignored(access: Access) -> None:
    late = rules.grant(access, "bob", "app")
    assert late is not None
    access = changed(access, rules.remove_user(access, "bob"))
    assert access.with_change(late) is access
    assert "bob" not in access.users


def test_a_request_that_is_already_satisfied_yields_no_change(access: Access) -> None:
    assert rules.add_user(access, "alice") is None
    assert rules.remove_user(access, "carol") is None
    assert rules.grant(access, "alice", "app") is None
    assert rules.revoke(access, "bob", "app") is None
    assert rules.set_role(access, APP) is None
    assert rules.remove_role(access, "other") is None
    assert rules.revoke_tokens(access, "alice") is None


def test_a_removed_role_is_revoked_from_all_users(access: Access) -> None:
    access = changed(access, rules.remove_role(access, "app"))
    assert access.users["alice"].roles == ("admin",)
    # A later role of the same name is not granted to them either.
    access = changed(access, rules.set_role(access, APP))
    assert not access.rights_of("alice").reads.has(b"app/x")


def test_changing_a_role_changes_the_rights_of_its_users(access: Access) -> None:
    assert access.rights_of("alice").writes.has(b"app/x")
    access = changed(access, rules.set_role(access, Role("app", read=(b"web/",))))
    assert not access.rights_of("alice").writes.has(b"app/x")
    assert access.rights_of("alice").reads.has(b"web/x")


def test_refusals_say_what_is_wrong(access: Access) -> None:
    with pytest.raises(InvalidArgument, match="no user 'carol'"):
        rules.grant(access, "carol", "app")
    with pytest.raises(InvalidArgument, match="no role 'other'"):
        rules.grant(access, "alice", "other")
    for name in ("", "-x", "a b", "a\n", "ä", "x" * 65, "a/b"):
        with pytest.raises(InvalidArgument, match="a name has 1 to 64"):
            rules.add_user(access, name)
    kept = [hash_token(new_token()) for _ in range(rules.TOKENS_PER_USER_MAX + 1)]
    with pytest.raises(InvalidArgument, match="8 tokens, and that is the limit"):
        User("alice", tokens=tuple(each for each in kept if each is not None))


def test_the_number_of_users_is_limited() -> None:
    full = Access(1, users=[User(f"u{number}") for number in range(rules.USERS_MAX)])
    with pytest.raises(InvalidArgument, match="1001 users; the limit is 1000"):
        rules.add_user(full, "one-more")
    # If the change is proposed anyway, every node rejects it.
    change = AccessChange(1, users={"one-more": User("one-more")})
    assert full.with_change(change) is full


def test_roles_cannot_outgrow_a_message_and_older_ones_that_have_can_shrink() -> None:
    prefixes = tuple(b"%04096d" % number for number in range(64))
    roles = [Role(f"r{number}", prefixes, prefixes) for number in range(10)]
    assert rules.set_role(Access(1, roles[:7]), roles[7]) is not None
    with pytest.raises(InvalidArgument, match="the prefixes of all roles would have"):
        rules.set_role(Access(1, roles[:8]), roles[8])
    assert rules.set_role(Access(1, roles), Role("r0", prefixes)) is not None
