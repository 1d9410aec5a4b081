"""Keeps a copy of the counts of other gateways, so that PUBLISH needs no further round trip."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from contextlib import aclosing
from typing import Final

from kvstore import KVStoreError, Unavailable
from kvstore.redis.core.glob import compile_glob
from kvstore.redis.notifications.channels import RESERVED
from kvstore.redis.subscribers.stored import CHANNEL, PATTERN, StoredCounts, parse_count

TOPICS_MAX: Final = 1_000_000
"""The most channels and patterns of other gateways that PUBLISH counts."""
_REFUSED_S: Final = 5.0


class FollowedCounts:
    """The copy that all users of a gateway share. Its watch starts with the first PUBLISH."""

    def __init__(self, gateway: bytes) -> None:
        self.gateway = gateway
        """How the names of this gateway's owners begin."""
        self._owners: set[bytes] = set()
        """The owners with a valid lease."""
        self._counts: dict[bytes, dict[bytes, int]] = {}
        """By topic and owner."""
        self._matchers: dict[bytes, Callable[[bytes], object]] = {}
        self._login: StoredCounts | None = None
        """The login whose client runs the watch."""
        self._task: asyncio.Task[None] | None = None
        self._start: asyncio.Future[Unavailable | None] | None = None
        self._refused_until_s = 0.0

    async def follow(self, login: StoredCounts) -> None:
        """Waits until the copy is loaded, if `login` may load it. Raises Unavailable."""
        if self._start is None:
            if not login.may_read or asyncio.get_running_loop().time() < self._refused_until_s:
                return
            self._login, self._start = login, asyncio.Future()
            self._task = asyncio.create_task(self._run(login, self._start))
        if not self._start.done() and (problem := await asyncio.shield(self._start)):
            raise problem.with_traceback(None)

    def count(self, channel: bytes) -> int:
        """Returns how many subscriptions on other gateways match `channel`."""
        if not self._owners:
            return 0
        topics = [CHANNEL + channel]
        if not channel.startswith(RESERVED):
            topics += [topic for topic, matches in self._matchers.items() if matches(channel)]
        return sum(
            count
            for topic in topics
            for owner, count in self._counts.get(topic, {}).items()
            if owner in self._owners
        )

    async def release(self, login: StoredCounts) -> None:
        """Stops the watch if it uses `login`. The next PUBLISH starts another."""
        if self._task is not None and login is self._login:
            self._task.cancel()
            await asyncio.wait([self._task])

    async def _run(self, login: StoredCounts, start: asyncio.Future[Unavailable | None]) -> None:
        client, outage = login.store.client, None
        try:
            if (watch := await login.store.optional_watches.start(prefix=login.prefix)) is None:
                self._pause()  # without a history, nobody can subscribe
                return
            # The watch repeats some changes that the scan has seen, and so ends in the same state.
            async with aclosing(watch):
                async for key, value in client.scan(prefix=login.prefix):
                    self._note(login, key, value)
                start.set_result(None)
                while changes := await watch.take():
                    for change in changes:
                        self._note(login, change.key, change.value)
        except Unavailable as problem:
            outage = problem
        except KVStoreError:
            if not start.done():
                self._pause()
        finally:
            self._owners, self._counts, self._matchers = set(), {}, {}
            self._login = self._start = None
            if not start.done():
                start.set_result(outage)

    def _pause(self) -> None:
        self._refused_until_s = asyncio.get_running_loop().time() + _REFUSED_S

    def _note(self, login: StoredCounts, key: bytes, value: bytes | None) -> None:
        if key.startswith(login.counts_prefix):
            owner, topic = login.split(key)
            if not owner.startswith(self.gateway):
                self._note_count(owner, topic, parse_count(value))
        elif key.startswith(login.leases_prefix):
            owner = key.removeprefix(login.leases_prefix)
            self._owners.discard(owner)
            if (value or b"").startswith(login.lease_start) and not owner.startswith(self.gateway):
                self._owners.add(owner)

    def _note_count(self, owner: bytes, topic: bytes, count: int) -> None:
        if topic not in self._counts:
            if not count or len(self._counts) >= TOPICS_MAX:
                return
            self._counts[topic] = {}
            if topic.startswith(PATTERN):
                self._matchers[topic] = compile_glob(topic.removeprefix(PATTERN))
        counts = self._counts[topic]
        counts[owner] = count
        if not count:
            del counts[owner]
            if not counts:
                del self._counts[topic]
                self._matchers.pop(topic, None)
