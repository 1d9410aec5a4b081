"""Delivers published messages to the subscribers of one user.

PUBLISH writes the channel's key. One watch of all channels brings the messages to this gateway in
the order of their commits, for as long as the user has subscribers here. Shard channels and
keyspace events use reserved names under the same prefix. Expiries come from a second watch.
"""

from __future__ import annotations

import asyncio
import math
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import Protocol

from kvstore import AsyncClient, Change, KVStoreError
from kvstore.redis.core.glob import compile_glob, literal_prefix
from kvstore.redis.core.layout import KeyLayout
from kvstore.redis.core.replies import PushMessage
from kvstore.redis.notifications.channels import (
    EVENTS,
    NOTIFICATION_START,
    RESERVED,
    SHARD,
    KeyspaceEvent,
    decode_event,
)
from kvstore.redis.notifications.expiries import ExpiryWatch
from kvstore.redis.notifications.setting import NotificationSetting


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
        self, client: AsyncClient, layout: KeyLayout, setting: NotificationSetting
    ) -> None:
        self.channels: dict[bytes, SubscriberRevisions] = {}
        """By stored name, which for a shard channel begins with SHARD."""
        self.patterns: dict[bytes, SubscriberRevisions] = {}
        self._matchers: dict[bytes, Callable[[bytes], object]] = {}
        self._client = client
        self._prefix = layout.channel(b"")
        self._subscribing_count = 0
        self._watch_started: asyncio.Future[Exception | None] | None = None
        """Completes when the watch has started, or with the reason why it failed to start."""
        self._task: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._setting = setting
        self._expiries = ExpiryWatch(client, layout, self._deliver_expiry, self._drop_listeners)
        self._listening_count = 0
        """The channels, patterns and calls of `subscribing` that may match notifications."""
        setting.on_refreshed = self._start_or_stop_expiries

    @asynccontextmanager
    async def subscribing(self, names: Sequence[bytes], *, is_pattern: bool) -> AsyncIterator[int]:
        """Returns a context manager within which the caller may `add` subscriptions to `names`.

        One watch receives the messages of all channels, and entering the context starts that
        watch if necessary. The context yields the current revision. A new subscriber gets the
        messages that are published after this revision.
        """
        listens = any(_may_match_notifications(name, is_pattern=is_pattern) for name in names)
        self._subscribing_count += 1
        self._listening_count += listens
        try:
            if listens:
                await self._await_expiries()
            revision = (await self._client.read(self._prefix)).receipt.revision
            if self._watch_started is None:
                self._start()
            if self._watch_started and (problem := await asyncio.shield(self._watch_started)):
                raise problem
            yield revision
        finally:
            self._subscribing_count -= 1
            self._listening_count -= listens
            self._stop_if_idle()

    def add(
        self, subscriber: ChannelSubscriber, name: bytes, revision: int, *, is_pattern: bool
    ) -> None:
        """Subscribes to a channel or a pattern. Call it within `subscribing`."""
        if is_pattern and name not in self._matchers:
            self._matchers[name] = compile_glob(name)
        table = self.patterns if is_pattern else self.channels
        if name not in table:
            self._listening_count += _may_match_notifications(name, is_pattern=is_pattern)
        table.setdefault(name, {}).setdefault(subscriber, revision)

    def remove(self, subscriber: ChannelSubscriber, name: bytes, *, is_pattern: bool) -> None:
        """Ends a subscription that `add` has made."""
        table = self.patterns if is_pattern else self.channels
        del table[name][subscriber]
        if not table[name]:
            del table[name]
            self._listening_count -= _may_match_notifications(name, is_pattern=is_pattern)
            if is_pattern:
                del self._matchers[name]
            self._stop_if_idle()

    def count(self, channel: bytes) -> int:
        """Returns the number of subscriptions that match `channel`."""
        by_pattern = sum(len(self.patterns[each]) for each in self._patterns_of(channel))
        return len(self.channels.get(channel, ())) + by_pattern

    def channel_names(self, *, is_shard: bool) -> list[bytes]:
        """Returns the plain channels or the shard channels that have subscribers."""
        return [
            each.removeprefix(SHARD) for each in self.channels if each.startswith(SHARD) == is_shard
        ]

    async def aclose(self) -> None:
        """Waits for the watches to close. All subscriptions must have ended."""
        await self._expiries.aclose()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _patterns_of(self, channel: bytes) -> list[bytes]:
        if channel.startswith(RESERVED):
            return []
        return [pattern for pattern, matches in self._matchers.items() if matches(channel)]

    def _start(self) -> None:
        self._watch_started = asyncio.get_running_loop().create_future()
        self._task = asyncio.create_task(self._watch(self._watch_started))
        self._tasks.add(self._task)
        self._task.add_done_callback(self._tasks.discard)

    async def _await_expiries(self) -> None:
        """Waits until expiries are being watched, if the setting asks for them."""
        await self._setting.refresh()
        if self._setting.includes_expiries and (
            problem := await asyncio.shield(self._expiries.start())
        ):
            raise problem

    def _start_or_stop_expiries(self) -> None:
        if self._listening_count and self._setting.includes_expiries:
            self._expiries.start()
        else:
            self._expiries.stop()

    def _drop_listeners(self, problem: KVStoreError) -> None:
        for table, is_pattern in ((self.channels, False), (self.patterns, True)):
            for name, subscribers in table.items():
                if _may_match_notifications(name, is_pattern=is_pattern):
                    for subscriber in subscribers:
                        subscriber.drop(f"expiries may have been missed: {problem}")

    def _stop_if_idle(self) -> None:
        self._start_or_stop_expiries()
        if self._task is not None and not (
            self._subscribing_count or self.channels or self.patterns
        ):
            self._task.cancel()
            self._task = self._watch_started = None

    async def _watch(self, started: asyncio.Future[Exception | None]) -> None:
        try:
            async with self._client.watch(prefix=self._prefix) as watch:
                started.set_result(None)
                while changes := await watch.take():
                    for change in changes:
                        self._deliver(change)
        except KVStoreError as problem:
            if self._watch_started is not started:
                return
            self._task = self._watch_started = None
            if not started.done():
                started.set_result(problem)
            for subscribers in [*self.channels.values(), *self.patterns.values()]:
                for subscriber in subscribers:
                    subscriber.drop(f"messages may have been lost: {problem}")

    def _deliver(self, change: Change[bytes]) -> None:
        if change.value is None:
            return
        name = change.key.removeprefix(self._prefix)
        if not name.startswith(RESERVED) or name.startswith(SHARD):
            self._push(name, change.value, change.revision)
        elif (
            self._listening_count
            and name.startswith(EVENTS)
            and (event := decode_event(change.value))
        ):
            for channel, message in event.messages():
                self._push(channel, message, change.revision)

    def _deliver_expiry(self, database: int, key: bytes) -> None:
        event = KeyspaceEvent(self._setting.flags, b"%d" % database, b"expired", [key])
        for channel, message in event.messages():
            self._push(channel, message, math.inf)

    def _push(self, channel: bytes, message: bytes, revision: float) -> None:
        """Sends `message` to those who subscribed to `channel` before `revision`."""
        kind = b"smessage" if channel.startswith(SHARD) else b"message"
        recipients = [(self.channels.get(channel, {}), [kind])]
        recipients += [(self.patterns[p], [b"pmessage", p]) for p in self._patterns_of(channel)]
        for subscribers, head in recipients:
            for subscriber, subscribed_at in subscribers.items():
                if revision > subscribed_at:
                    subscriber.push(PushMessage([*head, channel.removeprefix(SHARD), message]))


def _may_match_notifications(name: bytes, *, is_pattern: bool) -> bool:
    if name.startswith(NOTIFICATION_START):
        return True
    return is_pattern and NOTIFICATION_START.startswith(literal_prefix(name))
