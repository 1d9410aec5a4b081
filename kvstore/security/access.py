"""Users and roles, and what they may do. Decides only; the meta group keeps the state.

```
a user has roles, and tokens that prove who it is
a role has prefixes of keys to read, prefixes of keys to write, and may be an admin's
```

Whoever has several roles may do what any of them allows. To read and to write are separate; an
admin manages the cluster and its users, and sees no keys by that alone.
"""

from __future__ import annotations

import hashlib
import hmac
import re
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final, TypeVar

from kvstore.errors import InvalidArgument
from kvstore.security.spans import Spans

USERS_MAX: Final = 1000
ROLES_MAX: Final = 1000
PREFIXES_MAX: Final = 64
"""Of a role, to read and to write each."""
ROLES_OF_USER_MAX: Final = 16
TOKENS_OF_USER_MAX: Final = 8
PREFIX_BYTES_MAX: Final = 4096
ALL_PREFIXES_BYTES_MAX: Final = 4 << 20
"""Of all roles together: nodes store them as one record, and send them in one message."""
TOKEN_START: Final = "kvstore"  # noqa: S105 - by this, tools that look for lost secrets find them

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}")
_TOKEN_ID: Final = re.compile(r"[0-9a-f]{16}")
_TOKEN: Final = re.compile(rf"{TOKEN_START}_([0-9a-f]{{16}})_[A-Za-z0-9_-]{{43}}")
_NO_HASH: Final = bytes(32)
_MALFORMED_ID: Final = (
    "nothing was revoked: the id of a token has 16 hexadecimal digits (kvstore user list)"
)

N = TypeVar("N", "Role", "User")


@dataclass(frozen=True, slots=True)
class Role:
    """What its users may do."""

    name: str
    read: tuple[bytes, ...] = ()
    """They may read keys that begin so; an empty one: all keys."""
    write: tuple[bytes, ...] = ()
    is_admin: bool = False
    """They manage the cluster and its users."""

    def __post_init__(self) -> None:
        check_name("role", self.name)
        for prefixes in (self.read, self.write):
            if len(prefixes) > PREFIXES_MAX:
                raise InvalidArgument(f"{len(prefixes)} prefixes; the limit is {PREFIXES_MAX}")
            for prefix in prefixes:
                if len(prefix) > PREFIX_BYTES_MAX:
                    raise InvalidArgument(
                        f"a prefix has {len(prefix)} bytes; the limit is {PREFIX_BYTES_MAX}"
                    )


@dataclass(frozen=True, slots=True)
class TokenHash:
    """What is kept of a token: enough to recognize it, and not to make it."""

    id: str
    """The part that is no secret: 16 hexadecimal digits."""
    hash: bytes = field(repr=False)
    """SHA-256 of the whole. The secret is 256 bits of chance, so that nothing slower is needed."""


@dataclass(frozen=True, slots=True)
class User:
    """Somebody whom a token or a certificate names."""

    name: str
    roles: tuple[str, ...] = ()
    tokens: tuple[TokenHash, ...] = ()
    """The oldest first."""

    def __post_init__(self) -> None:
        check_name("user", self.name)
        if len(self.roles) > ROLES_OF_USER_MAX:
            raise InvalidArgument(f"{len(self.roles)} roles; the limit is {ROLES_OF_USER_MAX}")
        if len(self.tokens) > TOKENS_OF_USER_MAX:
            raise InvalidArgument(
                f"user {self.name} has {TOKENS_OF_USER_MAX} tokens, and that is the limit: revoke"
                " those that nobody uses"
            )


@dataclass(frozen=True, slots=True)
class Rights:
    """What a user may do by all of its roles."""

    reads: Spans
    writes: Spans
    is_admin: bool = False
    may_end: bool = False
    """It ends transactions that others have left open."""

    @property
    def are_for_all_keys(self) -> bool:
        """Whether no key has to be looked at."""
        return self.reads.are_all and self.writes.are_all


NO_RIGHTS: Final = Rights(Spans(()), Spans(()))
NODE_RIGHTS: Final = Rights(Spans(()), Spans(()), may_end=True)
"""A node reads and writes no keys by its certificate."""


