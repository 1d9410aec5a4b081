"""The handwritten parts of `Client` and of its scans, watches, locks and transactions."""

from __future__ import annotations

import asyncio
import math
import os
import threading
import time
import weakref
from collections.abc import Callable, Coroutine, Generator, Iterable, Sequence
from contextlib import suppress
from copy import copy
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final, Generic, NoReturn, Self, TypeVar

from kvstore.client.async_client import AsyncClient
from kvstore.client.configuration import parse_environment, parse_url
from kvstore.client.consistency import Level
from kvstore.client.dispatch.core import ENDPOINTS_DEFAULT, TIMEOUT_S_DEFAULT, Core
from kvstore.client.lock.lock import Lock
from kvstore.client.scan.scan import AsyncScan, interrupted
from kvstore.client.sync.background import Background, collected
from kvstore.client.sync.blocking_calls import AskLoop, BlockingCalls
from kvstore.client.transport.fork import tell_in_child
from kvstore.client.txn.transaction import AsyncTransaction
from kvstore.client.txn.transaction_writes import TransactionWrites
from kvstore.client.txn.tries import Tries
from kvstore.client.values import ByKey, V
from kvstore.codec.record import Record
from kvstore.errors import ClientClosed, InvalidArgument, InvariantViolation, KVStoreError
from kvstore.operations.arguments import checked_fence
from kvstore.security.tls import Tls

if TYPE_CHECKING:
    from kvstore.client.metrics import ClientMetrics
    from kvstore.client.traces import ClientTraces
    from kvstore.client.watch.change import Change
    from kvstore.client.watch.watch import AsyncWatch
    from kvstore.codec.change import Fence
    from kvstore.operations.operation import Write

E = TypeVar("E", bound="bytes | tuple[bytes, Any]")
T = TypeVar("T")

WAIT_STEP_S: Final = 1.0


