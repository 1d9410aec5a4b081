"""Authenticates the caller of each RPC and checks it against `permissions.py`.

A caller's rights are looked up once per connection, token and version of the users and roles.
Long-running calls are checked again when that version changes.

A node that is cut off from the others may not know the latest users. Instead of refusing a caller,
it answers Unavailable, because another node may allow the call. A node that has just started serves
no keys until it has caught up.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any, Final, Protocol

from kvstore.cluster.partition.map import ClusterMap
from kvstore.errors import (
    InvariantViolation,
    KVStoreError,
    PermissionDenied,
    Unauthenticated,
    Unavailable,
)
from kvstore.net.http2.handler import Handler
from kvstore.net.status import CallFailed, Code
from kvstore.security.access import NO_RIGHTS, NODE_RIGHTS, Access, Rights
from kvstore.security.caller import Caller
from kvstore.security.login import TOKEN_HEADER, USER_HEADER, token_in
from kvstore.security.slowdown import Slowdown, delay_s
from kvstore.service.auth import audit
from kvstore.service.auth.caller_context import CALLER_CONTEXT, NEWS_S, CallerContext, is_member
from kvstore.service.auth.permissions import NEEDS, Need
from kvstore.service.rpc.handlers import Context, Methods, as_status

_CALLERS_MAX: Final = 64
"""The most callers cached per connection. A proxy may carry the calls of many users."""
_KEYS: Final = "/kvstore.v1.KV/"
_BATCH: Final = "/kvstore.v1.KV/Batch"
_EVENTS: Final = "/kvstore.v1.KV/Events"
_DELAYED_MAX: Final = 4096
"""The most refusals that are delayed at once. Further refusals are sent immediately."""
_CATCHING_UP_S_MAX: Final = 5.0
"""After this time without a meta group leader, a node serves with the users that it knows."""


class KnownMeta(Protocol):
    """This node's possibly stale copy of the meta group's state: the cluster map, users and
    roles."""

    @property
    def map(self) -> ClusterMap | None:
        """The cluster map, if there is one."""

    @property
    def access(self) -> Access:
        """The users and roles."""


class AuthInterceptor:
    """Wraps RPC handlers with authentication, permission checks and audit logging."""

    def __init__(
        self,
        meta: KnownMeta,
        now_s: Callable[[], float],
        has_news_of: Callable[[float], bool],
        *,
        is_on: bool,
    ) -> None:
        """`meta` has the latest users and nodes that this node knows. `is_meta_fresh_as_of` returns
        whether `meta` includes all changes up to a given time. If `is_on` is false, every call is
        allowed, but forwarded calls still name their user."""
        self._meta = meta
        self._now_s = now_s
        self._has_news_of = has_news_of
        self._is_on = is_on
        self._started_s = now_s()
        self._is_catching_up = is_on
        self._slowdown = Slowdown()
        self._delayed = 0
        self._checked = meta.access
        """The users and roles against which the calls in `_long` were last checked."""
        self._long: dict[Context, tuple[Need, CallerContext]] = {}

    def guarded(self, methods: Methods) -> Methods:
        """Returns `methods` with each handler wrapped in its permission check."""
        missing = methods.keys() - NEEDS.keys()
        if missing:
            raise InvariantViolation(f"no permission is defined for {', '.join(sorted(missing))}")
        return {path: self._guarded(path, handler) for path, handler in methods.items()}

    def _guarded(self, path: str, handler: Handler) -> Handler:
        need = NEEDS[path]
        if not self._is_on and path in (_BATCH, _EVENTS):  # these are never forwarded
            return handler
        if handler.begin is not None:
            begin = partial(self._begin, handler.begin) if need is Need.USER else None
            handler = replace(handler, begin=begin)
        if not self._is_on:
            return replace(handler, answer=partial(self._let_in, need, handler.answer))
        takes_long = handler.writes_many or path == _EVENTS
        answer = self._answer_long if takes_long else self._answer
        return replace(handler, answer=partial(answer, path, need, handler.answer))

    # --- admission

    def _let_in(self, need: Need, answer: Any, request: Any, context: Context) -> Any:
        """Runs the handler `serve` without any check, as when auth is off, but first records the
        caller in CALLER_CONTEXT."""
        if need is not Need.NODE:
            CALLER_CONTEXT.set(self._caller_context_of(context))
        return answer(request, context)

    def _begin(self, begin: Any, request: Any, context: Context) -> Any:
        """Runs `begin`, a handler's fast path without a task, with the caller's identity set.

        Returns None if the caller may have to be refused, so that `_serve` handles the call.
        """
        caller_context = self._caller_context_of(context)
        if self._is_on and (caller_context.problem or self._is_catching_up):
            return None
        token = CALLER_CONTEXT.set(caller_context)
        try:
            return begin(request, context)
        finally:
            CALLER_CONTEXT.reset(token)  # this is the connection's context, not that of a task

    async def _answer(
        self, path: str, need: Need, answer: Any, request: Any, context: Context
    ) -> Any:
        """Checks that the caller is of the `required` kind, and runs the handler `serve` with the
        caller's identity set."""
        caller_context = self._caller_context_of(context)
        if caller_context.problem or need is not Need.USER or self._is_catching_up:
            caller_context = await self._admitted(path, need, context)
        if need is Need.ADMIN or need is Need.RESTORE:
            audit.admin_call(caller_context, path, request)
        CALLER_CONTEXT.set(None if need is Need.NODE else caller_context)
        return await answer(request, context)

    async def _answer_long(
        self, path: str, need: Need, answer: Any, request: Any, context: Context
    ) -> Any:
        """Authorizes and runs a stream or a long poll, and registers it so that `tick` can
        terminate it if the caller loses the permission."""
        caller_context = replace(await self._admitted(path, need, context), ranges=[])
        CALLER_CONTEXT.set(caller_context)
        self._long[context] = need, caller_context
        try:
            return await answer(request, context)
        except CallFailed as error:
            if error.code is Code.PERMISSION_DENIED:
                if not self._knows_all:
                    raise as_status(_NO_NEWS) from None
                audit.refused(caller_context, path, error.details)
            raise
        finally:
            self._long.pop(context, None)

    def _caller_context_of(self, context: Context) -> CallerContext:
        """Returns the caller from the connection's cache, or authenticates it now."""
        headers, callers = context.headers, context.callers
        shown = headers.get(TOKEN_HEADER), headers.get(USER_HEADER)
        # String hashes are randomized per process, so the lookup time reveals nothing about tokens.
        caller_context: CallerContext | None = callers.get(shown)
        access, cluster_map = self._meta.access, self._meta.map
        if (
            caller_context is None
            or caller_context.access is not access
            or (caller_context.cluster_map is not cluster_map and context.caller.node is not None)
        ):
            is_new = caller_context is None
            caller_context = self._recognize(context, access, cluster_map, *shown)
            if len(callers) >= _CALLERS_MAX:
                callers.clear()
            if not caller_context.is_guess:
                callers[shown] = caller_context
            if (
                is_new
                and self._is_on
                and not caller_context.problem
                and caller_context.caller.user is not None
            ):
                audit.login(caller_context)
        return caller_context

    def _recognize(
        self,
        context: Context,
        access: Access,
        cluster_map: ClusterMap | None,
        authorization: str | None,
        passed_on: str | None,
    ) -> CallerContext:
        """Identifies the caller by the `forwarded_user` header, the `authorization` header or its
        certificate, in that order. A failure is not raised, but stored in the result's
        `auth_error`."""
        caller, problem, is_guess = context.caller, "", False
        if passed_on is not None:
            is_believed = caller.node is not None and is_member(caller.node, cluster_map)
            if self._is_on and not is_believed:
                problem = f"only nodes of this cluster may forward calls, by {USER_HEADER}"
            elif not passed_on:
                problem = "a node has forwarded a call without a token or certificate"
            caller = replace(caller, user=None if problem else passed_on, node=None)
        elif authorization is not None:
            user = access.user_of(token_in(authorization))
            caller, is_guess = replace(caller, user=user, node=None), user is None
            problem = "this token is unknown: it is wrong, or was revoked" if is_guess else ""
        elif caller.user is None and caller.node is None:
            problem = "this cluster requires authentication: present a token or a certificate"
        if caller.user is not None and caller.user not in access.users:
            problem = f"there is no user {caller.user} (any more)"
        rights = None
        if self._is_on:
            rights = NO_RIGHTS if problem else _rights_of(caller, access, cluster_map)
        return CallerContext(caller, access, cluster_map, rights, problem, is_guess)

    async def _admitted(self, path: str, need: Need, context: Context) -> CallerContext:
        """Checks that the caller is of the `required` kind for the RPC `path`, and returns its
        identity. Raises CallFailed if the call is not allowed."""
        caller_context = self._caller_context_of(context)
        if caller_context.is_guess and self._knows_all:
            await self._hold_back(path, caller_context, context.time_remaining())
            caller_context = self._caller_context_of(
                context
            )  # this node may have learnt of the token meanwhile
        is_of_keys = need is Need.READ_ALL or path.startswith(_KEYS)
        if self._is_catching_up and is_of_keys and caller_context.caller.node is None:
            raise as_status(_NO_NEWS)
        reason = _refusal(caller_context, need)
        if reason is None:
            return caller_context
        if not self._knows_all:
            raise as_status(_NO_NEWS)
        if not caller_context.is_guess:
            audit.refused(caller_context, path, str(reason))
        raise as_status(reason)

    @property
    def _knows_all(self) -> bool:
        """Whether this node's copy of the users and roles is at most ACCESS_STALENESS_S_MAX out of
        date."""
        return self._has_news_of(self._now_s() - NEWS_S)

    async def _hold_back(
        self, path: str, caller_context: CallerContext, left_s: float | None
    ) -> None:
        """Delays the refusal of a wrong token, longer each time. The delay is at most half of
        `left_s`, the time left for the call, so that a revoked caller learns why it is refused."""
        address = caller_context.caller.peer.rpartition(":")[0]
        count = self._slowdown.note_wrong(address, self._now_s())
        audit.wrong_token(caller_context, path, count)
        if self._delayed < _DELAYED_MAX:
            self._delayed += 1
            try:
                await asyncio.sleep(min(delay_s(count), math.inf if left_s is None else left_s / 2))
            finally:
                self._delayed -= 1

    # --- running calls

    def tick(self) -> None:
        """Terminates the running calls whose callers have lost the permission, and does the
        periodic work of refreshing the users and flushing the audit log."""
        if self._is_on:
            self._ask_for_news()
            audit.flush_refusals()
        access = self._meta.access
        if access is self._checked:
            return
        self._checked = access
        for context, (need, before) in list(self._long.items()):
            caller_context = replace(self._caller_context_of(context), ranges=before.ranges)
            reason = _refusal(caller_context, need) or _refusal_of_ranges(caller_context)
            if reason is None:
                self._long[context] = need, caller_context
                continue
            audit.ended(caller_context, str(reason))
            del self._long[context]
            context.end(as_status(reason))

    def _ask_for_news(self) -> None:
        """Checks in the background that this node's copy of the users and roles is up to date.

        An RPC is denied only on an up-to-date copy, and so need not wait for this check.
        """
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


