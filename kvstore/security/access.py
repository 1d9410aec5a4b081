"""Users, roles and their permissions. This module is pure; the meta group stores the state.

A user has roles, and tokens that authenticate it. A role has key prefixes to read, key prefixes to
write, and an admin flag.

A user may do whatever any of its roles allows. Read and write permissions are separate. An admin
manages the cluster and its users, but the flag alone gives no access to keys.
"""

import hashlib
import hmac
import re
import secrets
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field, replace
from typing import Final

from kvstore.codec.key_ranges import KeyRangeSet
from kvstore.errors import InvalidArgument
from kvstore.security.token_format import TOKEN_PREFIX, id_of_token

USERS_MAX: Final = 1000
ROLES_MAX: Final = 1000
PREFIXES_MAX: Final = 64
"""The most read prefixes, and the most write prefixes, of one role."""
ROLES_PER_USER_MAX: Final = 16
TOKENS_PER_USER_MAX: Final = 8
PREFIX_BYTES_MAX: Final = 4096
ALL_PREFIXES_BYTES_MAX: Final = 4 << 20
"""The size limit on the prefixes of all roles together: nodes store the roles as one record, and
send them in one message."""

_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._@-]{0,63}")
_TOKEN_ID: Final = re.compile(r"[0-9a-f]{16}")
_NO_HASH: Final = bytes(32)
_MALFORMED_ID: Final = (
    "nothing was revoked: the id of a token has 16 hexadecimal digits (kvstore user list)"
)


@dataclass(frozen=True, slots=True)
class Role:
    """A named set of permissions."""

    name: str
    read: tuple[bytes, ...] = ()
    """The prefixes of the keys that the role may read. An empty prefix covers all keys."""
    write: tuple[bytes, ...] = ()
    is_admin: bool = False
    """Whether the role may manage the cluster and its users."""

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
    """The stored form of a token: enough to verify it, but not to reconstruct it."""

    id: str
    """The public part of the token: 16 hexadecimal digits."""
    hash: bytes = field(repr=False)
    """SHA-256 of the whole token. The secret has 256 random bits, so no slow hash is needed."""


@dataclass(frozen=True, slots=True)
class User:
    """An identity that a token or a certificate authenticates."""

    name: str
    roles: tuple[str, ...] = ()
    tokens: tuple[TokenHash, ...] = ()
    """The user's tokens, oldest first."""

    def __post_init__(self) -> None:
        check_name("user", self.name)
        if len(self.roles) > ROLES_PER_USER_MAX:
            raise InvalidArgument(f"{len(self.roles)} roles; the limit is {ROLES_PER_USER_MAX}")
        if len(self.tokens) > TOKENS_PER_USER_MAX:
            raise InvalidArgument(
                f"user {self.name} has {TOKENS_PER_USER_MAX} tokens, and that is the limit: revoke"
                f" unused tokens"
            )


@dataclass(frozen=True, slots=True)
class Rights:
    """The combined permissions of all roles of a user."""

    reads: KeyRangeSet
    writes: KeyRangeSet
    is_admin: bool = False
    may_resolve_transactions: bool = False
    """Whether the caller may resolve transactions that others have abandoned."""

    @property
    def covers_all_keys(self) -> bool:
        """Whether every key may be read and written, so that no key needs a check."""
        return self.reads.has_all_keys and self.writes.has_all_keys


NO_RIGHTS: Final = Rights(KeyRangeSet(()), KeyRangeSet(()))
NODE_RIGHTS: Final = Rights(KeyRangeSet(()), KeyRangeSet(()), may_resolve_transactions=True)
"""The rights of a node. A node's certificate gives no access to keys."""


@dataclass(frozen=True, slots=True)
class AccessChange:
    """Replaces roles and users by name; None deletes one.

    The change applies only if the state is still at `epoch`, so it cannot undo a concurrent change.
    """

    epoch: int
    roles: Mapping[str, Role | None] = field(default_factory=dict)
    users: Mapping[str, User | None] = field(default_factory=dict)


