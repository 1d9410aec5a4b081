"""Authenticates the caller of each RPC, and checks its rights against `permissions.py`.

A caller's rights are cached per connection and token until the users or roles change. After
such a change, long-running calls are checked again too.

A node that is cut off from the others may not know the latest users. Where it would refuse a
caller, it answers Unavailable instead, because another node may allow the call. A node that has
just started serves no keys and no admins until it has caught up with the users and roles, but waits
at most _CATCHING_UP_S_MAX for that.

A forwarded call names its user and the id of its token, and the node that executes it checks both
again. Either node may be the one that lags, so a node refuses an unknown user or token only after
it has confirmed that its users are newer than the call.
"""

import asyncio
import math
from collections.abc import Callable
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, Final, Protocol

from kvstore.cluster.errors import STALE_USERS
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
from kvstore.security.login import (
    TOKEN_HEADER,
    TOKEN_ID_HEADER,
    USER_HEADER,
    parse_bearer_token,
    token_id_in,
)
from kvstore.security.wrong_tokens import DELAY_S_MAX, WrongTokenCounter, delay_s
from kvstore.server.service.auth import audit
from kvstore.server.service.auth.caller_context import (
    ACCESS_STALENESS_S_MAX,
    CALLER_CONTEXT,
    CallerContext,
    LoggedRead,
    is_member,
)
from kvstore.server.service.auth.permissions import REQUIRED_CALLERS, RequiredCaller
from kvstore.server.service.auth.user_certificates import UserCertificates
from kvstore.server.service.rpc.handlers import Context, Methods, as_status

