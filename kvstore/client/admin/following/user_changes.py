"""Decides which changes give a standby the users and roles of its source. Does no I/O.

The source decides about every name that it has: a role has the source's rights, and a user the
source's grants and tokens.

A name or a token that the source lacks goes only on evidence that it came from there, because an
operator may have created it in the standby. The evidence is that a mirror has seen it in both
clusters, or that the token, or one of the user's, was made in the source, as its id tells
(security/login.py).

No change ever gives a login of the source a right that it lacks there. So a plan has only the
changes that are safe now, and the caller plans again until nothing is left.
"""

import hashlib
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from kvstore.client.admin.access import role_message, user_message
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.security.access import Access, Role, TokenHash, User, cluster_tag

_DIGEST_BYTES: Final = 8


class Entry(NamedTuple):
    """One fact about users or roles."""

    kind: str
    name: str
    """The name of the user, or of the role for the kind "role"."""
    detail: str = ""
    """The id of a token, or the role of a grant."""

    def __str__(self) -> str:
        if self.detail:
            return f"{self.kind} {self.detail} of user {self.name}"
        return f"{self.kind} {self.name}"

    @property
    def digest(self) -> bytes:
        """Stands for the entry in a mirror's state."""
        return hashlib.blake2b(str(self).encode(), digest_size=_DIGEST_BYTES).digest()


@dataclass(frozen=True, slots=True)
class FollowedUsers:
    """Where both clusters' roles, users and tokens came from, as digests of entries."""

    shared: tuple[bytes, ...] = ()
    """The target's entries that the source has or had too. They follow the source."""
    only_in_target: tuple[bytes, ...] = ()
    only_in_source: tuple[bytes, ...] = ()
    """The entries that the source had for itself while it was the standby. They are not copied."""
    arriving: tuple[bytes, ...] = ()
    """The source's entries that the mirror may have added to the target since it has compared."""

    def swapped(self) -> FollowedUsers:
        """Returns the same for the opposite direction."""
        return FollowedUsers(self.shared, self.only_in_source, self.only_in_target)


class Link(NamedTuple):
    """The ids of a mirror's clusters, and its login in the standby."""

    source_id: str
    standby_id: str
    user: str = ""
    token_id: str = ""


class Change(NamedTuple):
    """A request to the standby, with the entry that it sets or removes."""

    entry: Entry
    request: pb.ChangeAccessRequest
    removes: bool = False
    reason: str = ""
    """Empty if the change makes the standby more like the source."""


def entries_of(access: Access) -> dict[bytes, Entry]:
    """Returns the roles, users and tokens by their digests."""
    entries = [Entry("role", name) for name in access.roles]
    for user in access.users.values():
        entries += Entry("user", user.name), *(_token(user, each) for each in user.tokens)
    return {each.digest: each for each in entries}


def at_first_look(recorded: FollowedUsers, source: Access, standby: Access) -> FollowedUsers:
    """Adds the users that both clusters have to what their promotions have `recorded`."""
    copied = [Entry("user", name).digest for name in standby.users.keys() & source.users.keys()]
    return FollowedUsers((*recorded.shared, *copied), only_in_source=recorded.only_in_source)


def compared(known: FollowedUsers, source: Access, standby: Access, link: Link) -> FollowedUsers:
    """Returns what is known once both clusters have been seen with these users."""
    original, present = entries_of(source).keys(), entries_of(standby).keys()
    before, own = {*known.shared, *known.arriving}, {*known.only_in_target}
    shared = present & (before | original)
    for name, user in standby.users.items():
        entry = Entry("user", name).digest
        shared.update(_token(user, each).digest for each in made_in(link.source_id, user))
        is_copy = entry in before or any(_token(user, e).digest in shared for e in user.tokens)
        own_tokens = user.tokens if entry in own else made_in(link.standby_id, user)
        is_namesake = own_tokens and (name != link.user or link.token_id)
        if is_copy or (name in source.users and not is_namesake):
            shared.add(entry)
        else:
            shared.discard(entry)
    missing = original - present
    return FollowedUsers(
        shared=tuple(sorted(shared)),
        only_in_target=tuple(sorted(present - shared)),
        only_in_source=tuple(sorted(missing.intersection(known.only_in_source))),
        arriving=tuple(sorted(missing.difference(known.only_in_source))),
    )