class ThreadedClient(Generic[V]):
    """A blocking client for a kvstore cluster. Any number of threads may share it.

    ```python
    with Client("127.0.0.1:7001,127.0.0.1:7002") as kv:
        kv.put("greeting", "hello")
        value = kv.get("greeting")  # b"hello"
    ```

    Has the methods and exceptions of AsyncClient. An event loop runs in a background thread, which
    also calls `progress` callbacks. That thread ends on `close`, at exit, or when the client and
    its scans, watches, locks and transactions are garbage collected. While only one thread makes
    calls, it talks to the nodes directly, which is faster. After a fork the client works in both
    processes: the child gets its own thread and connections. Scans, watches and locks stay with the
    parent.

    The client stays usable after Ctrl-C. An interrupted write may have been applied, an interrupted
    `acquire` leaves the lock free, and an interrupted scan raises ScanExpired if you continue it.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] = ENDPOINTS_DEFAULT,
        *,
        timeout_s: float = TIMEOUT_S_DEFAULT,
        random: Random | None = None,
        near_cache_bytes: int = 0,
        tls: Tls | None = None,
        metrics: ClientMetrics | None = None,
        token: str | Path | None = None,
        traces: ClientTraces | None = None,
    ) -> None:
        self._background = Background()
        core = Core(
            endpoints,
            timeout_s,
            random,
            tls=tls,
            metrics=metrics,
            token=token,
            traces=traces,
            behind_callers=self._background.behind_callers,
            survives_forks=True,
        )
        self._client: AsyncClient[V] = AsyncClient._of(core, near_cache_bytes, traces)
        is_plain = metrics is None and traces is None and not near_cache_bytes
        self._calls = BlockingCalls(core, self._background) if is_plain else None
        """The direct path for single keys.

        None with metrics, traces or a near cache, which need the event loop.
        """
        self._here = _here(self._client, self._calls)
        """A copy of `_client` that runs in the calling thread."""
        self._owner: ThreadedClient[Any] | None = None
        """The client whose connections and thread this one shares; None if it has its own."""
        # Holds no reference to this object; also called when the program ends.
        self._finalizer = weakref.finalize(
            self, _shut_down, self._background, self._client, self._calls
        )
        tell_in_child(self, ThreadedClient._on_fork)
        if traces is not None:
            traces._follow_thread(self)

    @classmethod
    def from_url(cls, url: str, **arguments: Any) -> Self:
        """Returns a client for a URL such as "kvstore://a:7001,b:7001/app/".

        The path is a prefix for all keys, as in `prefixed`; here it is "app/". The query may give
        `timeout`, `tls_ca`, `tls_cert`, `tls_key` and `token_file`, which work like the
        command-line options. `arguments` go to the constructor, and override the URL.
        """
        given, prefix = parse_url(url)
        client = cls(**given | arguments)
        for view in (client._client, client._here):
            view._add_prefix(prefix)
        return client

    @classmethod
    def from_env(cls, **arguments: Any) -> Self:
        """Returns a client that is configured by the same environment variables as the CLI.

        The variables are KVSTORE_ENDPOINTS, KVSTORE_TIMEOUT, KVSTORE_TLS_CA, KVSTORE_TLS_CERT,
        KVSTORE_TLS_KEY, and KVSTORE_TOKEN_FILE or KVSTORE_TOKEN. `arguments` go to the constructor,
        and override the variables.
        """
        return cls(**parse_environment(os.environ) | arguments)

    def _on_fork(self) -> None:
        if self._calls is not None:
            self._calls.on_fork()

    def __repr__(self) -> str:
        return repr(self._client).replace("AsyncClient", "Client", 1)

    def __reduce__(self) -> NoReturn:
        raise TypeError("a Client holds connections and cannot be pickled; make one there")

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes all connections and stops the thread. Safe to call twice.

        Calls that wait in other threads raise ClientClosed, or OutcomeUnknown if a write had been
        sent.
        """
        if self._owner is None:
            self._finalizer()

    def run(
        self,
        function: Callable[[Transaction[V]], T],
        *,
        fence: Fence | None = None,
        timeout_s: float | None = None,
    ) -> T:
        """Runs `function` as a transaction over any keys, and returns what it returns.

        ```python
        def move(txn):
            alice = int(txn.get("alice"))
            txn.put("alice", str(alice - 5))
            txn.increment("bob", 5)
            return alice - 5


        left = kv.run(move)
        ```

        All reads and writes take effect at a single point in time, or not at all
        (docs/transactions.md). `function` runs again, in this thread, if others change what it has
        read, so it should have no side effects. An attempt that is retried may see inconsistent
        reads. If `function` raises an error, nothing is written. The call raises
        TransactionConflict if conflicts persist until `timeout_s` has passed. `fence` applies to
        every write.
        """
        if not callable(function):
            raise InvalidArgument(f"function is {function!r}; it must be a function")
        tries = Tries(self._client, checked_fence(fence), timeout_s)
        try:
            while True:
                transaction = Transaction(
                    self._background.run(tries.next()), self._background, self
                )
                try:
                    result = function(transaction)
                    tries.check_finished(result, transaction)
                except Exception as problem:
                    if not self._background.run(tries.retries(problem)):
                        raise
                else:
                    if self._background.run(tries.commit()):
                        return result
        except BaseException:
            self._background.call(tries.close)
            raise

    def _do(self, job: Callable[[AsyncClient[V]], Coroutine[Any, Any, T]]) -> T:
        """Runs `job`, an operation on one key, in this thread if possible. Returns its result."""
        if self._calls is not None:
            try:
                job(self._here).send(None)
            except StopIteration as done:
                result: T = done.value
                return result
            except AskLoop:
                pass
            else:
                raise InvariantViolation("a blocking call waits for the event loop")
        return self._background.run(job(self._client))

    def _known(self, key: bytes | str, consistency: Level) -> tuple[V | None] | None:
        """Looks `key` up in the near cache, in this thread. Returns None for a miss."""
        client = self._client
        near = client._near_cache
        if near is None:
            return None
        entry = near.find_from_thread(client._full(key), consistency)
        return None if entry is None else (client._as_value(key, entry[0]),)

    def _sharing(self, client: AsyncClient[Any]) -> Any:
        """Returns a Client that wraps `client` and shares this one's connections and thread."""
        view = object.__new__(type(self))
        view._client, view._background, view._owner = client, self._background, self
        view._calls, view._here = self._calls, _here(client, self._calls)
        return view


def _here(client: AsyncClient[V], calls: BlockingCalls | None) -> AsyncClient[V]:
    """Returns a copy of `client` that makes blocking calls."""
    here = copy(client)
    if calls is not None:
        here._key_calls = calls
    return here


def _shut_down(
    background: Background, client: AsyncClient[Any], calls: BlockingCalls | None
) -> None:
    if calls is not None:
        calls.close()
    background.close(client.aclose())


