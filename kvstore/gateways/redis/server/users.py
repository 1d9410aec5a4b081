"""Authenticates Redis connections.

The gateway opens a separate kvstore client for each login token, so that the nodes check the
user's permissions for every command.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from typing import Final

from kvstore import (
    AsyncClient,
    InvalidArgument,
    KVStoreError,
    PermissionDenied,
    Seen,
    Unauthenticated,
)
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.collections.sweeper import sweep_forever
from kvstore.gateways.redis.core.doubts import WritesInDoubt
from kvstore.gateways.redis.core.layout import KeyLayout
from kvstore.gateways.redis.core.replies import RedisError
from kvstore.gateways.redis.core.store import UserStore
from kvstore.gateways.redis.core.sweep_plan import DatabasePlan
from kvstore.gateways.redis.monitoring.expired_keys import ExpiredKeys
from kvstore.gateways.redis.monitoring.key_counts import KeyCounts
from kvstore.gateways.redis.monitoring.slow_log import SlowLog
from kvstore.gateways.redis.notifications.setting import NotificationSetting
from kvstore.gateways.redis.server.limits import TOKENS_MAX
from kvstore.gateways.redis.server.scheduler import JobScheduler
from kvstore.gateways.redis.server.statistics import GatewayStatistics
from kvstore.gateways.redis.server.subscriptions import Subscriptions
from kvstore.gateways.redis.subscribers.followed import FollowedCounts
from kvstore.gateways.redis.subscribers.own import GATEWAY_BYTES, OwnCounts
from kvstore.gateways.redis.subscribers.stored import StoredCounts
from kvstore.gateways.redis.tracking.changes import UserTracking
from kvstore.gateways.redis.tracking.table import TableBudget

ClientFactory = Callable[[str | None], AsyncClient]
"""Returns a new client that sends the token, if one is given."""

IDLE_S: Final = 60.0
"""How long a token's client stays open after its last connection."""
_RECHECK_S: Final = 5.0
"""How long the gateway remembers that the cluster refuses anonymous callers."""
_REFUSAL_DELAY_S: Final = 5.0
"""Nodes delay the refusal of a wrong token by up to this long."""
_ANY_REPLICA: Final = Seen()
"""The level of reads that only test a login. They work in a partition without a majority."""


def login_required() -> RedisError:
    """Returns the error for a command of a connection that has yet to log in."""
    return RedisError("NOAUTH Authentication required.")


def wrong_password() -> RedisError:
    """Returns the error for a token that the cluster does not accept."""
    return RedisError("WRONGPASS invalid username-password pair or user is disabled.")


class GatewayUser:
    """The state that all connections with the same login token share: kvstore client, scheduler,
    blocked commands and subscriptions.
    """

    def __init__(
        self,
        store: UserStore,
        timeout_s: float,
        statistics: GatewayStatistics,
        notifications: NotificationSetting,
        budget: TableBudget,
        stored_counts: StoredCounts,
        followed_counts: FollowedCounts,
    ) -> None:
        self.store = store
        store.count_lookups = statistics.count_lookups
        self.notifications = notifications
        self.key_counts = KeyCounts(store)
        self.expired_keys = ExpiredKeys(store, notifications)
        self.slow_log = SlowLog()
        self.ignored_settings: dict[bytes, bytes] = {}
        """The settings stored by CONFIG SET, which have no effect."""
        self.totals_at_reset = GatewayStatistics()
        """The totals at the last CONFIG RESETSTAT, which INFO subtracts. Metrics never go back."""
        self.scheduler = JobScheduler(store, timeout_s, statistics)
        self.stored_counts, self._followed_counts = stored_counts, followed_counts
        store.follow_subscribers = partial(followed_counts.follow, stored_counts)
        counts = OwnCounts(stored_counts, followed_counts.gateway)
        self.subscriptions = Subscriptions(store.client, store.layout, notifications, counts)
        self.tracking = UserTracking(store, budget, timeout_s)
        self.connections = 0
        self.idle_since_s = 0.0
        self._sweeper = asyncio.create_task(sweep_forever(store))
        self._setting_poller = asyncio.create_task(notifications.poll_forever())

    def release(self) -> None:
        """Records that a connection no longer uses the login."""
        self.connections -= 1
        self.idle_since_s = asyncio.get_running_loop().time()

    async def aclose(self) -> None:
        """Ends the user's background work."""
        self._sweeper.cancel()
        self._setting_poller.cancel()
        await asyncio.wait([self._sweeper, self._setting_poller])
        await self.key_counts.aclose()
        await self.expired_keys.aclose()
        await self.scheduler.aclose()
        await self.store.optional_writes.aclose()
        await self.subscriptions.aclose()
        await self._followed_counts.release(self.stored_counts)
        await self.tracking.aclose()