def made_in(cluster_id: str, user: User) -> list[TokenHash]:
    """Returns the tokens of `user` that were made in this cluster."""
    tag = cluster_tag(cluster_id)
    return [each for each in user.tokens if each.id.endswith(tag)]


def plan_changes(known: FollowedUsers, source: Access, standby: Access, link: Link) -> list[Change]:
    """Returns the next changes for `standby`, in order. `known` comes from `compared`."""
    return [*_Plan(known, source, standby, link).changes()]


class _Plan:
    """The changes of one round. Each is safe even if the standby has refused an earlier one."""

    def __init__(self, known: FollowedUsers, source: Access, standby: Access, link: Link) -> None:
        self._source, self._standby, self._link = source, standby, link
        self._shared, self._withheld = {*known.shared}, {*known.only_in_source}
        self._users = {
            name: source.users.get(name)
            for name in sorted({*source.users, *standby.users})
            if Entry("user", name).digest
            in (self._shared if name in standby.users else known.arriving)
        }
        """The users that follow the source. None for those that it has removed."""
        granted = {role for user in self._users.values() if user for role in user.roles}
        self._roles = {
            name: source.roles.get(name)
            for name in sorted({*source.roles, *standby.roles})
            if name in granted or Entry("role", name).digest in self._shared or self._arrives(name)
        }
        name = f"mirror-login-{cluster_tag(link.standby_id)}"
        self._login_role = Role(name, (b"",), (b"",), is_admin=True)
        """Gives the mirror's own login the rights that the source's changes would take from it."""
        self._needs_login_role = _may_mirror(standby.roles_of(link.user)) and not _may_mirror(
            role for role in standby.roles_of(link.user) if self._lasts_for_login(role)
        )
        if self._needs_login_role:
            self._roles.pop(name, None)
        elif name not in source.roles:
            self._roles[name] = None

    def changes(self) -> Iterator[Change]:
        """Takes logins and grants away first, so that no later change can add to their rights."""
        yield from self._removals_of_logins()
        link, standby = self._link, self._standby
        namesakes = [e for e in standby.users if e in self._source.users and e not in self._users]
        for name in namesakes:
            yield from self._move_aside(standby.users[name])
        if link.user in namesakes:
            return
        if self._needs_login_role and self._login_role not in standby.roles_of(link.user):
            reason = "so that the mirror can still log in"
            yield role_change(self._login_role)._replace(reason=reason)
            yield grant_change(link.user, self._login_role.name)._replace(reason=reason)
            return
        yield from self._changes_of_rights()
        for name, user in self._users.items():
            if user is not None and all(map(self._agrees, user.roles)):
                yield from self._additions(user, standby.users.get(name))

    def _removals_of_logins(self) -> Iterator[Change]:
        for name, user in self._users.items():
            if (present := self._standby.users.get(name)) is None:
                continue
            is_login = name == self._link.user
            if user is None and not is_login:
                yield removal(Entry("user", name))
                continue
            valid = () if user is None else user.tokens
            if is_login and self._needs_login_role and not _may_mirror(self._source.roles_of(name)):
                valid = ()  # they would share the rights that only the mirror keeps
            for token in present.tokens:
                is_followed = user is None or _token(present, token).digest in self._shared
                if is_followed and token not in valid and token.id != self._link.token_id:
                    yield removal(_token(present, token))

    def _move_aside(self, user: User) -> Iterator[Change]:
        """Gives another name to a user of the standby's own, whose name the source now uses."""
        tokens = user.tokens
        name = f"{user.name[:48]}.standby-{tokens[0].id[:6]}"
        reason = f"because the source now has a user {user.name}; the standby's own is now {name}"
        if (moved := self._standby.users.get(name)) is None:
            yield _new_user(User(name, user.roles))._replace(reason=reason)
        elif missing := [each for each in tokens if each not in moved.tokens]:
            yield from (_new_token(moved, each)._replace(reason=reason) for each in missing)
        else:
            yield removal(Entry("user", user.name))._replace(reason=reason)

    def _changes_of_rights(self) -> Iterator[Change]:
        for name, user in self._users.items():
            is_login = name == self._link.user
            kept = [*(user.roles if user else ())]
            kept += [self._login_role.name] * (is_login and self._needs_login_role)
            if user or is_login:
                held = (each.name for each in self._standby.roles_of(name))
                yield from (removal(Entry("grant", name, e)) for e in held if e not in kept)
        for name, role in self._roles.items():
            if role is None and name in self._standby.roles:
                yield removal(Entry("role", name))
        for name, role in self._roles.items():
            if role is not None and not self._agrees(name):
                yield role_change(role)

    def _additions(self, user: User, present: User | None) -> Iterator[Change]:
        tokens = [each for each in user.tokens if _token(user, each).digest not in self._withheld]
        if present is None:
            yield _new_user(User(user.name, user.roles, tuple(tokens)))
            return
        yield from (
            grant_change(user.name, each) for each in user.roles if each not in present.roles
        )
        if {*present.roles} <= {*user.roles}:
            yield from (_new_token(user, each) for each in tokens if each not in present.tokens)

    def _arrives(self, role: str) -> bool:
        return role in self._source.roles and Entry("role", role).digest not in self._withheld

    def _agrees(self, role: str) -> bool:
        return self._standby.roles.get(role) == self._source.roles.get(role)

    def _lasts_for_login(self, role: Role) -> bool:
        """Returns whether the source lets the mirror's user keep `role` as it is."""
        if self._link.user in self._users:
            return role in self._source.roles_of(self._link.user)
        return role != self._login_role and self._roles.get(role.name, role) == role