class Access:
    """An immutable version (epoch) of all users and roles. `with_change` returns the next
    version."""

    __slots__ = ("_by_token_id", "_rights", "epoch", "roles", "stamp", "users")

    def __init__(
        self, epoch: int = 0, roles: Iterable[Role] = (), users: Iterable[User] = ()
    ) -> None:
        """Version (`epoch`) 0 is the initial state, before any change."""
        self.epoch: Final = epoch
        self.stamp: Final = object()
        """Identifies this state, without keeping its users in memory. An epoch can repeat."""
        self.roles: Final[Mapping[str, Role]] = _by_name("roles", roles, ROLES_MAX)
        self.users: Final[Mapping[str, User]] = _by_name("users", users, USERS_MAX)
        self._rights: dict[str, Rights] = {}
        self._by_token_id = {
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
        """Returns the permissions of `user`. An unknown user has none."""
        known = self._rights.get(user)
        if known is None:
            if user not in self.users:
                return NO_RIGHTS
            roles = self.roles_of(user)
            known = self._rights[user] = Rights(
                KeyRangeSet.of_prefixes(prefix for role in roles for prefix in role.read),
                KeyRangeSet.of_prefixes(prefix for role in roles for prefix in role.write),
                any(role.is_admin for role in roles),
            )
        return known

    def roles_of(self, user: str) -> list[Role]:
        """Returns the roles of `user`. An unknown user has none."""
        names = self.users[user].roles if user in self.users else ()
        return [self.roles[name] for name in names if name in self.roles]

    def user_of(self, token: str) -> str | None:
        """Returns the owner of `token`, or None. The secret is compared in constant time."""
        presented = hash_token(token)
        if presented is None:
            return None
        user, known = self._by_token_id.get(presented.id, (None, _NO_HASH))
        return user if hmac.compare_digest(known, presented.hash) else None

    def owner_of(self, token_id: str) -> str | None:
        """Returns the user who has the token with this id, or None. An id is no secret."""
        return self._by_token_id.get(token_id, (None, _NO_HASH))[0]

    def with_change(self, change: AccessChange) -> Access:
        """Returns the state after `change`, or this state if the change is outdated or invalid."""
        if change.epoch != self.epoch:
            return self
        try:
            return Access(
                self.epoch + 1,
                _replaced(self.roles, change.roles),
                _replaced(self.users, change.users),
            )
        except InvalidArgument:
            return self  # over a limit; the proposer skipped `_require_within_limits`


def new_token(cluster_id: str = "") -> str:
    """Returns a new token with a secret of 256 random bits. Its id ends in the cluster's tag."""
    token_id = secrets.token_hex(5) + cluster_tag(cluster_id)
    return f"{TOKEN_PREFIX}_{token_id}_{secrets.token_urlsafe(32)}"


def cluster_tag(cluster_id: str) -> str:
    """Returns the six hexadecimal digits that end the id of each token made in this cluster.

    By them, a mirror tells a standby's own token from a copy of one that the source has revoked.
    """
    return hashlib.sha256(cluster_id.encode()).hexdigest()[:6]


def hash_token(token: str) -> TokenHash | None:
    """Returns the id and hash that are stored for `token`, or None if it is malformed."""
    if not (token_id := id_of_token(token)):
        return None
    return TokenHash(token_id, hashlib.sha256(token.encode("ascii")).digest())


def is_token_id(text: str) -> bool:
    """Returns whether `text` has the form of a token id, the public part of a token."""
    return _TOKEN_ID.fullmatch(text) is not None


def parse_token_id(text: str) -> str:
    """Returns the id in `text`, a token or its id. Raises InvalidArgument, without quoting
    `text`."""
    token = hash_token(text.strip())
    token_id = text.strip().lower() if token is None else token.id
    if not is_token_id(token_id):
        raise InvalidArgument(_MALFORMED_ID)
    return token_id


def check_name(kind: str, name: str) -> None:
    """Raises InvalidArgument if `name` is not a valid user or role name."""
    if _NAME.fullmatch(name) is None:
        raise InvalidArgument(
            f"{kind} is {name[:100]!r}; a name has 1 to 64 letters, digits, '.', '_', '@' or '-',"
            " and begins with a letter or digit"
        )


def _by_name[N: ("Role", "User")](kind: str, values: Iterable[N], limit: int) -> dict[str, N]:
    """Returns a dict of `values` by name, sorted so that its encoding is deterministic.

    Raises InvalidArgument if there are more than `limit` values. `kind` names the values
    in that error.
    """
    found = {value.name: value for value in sorted(values, key=lambda each: each.name)}
    if len(found) > limit:
        raise InvalidArgument(f"{len(found)} {kind}; the limit is {limit}")
    return found


def _replaced[N: ("Role", "User")](
    before: Mapping[str, N], changes: Mapping[str, N | None]
) -> list[N]:
    after: dict[str, N | None] = {**before, **changes}
    return [value for value in after.values() if value is not None]


# Changes. Each function returns None if nothing would change, and raises InvalidArgument if the
# request is invalid.


def add_user(access: Access, name: str) -> AccessChange | None:
    """Returns the change that adds a user without roles or tokens."""
    if name in access.users:
        return None
    return _require_within_limits(access, AccessChange(access.epoch, users={name: User(name)}))


def restore_user(access: Access, user: User) -> AccessChange | None:
    """Returns the change that adds a user from a backup, unless the name is taken.

    A token whose id already belongs to another user stays with that user.
    """
    if user.name in access.users:
        return None
    for role in user.roles:
        _require_role(access, role)
    taken = {token.id for other in access.users.values() for token in other.tokens}
    added = replace(user, tokens=tuple(each for each in user.tokens if each.id not in taken))
    return _require_within_limits(access, AccessChange(access.epoch, users={user.name: added}))


def remove_user(access: Access, name: str) -> AccessChange | None:
    """Returns the change that removes a user and its tokens."""
    if name not in access.users:
        return None
    return AccessChange(access.epoch, users={name: None})


def add_token(
    access: Access, name: str, token: TokenHash, *, revoke_others: bool = False
) -> AccessChange | None:
    """Returns the change that adds a token. The user's other tokens stay valid unless
    `revoke_others`."""
    user = _require_user(access, name)
    others = () if revoke_others else tuple(each for each in user.tokens if each.id != token.id)
    tokens = (*others, token)
    if tokens == user.tokens:
        return None
    return AccessChange(access.epoch, users={name: replace(user, tokens=tokens)})


def revoke_tokens(access: Access, name: str, token_id: str = "") -> AccessChange | None:
    """Returns the change that revokes one token of a user, or all if `token_id` is empty."""
    user = _require_user(access, name)
    if token_id and not is_token_id(token_id):
        raise InvalidArgument(_MALFORMED_ID)
    left = tuple(each for each in user.tokens if token_id and each.id != token_id)
    if left == user.tokens:
        return None
    return AccessChange(access.epoch, users={name: replace(user, tokens=left)})


def grant(access: Access, name: str, role: str) -> AccessChange | None:
    """Returns the change that grants a role to a user."""
    user = _require_user(access, name)
    _require_role(access, role)
    if role in user.roles:
        return None
    return AccessChange(access.epoch, users={name: replace(user, roles=(*user.roles, role))})


def revoke(access: Access, name: str, role: str) -> AccessChange | None:
    """Returns the change that revokes a role from a user."""
    user = _require_user(access, name)
    if role not in user.roles:
        return None
    left = tuple(each for each in user.roles if each != role)
    return AccessChange(access.epoch, users={name: replace(user, roles=left)})


def set_role(access: Access, role: Role) -> AccessChange | None:
    """Returns the change that creates or replaces a role."""
    if access.roles.get(role.name) == role:
        return None
    before = _prefix_bytes(access.roles.values())
    after = _prefix_bytes(_replaced(access.roles, {role.name: role}))
    if after > max(before, ALL_PREFIXES_BYTES_MAX):  # roles of 0.2.0 may be larger, and may shrink
        raise InvalidArgument(
            f"the prefixes of all roles would have {after} bytes; the limit is"
            f" {ALL_PREFIXES_BYTES_MAX}: shorten them, or remove roles"
        )
    return _require_within_limits(access, AccessChange(access.epoch, roles={role.name: role}))


def remove_role(access: Access, name: str) -> AccessChange | None:
    """Returns the change that removes a role and revokes it from all users."""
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


def _require_within_limits(access: Access, change: AccessChange) -> AccessChange:
    """Returns `change`. Raises InvalidArgument if it would exceed the limit of users or roles."""
    Access(0, _replaced(access.roles, change.roles), _replaced(access.users, change.users))
    return change


def _require_user(access: Access, name: str) -> User:
    if name not in access.users:
        raise InvalidArgument(f"there is no user {name[:100]!r}: kvstore user add makes one")
    return access.users[name]


def _require_role(access: Access, name: str) -> Role:
    if name not in access.roles:
        raise InvalidArgument(f"there is no role {name[:100]!r}: kvstore role set makes one")
    return access.roles[name]