@dataclass(frozen=True, slots=True)
class AccessChange:
    """Puts roles and users in the place of those of the same names; None: there is none any more.

    It counts only where nothing has changed since `epoch`. So nobody undoes what he has not seen.
    """

    epoch: int
    roles: Mapping[str, Role | None] = field(default_factory=dict)
    users: Mapping[str, User | None] = field(default_factory=dict)


class Access:
    """All users and roles as of one epoch. Never changes: `changed` gives the next one."""

    __slots__ = ("_of_tokens", "_rights", "epoch", "roles", "users")

    def __init__(
        self, epoch: int = 0, roles: Iterable[Role] = (), users: Iterable[User] = ()
    ) -> None:
        """Epoch 0: nothing was ever said about users."""
        self.epoch: Final = epoch
        self.roles: Final[Mapping[str, Role]] = _by_name("roles", roles, ROLES_MAX)
        self.users: Final[Mapping[str, User]] = _by_name("users", users, USERS_MAX)
        self._rights: dict[str, Rights] = {}
        self._of_tokens = {
            token.id: (user.name, token.hash)
            for user in self.users.values()
            for token in user.tokens
        }

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, Access):
            return NotImplemented
        mine, theirs = (self.epoch, self.roles, self.users), (other.epoch, other.roles, other.users)
        return mine == theirs

    __hash__ = None  # type: ignore[assignment]

    def __repr__(self) -> str:
        return f"<Access {self.epoch}: {len(self.users)} users, {len(self.roles)} roles>"

    def rights_of(self, user: str) -> Rights:
        """What `user` may do; nothing where there is none such."""
        known = self._rights.get(user)
        if known is None:
            if user not in self.users:
                return NO_RIGHTS
            roles = [self.roles[name] for name in self.users[user].roles if name in self.roles]
            known = self._rights[user] = Rights(
                Spans(prefix for role in roles for prefix in role.read),
                Spans(prefix for role in roles for prefix in role.write),
                any(role.is_admin for role in roles),
            )
        return known

    def user_of(self, token: str) -> str | None:
        """Whose token this is; None: nobody's. How long that takes tells nothing of any secret."""
        shown = hash_of(token)
        if shown is None:
            return None
        user, known = self._of_tokens.get(shown.id, (None, _NO_HASH))
        return user if hmac.compare_digest(known, shown.hash) else None

    def changed(self, change: AccessChange) -> Access:
        """What `change` makes of it: the same one where something else was changed before."""
        if change.epoch != self.epoch:
            return self
        try:
            return Access(
                self.epoch + 1,
                _replaced(self.roles, change.roles),
                _replaced(self.users, change.users),
            )
        except InvalidArgument:
            return self  # too many; whoever proposed it has not asked `check`


def hash_of(token: str) -> TokenHash | None:
    """What is kept of `token`; None where no token looks like that."""
    found = _TOKEN.fullmatch(token)
    if found is None:
        return None
    return TokenHash(found[1], hashlib.sha256(token.encode("ascii")).digest())


def is_token_id(text: str) -> bool:
    """Whether `text` can be the part of a token that is no secret."""
    return _TOKEN_ID.fullmatch(text) is not None


def token_id_in(text: str) -> str:
    """The id in `text`, which is a token or its id. Raises InvalidArgument, without quoting it."""
    token = hash_of(text.strip())
    token_id = text.strip().lower() if token is None else token.id
    if not is_token_id(token_id):
        raise InvalidArgument(_MALFORMED_ID)
    return token_id


def check_name(kind: str, name: str) -> None:
    """Raises InvalidArgument where no user or role can have that name."""
    if _NAME.fullmatch(name) is None:
        raise InvalidArgument(
            f"{kind} is {name[:100]!r}; a name has 1 to 64 letters, digits, '.', '_', '@' or '-',"
            " and begins with a letter or digit"
        )


def _by_name(kind: str, values: Iterable[N], most: int) -> dict[str, N]:
    """In order of their names, so that equal states have equal bytes."""
    found = {value.name: value for value in sorted(values, key=lambda each: each.name)}
    if len(found) > most:
        raise InvalidArgument(f"{len(found)} {kind}; the limit is {most}")
    return found


