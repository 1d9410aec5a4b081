"""Delivers published messages to the subscribers of one user.

PUBLISH writes the channel's key. One watch of all channels brings the messages to this gateway in
the order of their commits, for as long as the user has subscribers here. While a subscription may
match notifications, each database that the user may read adds a watch of its events, and one for
its expiries.

All pub/sub channels share one partition and one watch. Redis delivers messages in one order, and
programs rely on that. One partition can accept more messages than a gateway can deliver.
"""

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Protocol

from kvstore import AsyncClient, Change, KVStoreError, ReadOnly
from kvstore.client import gateway_hooks
from kvstore.gateways.redis.core.glob import compile_glob, literal_prefix
from kvstore.gateways.redis.core.layout import KeyLayout
from kvstore.gateways.redis.core.replies import PushMessage
from kvstore.gateways.redis.notifications.channels import (
    EVENTS,
    NOTIFICATION_START,
    RESERVED,
    SHARD,
    KeyspaceEvent,
    decode_event,
    event_of_message,
    names_no_database,
)
from kvstore.gateways.redis.notifications.setting import NotificationSetting
from kvstore.gateways.redis.notifications.watches import WatchGroup, expired_in
from kvstore.gateways.redis.server.failures import is_outage
from kvstore.gateways.redis.subscribers.own import OwnCounts
from kvstore.gateways.redis.subscribers.stored import CHANNEL, PATTERN, topic_of
from kvstore.gateways.redis.tracking.options import INVALIDATIONS


class ChannelSubscriber(Protocol):
    """The interface of a connection that receives published messages."""

    def push(self, message: PushMessage) -> None:
        """Sends a published message to the client."""

    def drop(self, reason: str) -> None:
        """Closes the connection."""


SubscriberRevisions = dict[ChannelSubscriber, int]
"""Maps each subscriber to the revision at which it subscribed. It gets only later messages."""


