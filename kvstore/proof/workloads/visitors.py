"""Users whose permissions change while they use a cluster, and who check what holds.

An operator takes a permission from a visitor, or gives it back: by the role, the keys of the role,
the token or the user itself. `LATE_S` after that was acknowledged, every node has to know. Visitors
run under any clock, as sessions do.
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
"""By then a change has taken effect (docs/security.md)."""
INVARIANT: Final = "permissions"
PREFIX: Final = b"visitor/"
"""Begins the keys of all visitors."""
_AGAIN_S: Final = 0.1

OpenClient = Callable[[str], AsyncClient]
"""Makes the client of somebody who shows a token."""
Reaches = Callable[[str, float], bool]
"""Whether a node has heard the others all the time since a moment of the loop's clock."""


@dataclass(slots=True)
class Visitor:
    """A user, and what was acknowledged about it."""

    name: str
    token: str = ""
    may: bool | None = None
    """Whether it may use its keys; None: that is being changed."""
    since_s: float = math.inf
    """When the last change was acknowledged."""
    taken: Way | None = None
    """By what it lost its permission."""
    checked: dict[bool, int] = field(default_factory=lambda: {True: 0, False: 0})
    """How often it was allowed, and refused, when it had to be."""

    @property
    def prefix(self) -> bytes:
        """Of its keys."""
        return PREFIX + self.name.encode() + b"/"

    def role(self, *, is_its_own: bool = True) -> Role:
        """For its keys, or for others."""
        keys = (self.prefix if is_its_own else PREFIX + b"nobody/",)
        return Role(self.name, keys, keys)


@dataclass(frozen=True, slots=True)
class Way:
    """To take a permission, and to give it back. Both may be done again."""

    take: Callable[[Users, Visitor], Awaitable[None]]
    give: Callable[[Users, Visitor], Awaitable[None]]


async def _new_token(users: Users, visitor: Visitor) -> None:
    visitor.token = await users.new_token(visitor.name, revoke_others=True)


async def _add(users: Users, visitor: Visitor) -> None:
    await users.add(visitor.name)
    await users.grant(visitor.name, visitor.name)
    await _new_token(users, visitor)


async def introduce(users: Users, visitor: Visitor) -> None:
    """Makes the user with its role and a token."""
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
    """Makes a change until it is acknowledged."""
    while True:
        try:
            return await change()
        except InvalidArgument as problem:
            raise Violation("the load breaks no rule", repr(problem)) from problem
        except KVStoreError:
            await asyncio.sleep(_AGAIN_S)


async def change(users: Users, visitor: Visitor, random: Random) -> None:
    """Takes the visitor's permission or gives it back; returns when that is acknowledged."""
    way, taken = visitor.taken or random.choice(WAYS), visitor.taken is not None
    step = way.give if taken else way.take
    visitor.may = None
    await insist(lambda: step(users, visitor))
    visitor.taken = None if taken else way
    visitor.may, visitor.since_s = taken, asyncio.get_running_loop().time()


async def visit(
    client: AsyncClient, visitor: Visitor, random: Random, reaches: Reaches, late_s: float = LATE_S
) -> None:
    """Uses a key once; raises Violation where the answer is wrong by what was acknowledged."""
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
        return  # it was changed meanwhile
    ago = f"{now_s() - since_s:.3f} s after that was acknowledged"
    if may and told:
        raise Violation(INVARIANT, f"{visitor.name} may use its keys, and is refused {ago}: {told}")
    if not may and not told:
        # Session reads of old data go on where a node is cut off, and so may do writes.
        if level is not Consistency.LINEARIZABLE or not reaches(receipts[-1].node, since_s):
            return
        detail = f"{visitor.name} was shut out, and {receipts[-1].node} serves it {ago}"
        raise Violation(INVARIANT, detail)
    visitor.checked[may] += 1
