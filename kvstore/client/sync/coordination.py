"""The blocking forms of registrations and of a campaign's terms."""

import asyncio
import threading
from collections.abc import Generator
from contextlib import suppress
from typing import Any, Generic, Self

from kvstore.client.lock.campaign import Candidate, Term
from kvstore.client.lock.registration import Registration
from kvstore.client.sync.background import BackgroundLoop, may_hide_success
from kvstore.client.values import V
from kvstore.client.waits import WaitEnded
from kvstore.codec.locks import Fence
from kvstore.errors import ClientClosed
from kvstore.operations.arguments import TIMEOUT_S_MAX


class SyncRegistration(Generic[V]):
    """A key that exists while a block runs: the blocking form of Registration.

    Made by `Client.register`. The client's background thread renews the key.
    """

    key: bytes
    """The registered key."""

    def __init__(self, source: Registration[V], background: BackgroundLoop, owner: object) -> None:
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

    def update(self, value: V | str, *, timeout_s: float | None = None) -> None:
        """Changes the registered value. The key keeps its TTL, and the client renews it."""
        self._background.run(self._source.update(value, timeout_s=timeout_s), timeout_s)


class SyncTerm:
    """One period as the leader: the blocking form of Term. `Client.campaign` yields it."""

    fence: Fence
    """The value to pass as `fence` to the leader's writes, as with a lock."""
    lost: threading.Event
    """Set when the term is over: before the leader's key can expire, or at the next renewal if
    somebody has deleted the key. In that case another leader may already be elected.
    Test it with `is_set()`, because the event object itself is always true."""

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


class SyncCampaign(Generator[SyncTerm]):
    """A generator of terms. Made by `Client.campaign`.

    `with` waits for the first term, and closes the campaign at the end.
    """

    def __init__(self, source: Candidate, background: BackgroundLoop, owner: object) -> None:
        self._source = source
        self._background = background
        self._owner = owner
        self._terms = self.__iter__()

    @property
    def fence(self) -> Fence:
        """The `fence` of the latest term. Raises LockLost before the first term."""
        return self._source.latest_term.fence

    @property
    def lost(self) -> threading.Event:
        """The event `lost` of the latest term. Raises LockLost before the first term."""
        return _LostEvent(self._source.latest_term, self._background)

    def __iter__(self) -> Generator[SyncTerm]:
        return _terms_of(self._source, self._background, self._owner)  # see Campaign.__aiter__

    def __enter__(self) -> Self:
        self._source.claim_block()
        try:
            self._background.run(self._source.enter(), TIMEOUT_S_MAX)
        except BaseException:
            self.close()  # an interrupt may have come just after the election
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def send(self, value: None) -> SyncTerm:
        """As for any generator."""
        return self._terms.send(value)

    def throw(self, *error: Any) -> SyncTerm:
        """As for any generator."""
        return self._terms.throw(*error)

    def close(self) -> None:
        """Ends the current term, the campaign, and any wait for a term, also in another thread."""
        self._source.has_withdrawn = True  # even if the client is closed
        self._background.clean_up(self._source.withdraw())
        with suppress(ValueError):  # the generator runs in another thread, and is about to end
            self._terms.close()


def _terms_of(
    candidate: Candidate, background: BackgroundLoop, _owner: object
) -> Generator[SyncTerm]:
    """Yields the terms of `candidate`. Keeps `_owner`, the Client, from garbage collection."""
    try:
        with suppress(WaitEnded):
            while not candidate.has_withdrawn:
                term = background.run(candidate.next_term(), TIMEOUT_S_MAX)
                if not candidate.has_withdrawn:
                    yield SyncTerm(term, background)
    finally:
        background.clean_up(candidate.resign())