def _replaced(before: Mapping[str, N], changes: Mapping[str, N | None]) -> list[N]:
    after: dict[str, N | None] = {**before, **changes}
    return [value for value in after.values() if value is not None]


# --- changes; all raise InvalidArgument where they make no sense


def add_user(access: Access, name: str) -> AccessChange | None:
    """A user without roles and tokens. None, here and below: it is so already."""
    if name in access.users:
        return None
    return _checked(access, AccessChange(access.epoch, users={name: User(name)}))


def remove_user(access: Access, name: str) -> AccessChange | None:
    """Takes a user away, with its tokens."""
    if name not in access.users:
        return None
    return AccessChange(access.epoch, users={name: None})


def add_token(
    access: Access, name: str, token: TokenHash, *, revoke_others: bool = False
) -> AccessChange | None:
    """Another token for a user: the others go on to count, unless they are revoked."""
    user = _user(access, name)
    others = () if revoke_others else tuple(each for each in user.tokens if each.id != token.id)
    tokens = (*others, token)
    if tokens == user.tokens:
        return None
    return AccessChange(access.epoch, users={name: replace(user, tokens=tokens)})


def revoke_tokens(access: Access, name: str, token_id: str = "") -> AccessChange | None:
    """Takes a token from a user; without an id, all."""
    user = _user(access, name)
    if token_id and not is_token_id(token_id):
        raise InvalidArgument(_MALFORMED_ID)
    left = tuple(each for each in user.tokens if token_id and each.id != token_id)
    if left == user.tokens:
        return None
    return AccessChange(access.epoch, users={name: replace(user, tokens=left)})


def grant(access: Access, name: str, role: str) -> AccessChange | None:
    """Gives a user a role."""
    user = _user(access, name)
    _role(access, role)
    if role in user.roles:
        return None
    return AccessChange(access.epoch, users={name: replace(user, roles=(*user.roles, role))})


def revoke(access: Access, name: str, role: str) -> AccessChange | None:
    """Takes a role from a user."""
    user = _user(access, name)
    if role not in user.roles:
        return None
    left = tuple(each for each in user.roles if each != role)
    return AccessChange(access.epoch, users={name: replace(user, roles=left)})


def set_role(access: Access, role: Role) -> AccessChange | None:
    """Makes a role, or has it allow something else."""
    if access.roles.get(role.name) == role:
        return None
    before = _prefix_bytes(access.roles.values())
    after = _prefix_bytes(_replaced(access.roles, {role.name: role}))
    if after > max(before, ALL_PREFIXES_BYTES_MAX):  # roles of 0.2.0 may be larger, and may shrink
        raise InvalidArgument(
            f"the prefixes of all roles would have {after} bytes; the limit is"
            f" {ALL_PREFIXES_BYTES_MAX}: shorten them, or remove roles"
        )
    return _checked(access, AccessChange(access.epoch, roles={role.name: role}))


def remove_role(access: Access, name: str) -> AccessChange | None:
    """Takes a role away, also from the users that have it."""
    if name not in access.roles:
        return None
    users = {
        user.name: replace(user, roles=tuple(each for each in user.roles if each != name))
        for user in access.users.values()
        if name in user.roles
    }
    return AccessChange(access.epoch, {name: None}, users)


def _prefix_bytes(roles: Iterable[Role]) -> int:
    return sum(sum(map(len, role.read + role.write)) for role in roles)


def _checked(access: Access, change: AccessChange) -> AccessChange:
    """Raises InvalidArgument where there would be too many."""
    Access(0, _replaced(access.roles, change.roles), _replaced(access.users, change.users))
    return change


def _user(access: Access, name: str) -> User:
    if name not in access.users:
        raise InvalidArgument(f"there is no user {name[:100]!r}: kvstore user add makes one")
    return access.users[name]


def _role(access: Access, name: str) -> Role:
    if name not in access.roles:
        raise InvalidArgument(f"there is no role {name[:100]!r}: kvstore role set makes one")
    return access.roles[name]
