"""Decides which changes give a standby the users and roles of its source. Does no I/O.

Users and roles are taken apart into *entries*: a user's name, a token, a grant, or a role with its
permissions. The standby gets each entry of the source. It loses only an entry that both clusters
once had, because an operator may have created any other there on purpose.
"""

from __future__ import annotations

import hashlib
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final, NamedTuple

from kvstore.client.admin.access import role_message, user_message
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.security.access import Access, User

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


@dataclass(frozen=True, slots=True)
class FollowedUsers:
    """What a mirror knows of both clusters' users, as digests of entries."""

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


class Change(NamedTuple):
    """A request to the standby, with the entry that it adds or removes."""

    entry: Entry
    request: pb.ChangeAccessRequest
    removes: bool = False


def entries_of(access: Access) -> dict[bytes, Entry]:
    """Returns all entries by their digests."""
    entries = {
        _digest(repr((role.name, role.read, role.write, role.is_admin))): Entry("role", role.name)
        for role in access.roles.values()
    }
    for user in access.users.values():
        tokens = [Entry("token", user.name, each.id) for each in user.tokens]
        grants = [Entry("grant", user.name, each) for each in user.roles]
        entries |= {_digest(str(e)): e for e in (Entry("user", user.name), *tokens, *grants)}
    return entries


def compared(known: FollowedUsers, source: Access, standby: Access) -> FollowedUsers:
    """Returns what is known once both clusters have been seen with these users."""
    original, entries = entries_of(source).keys(), entries_of(standby)
    present, before = entries.keys(), {*known.shared}
    shared = present & {*before, *known.arriving, *original}
    # A role that the clusters once agreed on stays shared, whoever changes it. Its name says so.
    for digest, entry in entries.items():
        if entry.kind == "role" and (digest in shared or _digest(str(entry)) in before):
            shared |= {digest, _digest(str(entry))}
    missing = original - present
    return FollowedUsers(
        shared=tuple(sorted(shared)),
        only_in_target=tuple(sorted(present - shared)),
        only_in_source=tuple(sorted(missing.intersection(known.only_in_source))),
        arriving=tuple(sorted(missing.difference(known.only_in_source))),
    )


def plan_changes(
    known: FollowedUsers, source: Access, standby: Access, spared: Collection[Entry]
) -> list[Change]:
    """Returns the changes for `standby`, which leave the `spared` entries as they are.

    Tokens go first, so that a user has room for new ones. Rights go last, so that a user who
    changes roles is never without either.
    """
    original, present = entries_of(source), entries_of(standby)
    stale = {present[each] for each in known.shared if each in present and each not in original}
    stale.difference_update(spared)
    withheld = {*known.only_in_source, *present}
    missing = {entry for digest, entry in original.items() if digest not in withheld}
    # A role that differs is replaced only if both clusters once agreed on it.
    missing -= {each for each in present.values() if each not in stale}
    removals = [_removal(each) for each in _without_parts(stale - missing)]
    logins = [each for each in removals if each.entry.kind in ("user", "token")]
    rights = [each for each in removals if each.entry.kind in ("grant", "role")]
    return [*logins, *_additions(missing, source, standby), *rights]


def login_entries(access: Access, user: str, token_id: str) -> set[Entry]:
    """Returns the entries on which the login of `user` with the token `token_id` depends."""
    roles = [each.name for each in access.roles_of(user)]
    grants = {Entry("grant", user, each) for each in roles}
    own = {Entry("user", user), Entry("token", user, token_id)}
    return own | grants | {Entry("role", each) for each in roles}


def differences(source: Access, standby: Access) -> list[str]:
    """Returns a line for each entry that only one cluster has, or that differs."""
    original, present = entries_of(source), entries_of(standby)
    missing = {entry for digest, entry in original.items() if digest not in present}
    extra = {entry for digest, entry in present.items() if digest not in original}
    lines = [f"{each} differs" for each in sorted(missing & extra)]
    for side, entries in (("source", missing - extra), ("target", extra - missing)):
        lines += [f"{each} is only in the {side}" for each in _without_parts(entries)]
    return lines


def _without_parts(entries: set[Entry]) -> list[Entry]:
    """Sorts `entries`, and leaves out the tokens and grants of the users among them."""
    return sorted(e for e in entries if not (e.detail and Entry("user", e.name) in entries))


def _additions(missing: set[Entry], source: Access, standby: Access) -> Iterator[Change]:
    roles = sorted(each for each in missing if each.kind == "role")
    for each in roles:
        yield Change(each, pb.ChangeAccessRequest(set_role=role_message(source.roles[each.name])))
    usable = {*standby.roles, *(each.name for each in roles)}
    for name, user in source.users.items():
        grants = [e for e in user.roles if e in usable and Entry("grant", name, e) in missing]
        tokens = [each for each in user.tokens if Entry("token", name, each.id) in missing]
        if Entry("user", name) in missing:
            added = user_message(User(name, tuple(grants), tuple(tokens)), with_hashes=True)
            yield Change(Entry("user", name), pb.ChangeAccessRequest(restore_user=added))
        elif name in standby.users:
            for role in grants:
                grant = pb.UserRole(user=name, role=role)
                yield Change(Entry("grant", name, role), pb.ChangeAccessRequest(grant=grant))
            for token in tokens:
                new = pb.UserToken(user=name, token_id=token.id, token_hash=token.hash)
                yield Change(Entry("token", name, token.id), pb.ChangeAccessRequest(add_token=new))


def _removal(entry: Entry) -> Change:
    kind, name, detail = entry
    requests = {
        "user": pb.ChangeAccessRequest(remove_user=name),
        "token": pb.ChangeAccessRequest(revoke_token=pb.UserToken(user=name, token_id=detail)),
        "grant": pb.ChangeAccessRequest(revoke=pb.UserRole(user=name, role=detail)),
        "role": pb.ChangeAccessRequest(remove_role=name),
    }
    return Change(entry, requests[kind], removes=True)


def _digest(text: str) -> bytes:
    return hashlib.blake2b(text.encode(), digest_size=_DIGEST_BYTES).digest()