class Subscriptions:
    """The subscribers of each channel and pattern, for one user."""

    def __init__(
        self,
        client: AsyncClient,
        layout: KeyLayout,
        setting: NotificationSetting,
        counts: OwnCounts,
    ) -> None:
        self.counts = counts
        self.channels: dict[bytes, SubscriberRevisions] = {}
        """By stored name, which for a shard channel begins with SHARD."""
        self.patterns: dict[bytes, SubscriberRevisions] = {}
        self._matchers: dict[bytes, Callable[[bytes], object]] = {}
        self._client = client
        self._layout = layout
        self._prefix = layout.channel(b"")
        self._subscribing_count = 0
        self._setting = setting
        self._readable = set(setting.flags)
        self._messages = WatchGroup(
            client, self._deliver, self._on_lost, has_messages=True, ignored=counts.stored.prefix
        )
        self._expiries = WatchGroup(client, self._deliver_expiry, self._on_lost, has_messages=False)
        self._listening_count = 0
        """The channels, patterns and calls of `subscribing` that may match notifications."""
        setting.on_refreshed = self._on_refreshed

    @asynccontextmanager
    async def subscribing(self, names: Sequence[bytes], *, is_pattern: bool) -> AsyncIterator[int]:
        """Returns a context manager within which the caller may `add` subscriptions to `names`.

        Entering the context starts the watches that they need. It yields the current revision.
        A new subscriber gets the messages that are published after this revision.
        """
        if all(_is_local(name, is_pattern=is_pattern) for name in names):
            yield 0
            return
        listens = any(_may_match_notifications(name, is_pattern=is_pattern) for name in names)
        self._subscribing_count += 1
        self._listening_count += listens
        try:
            if listens:
                await self._setting.refresh()
            revision = (await self._client.read(self._prefix)).receipt.revision
            self._update_watches()
            await self._wait_for_watches()
            yield revision
        finally:
            self._subscribing_count -= 1
            self._listening_count -= listens
            self._update_watches()

    def add(
        self, subscriber: ChannelSubscriber, name: bytes, revision: int, *, is_pattern: bool
    ) -> None:
        """Subscribes to a channel or a pattern. Call it within `subscribing`."""
        if is_pattern and name not in self._matchers:
            self._matchers[name] = compile_glob(name)
        table = self.patterns if is_pattern else self.channels
        if name not in table and _may_match_notifications(name, is_pattern=is_pattern):
            self._listening_count += 1
        if subscriber not in table.setdefault(name, {}):
            table[name][subscriber] = revision
            self._tell_other_gateways(name, 1, is_pattern=is_pattern)

    def remove(self, subscriber: ChannelSubscriber, name: bytes, *, is_pattern: bool) -> None:
        """Ends a subscription that `add` has made."""
        table = self.patterns if is_pattern else self.channels
        del table[name][subscriber]
        self._tell_other_gateways(name, -1, is_pattern=is_pattern)
        if not table[name]:
            del table[name]
            if _may_match_notifications(name, is_pattern=is_pattern):
                self._listening_count -= 1
            if is_pattern:
                del self._matchers[name]
            if not self._listening_count:
                self._update_watches()

    def count(self, channel: bytes) -> int:
        """Returns the number of subscriptions that match `channel`."""
        by_pattern = sum(len(self.patterns[each]) for each in self._patterns_of(channel))
        return len(self._subscribers_of(channel)) + by_pattern

    def count_channels(self, *, is_shard: bool) -> int:
        """Returns the number of plain channels or shard channels that have subscribers here."""
        return sum(each.startswith(SHARD) == is_shard for each in self.channels)

    async def count_everywhere(self, channels: Sequence[bytes]) -> list[int]:
        """Returns how many connections of all gateways subscribe to each of `channels`.

        Raises if other gateways cannot count this user's subscribers to them. Otherwise two
        subscribers could each find that they are the only one, and both take a lock. A standby
        counts without them, as a Redis replica does: such a lock belongs in the other cluster.
        """
        topics = [CHANNEL + each for each in channels]
        try:
            await self.counts.wait_stored(CHANNEL + x for x in channels if x in self.channels)
        except ReadOnly:
            if not await gateway_hooks.lasting_read_only(self._client, [self.counts.stored.prefix]):
                raise
        sums = await self.counts.stored.sums(await self._other_owners(), topics)
        return [len(self.channels.get(each, ())) + sums[CHANNEL + each] for each in channels]

    async def names_everywhere(self, start: bytes = b"", *, is_pattern: bool) -> list[bytes]:
        """Returns the channels or patterns that begin with `start`, and have subscribers."""
        kind, table = (PATTERN, self.patterns) if is_pattern else (CHANNEL, self.channels)
        names = {name: None for name in table if name.startswith(start)}
        for owner in await self._other_owners():
            topics = await self.counts.stored.topics(owner, kind + start)
            names.update((each.removeprefix(kind), None) for each in topics)
        return list(names)

    async def aclose(self) -> None:
        """Waits for the watches to close. All subscriptions must have ended."""
        await self.counts.aclose()
        await self._expiries.aclose()
        await self._messages.aclose()

    async def _wait_for_watches(self) -> None:
        try:
            await asyncio.gather(self._messages.wait_started(), self._expiries.wait_started())
        except KVStoreError as problem:
            if is_outage(problem):
                await self.counts.stored.store.optional_writes.require_space(self._prefix)
            raise

    async def _other_owners(self) -> list[bytes]:
        return [each for each in await self.counts.stored.owners() if each != self.counts.owner]

    def _tell_other_gateways(self, name: bytes, change: int, *, is_pattern: bool) -> None:
        # The channel of a notification may name a key, which other users must not learn.
        if name != INVALIDATIONS and not name.startswith(NOTIFICATION_START):
            self.counts.change(topic_of(name, is_pattern=is_pattern), change)

    def _subscribers_of(self, channel: bytes) -> SubscriberRevisions:
        """Returns the subscribers that get what is published to `channel`."""
        return {} if channel == INVALIDATIONS else self.channels.get(channel, {})

    def _patterns_of(self, channel: bytes) -> list[bytes]:
        if channel.startswith(RESERVED):
            return []
        return [pattern for pattern, matches in self._matchers.items() if matches(channel)]

    def _on_refreshed(self) -> None:
        if lost := self._readable - self._setting.flags.keys():
            self._drop(f"the user may no longer read database {min(lost)}", only_listeners=True)
        self._readable = set(self._setting.flags)
        self._update_watches()

    def _update_watches(self) -> None:
        layout, setting = self._layout, self._setting
        has_channels = any(name != INVALIDATIONS for name in self.channels)
        has_subscribers = bool(self._subscribing_count or has_channels or self.patterns)
        messages = [self._prefix] if has_subscribers else []
        expiring = []
        if self._listening_count:
            messages += [layout.private_channel(each, EVENTS) for each in setting.flags]
            expiring = [layout.key(each, b"") for each in setting.databases_with_expiries()]
        self._messages.follow(messages)
        self._expiries.follow(expiring)

    def _on_lost(self, prefix: bytes, problem: Exception) -> None:
        self._drop(f"messages may have been lost: {problem}", only_listeners=prefix != self._prefix)

    def _drop(self, reason: str, *, only_listeners: bool) -> None:
        """Disconnects all subscribers, or only those who may get notifications."""
        for table, is_pattern in ((self.channels, False), (self.patterns, True)):
            for name, subscribers in table.items():
                if _is_local(name, is_pattern=is_pattern):
                    continue
                if not only_listeners or _may_match_notifications(name, is_pattern=is_pattern):
                    for subscriber in subscribers:
                        subscriber.drop(reason)

    def _deliver(self, change: Change[bytes]) -> None:
        if change.value is None:
            return
        if not change.key.startswith(self._prefix):
            event = decode_event(change.value)
            if event and event.database == self._layout.database_of(change.key):
                self._push_event(event, change.revision)
            return
        name = change.key.removeprefix(self._prefix)
        if not self._setting.is_anonymous and names_no_database(name):
            return  # written on the nodes, or through a gateway without a login
        if name.startswith(EVENTS):
            event = decode_event(change.value) if self._listening_count else None
        elif (event := event_of_message(name, change.value)) is None and (
            not name.startswith(RESERVED) or name.startswith(SHARD)
        ):
            self._push(name, change.value, change.revision)
        if event and self._setting.accepts_shared_events(event.database):
            self._push_event(event, change.revision)

    def _deliver_expiry(self, change: Change[bytes]) -> None:
        if (database := expired_in(self._layout, change)) is not None:
            flags, name = self._setting.flags, self._layout.name(database, change.key)
            event = KeyspaceEvent(flags.get(database, b""), database, b"expired", [name])
            self._push_event(event, math.inf)

    def _push_event(self, event: KeyspaceEvent, revision: float) -> None:
        for channel, message in event.messages():
            self._push(channel, message, revision)

    def _push(self, channel: bytes, message: bytes, revision: float) -> None:
        """Sends `message` to those who subscribed to `channel` before `revision`."""
        kind = b"smessage" if channel.startswith(SHARD) else b"message"
        recipients = [(self._subscribers_of(channel), [kind])]
        recipients += [(self.patterns[p], [b"pmessage", p]) for p in self._patterns_of(channel)]
        for subscribers, head in recipients:
            for subscriber, subscribed_at in subscribers.items():
                if revision > subscribed_at:
                    subscriber.push(PushMessage([*head, channel.removeprefix(SHARD), message]))


def _is_local(name: bytes, *, is_pattern: bool) -> bool:
    """Returns whether a subscription needs neither a watch nor a permission of the cluster."""
    return name == INVALIDATIONS and not is_pattern


def _may_match_notifications(name: bytes, *, is_pattern: bool) -> bool:
    if name.startswith(NOTIFICATION_START):
        return True
    return is_pattern and NOTIFICATION_START.startswith(literal_prefix(name))