class Transaction(TransactionWrites[V]):
    """Reads and writes that take effect atomically. Made by `Client.run` and `Client.begin`.

    A read sees the earlier writes of the same transaction. Writes are buffered until the commit, so
    they return nothing. Keys may be in any partitions.
    """

    def __init__(
        self, source: AsyncTransaction[V], background: Background, owner: object = None
    ) -> None:
        self._owner = owner
        """Keeps the Client alive, because garbage collection would close it."""
        self._source = source
        self._background = background
        self._client = source._client

    def __enter__(self) -> Self:
        self._background.run(self._source.__aenter__())
        return self

    def __exit__(self, kind: type[BaseException] | None, *error: object) -> None:
        self._background.run(self._source.__aexit__(kind, *error))

    def get(self, key: bytes | str) -> V | None:
        """Returns the value of `key`, or None."""
        return self._background.run(self._source.get(key))

    def exists(self, key: bytes | str) -> bool:
        """Returns whether `key` exists. Like `get`, this conflicts with any change of the key."""
        return self._background.run(self._source.exists(key))

    def get_many(self, keys: Iterable[bytes | str]) -> ByKey[V]:
        """Returns a dict of the values of `keys`, in the given order. Absent keys are omitted."""
        return self._background.run(self._source.get_many(collected(keys)))

    def get_many_records(self, keys: Iterable[bytes | str]) -> ByKey[Record]:
        """Returns the committed records of `keys` by key, without the transaction's own writes."""
        return self._background.run(self._source.get_many_records(collected(keys)))

    def ttl(self, key: bytes | str) -> float | None:
        """Returns the remaining TTL of `key` in seconds, or None if the key does not expire.

        Returns 0.0 if the key does not exist.
        """
        return self._background.run(self._source.ttl(key))

    def scan(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
        limit: int | None = None,
        reverse: bool = False,
    ) -> list[tuple[bytes, V]]:
        """Returns the keys and values in a range, which must be unchanged at the commit."""
        scan = self._source.scan(prefix=prefix, start=start, end=end, limit=limit, reverse=reverse)
        return self._background.run(scan)

    def count(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
    ) -> int:
        """Returns the number of keys in a range, which must be unchanged at the commit."""
        return self._background.run(self._source.count(prefix=prefix, start=start, end=end))

    def delete_range(
        self,
        *,
        prefix: bytes | str | None = None,
        start: bytes | str | None = None,
        end: bytes | str | None = None,
    ) -> None:
        """Deletes the keys with start ≤ key < end that begin with `prefix`."""
        self._source.delete_range(prefix=prefix, start=start, end=end)

    def do(self, operation: Write[Any]) -> None:
        """Adds a Put, Delete, Increment, Append or Touch to the transaction."""
        self._source.do(operation)


class SyncScan(Generic[E]):
    """An iterator over the entries of a scan, in order. Made by the scan methods of Client.

    Entries are fetched ahead, but `cursor` always points just after the last entry returned.
    """

    def __init__(
        self,
        source: AsyncScan[E],
        iterate: Callable[[AsyncScan[E]], Generator[E, None, None]],
        owner: object = None,
    ) -> None:
        self._owner = owner
        """Keeps the Client alive, because garbage collection would close it."""
        self._source = source
        self._entries = iterate(source)
        self._last: bytes | None = None
        self._is_stepping = False
        """Stays True if fetching entries is interrupted, as by Ctrl-C."""

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> E:
        if self._is_stepping:
            raise interrupted()
        self._is_stepping = True
        try:
            entry = next(self._entries)
        except (StopIteration, KVStoreError):
            self._is_stepping = False
            raise
        self._last = entry if isinstance(entry, bytes) else entry[0]
        self._is_stepping = False
        return entry

    def close(self) -> None:
        """Ends the scan. Safe to call twice, and works with `contextlib.closing`."""
        self._entries.close()

    @property
    def cursor(self) -> str:
        """The position after the last entry returned. Pass it as `cursor` to continue there."""
        last = self._last
        return self._source._first_cursor if last is None else self._source.cursor_behind(last)

    @property
    def revisions(self) -> dict[int, int]:
        """For a consistent scan, the revision at which each partition is read."""
        return self._source.revisions