_CALLERS_MAX: Final = 64
"""The most callers cached per connection. A proxy may carry the calls of many users."""
_BATCH: Final = "/kvstore.v1.KV/Batch"
_EVENTS: Final = "/kvstore.v1.KV/Events"
_SERVED_AT_START: Final = frozenset(
    {"/kvstore.v1.Relay/Tunnel"}
    | {f"/kvstore.v1.Admin/{name}" for name in ("Status", "GetMap", "Metrics")}
)
"""The calls that need not wait until a node that has just started knows the latest users."""
_CHECKED_BY_HANDLER: Final = frozenset(
    ("/kvstore.v1.KV/Snapshot", "/kvstore.v1.Admin/ReadOnly", "/kvstore.v1.Admin/RaiseRevisions")
)
"""The short calls whose handlers raise PermissionDenied on their own. Those of other calls pass on
the refusal of another node, which has logged it."""
_UNKNOWN_TOKEN: Final = "this token is unknown: it is wrong, or was revoked"  # noqa: S105 - a text
_CONFIRM_S_MAX: Final = 2.0
"""The longest wait for the confirmation that a user or token is really unknown."""
_CONFIRM_POLL_S: Final = 0.02
_BEHIND_S: Final = 10.0
"""The status warns of a node that has not confirmed its users for this long."""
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
        is_meta_fresh_as_of: Callable[[float], bool],
        *,
        is_on: bool,
    ) -> None:
        """Creates an interceptor that checks calls against the users and nodes in `meta`.

        `meta` is the latest state of the meta group that this node knows. `is_meta_fresh_as_of`
        returns whether `meta` includes all changes up to a given time. If `is_on` is false,
        every call is allowed, but forwarded calls still identify their user.
        """
        self._meta = meta
        self._now_s = now_s
        self._is_meta_fresh_as_of = is_meta_fresh_as_of
        self._is_on = is_on
        self._started_s = now_s()
        self._is_catching_up = is_on
        self._wrong_tokens = WrongTokenCounter()
        self._delayed = 0
        self._checked_access = meta.access
        """The users and roles against which the calls in `_long_calls` were last checked."""
        self._long_calls: dict[Context, tuple[str, CallerContext]] = {}
        self._forwarded_reads: tuple[Access, set[LoggedRead]] = meta.access, set()
        """A version of the users, and the logged reads of it that other nodes have forwarded."""
        self.certificates: Final = UserCertificates(self._is_user)

    def _is_user(self, name: str) -> bool:
        return not self._is_on or name in self._meta.access.users

    def wrap_methods(self, methods: Methods) -> Methods:
        """Returns `methods` with each handler wrapped in its permission check."""
        missing = methods.keys() - REQUIRED_CALLERS.keys()
        if missing:
            raise InvariantViolation(f"no permission is defined for {', '.join(sorted(missing))}")
        return {path: self._wrap_handler(path, handler) for path, handler in methods.items()}

    def _wrap_handler(self, path: str, handler: Handler) -> Handler:
        required = REQUIRED_CALLERS[path]
        if not self._is_on and path in (_BATCH, _EVENTS):  # these are never forwarded
            return handler
        if handler.begin is not None:
            begin = partial(self._begin, handler.begin) if required is RequiredCaller.USER else None
            handler = replace(handler, begin=begin)
        if not self._is_on:
            return replace(handler, serve=partial(self._serve_unchecked, required, handler.serve))
        is_long_running = handler.is_server_streaming or path == _EVENTS
        serve = self._serve_long_call if is_long_running else self._serve
        return replace(handler, serve=partial(serve, path, required, handler.serve))

    # --- admission

    def _serve_unchecked(
        self, required: RequiredCaller, serve: Any, request: Any, context: Context
    ) -> Any:
        """Runs the handler `serve` without any check, as when auth is off, but first records the
        caller in CALLER_CONTEXT."""
        if required is not RequiredCaller.NODE:
            CALLER_CONTEXT.set(self._caller_context_of(context))
        return serve(request, context)

    def _begin(self, begin: Any, request: Any, context: Context) -> Any:
        """Runs `begin`, a handler's fast path without a task, with the caller's identity set.

        Returns None if the caller may have to be refused, so that `_serve` handles the call.
        """
        caller_context = self._caller_context_of(context)
        if self._is_on and (caller_context.auth_error or self._is_catching_up):
            return None
        token = CALLER_CONTEXT.set(caller_context)
        try:
            return begin(request, context)
        finally:
            CALLER_CONTEXT.reset(token)  # this is the connection's context, not that of a task

    async def _serve(
        self, path: str, required: RequiredCaller, serve: Any, request: Any, context: Context
    ) -> Any:
        """Checks that the caller is of the `required` kind, and runs the handler `serve` with the
        caller's identity set."""
        caller_context = self._caller_context_of(context)
        if caller_context.auth_error or required is not RequiredCaller.USER or self._is_catching_up:
            caller_context = await self._authorize(path, context)
        if required is RequiredCaller.ADMIN or required is RequiredCaller.RESTORE:
            audit.log_admin_call(caller_context, path, request)
            caller_context = replace(caller_context, authorize=partial(self._check, path, context))
        CALLER_CONTEXT.set(None if required is RequiredCaller.NODE else caller_context)
        try:
            return await serve(request, context)
        except CallFailed as error:
            if path in _CHECKED_BY_HANDLER:
                self._on_handler_error(path, caller_context, error)
            raise

    async def _serve_long_call(
        self, path: str, _required: RequiredCaller, serve: Any, request: Any, context: Context
    ) -> Any:
        """Authorizes and runs a stream or a long poll, and registers it so that `tick` can
        terminate it if the caller loses the permission."""
        caller_context = replace(await self._authorize(path, context), ranges=[])
        CALLER_CONTEXT.set(caller_context)
        self._long_calls[context] = path, caller_context
        try:
            return await serve(request, context)
        except CallFailed as error:
            self._on_handler_error(path, caller_context, error)
            raise
        finally:
            self._long_calls.pop(context, None)

    def _on_handler_error(
        self, path: str, caller_context: CallerContext, error: CallFailed
    ) -> None:
        """Logs `error` if it is a refusal. Raises another error if the refusal is uncertain."""
        if error.code is Code.PERMISSION_DENIED:
            if not self._is_access_fresh:
                raise as_status(_ACCESS_MAY_BE_STALE) from None
            audit.log_refusal(caller_context, path, error.details)

    def _caller_context_of(self, context: Context) -> CallerContext:
        """Returns the caller from the connection's cache, or authenticates it now."""
        headers, callers = context.headers, context.caller_cache
        shown = headers.get(TOKEN_HEADER), headers.get(USER_HEADER), headers.get(TOKEN_ID_HEADER)
        # String hashes are randomized per process, so the lookup time reveals nothing about tokens.
        caller_context: CallerContext | None = callers.get(shown)
        access, cluster_map = self._meta.access, self._meta.map
        if caller_context is None or _is_outdated(caller_context, context, access, cluster_map):
            if not callers:  # the connection's first call
                self._record_certificate(context.caller)
            is_new = caller_context is None or bool(caller_context.auth_error)
            caller_context = self._authenticate(context, access, cluster_map, *shown)
            # A peer's connection outlives the tokens that it forwards.
            for key, each in list(callers.items()):
                if each.is_forwarded and each.access_stamp is not access.stamp:
                    del callers[key]
            if len(callers) >= _CALLERS_MAX:
                callers.clear()
            if not caller_context.has_unknown_token:
                callers[shown] = caller_context
            if (
                is_new
                and self._is_on
                and not caller_context.auth_error
                and caller_context.caller.user is not None
                and not caller_context.is_forwarded
            ):
                audit.log_login(caller_context)
        return caller_context

    def _record_certificate(self, caller: Caller) -> None:
        if caller.user is not None and caller.certificate_validity_s:
            self.certificates.record(caller.user, *caller.certificate_validity_s)

    def _authenticate(
        self,
        context: Context,
        access: Access,
        cluster_map: ClusterMap | None,
        authorization: str | None,
        forwarded_user: str | None,
        forwarded_token_id: str | None,
    ) -> CallerContext:
        """Identifies the caller by the `forwarded_user` header, the `authorization` header or its
        certificate, in that order. A failure is not raised, but stored in the result's
        `auth_error`."""
        caller, problem, has_unknown_token, is_anonymous = context.caller, "", False, False
        if forwarded_user is not None:
            is_trusted = caller.node is not None and is_member(caller.node, cluster_map)
            if self._is_on and not is_trusted:
                problem = f"only nodes of this cluster may forward calls, by {USER_HEADER}"
            elif not forwarded_user:
                problem = "a node has forwarded a call without a token or certificate"
            caller = replace(caller, user=None if problem else forwarded_user, node=None)
            if forwarded_token_id and not problem:
                caller = replace(caller, token_id=forwarded_token_id)
                if access.owner_of(forwarded_token_id) != forwarded_user:
                    problem = _UNKNOWN_TOKEN
        elif authorization is not None:
            user = access.user_of(parse_bearer_token(authorization))
            caller, has_unknown_token = replace(caller, user=user, node=None), user is None
            caller = replace(caller, token_id=token_id_in(authorization))
            problem = _UNKNOWN_TOKEN if has_unknown_token else ""
        elif is_anonymous := caller.user is None and caller.node is None:
            problem = "this cluster requires authentication: present a token or a certificate"
        if caller.user is not None and caller.user not in access.users:
            problem = f"there is no user {caller.user} (any more)"
        rights = None
        if self._is_on:
            rights = NO_RIGHTS if problem else _rights_of(caller, access, cluster_map)
        is_unknown = bool(problem and (caller.user or caller.token_id))
        return CallerContext(
            caller,
            access.stamp,
            cluster_map,
            rights,
            problem,
            has_unknown_token,
            is_anonymous,
            is_unknown,
            is_forwarded=forwarded_user is not None,
            roles=access.roles_of(caller.user or ""),
            logged_reads=set() if forwarded_user is None else self._forwarded_reads_of(access),
        )

    def _forwarded_reads_of(self, access: Access) -> set[LoggedRead]:
        if self._forwarded_reads[0] is not access:
            self._forwarded_reads = access, set()
        return self._forwarded_reads[1]

    async def _authorize(self, path: str, context: Context) -> CallerContext:
        """Checks that the caller may make the RPC `path`, and returns its identity. Raises
        CallFailed if the call is not allowed."""
        caller_context = self._caller_context_of(context)
        if (
            caller_context.is_unknown or caller_context.has_unknown_token
        ) and self._is_access_fresh:
            await self._confirm_unknown(path, context)
        must_wait = self._is_catching_up and path not in _SERVED_AT_START
        if must_wait and caller_context.caller.node is None:
            raise as_status(_ACCESS_MAY_BE_STALE)
        self._check(path, context)
        return self._caller_context_of(context)

    def _check(self, path: str, context: Context) -> None:
        """Raises CallFailed unless the users that this node knows now allow the RPC `path`."""
        caller_context = self._caller_context_of(context)
        reason = _authorization_error(caller_context, REQUIRED_CALLERS[path])
        if reason is None:
            return
        if not self._is_access_fresh:
            raise as_status(_ACCESS_MAY_BE_STALE)
        if not caller_context.has_unknown_token:
            audit.log_refusal(caller_context, path, str(reason))
        raise as_status(reason)

    @property
    def _is_access_fresh(self) -> bool:
        """Whether this node's copy of the users and roles is at most ACCESS_STALENESS_S_MAX out of
        date."""
        return self._is_meta_fresh_as_of(self._now_s() - ACCESS_STALENESS_S_MAX)

    async def _confirm_unknown(self, path: str, context: Context) -> None:
        """Waits until this node knows the caller, or knows all users as of the call's arrival.
        Raises CallFailed if it does neither in time.

        Then delays a wrong token, longer for each attempt from the same address. All this takes at
        most half of the call's time, so that a revoked caller gets the reason, and not a timeout.
        """
        arrived_s, left_s = self._now_s(), context.time_remaining()
        end_s = math.inf if left_s is None else arrived_s + left_s / 2
        delay_end_s = arrived_s
        try:
            while self._caller_context_of(context).is_unknown:
                if self._is_meta_fresh_as_of(arrived_s):
                    break
                if self._now_s() >= min(end_s, arrived_s + _CONFIRM_S_MAX):
                    raise as_status(_ACCESS_MAY_BE_STALE)
                await asyncio.sleep(_CONFIRM_POLL_S)
        except asyncio.CancelledError:
            with suppress(CallFailed):
                self._check(path, context)  # logs the refusal that the caller has not waited for
            raise
        finally:
            caller_context = self._caller_context_of(context)
            if caller_context.has_unknown_token:
                address = caller_context.caller.peer.rpartition(":")[0]
                count = self._wrong_tokens.record(address, arrived_s)
                audit.log_wrong_token(caller_context, path, count)
                delay_end_s = min(self._now_s() + delay_s(count), arrived_s + DELAY_S_MAX)
        if (wait_s := min(delay_end_s, end_s) - self._now_s()) > 0 and self._delayed < _DELAYED_MAX:
            self._delayed += 1
            try:
                await asyncio.sleep(wait_s)
            finally:
                self._delayed -= 1

    def warnings(self) -> list[str]:
        """Returns a warning for the status if this node may have missed changes of users."""
        since_s = self._now_s() - _BEHIND_S
        if not self._is_on or since_s < self._started_s or self._is_meta_fresh_as_of(since_s):
            return []
        return [
            "it cannot follow the meta group, and so may accept revoked tokens: give it disk space"
            " and a connection to a majority of the nodes, or stop it"
        ]

    # --- running calls

    def tick(self) -> None:
        """Terminates the running calls whose callers have lost the permission, and does the
        periodic work of refreshing the users and flushing the audit log."""
        self.certificates.tick()
        if self._is_on:
            self._refresh_access()
            audit.flush_refusals()
        access = self._meta.access
        if access is self._checked_access:
            return
        self._checked_access = access
        for context, (path, before) in list(self._long_calls.items()):
            caller_context = replace(self._caller_context_of(context), ranges=before.ranges)
            reason = _authorization_error(
                caller_context, REQUIRED_CALLERS[path]
            ) or _range_permission_error(caller_context)
            if reason is None:
                self._long_calls[context] = path, caller_context
                continue
            audit.log_call_terminated(before, path, str(reason))
            del self._long_calls[context]
            # A node that is catching up may have yet to learn that the right was granted again.
            context.end(as_status(reason if self._is_access_fresh else _ACCESS_MAY_BE_STALE))

    def _refresh_access(self) -> None:
        """Checks in the background that this node's copy of the users and roles is up to date.

        The node denies an RPC only if it knows that its copy is up to date. Checking ahead of
        time means that the RPC need not wait for the check.
        """
        now_s = self._now_s()
        self._is_meta_fresh_as_of(now_s - ACCESS_STALENESS_S_MAX / 2)
        if self._is_catching_up:
            is_late = now_s - self._started_s > _CATCHING_UP_S_MAX
            self._is_catching_up = not is_late and not self._is_meta_fresh_as_of(self._started_s)