def _refusal(caller_context: CallerContext, need: Need) -> KVStoreError | None:
    """Returns the error that refuses a call, or None if the call is allowed."""
    if caller_context.problem and caller_context.cluster_map is None:
        return _NO_NEWS  # this node may be new, or have lost its data
    if caller_context.problem:
        return Unauthenticated(caller_context.problem)
    if need is Need.USER:
        return None
    rights = caller_context.rights or NO_RIGHTS
    is_admin = rights.is_admin or caller_context.is_of_member
    is_met = {
        Need.READ_ALL: rights.reads.are_all,
        Need.RESTORE: is_admin or (rights.reads.are_all and not rights.writes.is_empty),
        Need.ADMIN: is_admin,
        Need.NODE: caller_context.caller.node is not None,
    }[need]
    if is_met:
        return None
    sentence = f"this call is for {need.value}, and {_named(caller_context)} is not one"
    return PermissionDenied(sentence)


def _refusal_of_ranges(caller_context: CallerContext) -> KVStoreError | None:
    """Returns PermissionDenied if the caller of a long-running call may no longer read all its key
    ranges, or else None."""
    reads = (caller_context.rights or NO_RIGHTS).reads
    if all(reads.have_all(start, end) for start, end in caller_context.ranges or ()):
        return None
    sentence = f"{_named(caller_context)} may not read these keys any more"
    return PermissionDenied(sentence)


def _named(caller_context: CallerContext) -> str:
    caller = caller_context.caller
    return f"user {caller.user}" if caller.user is not None else f"node {caller.node}"
