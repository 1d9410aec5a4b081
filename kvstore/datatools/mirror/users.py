"""Keeps the users and roles of a standby like those of its source."""

from __future__ import annotations

import asyncio
import math
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from kvstore import (
    AsyncClient,
    InvalidArgument,
    OutcomeUnknown,
    PermissionDenied,
    ResourceExhausted,
    Unavailable,
)
from kvstore.client.admin.access import UserManager
from kvstore.client.admin.following.user_changes import (
    Entry,
    FollowedUsers,
    compared,
    differences,
    entries_of,
    login_entries,
    plan_changes,
)
from kvstore.cluster.errors import RAISE_LIMIT
from kvstore.datatools.mirror.promotion_records import recall_users
from kvstore.datatools.mirror.sides import Warn, label_errors
from kvstore.datatools.mirror.state import MirrorState
from kvstore.datatools.mirror.target import MirrorTarget
from kvstore.security.access import Access
from kvstore.security.certificates import read_certificate_name
from kvstore.security.tls_contexts import USER_URI_PREFIX

READ_EVERY_S: Final = 2.0
RETRY_EVERY_S: Final = 30.0
TURN_S: Final = 3.0
"""How long the keys wait while a mirror changes users, which takes about 0.2 s for each."""
_TIMEOUT_S: Final = 5.0
_DIFFERENCES_SHOWN: Final = 10
_ADVICE: Final = "make the mirror's user an admin of both clusters"


class UserFollower:
    """Carries changes of users to the claimed target of a mirror of all keys.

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
        """Returns whether there is a change to follow. Asks the source only from time to time."""
        if self._now_s() >= self._due_s:
            with self.surviving_errors():
                has_change = await self.read()
                if not has_change:
                    self.problem, self._due_s = "", self._now_s() + READ_EVERY_S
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

    async def follow(self, for_s: float = math.inf) -> None:
        """Changes the target's users, and leaves the rest to the next call after `for_s`. Can be
        repeated after any interruption."""
        manager, until_s = UserManager(self._target.client, _TIMEOUT_S), self._now_s() + for_s
        refusal, is_complete = None, False
        while True:
            with label_errors("target"):
                present = await manager.export()
            known = await self._save_comparison(present)
            changes = plan_changes(known, self._original, present, self._own_entries(present))
            if is_complete or not changes:
                break
            await self._target.require_claim()
            epoch, is_complete = present.epoch, True
            for entry, request, removes in changes:
                try:
                    with label_errors("target"):
                        changed = await manager.change_at(epoch, request)
                except InvalidArgument as problem:  # one user over a limit must not stop the others
                    refusal = problem
                    continue
                if changed is None:
                    is_complete = False
                    break
                epoch = changed
                if removes:
                    self._warn(f"removed {entry} from the target, as in the source")
                elif self._followed and self._followed[0] == self._original.epoch:
                    self._warn(f"put back {entry} in the target: make changes only in the source")
                else:
                    self.added[entry.kind] += 1
                if self._now_s() >= until_s:
                    return
            await manager.wait_until_propagated(epoch)
        if refusal is not None:
            raise refusal
        self._followed = self._version(present)

    async def add_missing(self) -> None:
        """Adds only the users and roles whose names are unused in the target."""
        with label_errors("target"):
            own = await UserManager(self._target.client).restore(self._original)
        self.added["user"] += len(self._original.users.keys() - own.users)
        self.added["role"] += len(self._original.roles.keys() - own.roles)

    def _version(self, present: Access) -> tuple[int, int, int]:
        return self._original.epoch, present.epoch, self._target.state.target_recovery_index

    async def _save_comparison(self, present: Access) -> FollowedUsers:
        state = self._target.state
        known = state.users
        if known is None:
            differing = entries_of(self._original).keys() ^ entries_of(present).keys()
            with label_errors("source"):
                known = await recall_users(self._source, state.target, sorted(differing))
        known = compared(known, self._original, present)
        if known != state.users:
            state = state.changed(users=known)
            await self._require_room(state)
            await self._target.save(state)
        return known

    async def _require_room(self, state: MirrorState) -> None:
        """Raises InvalidArgument unless `state` leaves room for what the copy of keys adds."""
        with label_errors("target"):
            limit = (await self._target.client.cluster_map()).settings.value_bytes_max
        if 4 * len(state.encode()) > 3 * limit:
            raise InvalidArgument(
                f"they are too many for the target's values of {limit} bytes; {RAISE_LIMIT}"
            )

    def _own_entries(self, present: Access) -> set[Entry]:
        core = self._target.client._core
        token_id = core.login.token_id
        user = present.owner_of(token_id)
        if user is None and core.tls and core.tls.files.cert:
            user = read_certificate_name(core.tls.files.cert, USER_URI_PREFIX)
        return login_entries(present, user or "", token_id)


async def compare_users(source: AsyncClient, target: AsyncClient) -> list[str]:
    """Returns how the users and roles of two clusters differ. Raises PermissionDenied."""
    with label_errors("source"):
        original = await UserManager(source).export()
    with label_errors("target"):
        return differences(original, await UserManager(target).export())


def summary(lines: list[str]) -> str:
    """Joins the first few lines of `compare_users`."""
    more = len(lines) - _DIFFERENCES_SHOWN
    return "; ".join(lines[:_DIFFERENCES_SHOWN]) + f"; and {more} more" * (more > 0)