def _is_outdated(
    cached: CallerContext, context: Context, access: Access, cluster_map: ClusterMap | None
) -> bool:
    """Returns whether a connection's caller must be authenticated again."""
    if cached.access_stamp is not access.stamp:
        return True
    if cached.cluster_map is cluster_map:
        return False
    # Only the rights of nodes depend on the map. But without any map, no refusal is final.
    return context.caller.node is not None or cached.cluster_map is None


def _rights_of(caller: Caller, access: Access, cluster_map: ClusterMap | None) -> Rights:
    if caller.user is not None:
        return access.rights_of(caller.user)
    is_ours = caller.node is not None and is_member(caller.node, cluster_map)
    return NODE_RIGHTS if is_ours else NO_RIGHTS


_ACCESS_MAY_BE_STALE: Final = Unavailable(f"this node {STALE_USERS}: ask another one")


def _authorization_error(
    caller_context: CallerContext, required: RequiredCaller
) -> KVStoreError | None:
    """Returns the error that refuses a call, or None if the call is allowed."""
    if caller_context.auth_error and caller_context.cluster_map is None:
        return _ACCESS_MAY_BE_STALE  # this node may be new, or have lost its data
    is_open = required is RequiredCaller.ANYBODY
    if caller_context.auth_error and not (is_open and caller_context.is_anonymous):
        return Unauthenticated(caller_context.auth_error)
    if is_open or required is RequiredCaller.USER:
        return None
    rights = caller_context.rights or NO_RIGHTS
    is_admin = rights.is_admin or caller_context.is_cluster_member
    is_met = {
        RequiredCaller.READ_ALL: rights.reads.has_all_keys,
        RequiredCaller.RESTORE: is_admin
        or (rights.reads.has_all_keys and not rights.writes.is_empty),
        RequiredCaller.ADMIN: is_admin,
        RequiredCaller.NODE: caller_context.caller.node is not None,
    }[required]
    if is_met:
        return None
    message = (
        f"this call is for {required.value}, and {_describe_caller(caller_context)} is not one"
    )
    return PermissionDenied(message)


def _range_permission_error(caller_context: CallerContext) -> KVStoreError | None:
    """Returns PermissionDenied if the caller of a long-running call may no longer read all its key
    ranges, or else None."""
    reads = (caller_context.rights or NO_RIGHTS).reads
    if all(reads.has_range(start, end) for start, end in caller_context.ranges or ()):
        return None
    message = f"{_describe_caller(caller_context)} may not read these keys any more"
    return PermissionDenied(message)


def _describe_caller(caller_context: CallerContext) -> str:
    caller = caller_context.caller
    return f"user {caller.user}" if caller.user is not None else f"node {caller.node}"
