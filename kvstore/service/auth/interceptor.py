"""Asks at the door of each call who makes it, and whether that may be (`permissions.py`).

What a caller may do is looked up once for each connection, token and epoch of the users. Calls that
take long are looked at again when the epoch has changed.

A node that has lost the others may not know the newest users. It sends those on whom it would
refuse: others may allow it. One that has just started serves no keys before it has caught up.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final

from kvstore.cluster.partition.map import ClusterMap
from kvstore.errors import (
    InvariantViolation,
    KVStoreError,
    PermissionDenied,
    Unauthenticated,
    Unavailable,
)
from kvstore.net.http2.served_call import Handler
from kvstore.net.status import CallFailed, Code
from kvstore.security.access import NO_RIGHTS, NODE_RIGHTS, Access, Rights
from kvstore.security.caller import Caller
from kvstore.security.login import TOKEN_HEADER, USER_HEADER, token_in
from kvstore.security.slowdown import Slowdown, delay_s
from kvstore.service.auth import audit
from kvstore.service.auth.caller_context import NEWS_S, VISIT, Visit, is_member
from kvstore.service.auth.permissions import NEEDS, Need
from kvstore.service.rpc.handlers import Context, Methods, as_status
from kvstore.storage.apply.meta_machine import MetaMachine

_VISITS_MAX: Final = 64
"""Of one connection: a proxy may bring calls of many users."""
_KEYS: Final = "/kvstore.v1.KV/"
_BATCH: Final = "/kvstore.v1.KV/Batch"
_EVENTS: Final = "/kvstore.v1.KV/Events"
_DELAYED_MAX: Final = 4096
"""So many refusals are held back at once; the next ones leave at once."""
_CATCHING_UP_S_MAX: Final = 5.0
"""A node that finds no leader of the meta group goes on with the users that it knows."""


class Doorkeeper:
    """See the module."""

    def __init__(
        self,
        meta: MetaMachine,
        now_s: Callable[[], float],
        has_news_of: Callable[[float], bool],
        *,
        is_on: bool,
    ) -> None:
        """`meta` has the newest users and nodes that are known here, and `has_news_of` says whether
        these are all up to a moment. Unless it `is_on`, everybody may do everything, and calls that
        are passed on still say for whom."""
        self._meta = meta
        self._now_s = now_s
        self._has_news_of = has_news_of
        self._is_on = is_on
        self._started_s = now_s()
        self._is_catching_up = is_on
        self._slowdown = Slowdown()
        self._delayed = 0
        self._checked = meta.access
        """As of which the calls in `_long` are allowed."""
        self._long: dict[Context, tuple[Need, Visit]] = {}

    def guarded(self, methods: Methods) -> Methods:
        """The same methods for those who may call them."""
        missing = methods.keys() - NEEDS.keys()
        if missing:
            raise InvariantViolation(f"nobody says who may call {', '.join(sorted(missing))}")
        return {path: self._guarded(path, handler) for path, handler in methods.items()}

    def _guarded(self, path: str, handler: Handler) -> Handler:
        need = NEEDS[path]
        if not self._is_on:
            if path in (_BATCH, _EVENTS):  # which are not passed on
                return handler
            return replace(handler, answer=partial(self._let_in, need, handler.answer))
        takes_long = handler.writes_many or path == _EVENTS
        answer = self._answer_long if takes_long else self._answer
        return replace(handler, answer=partial(answer, path, need, handler.answer))

    # --- at the door

    async def _let_in(self, need: Need, answer: Any, request: Any, context: Context) -> Any:
        """Of a node where permissions are off."""
        if need is not Need.NODE:
            VISIT.set(self._visit_of(context))
        return await answer(request, context)

    async def _answer(
        self, path: str, need: Need, answer: Any, request: Any, context: Context
    ) -> Any:
        visit = self._visit_of(context)
        if visit.problem or need is not Need.USER or self._is_catching_up:
            visit = await self._admitted(path, need, context)
        if need is Need.ADMIN:
            audit.admin_call(visit, path, request)
        VISIT.set(None if need is Need.NODE else visit)
        return await answer(request, context)

    async def _answer_long(
        self, path: str, need: Need, answer: Any, request: Any, context: Context
    ) -> Any:
        visit = replace(await self._admitted(path, need, context), ranges=[])
        VISIT.set(visit)
        self._long[context] = need, visit
        try:
            return await answer(request, context)
        except CallFailed as error:
            if error.code is Code.PERMISSION_DENIED:
                if not self._knows_all:
                    raise as_status(_NO_NEWS) from None
                audit.refused(visit, path, error.details)
            raise
        finally:
            self._long.pop(context, None)

    def _visit_of(self, context: Context) -> Visit:
        """Who calls, as this connection has shown it before, or as it is found out now."""
        headers, visits = context.headers, context.visits
        shown = headers.get(TOKEN_HEADER), headers.get(USER_HEADER)
        # A dict looks at hashes that only this process can make: its time tells nothing of tokens.
        visit: Visit | None = visits.get(shown)
        access, cluster_map = self._meta.access, self._meta.map
        if (
            visit is None
            or visit.access is not access
            or (visit.cluster_map is not cluster_map and context.caller.node is not None)
        ):
            is_new = visit is None
            visit = self._recognize(context, access, cluster_map, *shown)
            if len(visits) >= _VISITS_MAX:
                visits.clear()
            if not visit.is_guess:
                visits[shown] = visit
            if is_new and self._is_on and not visit.problem and visit.caller.user is not None:
                audit.login(visit)
        return visit

    def _recognize(
        self,
        context: Context,
        access: Access,
        cluster_map: ClusterMap | None,
        authorization: str | None,
        passed_on: str | None,
    ) -> Visit:
        caller, problem, is_guess = context.caller, "", False
        if passed_on is not None:
            is_believed = caller.node is not None and is_member(caller.node, cluster_map)
            if self._is_on and not is_believed:
                problem = f"only nodes of this cluster pass calls on, by {USER_HEADER}"
            elif not passed_on:
                problem = "a node has passed on a call without a token or certificate"
            caller = replace(caller, user=None if problem else passed_on, node=None)
        elif authorization is not None:
            user = access.user_of(token_in(authorization))
            caller, is_guess = replace(caller, user=user, node=None), user is None
            problem = "this token is nobody's: it is wrong, or was revoked" if is_guess else ""
        elif caller.user is None and caller.node is None:
            problem = "show a token or a certificate: this cluster wants to know who calls"
        if caller.user is not None and caller.user not in access.users:
            problem = f"there is no user {caller.user} (any more)"
        rights = None
        if self._is_on:
            rights = NO_RIGHTS if problem else _rights_of(caller, access, cluster_map)
        return Visit(caller, access, cluster_map, rights, problem, is_guess)

    async def _admitted(self, path: str, need: Need, context: Context) -> Visit:
        """Who calls; raises CallFailed where that may not be."""
        visit = self._visit_of(context)
        if visit.is_guess and self._knows_all:
            await self._hold_back(path, visit, context.time_remaining())
            visit = self._visit_of(context)  # this node may have learnt of the token meanwhile
        is_of_keys = need is Need.READ_ALL or path.startswith(_KEYS)
        if self._is_catching_up and is_of_keys and visit.caller.node is None:
            raise as_status(_NO_NEWS)
        reason = _refusal(visit, need)
        if reason is None:
            return visit
        if not self._knows_all:
            raise as_status(_NO_NEWS)
        if not visit.is_guess:
            audit.refused(visit, path, str(reason))
        raise as_status(reason)

    @property
    def _knows_all(self) -> bool:
        """Whether no change of users is older than it may be before all nodes know it."""
        return self._has_news_of(self._now_s() - NEWS_S)

    async def _hold_back(self, path: str, visit: Visit, left_s: float | None) -> None:
        """Delays the refusal of a wrong token, longer each time. The delay is at most half of
        `left_s`, the time left for the call, so that a revoked caller learns why it is refused."""
        address = visit.caller.peer.rpartition(":")[0]
        count = self._slowdown.note_wrong(address, self._now_s())
        audit.wrong_token(visit, path, count)
        if self._delayed < _DELAYED_MAX:
            self._delayed += 1
            try:
                await asyncio.sleep(min(delay_s(count), math.inf if left_s is None else left_s / 2))
            finally:
                self._delayed -= 1

    # --- later

    def tick(self) -> None:
        """Ends the calls under way that are not allowed any more."""
        if self._is_on:
            self._ask_for_news()
            audit.flush_refusals()
        access = self._meta.access
        if access is self._checked:
            return
        self._checked = access
        for context, (need, before) in list(self._long.items()):
            visit = replace(self._visit_of(context), ranges=before.ranges)
            reason = _refusal(visit, need) or _refusal_of_ranges(visit)
            if reason is None:
                self._long[context] = need, visit
                continue
            audit.ended(visit, str(reason))
            del self._long[context]
            context.end(as_status(reason))

    def _ask_for_news(self) -> None:
        """In time, so that nobody who is refused has to wait for it."""
        now_s = self._now_s()
        self._has_news_of(now_s - NEWS_S / 2)
        if self._is_catching_up:
            is_late = now_s - self._started_s > _CATCHING_UP_S_MAX
            self._is_catching_up = not is_late and not self._has_news_of(self._started_s)


def _rights_of(caller: Caller, access: Access, cluster_map: ClusterMap | None) -> Rights:
    if caller.user is not None:
        return access.rights_of(caller.user)
    is_ours = caller.node is not None and is_member(caller.node, cluster_map)
    return NODE_RIGHTS if is_ours else NO_RIGHTS


_NO_NEWS: Final = Unavailable("this node may not know the cluster's newest users: ask another one")


def _refusal(visit: Visit, need: Need) -> KVStoreError | None:
    """Why a call is refused; None: it is not."""
    if visit.problem and visit.cluster_map is None:
        return _NO_NEWS  # it may be new, or have lost its data
    if visit.problem:
        return Unauthenticated(visit.problem)
    if need is Need.USER:
        return None
    rights = visit.rights or NO_RIGHTS
    is_met = {
        Need.READ_ALL: rights.reads.are_all,
        Need.ADMIN: rights.is_admin or visit.is_of_member,
        Need.NODE: visit.caller.node is not None,
    }[need]
    if is_met:
        return None
    sentence = f"this call is for {need.value}, and {_named(visit)} is not one"
    return PermissionDenied(sentence)


def _refusal_of_ranges(visit: Visit) -> KVStoreError | None:
    reads = (visit.rights or NO_RIGHTS).reads
    if all(reads.have_all(start, end) for start, end in visit.ranges or ()):
        return None
    sentence = f"{_named(visit)} may not read these keys any more"
    return PermissionDenied(sentence)


def _named(visit: Visit) -> str:
    caller = visit.caller
    return f"user {caller.user}" if caller.user is not None else f"node {caller.node}"
