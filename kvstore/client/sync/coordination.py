"""The blocking forms of registrations and of a campaign's terms."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Generator
from contextlib import suppress
from typing import Self

from kvstore.client.lock.campaign import Campaign, Term
from kvstore.client.lock.registration import Registration
from kvstore.client.sync.background import BackgroundLoop, may_hide_success
from kvstore.codec.change import Fence
from kvstore.errors import ClientClosed
from kvstore.operations.arguments import TIMEOUT_S_MAX


class SyncRegistration:
    """A key that exists while a block runs: the blocking form of Registration.

    Made by `Client.register`. The client's background thread renews the key.
    """

    key: bytes
    """The registered key."""

    def __init__(self, source: Registration, background: BackgroundLoop, owner: object) -> None:
        self._owner = owner
        """Keeps the Client alive, because garbage collection would close it."""
        self.key = source.key
        self._source = source
        self._background = background

    def __repr__(self) -> str:
        return repr(self._source).replace("Registration", "SyncRegistration", 1)

    def __enter__(self) -> Self:
        try:
            self._background.run(self._source.__aenter__(), self._source._timeout_s)
        except BaseException as problem:
            if may_hide_success(problem):
                self.__exit__()  # the key may have been written just before
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        self._background.clean_up(self._source.__aexit__())


class SyncTerm:
    """One period as the leader: the blocking form of Term. `Client.campaign` yields it."""

    fence: Fence
    """The value to pass as `fence` to the leader's writes, as with a lock."""
    lost: threading.Event
    """Set when the term is over. Like `Lock.is_lost`, that is before another leader is elected."""

    def __init__(self, source: Term, background: BackgroundLoop) -> None:
        self.fence = source.fence
        self.lost = _LostEvent(source, background)
        self._source = source

    def __repr__(self) -> str:
        return repr(self._source).replace("Term", "SyncTerm", 1)


class _LostEvent(threading.Event):
    """Shows `Term.lost` to threads and greenlets. Setting it ends the term."""

    def __init__(self, term: Term, background: BackgroundLoop) -> None:
        super().__init__()
        self._term = term
        self._background = background

    def is_set(self) -> bool:
        return self._term.lost.is_set()

    def set(self) -> None:
        self._background.clean_up(self._term._end())

    def wait(self, timeout: float | None = None) -> bool:
        if self.is_set():
            return True
        try:
            self._background.run(self._wait(timeout), timeout or TIMEOUT_S_MAX)
        except ClientClosed:
            return True
        return self.is_set()

    async def _wait(self, timeout_s: float | None) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                await self._term.lost.wait()


def terms_of(
    campaign: Campaign, background: BackgroundLoop, _owner: object
) -> Generator[SyncTerm, None, None]:
    """Yields the terms of `campaign`. Keeps `_owner`, the Client, from being garbage collected."""
    try:
        while True:
            yield SyncTerm(background.run(campaign.next_term(), TIMEOUT_S_MAX), background)
    finally:
        background.clean_up(campaign.resign())
