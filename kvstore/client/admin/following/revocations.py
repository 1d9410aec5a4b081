"""Decides which rights a mirror of a prefix takes away in its target. Does no I/O.

Such a target may serve other keys, and have users and roles of its own under the source's names.
So the mirror adds nothing, and looks only at the users who can reach the mirrored keys. It takes a
token or a right that the source does not allow, if both clusters once had it, or if the user has a
token that was made in the source.
"""

from __future__ import annotations

from collections.abc import Iterator

from kvstore.client.admin.following.user_changes import (
    Change,
    Entry,
    FollowedUsers,
    Link,
    made_in,
    removal,
    role_change,
)
from kvstore.codec.scan import prefix_end
from kvstore.security.access import NO_RIGHTS, Access, Rights, Role, User


def compared_logins(known: FollowedUsers, source: Access, standby: Access) -> FollowedUsers:
    """Returns the standby's tokens that the source has or had too, and their users' rights."""
    seen, shared = {*known.shared}, list[bytes]()
    for name in source.users.keys() & standby.users.keys():
        seen.update(_digests(source, source.users[name]))
    for user in standby.users.values():
        if any(Entry("token", user.name, each.id).digest in seen for each in user.tokens):
            shared += seen.intersection(_digests(standby, user))
    return FollowedUsers(tuple(sorted(shared)))


def plan_revocations(
    known: FollowedUsers, source: Access, standby: Access, link: Link, prefix: bytes
) -> list[Change]:
    """Returns the next changes for `standby`, in order. Plan again until nothing is left."""
    shared, copies = {*known.shared}, dict[str, list[Entry]]()
    for name, user in standby.users.items():
        made = made_in(link.source_id, user)
        entries = {Entry("token", name, each.id): each in made for each in user.tokens}
        tokens = [each for each, is_made in entries.items() if is_made or each.digest in shared]
        if tokens and any(_exceeds(e, NO_RIGHTS, prefix) for e in standby.roles_of(name)):
            copies[name] = tokens
    if logins := [each for tokens in copies.values() for each in _logins(source, tokens, link)]:
        return logins
    copies.pop(link.user, None)
    changes: dict[Entry, Change] = {}
    for name in copies:
        is_made = made_in(link.source_id, standby.users[name])
        for role in standby.roles_of(name):
            is_followed = is_made or _right(name, role) in shared
            if is_followed and _exceeds(role, source.rights_of(name), prefix):
                holders = [each.name for each in standby.users.values() if role.name in each.roles]
                if all(e in copies and role.name in source.users[e].roles for e in holders):
                    change = role_change(source.roles[role.name])
                else:  # the role must stay as it is for the others
                    change = removal(Entry("grant", name, role.name))
                changes[change.entry] = change
    return [*changes.values()]


def _logins(source: Access, tokens: list[Entry], link: Link) -> Iterator[Change]:
    """Yields the removal of those of one user's `tokens` that are revoked, or of the user."""
    name = tokens[0].name
    if name not in source.users and name != link.user:
        yield removal(Entry("user", name))
        return
    for token in tokens:
        if source.owner_of(token.detail) != name and token.detail != link.token_id:
            yield removal(token)


def _digests(access: Access, user: User) -> list[bytes]:
    tokens = [Entry("token", user.name, each.id).digest for each in user.tokens]
    return tokens + [_right(user.name, each) for each in access.roles_of(user.name)]


def _right(user: str, role: Role) -> bytes:
    """Returns the digest of a grant with its role's rights."""
    return Entry("grant", user, repr((role.name, role.read, role.write, role.is_admin))).digest


def _exceeds(role: Role, rights: Rights, prefix: bytes) -> bool:
    """Returns whether `role` allows more than `rights` for the keys with `prefix`."""
    for own, allowed in ((role.read, rights.reads), (role.write, rights.writes)):
        for each in own:
            shorter, longer = sorted((each, prefix), key=len)
            if longer.startswith(shorter) and not allowed.has_range(longer, prefix_end(longer)):
                return True
    return role.is_admin and not rights.is_admin  # an admin can give itself any right
