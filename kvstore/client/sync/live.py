"""The blocking form of a live mapping."""

from typing import Self

from kvstore.client.sync.background import BackgroundLoop, may_hide_success
from kvstore.client.values import V
from kvstore.client.watch.live import AsyncLive, LiveReads


class SyncLive(LiveReads[V]):
    """A read-only mapping that follows the keys of a prefix. `Client.live` returns it.

    The client's background thread keeps it up to date, and any number of threads may read it. After
    a fork, the child needs its own.
    """

    def __init__(self, source: AsyncLive[V], background: BackgroundLoop, owner: object) -> None:
        self._owner = owner
        """Keeps the Client alive, because garbage collection would close it."""
        self._source = source
        self._background = background

    def __repr__(self) -> str:
        return repr(self._source).replace("AsyncLive", "SyncLive", 1)

    def __enter__(self) -> Self:
        try:
            self._background.run(self._source.__aenter__())
        except BaseException as problem:
            if may_hide_success(problem):
                self.__exit__()  # the keys may have been loaded just before
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        self._background.clean_up(self._source.__aexit__())

    def wait_for_change(self, *, since: int | None = None, wait_s: float | None = None) -> bool:
        """Waits until the mapping has changed, as `AsyncLive.wait_for_change` does."""
        return self._background.run(self._source.wait_for_change(since=since, wait_s=wait_s))
