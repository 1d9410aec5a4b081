"""Keeps the users and roles of a standby like those of its source."""

import asyncio
import math
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final, NamedTuple

from kvstore import (
    AsyncClient,
    InvalidArgument,
    OutcomeUnknown,
    PermissionDenied,
    ResourceExhausted,
    Unavailable,
)
from kvstore.client.admin.access import UserManager
from kvstore.client.admin.following.revocations import plan_revocations
from kvstore.client.admin.following.user_changes import (
    Change,
    FollowedUsers,
    Link,
    at_first_look,
    compared,
    differences,
    entries_of,
    plan_changes,
)
from kvstore.cluster.errors import RAISE_LIMIT
from kvstore.datatools.bulk.rows import STATE_KEY_SUFFIX
from kvstore.datatools.mirror.promotion_records import recall_users
from kvstore.datatools.mirror.sides import Warn, label_errors, require_distinct
from kvstore.datatools.mirror.state import MirrorState, decode_state
from kvstore.datatools.mirror.target import MirrorTarget
from kvstore.security.access import Access
from kvstore.security.certificates import read_certificate_name
from kvstore.security.tls_contexts import USER_URI_PREFIX

RETRY_EVERY_S: Final = 30.0
TURN_S: Final = 3.0
"""How long the keys wait while a mirror changes users, which takes about 0.2 s for each."""
_TIMEOUT_S: Final = 5.0
_DIFFERENCES_SHOWN: Final = 10
_ADVICE: Final = "make the mirror's user an admin of both clusters"


class UserFollower:
    """Carries changes of users to a mirror's claimed target. For a prefix, only revocations.

    Call `follow` once `read` has found a change, and the source is known not to have gone back.
    """

    def __init__(self, source: AsyncClient, target: MirrorTarget, warn: Warn) -> None:
        self.problem = ""
        """Why the target may lack changes of users. Empty if the last attempt has succeeded."""
        self.added: Final = Counter[str]()
        """How many entries of each kind the target has got."""
        self._source, self._target, self._warn = source, target, warn
        self._original = Access()
        self._followed: tuple[int, int, int] | None = None
        """The versions of both clusters' users when they last agreed, and the target's recovery."""
        self._now_s = asyncio.get_running_loop().time
        self._due_s = self._now_s()

    async def poll(self) -> bool:
        """Returns whether there is a change to follow. Pauses for a while after an error."""
        if self._now_s() >= self._due_s:
            with self.surviving_errors():
                has_change = await self.read()
                if not has_change:
                    self.problem = ""
                return has_change
        return False

    @contextmanager
    def surviving_errors(self) -> Iterator[None]:
        """Notes an error that concerns only the users, because the keys must go on regardless."""
        try:
            yield
        except (Unavailable, OutcomeUnknown, ResourceExhausted) as problem:
            self.problem, self._due_s = str(problem), self._now_s() + _TIMEOUT_S
        except (PermissionDenied, InvalidArgument) as problem:
            if self._target.prefix and isinstance(problem, PermissionDenied):
                self._due_s = self._now_s() + RETRY_EVERY_S  # one tenant's mirror needs no admin
                return
            if str(problem) != self.problem:
                advice = f"; {_ADVICE}" * isinstance(problem, PermissionDenied)
                self._warn(f"the standby does not follow the source's users: {problem}{advice}")
            self.problem, self._due_s = str(problem), self._now_s() + RETRY_EVERY_S

    async def read(self) -> bool:
        """Reads both clusters' users, and returns whether either has changed them."""
        with label_errors("source"):
            self._original = await UserManager(self._source, _TIMEOUT_S).export()
        if not self._original.epoch:
            return False
        with label_errors("target"):
            present = await UserManager(self._target.client, _TIMEOUT_S).export()
        return self._followed != self._version(present)

    async def follow(self, for_s: float = math.inf, *, is_claimed: bool = True) -> None:
        """Changes the target's users, and leaves the rest to the next call after `for_s`. Can be
        repeated after any interruption. Saves no state unless the target `is_claimed`."""
        manager, until_s = UserManager(self._target.client, _TIMEOUT_S), self._now_s() + for_s
        first_epoch = None
        while True:
            with label_errors("target"):
                present = await manager.export()
            first_epoch = present.epoch if first_epoch is None else first_epoch
            changes, refusal = await self._plan(present, saves=is_claimed)
            if changes and is_claimed:
                await self._target.require_claim()
            epoch: int | None = present.epoch
            for change in changes:
                if epoch is None:  # somebody else has changed the users
                    break
                try:
                    with label_errors("target"):
                        epoch = await manager.change_at(epoch, change.request)
                except InvalidArgument as problem:  # one user over a limit must not stop the others
                    refusal = problem
                    continue
                if epoch is not None:
                    self._report(change, present)
                if self._now_s() >= until_s:
                    return
            if epoch == present.epoch:
                break
        if present.epoch != first_epoch:
            await manager.wait_until_propagated(present.epoch)
        if refusal is not None:
            raise refusal
        self._followed = self._version(present)

    async def _plan(
        self, present: Access, *, saves: bool
    ) -> tuple[list[Change], InvalidArgument | None]:
        """Saves what the next changes rely on. Returns them, and why others have to wait."""
        target, state = self._target, self._target.state
        link = _link(state.source, state.target, target.client, present)
        known, changes = await _compare(
            self._source, target, link, state.users, self._original, present
        )
        if saves and known != state.users:
            if refusal := await self._lack_of_room(state.changed(users=known)):
                return [each for each in changes if each.removes], refusal
            await target.save(state.changed(users=known))
            if state.users is None:
                self._name_own_users(known, present)
        return changes, None

    def _name_own_users(self, known: FollowedUsers, present: Access) -> None:
        own = map(entries_of(present).__getitem__, known.only_in_target)
        if names := sorted(each.name for each in own if each.kind == "user"):
            self._warn(f"these users are only in the target, and stay there: {summary(names)}")

    def _report(self, change: Change, before: Access) -> None:
        """Logs a change, unless it only brings a new name."""
        kind, name, _detail = change.entry
        if not (change.removes or change.reason or change.entry.detail):
            is_new = name not in (before.roles if kind == "role" else before.users)
            if is_new and not (self._followed and self._followed[0] == self._original.epoch):
                self.added[kind] += 1
                return
        done = f"removed {change.entry} from" if change.removes else f"set {change.entry} in"
        self._warn(f"{done} the target, {change.reason or 'as in the source'}")

    async def add_missing(self) -> None:
        """Adds only the users and roles whose names are unused in the target."""
        with label_errors("target"):
            own = await UserManager(self._target.client).restore(self._original)
        self.added["user"] += len(self._original.users.keys() - own.users)
        self.added["role"] += len(self._original.roles.keys() - own.roles)

    def _version(self, present: Access) -> tuple[int, int, int]:
        return self._original.epoch, present.epoch, self._target.state.target_recovery_index

    async def _lack_of_room(self, state: MirrorState) -> InvalidArgument | None:
        """Returns an error unless `state` leaves room for what the copy of keys adds."""
        with label_errors("target"):
            limit = (await self._target.client.cluster_map()).settings.value_bytes_max
        if 4 * len(state.encode()) <= 3 * limit:
            return None
        return InvalidArgument(
            f"they are too many for the target's values of {limit} bytes; {RAISE_LIMIT}"
        )


