"""The interfaces that key operations need from the rest of a client.

The protocols have a module of their own, which is not compiled: mypyc would turn them into traits.
"""

from collections.abc import Awaitable, Generator, Iterable
from typing import Any, Protocol

from kvstore.client.consistency import Level, Receipt
from kvstore.client.dispatch.cluster_view import ClusterView
from kvstore.client.dispatch.read_sections import FreshnessBound
from kvstore.client.dispatch.sections import Section
from kvstore.cluster.ids import PartitionId


class NeedsEventLoop(Exception):
    """A call that a thread has begun has sent nothing, and must begin again on the event loop: the
    client has not connected yet, or the write needs a permit."""


class SwitchToEventLoop:
    """Awaiting this suspends a step that `BackgroundLoop.start_here` runs in the calling thread.
    The step resumes on the thread of the event loop."""

    def __await__(self) -> Generator[None]:
        yield


class KeyDispatcher(Protocol):
    """The interface for reading and writing single keys.

    `Dispatcher` implements it on an event loop, and `BlockingCalls` in a thread.
    """

    cluster: ClusterView

    async def refresh(self, deadline_s: float, level: int = 0) -> None:
        """Fetches the newest cluster map, and waits briefly if it lacks the feature `level`."""

    def partition_of(self, key: bytes) -> PartitionId:
        """Returns the partition of `key`."""

    def query(
        self,
        kind: type[Section],
        partition: PartitionId,
        body: bytes,
        deadline_s: float,
        bound: FreshnessBound,
    ) -> Awaitable[Any]:
        """Reads one key from a replica that is at least as fresh as `bound`.

        `body` is the key. `kind` selects the consistency level, and determines the result type.
        """

    def read(self, key: bytes, deadline_s: float) -> Awaitable[bytes | None]:
        """Returns the stored record of `key`, or None. The read is linearizable."""

    def write(
        self,
        code: int,
        key: bytes,
        argument: bytes,
        deadline_s: float,
        receipts: list[Receipt] | None = None,
    ) -> Awaitable[Any]:
        """Writes `key`; returns the revision, paired with the encoded result if there is one.

        `code` is the OperationKind, and `argument` the value or encoded options.
        """


class KeyCallStarter(Protocol):
    """Starts a single-key call: `ClientCore` on an event loop, `BlockingCalls` in a thread."""

    def begin_nowait(self, timeout_s: float | None) -> tuple[KeyDispatcher, float] | None:
        """Returns the dispatcher and the call's deadline, or None if `begin` must be awaited."""

    async def begin(self, timeout_s: float | None) -> tuple[KeyDispatcher, float]:
        """Returns a dispatcher that has the cluster map, and the deadline of the call."""


class ReadCache(Protocol):
    """The part of the near cache that a read of many keys uses."""

    async def records(self, keys: Iterable[bytes], level: Level) -> dict[bytes, bytes | None]:
        """Returns the stored records of the `keys` whose entries are fresh enough for `level`."""

    async def read(
        self, key: bytes, pending: Awaitable[tuple[bytes | None, Receipt]]
    ) -> tuple[bytes | None, Receipt]:
        """Awaits the result of a read that has just been sent, caches it and returns it."""
