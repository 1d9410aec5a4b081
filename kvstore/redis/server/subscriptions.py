"""Delivers published messages to the subscribers of one user.

PUBLISH writes the channel's key. One watch of all channels brings the messages to this gateway in
the order of their commits, for as long as the user has subscribers here.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from typing import Protocol

from kvstore import AsyncClient, Change, KVStoreError
from kvstore.redis.core.glob import compile_glob
from kvstore.redis.core.layout import KeyLayout
from kvstore.redis.core.replies import PushMessage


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

    def __init__(self, client: AsyncClient, layout: KeyLayout) -> None:
        self.channels: dict[bytes, SubscriberRevisions] = {}
        self.patterns: dict[bytes, SubscriberRevisions] = {}
        self._matchers: dict[bytes, Callable[[bytes], object]] = {}
        self._client = client
        self._prefix = layout.channel(b"")
        self._subscribing_count = 0
        self._watch_started: asyncio.Future[Exception | None] | None = None
        """Completes when the watch has started, or with the reason why it failed to start."""
        self._task: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()

    @asynccontextmanager
    async def subscribing(self) -> AsyncIterator[int]:
        """Returns a context manager within which the caller may `add` subscriptions.

        One watch receives the messages of all channels, and entering the context starts that
        watch if necessary. The context yields the current revision. A new subscriber gets the
        messages that are published after this revision.
        """
        self._subscribing_count += 1
        try:
            revision = (await self._client.read(self._prefix)).receipt.revision
            if self._watch_started is None:
                self._start()
            if self._watch_started and (problem := await asyncio.shield(self._watch_started)):
                raise problem
            yield revision
        finally:
            self._subscribing_count -= 1
            self._stop_if_idle()

    def add(
        self, subscriber: ChannelSubscriber, name: bytes, revision: int, *, is_pattern: bool
    ) -> None:
        """Subscribes to a channel or a pattern. Call it within `subscribing`."""
        if is_pattern and name not in self._matchers:
            self._matchers[name] = compile_glob(name)
        table = self.patterns if is_pattern else self.channels
        table.setdefault(name, {}).setdefault(subscriber, revision)

    def remove(self, subscriber: ChannelSubscriber, name: bytes, *, is_pattern: bool) -> None:
        """Ends a subscription that `add` has made."""
        table = self.patterns if is_pattern else self.channels
        del table[name][subscriber]
        if not table[name]:
            del table[name]
            if is_pattern:
                del self._matchers[name]
            self._stop_if_idle()

    def count(self, channel: bytes) -> int:
        """Returns the number of subscriptions that match `channel`."""
        by_pattern = sum(len(self.patterns[each]) for each in self._patterns_of(channel))
        return len(self.channels.get(channel, ())) + by_pattern

    async def aclose(self) -> None:
        """Waits for the watch to close. All subscriptions must have ended."""
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _patterns_of(self, channel: bytes) -> list[bytes]:
        return [pattern for pattern, matches in self._matchers.items() if matches(channel)]

    def _start(self) -> None:
        self._watch_started = asyncio.get_running_loop().create_future()
        self._task = asyncio.create_task(self._watch(self._watch_started))
        self._tasks.add(self._task)
        self._task.add_done_callback(self._tasks.discard)

    def _stop_if_idle(self) -> None:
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
        channel = change.key.removeprefix(self._prefix)
        recipients = [(self.channels.get(channel, {}), [b"message"])]
        recipients += [(self.patterns[p], [b"pmessage", p]) for p in self._patterns_of(channel)]
        for subscribers, head in recipients:
            for subscriber, revision in subscribers.items():
                if change.revision > revision:
                    subscriber.push(PushMessage([*head, channel, change.value]))