def _link(source_id: str, target_id: str, target: AsyncClient, present: Access) -> Link:
    core = target._core
    token_id = core.login.token_id
    user = present.owner_of(token_id)
    if user is None and core.tls and core.tls.files.cert:
        user = read_certificate_name(core.tls.files.cert, USER_URI_PREFIX)
    return Link(source_id, target_id, user or "", token_id)


async def _compare(
    source: AsyncClient,
    target: MirrorTarget,
    link: Link,
    saved: FollowedUsers | None,
    original: Access,
    present: Access,
) -> tuple[FollowedUsers, list[Change]]:
    """Returns what is now known, and the next changes. At the first look, when nothing is `saved`,
    it asks for the records of earlier promotions."""
    if target.prefix:
        return plan_revocations(saved or FollowedUsers(), original, present, link, target.prefix)
    if saved is None:
        differing = sorted(entries_of(original).keys() ^ entries_of(present).keys())
        with label_errors("source"):
            failback = await recall_users(source, link.standby_id, differing)
        with label_errors("target"):
            earlier = await recall_users(target.client, link.source_id, differing)
        recorded = FollowedUsers(
            failback.shared + earlier.shared, only_in_source=failback.only_in_source
        )
        saved = at_first_look(recorded, original, present)
    known = compared(saved, original, present, link)
    return known, plan_changes(known, original, present, link)


class UserComparison(NamedTuple):
    """How the users and roles of two clusters differ."""

    lines: list[str]
    is_followed: bool
    """Whether a mirror would change nothing, so that the lines name only the clusters' own."""


async def compare_users(
    source: AsyncClient, target: AsyncClient, prefix: bytes = b""
) -> UserComparison:
    """Compares the users as a mirror of `prefix` does. Raises PermissionDenied."""
    ids = await require_distinct(source, target)
    with label_errors("source"):
        original = await UserManager(source).export()
    with label_errors("target"):
        present = await UserManager(target).export()
        state = decode_state(await target.get(prefix + STATE_KEY_SUFFIX) or b"")
    link, lines = _link(*ids, target, present), differences(original, present)
    if not (original.epoch and lines):
        return UserComparison(lines, is_followed=True)
    standby, saved = MirrorTarget(target, prefix), state.users if state else None
    _known, changes = await _compare(source, standby, link, saved, original, present)
    return UserComparison(lines, is_followed=not changes)


def summary(lines: list[str]) -> str:
    """Joins the first few `lines`."""
    more = len(lines) - _DIFFERENCES_SHOWN
    return "; ".join(lines[:_DIFFERENCES_SHOWN]) + f"; and {more} more" * (more > 0)