def differences(source: Access, standby: Access) -> list[str]:
    """Returns a line for each entry that only one cluster has, or that differs."""
    original, present = _facts(source), _facts(standby)
    roles = sorted(source.roles.keys() & standby.roles.keys())
    lines = [f"role {each} differs" for each in roles if source.roles[each] != standby.roles[each]]
    for side, entries in (("source", original - present), ("target", present - original)):
        whole = (e for e in entries if not (e.detail and Entry("user", e.name) in entries))
        lines += [f"{each} is only in the {side}" for each in sorted(whole)]
    return lines


def role_change(role: Role) -> Change:
    """Returns the change that creates or replaces `role`."""
    return Change(Entry("role", role.name), pb.ChangeAccessRequest(set_role=role_message(role)))


def removal(entry: Entry) -> Change:
    """Returns the change that removes `entry`."""
    kind, name, detail = entry
    requests = {
        "user": pb.ChangeAccessRequest(remove_user=name),
        "token": pb.ChangeAccessRequest(revoke_token=pb.UserToken(user=name, token_id=detail)),
        "grant": pb.ChangeAccessRequest(revoke=pb.UserRole(user=name, role=detail)),
        "role": pb.ChangeAccessRequest(remove_role=name),
    }
    return Change(entry, requests[kind], removes=True)


def _facts(access: Access) -> set[Entry]:
    grants = {Entry("grant", name, e) for name, user in access.users.items() for e in user.roles}
    return {*entries_of(access).values(), *grants}


def _may_mirror(roles: Iterable[Role]) -> bool:
    """Returns whether `roles` let a user mirror all keys and users into a cluster."""
    rights = [(b"" in each.read, b"" in each.write, each.is_admin) for each in roles]
    return bool(rights) and all(map(any, zip(*rights, strict=True)))


def _token(user: User, token: TokenHash) -> Entry:
    return Entry("token", user.name, token.id)


def _new_user(user: User) -> Change:
    request = pb.ChangeAccessRequest(restore_user=user_message(user, with_hashes=True))
    return Change(Entry("user", user.name), request)


def _new_token(user: User, token: TokenHash) -> Change:
    new = pb.UserToken(user=user.name, token_id=token.id, token_hash=token.hash)
    return Change(_token(user, token), pb.ChangeAccessRequest(add_token=new))


def grant_change(user: str, role: str) -> Change:
    """Returns the change that grants `role` to `user`."""
    request = pb.ChangeAccessRequest(grant=pb.UserRole(user=user, role=role))
    return Change(Entry("grant", user, role), request)
