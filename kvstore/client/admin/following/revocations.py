"""Decides which rights a mirror of a prefix takes away in its target. Does no I/O.

Such a target may serve other keys, and have users and roles of its own under the source's names.
So the mirror gives nobody a right, and removes no user. It takes a token, or a user's right on the
prefix, only if both clusters have had it and the source has taken it away.

A right that reaches beyond the prefix, such as the admin flag, cannot be split. It is taken only
from a user whose tokens all came from the source, and what the source still allows of it stays.
"""

from collections.abc import Iterator
from typing import NamedTuple

from kvstore.client.admin.following.user_changes import (
    Change,
    Entry,
    FollowedUsers,
    Link,
    grant_change,
    made_in,
    removal,
    role_change,
)
from kvstore.codec.scan import prefix_end
from kvstore.security.access import PREFIXES_MAX, Access, Role, User


class _Right(NamedTuple):
    """One of a role's prefixes, or its admin flag, which concerns all keys."""

    kind: str
    prefix: bytes = b""

    def reaches(self, prefix: bytes) -> bool:
        return self.prefix.startswith(prefix) or prefix.startswith(self.prefix)

    def digest(self, user: str, role: str) -> bytes:
        return Entry("grant", user, repr((role, *self))).digest


def plan_revocations(
    known: FollowedUsers, source: Access, standby: Access, link: Link, prefix: bytes
) -> tuple[FollowedUsers, list[Change]]:
    """Returns what is now known, and the next changes for `standby`, in order. Save the former
    first, and plan again until nothing is left."""
    seen, shared = {*known.shared}, set[bytes]()
    for user in standby.users.values():
        shared.update(_shared(user, seen, source, standby, link, prefix))
    changes = [
        removal(token)
        for name, user in standby.users.items()
        if any(e.reaches(prefix) for role in standby.roles_of(name) for e in _rights(role))
        for token in _tokens(user)
        if token.digest in shared
        and token.detail != link.token_id
        and source.owner_of(token.detail) != name
    ]
    if not changes:
        changes, remainders = _Narrowing(shared, source, standby, link, prefix).plan()
        shared |= remainders
    return FollowedUsers(tuple(sorted(shared))), changes


def _shared(
    user: User, seen: set[bytes], source: Access, standby: Access, link: Link, prefix: bytes
) -> set[bytes]:
    """Returns the digests of `user`, and of its tokens and rights, that the source has had too."""

    def rights(access: Access) -> set[bytes]:
        held = ((role.name, e) for role in access.roles_of(user.name) for e in _rights(role))
        return {each.digest(user.name, role) for role, each in held if each.reaches(prefix)}

    made = {each.id for each in made_in(link.source_id, user)}
    tokens = {
        each.digest
        for each in _tokens(user)
        if each.digest in seen or each.detail in made or source.owner_of(each.detail) == user.name
    }
    entry, held = Entry("user", user.name).digest, rights(standby)
    if made and entry not in seen:  # the source may have revoked any of them before this look
        return {entry, *tokens, *held}
    found = held & seen
    if tokens or not user.tokens:  # or else it is the target's own user of that name
        found |= held & rights(source)
    return {entry, *tokens, *found} if tokens else found


class _Narrowing:
    """Takes from each user the `shared` rights that the source no longer allows."""

    def __init__(
        self, shared: set[bytes], source: Access, standby: Access, link: Link, prefix: bytes
    ) -> None:
        self._shared, self._source, self._standby = shared, source, standby
        self._login, self._prefix = link.user, prefix

    def plan(self) -> tuple[list[Change], set[bytes]]:
        """Returns the changes, and the digests of the shared rights that they leave."""
        holders = dict[str, dict[str, dict[_Right, bool]]]()
        for name, user in self._standby.users.items():
            for role in self._standby.roles_of(name):
                holders.setdefault(role.name, {})[name] = dict(self._kept(user, role))
        changes, remainders = dict[Entry, Change](), set[bytes]()
        for role_name, users in holders.items():
            rights = {*_rights(self._standby.roles[role_name])}
            is_unanimous = len({frozenset(each) for each in users.values()}) == 1
            for name, kept in users.items():
                if kept.keys() == rights:
                    continue
                steps = [removal(Entry("grant", name, role_name))]
                narrowed = role_name
                if kept and is_unanimous:
                    steps = [role_change(_role(narrowed, [*kept]))]
                elif kept:  # the role must stay as it is for the others
                    digest = Entry("role", role_name, repr((name, sorted(kept)))).digest
                    narrowed = f"{role_name[:44]}.mirror-{digest.hex()[:12]}"
                    reason = f"to keep the rest of role {role_name}"
                    added = role_change(_role(narrowed, [*kept])), grant_change(name, narrowed)
                    steps[:0] = (each._replace(reason=reason) for each in added)
                changes |= {each.entry: each for each in steps}
                remainders.update(e.digest(name, narrowed) for e in kept if kept[e])
        return [*changes.values()], remainders

    def _kept(self, user: User, role: Role) -> Iterator[tuple[_Right, bool]]:
        """Yields each right that `user` keeps of `role`, and whether it follows the source."""
        is_copy = user.tokens and all(each.digest in self._shared for each in _tokens(user))
        own = []
        for right in _rights(role):
            if user.name == self._login or right.digest(user.name, role.name) not in self._shared:
                own.append(right)
            elif self._allows(user.name, right) or not (
                is_copy or right.prefix.startswith(self._prefix)
            ):
                yield right, True
            else:
                allowed = (e for each in self._source.roles_of(user.name) for e in _rights(each))
                for each in allowed:
                    if each.kind == right.kind and each.prefix.startswith(right.prefix):
                        yield each, True
        yield from ((each, False) for each in own)

    def _allows(self, user: str, right: _Right) -> bool:
        """Returns whether the source allows `user` the part of `right` that is mirrored."""
        rights, keys = self._source.rights_of(user), max(right.prefix, self._prefix, key=len)
        if right.kind == "admin":
            return rights.is_admin
        allowed = rights.reads if right.kind == "read" else rights.writes
        return allowed.has_range(keys, prefix_end(keys))


def _tokens(user: User) -> list[Entry]:
    return [Entry("token", user.name, each.id) for each in user.tokens]


def _rights(role: Role) -> list[_Right]:
    rights = [*(_Right("read", e) for e in role.read), *(_Right("write", e) for e in role.write)]
    return rights + [_Right("admin")] * role.is_admin


def _role(name: str, rights: list[_Right]) -> Role:
    """Returns the role with `rights`. If they are too many, the last ones stay."""
    read, write = ([e.prefix for e in rights if e.kind == kind] for kind in ("read", "write"))
    return Role(
        name, (*read[-PREFIXES_MAX:],), (*write[-PREFIXES_MAX:],), _Right("admin") in rights
    )
