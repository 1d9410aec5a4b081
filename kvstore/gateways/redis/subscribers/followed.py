"""Keeps a copy of the counts of other gateways, for PUBLISH.

The copy lags by the delay of a watch. PUBLISH can rule that out with one read of the leases, and
does so as long as it is called rarely enough for that to cost no throughput.
"""

import asyncio
from collections.abc import Callable
from contextlib import aclosing, suppress
from typing import Final

from kvstore import KVStoreError, Unavailable
from kvstore.gateways.redis.core.followers import Followers, OnStart
from kvstore.gateways.redis.core.glob import compile_glob
from kvstore.gateways.redis.notifications.channels import RESERVED
from kvstore.gateways.redis.subscribers.stored import CHANNEL, PATTERN, StoredCounts, parse_count

TOPICS_MAX: Final = 1_000_000
"""The most channels and patterns of other gateways that PUBLISH counts."""
CHECKS_PER_S: Final = 20
"""So many PUBLISH commands a second make sure that the copy is current."""
_CATCH_UP_S: Final = 0.5
_REFUSED_S: Final = 5.0


class FollowedCounts:
    """The copy that all users of a gateway share. Its watch starts with the first PUBLISH."""

    def __init__(self, gateway: bytes) -> None:
        self.gateway = gateway
        """How the names of this gateway's owners begin."""
        self._owners: dict[bytes, int] = {}
        """The owners with a valid lease, and its revision."""
        self._counts: dict[bytes, dict[bytes, int]] = {}
        """By topic and owner."""
        self._matchers: dict[bytes, Callable[[bytes], object]] = {}
        self._login: StoredCounts | None = None
        """The login whose client runs the watch, once the copy is loaded."""
        self._follower = Followers(self._watch, self._forget)
        """Has at most one login."""
        self._refused_until_s = 0.0
        self._revision = 0
        """The revision of the newest lease in the copy. A change writes its lease last."""
        self._has_advanced = asyncio.Event()
        self._checks_left, self._checks_second = 0, -1

    async def follow(self, login: StoredCounts) -> None:
        """Brings the copy up to date, or loads it if `login` may. Raises Unavailable."""
        if self._login is not None:
            if self._take_check():
                await self._catch_up(self._login)
            return
        is_paused = asyncio.get_running_loop().time() < self._refused_until_s
        if login.may_read and not (self._follower or is_paused):
            self._follower.add(login)
        await self._follower.wait_started()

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
        if login in self._follower:
            self._forget(login)
            await self._follower.aclose()

    def _take_check(self) -> bool:
        if (second := int(asyncio.get_running_loop().time())) != self._checks_second:
            self._checks_left, self._checks_second = CHECKS_PER_S, second
        self._checks_left -= 1
        return self._checks_left >= 0

    async def _catch_up(self, login: StoredCounts) -> None:
        """Waits briefly for the changes of subscriptions that any gateway has confirmed so far."""
        with suppress(TimeoutError, KVStoreError):
            async with asyncio.timeout(_CATCH_UP_S):
                while not await self._has_caught_up(login):
                    pass

    async def _has_caught_up(self, login: StoredCounts) -> bool:
        """Reads the leases, and waits for the watch to deliver them. A deleted lease has no
        revision, so this returns False if one that has appeared meanwhile may have ended."""
        known, prefix = self._owners.copy(), login.leases_prefix
        leases = login.store.client.scan_records(prefix=prefix)
        stored = {key.removeprefix(prefix): each.mod_revision async for key, each in leases}
        newest = max(stored.values(), default=0)
        ended = {each for each in known.items() if each[0] not in stored}
        while self._revision < newest or not self._owners.items().isdisjoint(ended):
            self._has_advanced.clear()
            await self._has_advanced.wait()
        return self._owners.keys() <= stored.keys()

    async def _watch(self, login: StoredCounts, on_start: OnStart) -> None:
        try:
            if (watch := await login.store.optional_watches.start(prefix=login.prefix)) is None:
                self._pause()  # without a history, nobody can subscribe
                return
            # The watch repeats some changes that the scan has seen, and so ends in the same state.
            async with aclosing(watch):
                async for key, record in login.store.client.scan_records(prefix=login.prefix):
                    self._note(login, key, record.value, record.mod_revision)
                self._login = login
                on_start()
                while changes := await watch.take():
                    for change in changes:
                        self._note(login, change.key, change.value, change.revision)
        except Unavailable:
            raise
        except KVStoreError:
            if self._login is None:
                self._pause()
        self._forget(login)

    def _pause(self) -> None:
        self._refused_until_s = asyncio.get_running_loop().time() + _REFUSED_S

    def _forget(self, _login: StoredCounts, _problem: Exception | None = None) -> None:
        self._owners, self._counts, self._matchers = {}, {}, {}
        self._login, self._revision = None, 0

    def _note(self, login: StoredCounts, key: bytes, value: bytes | None, revision: int) -> None:
        if key.startswith(login.counts_prefix):
            owner, topic = login.split(key)
            if not owner.startswith(self.gateway):
                self._note_count(owner, topic, parse_count(value))
        elif key.startswith(login.leases_prefix):
            owner = key.removeprefix(login.leases_prefix)
            self._revision = max(self._revision, revision)
            self._has_advanced.set()
            self._owners.pop(owner, None)
            if (value or b"").startswith(login.lease_start) and not owner.startswith(self.gateway):
                self._owners[owner] = revision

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
