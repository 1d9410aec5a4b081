"""One gateway user's access to the cluster."""

import asyncio
import itertools
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterable
from typing import Final

from kvstore import AsyncClient
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.cursors import CursorStore
from kvstore.gateways.redis.core.doubts import WritesInDoubt
from kvstore.gateways.redis.core.layout import DATABASES, KeyLayout
from kvstore.gateways.redis.core.observers import WriteObserver
from kvstore.gateways.redis.core.optional_watches import OptionalWatches
from kvstore.gateways.redis.core.optional_writes import OptionalWrites
from kvstore.gateways.redis.core.recent import RecentValues
from kvstore.gateways.redis.core.replies import LimitExceeded
from kvstore.gateways.redis.core.sweep_plan import DatabasePlan
from kvstore.gateways.redis.tree.cache import PageCache

KEY_BYTES_MAX: Final = 4096
TTL_MS_MAX: Final = 36_500 * 86_400_000
"""The longest TTL: 100 years. Longer TTLs are reduced to this."""
_NUMBERS: Final = itertools.count()


class UserStore:
    """One gateway user's access to the cluster: a kvstore client, the key layout, the size limits,
    and the user's caches.
    """

    def __init__(
        self,
        client: AsyncClient,
        layout: KeyLayout,
        value_bytes_max: int,
        count_subscribers: Callable[[bytes], int],
        sweep_plans: defaultdict[bytes, DatabasePlan] | None = None,
        doubts: WritesInDoubt | None = None,
    ) -> None:
        self.client = client
        self.layout = layout
        self.channels_key = layout.channel(b"")
        """A key in the partition of the channels. That partition decides the transactions that use
        it, so subscribers get messages in the order of the commits."""
        self.value_bytes_max = value_bytes_max
        """The last known limit. It may have risen since, so only `check_size` refuses values."""
        self.count_subscribers = count_subscribers
        """Returns how many subscriptions match a channel. Await `follow_subscribers` first."""
        self.follow_subscribers: Callable[[], Awaitable[None]] = lambda: asyncio.sleep(0)
        self.number = next(_NUMBERS)
        """Identifies the user in caches that all users share."""
        self.rights = gateway_hooks.assumed_rights(client)
        """What the user may do, as of the last poll of the settings. The gateway's own requests
        stay within these rights, so that the audit log shows only refusals of commands."""
        self.optional_writes = OptionalWrites(client, lambda key: self.rights.may_write(key))  # noqa: PLW0108 - the rights change
        self.optional_watches = OptionalWatches(client, self.optional_writes)
        self.cursors = CursorStore(client, layout, self.optional_writes)
        self.recent = RecentValues()
        self.page_cache = PageCache()
        self.sweep_plans = defaultdict(DatabasePlan) if sweep_plans is None else sweep_plans
        """The sweeper's work, by the prefix of the database. All users of a gateway share it."""
        self.doubts = doubts or WritesInDoubt()
        """Shared by all users of a gateway."""
        self.held_scripts: dict[bytes, int] = {}
        """By SHA-1, how many open connections have sent or used each script."""
        self.notified = [b""] * DATABASES
        """By database, the flags of `notify-keyspace-events`; empty if commands publish nothing."""
        self.has_login = False
        """Whether the client sends a token."""
        self.public_databases: set[int] = set()
        """The databases whose events this user publishes among the shared channels."""
        self.count_lookups: Callable[[int, int], None] = lambda _hits, _misses: None
        self.note_writes: Callable[[Iterable[bytes]], None] = lambda _keys: None
        """Is called with the cluster keys that commands have written."""
        self.observer: WriteObserver | None = None
        """Set while one of the user's connections has turned on CLIENT TRACKING."""
        self.script_context: object = None
        """What a script passes instead of a connection to commands such as INFO."""

    def key(self, database: int, name: bytes) -> bytes:
        """Returns the cluster key for the Redis key `name`. Raises LimitExceeded if too long."""
        return check_key_length(self.layout.key(database, name))

    def count_holders(self, scripts: Iterable[bytes], change: int) -> None:
        """Adds `change` to the number of connections that hold each of `scripts`."""
        for sha1 in scripts:
            if holders := self.held_scripts.pop(sha1, 0) + change:
                self.held_scripts[sha1] = holders

    async def check_size(self, size: int, what: str = "string") -> None:
        """Raises LimitExceeded if the cluster would refuse a value of `size` bytes."""
        if size > self.value_bytes_max and size > await self.refresh_value_limit():
            raise LimitExceeded(
                f"ERR {what} exceeds maximum allowed size ({self.value_bytes_max} bytes); raise the"
                " limit with `kvstore configure --value-bytes-max`"
            )

    async def refresh_value_limit(self) -> int:
        """Asks the cluster for its limit on the size of a value, and returns the limit."""
        self.value_bytes_max = (await self.client.cluster_map()).settings.value_bytes_max
        return self.value_bytes_max


def check_key_length(key: bytes) -> bytes:
    """Returns the cluster key `key` unchanged. Raises LimitExceeded if it is too long."""
    if len(key) > KEY_BYTES_MAX:
        raise LimitExceeded(
            f"ERR the name has {len(key)} bytes with the gateway's prefix; the limit is "
            f"{KEY_BYTES_MAX}"
        )
    return key


def ttl_s(ttl_ms: int | None) -> float | None:
    """Converts a TTL from milliseconds to the seconds that the kvstore client takes."""
    return None if ttl_ms is None else min(ttl_ms, TTL_MS_MAX) / 1000
