"""Keeps one kvstore client for each token, so that the nodes check every permission.

There is no Basic challenge, so that browsers store no login.
"""

import asyncio
import random
from base64 import b64decode
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from kvstore import (
    AsyncClient,
    KVStoreError,
    OutcomeUnknown,
    PermissionDenied,
    ResourceExhausted,
    Unauthenticated,
    Unavailable,
)
from kvstore.client import gateway_hooks
from kvstore.cluster.partition.map import ClusterMap
from kvstore.gateways.http.capacity import Quota
from kvstore.gateways.http.etags import ETags
from kvstore.gateways.http.limits import LOGINS_MAX, TOKENS_MAX
from kvstore.security.access import hash_token

ClientFactory = Callable[[str | None], AsyncClient]
"""Returns a new client that sends the token, if one is given, and has no other credentials."""
FirstMap = Callable[[AsyncClient], Awaitable[ClusterMap]]
"""Connects a new client, and returns the cluster map that the client has received."""

_REFUSAL_KEPT_S: Final = 1.0
_RECHECK_TIMEOUT_S: Final = 2.0
_LOGIN_REQUIRED: Final = (
    "a login is required: send a whole token of `kvstore user token` as `Authorization: Bearer"
    " TOKEN`, or as the password of Basic authentication"
)


@dataclass(slots=True)
class Login:
    """The client that all requests with one token share. A client never changes its cluster."""

    token: str | None = field(repr=False)
    client: AsyncClient
    etags: ETags
    partitions: int
    key_bytes_max: int
    value_bytes_max: int
    requests: int = 0
    is_being_checked: bool = False


class Logins:
    """Opens, shares and replaces logins. The token None stands for anonymous requests."""

    def __init__(
        self,
        connect: ClientFactory,
        first_map: FirstMap,
        timeout_s: float,
        *,
        allows_anonymous: bool,
    ) -> None:
        self._connect = connect
        self._first_map = first_map
        self._allows_anonymous = allows_anonymous
        self._logins: dict[str | None, Login] = {}
        self._attempts: dict[str | None, asyncio.Task[KVStoreError | None]] = {}
        """Attempts to log in that are running, or that the cluster has just refused."""
        self._turns = Quota(LOGINS_MAX, "logins", timeout_s)
        self._tasks: set[asyncio.Task[Any]] = set()

    def __len__(self) -> int:
        return len(self._logins)

    async def cluster_allows_anonymous(self) -> bool:
        """Returns whether the cluster accepts callers without a token. Raises Unavailable."""
        async with self._connect(None) as client:
            if await gateway_hooks.needs_login(client):
                return False
            try:
                await client.cluster_map()
            except Unauthenticated:
                return False
        return True

    async def run[T](self, authorization: str | None, work: Callable[[Login], Awaitable[T]]) -> T:
        """Runs `work` with the login for an Authorization header."""
        token = None if authorization is None else _token_in(authorization)
        while (login := self._logins.get(token)) is None:
            await self._log_in(token)
        login.requests += 1
        try:
            return await work(login)
        except Exception as problem:
            self._on_failure(login, problem)
            raise
        finally:
            login.requests -= 1
            self._close_if_unused(login)

    def _on_failure(self, login: Login, problem: Exception) -> None:
        """Drops a login whose token was revoked, and checks one that may have lost its cluster."""
        if isinstance(problem, Unauthenticated):
            self._drop(login)
        elif isinstance(problem, Unavailable | OutcomeUnknown) and not login.is_being_checked:
            login.is_being_checked = True
            self._spawn(self._drop_if_cluster_replaced(login))

    async def aclose(self) -> None:
        """Closes all clients. All requests must have ended."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await asyncio.gather(*(login.client.aclose() for login in self._logins.values()))

    async def _log_in(self, token: str | None) -> None:
        if token is not None and not self._allows_anonymous:
            with suppress(Unauthenticated):
                await self._log_in(None)  # a cluster without users would accept any token
        if token in self._logins:
            return
        if token not in self._attempts:
            self._attempts[token] = self._spawn(self._attempt(token))
        if problem := await asyncio.shield(self._attempts[token]):
            raise type(problem)(str(problem))  # a shared exception would collect all tracebacks

    async def _attempt(self, token: str | None) -> KVStoreError | None:
        is_refused = False
        try:
            if token is None:  # every other login may depend on this one, so it does not queue
                await self._add(token)
            else:
                async with self._turns:
                    await self._add(token)
        except Unauthenticated as problem:
            is_refused = True
            return problem if token else Unauthenticated(_LOGIN_REQUIRED)
        except KVStoreError as problem:
            return problem
        finally:
            if is_refused:
                asyncio.get_running_loop().call_later(_REFUSAL_KEPT_S, self._attempts.pop, token)
            else:
                del self._attempts[token]
        return None

    async def _add(self, token: str | None) -> None:
        client = self._connect(token)
        try:
            # Asking first spares the audit log a refusal.
            if token is None and await gateway_hooks.needs_login(client):
                raise Unauthenticated(_LOGIN_REQUIRED)
            cluster = await self._first_map(client)
            if token is None and not self._allows_anonymous:
                raise PermissionDenied(
                    "the cluster no longer requires a login; restart the gateway with"
                    " --allow-anonymous if that is intended"
                )
            self._make_room()
        except BaseException:
            await client.aclose()
            raise
        etags, settings = ETags.of_cluster(cluster.cluster_id), cluster.settings
        sizes = settings.key_bytes_max, settings.value_bytes_max
        self._logins[token] = Login(token, client, etags, len(cluster.partitions), *sizes)

    def _make_room(self) -> None:
        """Drops a random idle login. If tokens take turns, the oldest is the one needed next."""
        if len(self._logins) < TOKENS_MAX:
            return
        idle = [login for login in self._logins.values() if not login.requests]
        if not idle:
            advice = "try again later"
            raise ResourceExhausted(f"{TOKENS_MAX} different tokens are in use here: {advice}")
        self._drop(random.choice(idle))

    async def _drop_if_cluster_replaced(self, login: Login) -> None:
        """Drops all logins of a cluster if none of its nodes responds, and another cluster does."""
        with suppress(KVStoreError):
            try:
                await login.client.cluster_map(timeout_s=_RECHECK_TIMEOUT_S)
            except Unavailable:
                async with self._connect(login.token) as client:
                    found = ETags.of_cluster((await client.cluster_map()).cluster_id)
                for each in [each for each in self._logins.values() if each.etags != found]:
                    self._drop(each)
        login.is_being_checked = False

    def _drop(self, login: Login) -> None:
        if self._logins.get(login.token) is login:
            del self._logins[login.token]
            self._close_if_unused(login)

    def _close_if_unused(self, login: Login) -> None:
        if not login.requests and self._logins.get(login.token) is not login:
            self._spawn(login.client.aclose())

    def _spawn(self, work: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = asyncio.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


def _token_in(authorization: str) -> str | None:
    """Returns the bearer token or Basic password, if it has the form of a kvstore token.

    Other credentials belong to a proxy, which passes the header on.
    """
    secret = ""
    match authorization.split():
        case [scheme, token] if scheme.lower() == "bearer":
            secret = token
        case [scheme, pair] if scheme.lower() == "basic":
            with suppress(ValueError):
                secret = b64decode(pair).partition(b":")[2].decode().strip()
    return None if hash_token(secret) is None else secret