class GatewayUsers:
    """Logs connections in, and keeps one GatewayUser per token (None for anonymous connections)."""

    def __init__(
        self,
        connect: ClientFactory,
        layout: KeyLayout,
        timeout_s: float,
        statistics: GatewayStatistics,
        *,
        allows_anonymous: bool,
    ) -> None:
        self.make_script_context: Callable[[GatewayUser], object] = lambda _user: None
        self._connect = connect
        self._layout = layout
        self._timeout_s = timeout_s
        self._statistics = statistics
        self._allows_anonymous = allows_anonymous
        self._anonymous_client = connect(None)
        self._users: dict[str | None, GatewayUser] = {}
        self._refuses_anonymous_until_s = 0.0
        self._sweep_plans = defaultdict[bytes, DatabasePlan](DatabasePlan)
        self._doubts = WritesInDoubt()
        self._budget = TableBudget()
        self._followed_counts = FollowedCounts(statistics.run_id.encode()[:GATEWAY_BYTES])

    def __iter__(self) -> Iterator[GatewayUser]:
        return iter(self._users.values())

    @property
    def needs_login(self) -> bool:
        """Whether the cluster has refused callers without a token, and none has been served."""
        return self._refuses_anonymous_until_s > 0 and None not in self._users

    async def cluster_allows_anonymous(self) -> bool:
        """Returns whether the cluster accepts callers without a token.

        Raises if it is unreachable.
        """
        if not await gateway_hooks.needs_login(self._anonymous_client):
            with suppress(Unauthenticated, PermissionDenied):
                await self._anonymous_client.get(self._layout.prefix, consistency=_ANY_REPLICA)
                return True
        self._refuses_anonymous_until_s = asyncio.get_running_loop().time() + _RECHECK_S
        return False

    async def look_for_cluster(self) -> None:
        """Asks a node for its cluster, so that `require_own_cluster` learns of a replacement."""
        with suppress(KVStoreError):
            if not (self.needs_login and await gateway_hooks.needs_login(self._anonymous_client)):
                await self._anonymous_client.cluster_map()

    def require_own_cluster(self) -> None:
        """Raises ClusterReplaced if a client of the gateway has found its cluster replaced."""
        gateway_hooks.require_own_cluster(self._anonymous_client)
        for user in self:
            gateway_hooks.require_own_cluster(user.store.client)

    async def log_in_anonymously(self) -> GatewayUser | None:
        """Returns the user for a connection without a token, or None if a token is required.

        Call `release` on the user afterwards.
        """
        if None not in self._users:
            now_s = asyncio.get_running_loop().time()
            if now_s < self._refuses_anonymous_until_s or not await self.cluster_allows_anonymous():
                return None
            if not self._allows_anonymous:
                raise RedisError(
                    "DENIED the cluster no longer requires a login; restart the gateway with "
                    "--allow-anonymous if that is intended"
                )
            user = await self._new_user(self._anonymous_client)
            if self._users.setdefault(None, user) is not user:
                await user.aclose()
        return self._acquire(None)

    async def log_in(self, token: str) -> GatewayUser:
        """Returns the user of `token`, or raises RedisError. Call `release` on it afterwards."""
        if not self._allows_anonymous:
            await self.log_in_anonymously()  # a cluster without users would accept any token
        try:
            if token not in self._users:
                await self._add(token)
                return self._acquire(token)
            user = self._acquire(token)
            try:
                await self._check_token(user.store.client)
            except BaseException:
                user.release()
                raise
        except Unauthenticated, InvalidArgument:
            raise wrong_password() from None
        return user

    async def close_idle(self, idle_s: float = IDLE_S) -> None:
        """Closes the clients of tokens that no connection has used for `idle_s`."""
        before_s = asyncio.get_running_loop().time() - idle_s
        for token in list(self._users):
            user = self._users.get(token)
            if token and user and not user.connections and user.idle_since_s <= before_s:
                del self._users[token]
                await user.aclose()
                await user.store.client.aclose()

    async def aclose(self) -> None:
        """Closes all clients. All connections must have ended."""
        await self.close_idle(0)
        for user in self._users.values():
            await user.aclose()
        await self._anonymous_client.aclose()

    def _acquire(self, token: str | None) -> GatewayUser:
        user = self._users[token]
        user.connections += 1
        return user

    async def _add(self, token: str) -> None:
        """Adds the user of `token`, unless another connection has added it in the meantime."""
        if len(self._users) >= TOKENS_MAX:
            await self.close_idle(0)
        client = self._connect(token)
        try:
            await self._check_token(client)
            user = await self._new_user(client)
        except BaseException:
            await client.aclose()
            raise
        if token not in self._users and len(self._users) < TOKENS_MAX:
            self._users[token] = user
            return
        await user.aclose()
        await client.aclose()
        if token not in self._users:
            raise RedisError(f"ERR this gateway already serves {TOKENS_MAX} different tokens")

    async def _check_token(self, client: AsyncClient) -> None:
        timeout_s = self._timeout_s + _REFUSAL_DELAY_S
        if (await gateway_hooks.own_rights(client, timeout_s)).is_known:
            return
        with suppress(PermissionDenied):  # a denial proves that the token is valid
            await client.get(self._layout.prefix, consistency=_ANY_REPLICA, timeout_s=timeout_s)

    async def _new_user(self, client: AsyncClient) -> GatewayUser:
        cluster_map = await client.cluster_map()
        value_bytes_max = cluster_map.settings.value_bytes_max
        gateway_hooks.switch_off_tickets(client)  # see job_window.py
        gateway_hooks.stop_at_full_disk(client)
        store = UserStore(
            client,
            self._layout,
            value_bytes_max,
            self.count_subscribers,
            self._sweep_plans,
            self._doubts,
        )
        notifications = NotificationSetting(store, is_anonymous=client is self._anonymous_client)
        await notifications.load()
        counts = StoredCounts(store, cluster_map.cluster_id), self._followed_counts
        user = GatewayUser(
            store, self._timeout_s, self._statistics, notifications, self._budget, *counts
        )
        store.script_context = self.make_script_context(user)
        return user

    def count_subscribers(self, channel: bytes) -> int:
        """Returns how many subscriptions of all users and gateways match `channel`."""
        here = sum(user.subscriptions.count(channel) for user in self)
        return here + self._followed_counts.count(channel)
