"""Probe users, who check that changes to their permissions are enforced while they work.

An operator revokes or restores a probe user's permission through its role, the role's keys, its
token or the user itself. Every node must enforce the change within `PROPAGATION_S` of its
acknowledgement. Like sessions, probe users work with any clock.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from random import Random
from typing import Final

from kvstore.client import AsyncClient, Consistency, Receipt
from kvstore.client.admin.access import Users
from kvstore.errors import (
    InvalidArgument,
    KVStoreError,
    PermissionDenied,
    Unauthenticated,
)
from kvstore.proof.judge.finding import Violation
from kvstore.security.access import Role

LATE_S: Final = 1.0
"""The time within which a change must take effect (docs/security.md)."""
INVARIANT: Final = "permissions"
PREFIX: Final = b"visitor/"
"""The prefix of all probe users' keys."""
_AGAIN_S: Final = 0.1

OpenClient = Callable[[str], AsyncClient]
"""Creates a client that authenticates with the given token."""
Reaches = Callable[[str, float], bool]
"""Returns whether a node has been in contact with its peers since the given loop time."""


@dataclass(slots=True)
class Visitor:
    """A test user whose permission is revoked and restored, and its acknowledged state."""

    name: str
    token: str = ""
    may: bool | None = None
    """Whether the user may use its keys; None while that is being changed."""
    since_s: float = math.inf
    """When the last change was acknowledged."""
    taken: Way | None = None
    """How the permission was revoked."""
    checked: dict[bool, int] = field(default_factory=lambda: {True: 0, False: 0})
    """How often the user was correctly allowed (True) and correctly denied (False) access."""

    @property
    def prefix(self) -> bytes:
        """The prefix of the user's keys."""
        return PREFIX + self.name.encode() + b"/"

    def role(self, *, is_its_own: bool = True) -> Role:
        """Returns the test user's role: with access to its own keys, or only to unrelated keys."""
        keys = (self.prefix if is_its_own else PREFIX + b"nobody/",)
        return Role(self.name, keys, keys)


@dataclass(frozen=True, slots=True)
class Way:
    """A way to revoke a permission and to restore it. Both steps are safe to repeat."""

    take: Callable[[Users, Visitor], Awaitable[None]]
    give: Callable[[Users, Visitor], Awaitable[None]]


async def _new_token(users: Users, visitor: Visitor) -> None:
    visitor.token = await users.new_token(visitor.name, revoke_others=True)


async def _add(users: Users, visitor: Visitor) -> None:
    await users.add(visitor.name)
    await users.grant(visitor.name, visitor.name)
    await _new_token(users, visitor)


async def introduce(users: Users, visitor: Visitor) -> None:
    """Creates the user with its role and a token."""
    await users.set_role(visitor.role())
    await _add(users, visitor)
    visitor.may, visitor.since_s = True, asyncio.get_running_loop().time()


WAYS: Final = (
    Way(lambda users, who: users.revoke(who.name, who.name), lambda u, w: u.grant(w.name, w.name)),
    Way(
        lambda users, who: users.set_role(who.role(is_its_own=False)),
        lambda users, who: users.set_role(who.role()),
    ),
    Way(lambda users, who: users.revoke_token(who.name), _new_token),
    Way(lambda users, who: users.remove(who.name), _add),
)


async def insist(change: Callable[[], Awaitable[None]]) -> None:
    """Retries `change` until it is acknowledged."""
    while True:
        try:
            return await change()
        except InvalidArgument as problem:
            raise Violation("the load breaks no rule", repr(problem)) from problem
        except KVStoreError:
            await asyncio.sleep(_AGAIN_S)


async def change(users: Users, visitor: Visitor, random: Random) -> None:
    """Revokes or restores the user's permission, and waits for the acknowledgement."""
    way, taken = visitor.taken or random.choice(WAYS), visitor.taken is not None
    step = way.give if taken else way.take
    visitor.may = None
    await insist(lambda: step(users, visitor))
    visitor.taken = None if taken else way
    visitor.may, visitor.since_s = taken, asyncio.get_running_loop().time()


async def visit(
    client: AsyncClient, visitor: Visitor, random: Random, reaches: Reaches, late_s: float = LATE_S
) -> None:
    """Reads or writes a key as `user`, and raises Violation if the permission is not enforced.

    A change need not be enforced until `propagation_s` after its acknowledgement, nor by a node for
    which `must_know` returns False.
    """
    now_s, may, since_s = asyncio.get_running_loop().time, visitor.may, visitor.since_s
    if now_s() - since_s < late_s:
        may = None
    level = random.choice((Consistency.LINEARIZABLE, Consistency.LINEARIZABLE, Consistency.SESSION))
    key, told = visitor.prefix + b"%d" % random.randrange(8), ""
    receipts: list[Receipt] = []
    try:
        if random.random() < 0.5:
            await client.put(key, b"x", receipts=receipts)
            level = Consistency.LINEARIZABLE
        else:
            receipts.append((await client.read(key, consistency=level)).receipt)
    except (PermissionDenied, Unauthenticated) as refusal:
        told = str(refusal)
    except KVStoreError:
        return
    if may is None or (visitor.may, visitor.since_s) != (may, since_s):
        return  # the permission changed meanwhile
    ago = f"{now_s() - since_s:.3f} s after that was acknowledged"
    if may and told:
        raise Violation(INVARIANT, f"{visitor.name} may use its keys, and is refused {ago}: {told}")
    if not may and not told:
        # A node that is cut off keeps serving session reads of old data, and may serve writes too.
        if level is not Consistency.LINEARIZABLE or not reaches(receipts[-1].node, since_s):
            return
        detail = f"{visitor.name} was shut out, and {receipts[-1].node} serves it {ago}"
        raise Violation(INVARIANT, detail)
    visitor.checked[may] += 1