class SyncWatch(Generic[V]):
    """An iterator over the changes of keys as they happen. Made by the watch methods of Client.

    ```python
    with kv.watch(prefix="user/") as changes:
        for change in changes:
            print(change.kind, change.key, change.value)
    ```

    Without `with`, the watch starts at the first iteration. An iteration that Ctrl-C interrupts
    leaves its changes for the next iteration, and `cursor` stays before them.
    """

    def __init__(self, source: AsyncWatch[V], background: Background, owner: object = None) -> None:
        self._owner = owner
        """Keeps the Client alive, because garbage collection would close it."""
        self._source = source
        self._background = background
        self._process = background.process
        self._lock = threading.Lock()
        """Held by the thread that takes changes, which reads the inbox without the event loop."""

    def __enter__(self) -> Self:
        self._background.run(self._source.__aenter__())
        return self

    def __exit__(self, *_error: object) -> None:
        self.close()

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Change[V]:
        changes = self.take(1)
        if not changes:
            raise StopIteration
        return changes[0]

    def take(self, limit: int = 256, *, wait_s: float | None = None) -> list[Change[V]]:
        """Waits for changes, and returns up to `limit` of them.

        Returns an empty list after `wait_s`, or once the watch is closed.
        """
        if self._background.process is not self._process:
            raise RuntimeError(
                "this watch belongs to the parent of this forked process; start a new watch here,"
                " which can resume from its cursor"
            )
        until_s = math.inf if wait_s is None else time.monotonic() + wait_s
        while True:
            # No call may follow once there are changes: an interrupt there would lose them.
            if changes := self._there(limit):
                return changes
            left_s = until_s - time.monotonic()
            if left_s <= 0 or self._source.is_closed:
                return changes
            # In steps: some systems do not interrupt a thread that waits without end.
            self._background.run(self._source.wait(min(left_s, WAIT_STEP_S)))

    def _there(self, limit: int) -> list[Change[V]]:
        """Returns the changes that have arrived. After an interrupt they stay for the next call."""
        run, checkpoint = self._source._run, None
        if run is None:
            return []
        try:
            with self._lock:
                checkpoint = run.inbox.checkpoint()
                return self._source.there(limit)
        except KVStoreError:
            raise
        except BaseException:
            if checkpoint is not None:
                with self._lock:
                    run.inbox.roll_back(checkpoint)
            raise

    def close(self) -> None:
        """Ends the watch and all loops over it. Safe to call twice, and from any thread."""
        if self._background.process is self._process:
            with suppress(ClientClosed):
                self._background.run(self._source.aclose())

    @property
    def cursor(self) -> str:
        """The position after the last change returned. Pass it as `cursor` to continue there."""
        return self._source.cursor

    @property
    def progress(self) -> dict[int, int]:
        """For each partition, the revision up to which all changes have been returned."""
        return self._source.progress

    @property
    def is_in_snapshot(self) -> bool:
        """Whether `snapshot_and_watch` may still return keys that existed when it began."""
        return self._source.is_in_snapshot


class ThreadedLock:
    """A named lock with one holder at a time: the blocking form of Lock. Made by `Client.lock`.

    ```python
    with kv.lock("{jobs}nightly", ttl=10) as lock:
        kv.put("{jobs}report", "done", fence=lock.fence)
    ```

    The client's background thread renews the lock, whatever the holder's thread is doing.
    """

    name: bytes
    """The key of the lock."""

    def __init__(self, lock: Lock, background: Background, owner: object = None) -> None:
        self._owner = owner
        """Keeps the Client alive, because garbage collection would close it."""
        self.name = lock.name
        self._lock = lock
        self._background = background

    def __repr__(self) -> str:
        return repr(self._lock).replace("Lock", "SyncLock", 1)

    def __enter__(self) -> Self:
        self.acquire()
        return self

    def __exit__(self, *_error: object) -> None:
        self.release()

    def acquire(self, *, blocking: bool = True) -> bool:
        """Waits until the lock is acquired, and returns True. Raises LockTimeout at the timeout.

        With `blocking=False`, the call tries once, and returns False if the lock is taken.
        """
        return self._release_if_interrupted(self._lock.acquire(blocking=blocking))

    def release(self) -> None:
        """Releases the lock. Does nothing if the lock is not held."""
        self._release_if_interrupted(self._lock.release())

    def _release_if_interrupted(self, job: Coroutine[Any, Any, T]) -> T:
        """Runs `job`. After Ctrl-C, releases the lock, which would otherwise be renewed forever."""
        try:
            return self._background.run(job)
        except (KVStoreError, RuntimeError):
            raise
        except BaseException:
            with suppress(ClientClosed):
                self._background.run(self._release_after_cancel())
            raise

    async def _release_after_cancel(self) -> None:
        await asyncio.sleep(0)  # the interrupted job is cancelled in this turn of the event loop
        await self._lock.release()
