"""Test users (probe users) that check that permission changes are enforced while they work.

An operator revokes or restores a probe user's permission by changing the user's role, the keys
that the role covers, the user's token or the user itself. Every node must enforce the change
within `PROPAGATION_S` after it was acknowledged. Like workload sessions, probe users work with
a real or a simulated clock.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random
from typing import Final

from kvstore import AsyncClient, Consistency, Receipt
from kvstore.client.admin.access import UserManager
from kvstore.errors import (
    InvalidArgument,
    KVStoreError,
    PermissionDenied,
    Unauthenticated,
)
from kvstore.proof.judge.finding import Violation
from kvstore.security.access import Role

PROPAGATION_S: Final = 1.0
"""The time within which a change must take effect (docs/operate/security.md)."""
INVARIANT: Final = "permissions"
PREFIX: Final = b"visitor/"
"""The prefix of all probe users' keys."""
_RETRY_S: Final = 0.1

MustKnowChange = Callable[[str, float], bool]
"""Returns whether a node has been in contact with its peers since the given loop time."""


@dataclass(slots=True)
class ProbeUser:
    """A test user whose permission is revoked and restored, and its acknowledged state."""

    name: str
    token: str = ""
    is_allowed: bool | None = None
    """Whether the user may use its keys; None while that is being changed."""
    since_s: float = math.inf
    """When the last change was acknowledged."""
    revocation: Revocation | None = None
    """How the permission was revoked."""
    verified_counts: dict[bool, int] = field(default_factory=lambda: {True: 0, False: 0})
    """How often the user was correctly allowed (True) and correctly denied (False) access."""

    @property
    def prefix(self) -> bytes:
        """The prefix of the user's keys."""
        return PREFIX + self.name.encode() + b"/"

    def role(self, *, has_access: bool = True) -> Role:
        """Returns the test user's role: with access to its own keys, or only to unrelated keys."""
        keys = (self.prefix if has_access else PREFIX + b"nobody/",)
        return Role(self.name, keys, keys)


@dataclass(frozen=True, slots=True)
class Revocation:
    """A way to revoke a permission and to restore it. Both steps are safe to repeat."""

    revoke: Callable[[UserManager, ProbeUser], Awaitable[object]]
    restore: Callable[[UserManager, ProbeUser], Awaitable[object]]


async def _new_token(users: UserManager, user: ProbeUser) -> None:
    user.token = await users.new_token(user.name, revoke_others=True)


async def _add_user(users: UserManager, user: ProbeUser) -> None:
    await users.add(user.name)
    await users.grant(user.name, user.name)
    await _new_token(users, user)


async def create_user(users: UserManager, user: ProbeUser) -> None:
    """Creates the user with its role and a token."""
    await users.set_role(user.role())
    await _add_user(users, user)
    user.is_allowed, user.since_s = True, asyncio.get_running_loop().time()


REVOCATIONS: Final = (
    Revocation(
        lambda users, who: users.revoke(who.name, who.name), lambda u, w: u.grant(w.name, w.name)
    ),
    Revocation(
        lambda users, who: users.set_role(who.role(has_access=False)),
        lambda users, who: users.set_role(who.role()),
    ),
    Revocation(lambda users, who: users.revoke_token(who.name), _new_token),
    Revocation(lambda users, who: users.remove(who.name), _add_user),
)


async def retry_until_acknowledged(change: Callable[[], Awaitable[object]]) -> None:
    """Retries `change` until it is acknowledged."""
    while True:
        try:
            await change()
            return
        except InvalidArgument as problem:
            raise Violation("the load breaks no rule", repr(problem)) from problem
        except KVStoreError:
            await asyncio.sleep(_RETRY_S)


async def toggle_permission(users: UserManager, user: ProbeUser, random: Random) -> None:
    """Revokes or restores the user's permission, and waits for the acknowledgement."""
    revocation, is_revoked = (
        user.revocation or random.choice(REVOCATIONS),
        user.revocation is not None,
    )
    step = revocation.restore if is_revoked else revocation.revoke
    user.is_allowed = None
    await retry_until_acknowledged(lambda: step(users, user))
    user.revocation = None if is_revoked else revocation
    user.is_allowed, user.since_s = is_revoked, asyncio.get_running_loop().time()


async def check_access(
    client: AsyncClient,
    token: str,
    user: ProbeUser,
    random: Random,
    must_know: MustKnowChange,
    propagation_s: float = PROPAGATION_S,
) -> None:
    """Reads or writes a key as `user`, and checks that its permission is enforced.

    Raises Violation if it is not. A change of the permission need not be enforced until
    `propagation_s` after the change was acknowledged. A node for which `must_know` returns
    False need not enforce a revocation. Nothing is checked if `token`, which `client` presents,
    has been replaced.
    """
    now_s, is_allowed, since_s = asyncio.get_running_loop().time, user.is_allowed, user.since_s
    if now_s() - since_s < propagation_s or token != user.token:
        is_allowed = None
    level = random.choice((Consistency.LINEARIZABLE, Consistency.LINEARIZABLE, Consistency.SESSION))
    key, denial = user.prefix + b"%d" % random.randrange(8), ""
    receipts: list[Receipt] = []
    try:
        if random.random() < 0.5:
            await client.put(key, b"x", receipts=receipts)
            level = Consistency.LINEARIZABLE
        else:
            receipts.append((await client.read(key, consistency=level)).receipt)
    except (PermissionDenied, Unauthenticated) as refusal:
        denial = str(refusal)
    except KVStoreError:
        return
    if is_allowed is None or (user.is_allowed, user.since_s) != (is_allowed, since_s):
        return  # the permission changed meanwhile
    ago = f"{now_s() - since_s:.3f} s after that was acknowledged"
    if is_allowed and denial:
        raise Violation(INVARIANT, f"{user.name} may use its keys, and is refused {ago}: {denial}")
    if not is_allowed and not denial:
        # A node that is cut off keeps serving session reads of old data, and may serve writes too.
        if level is not Consistency.LINEARIZABLE or not must_know(receipts[-1].node, since_s):
            return
        detail = f"{user.name} was shut out, and {receipts[-1].node} serves it {ago}"
        raise Violation(INVARIANT, detail)
    user.verified_counts[is_allowed] += 1
