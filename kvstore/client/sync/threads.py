"""The parts of `Client` and its locks that do not follow from AsyncClient and Lock."""

from __future__ import annotations

import asyncio
import math
import threading
import time
import weakref
from collections.abc import Callable, Coroutine, Generator, Iterable, Sequence
from contextlib import suppress
from copy import copy
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final, Generic, NoReturn, Self, TypeVar, cast

from kvstore.client.async_client import AsyncClient
from kvstore.client.consistency import Level
from kvstore.client.dispatch.core import ENDPOINTS_DEFAULT, TIMEOUT_S_DEFAULT, Core
from kvstore.client.lock.lock import Lock
from kvstore.client.scan.scan import AsyncScan, interrupted
from kvstore.client.sync.background import Background
from kvstore.client.sync.blocking_calls import AskLoop, BlockingCalls
from kvstore.client.transport.fork import tell_in_child
from kvstore.client.txn.transaction import AsyncTransaction
from kvstore.client.txn.transaction_writes import TransactionWrites
from kvstore.client.txn.tries import Tries
from kvstore.client.values import ByKey, V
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
    """A kvstore cluster, for any number of threads.

    ```python
    with Client("127.0.0.1:7001,127.0.0.1:7002") as kv:
        kv.put("greeting", "hello")
        value = kv.get("greeting")  # b"hello"
    ```

    Has the methods and exceptions of AsyncClient. It runs one on an event loop in a thread of its
    own, which ends with `close`, with the client, or with the program; `progress` is called there.
    If only one thread calls, it speaks to the nodes itself, which is faster. After a fork the
    client goes on in both processes: the child has a thread and connections of its own. Scans and
    locks stay the parent's.

    The client stays usable after Ctrl-C. An interrupted write may have been applied, an interrupted
    `acquire` leaves the lock free, and an interrupted scan raises ScanExpired if you go on with it.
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
        self._client: AsyncClient[V] = AsyncClient(
            endpoints,
            timeout_s=timeout_s,
            random=random,
            near_cache_bytes=near_cache_bytes,
            tls=tls,
            metrics=metrics,
            token=token,
            traces=traces,
        )
        self._background = Background()
        self._client._core.survives_forks = True
        self._client._core.behind_callers = self._background.behind_callers
        is_plain = metrics is None and traces is None and not near_cache_bytes
        core = self._client._core
        self._calls = BlockingCalls(core, self._background) if is_plain else None
        """None: whoever measures calls or answers them is on the event loop."""
        self._here = _here(self._client, self._calls)
        """Does the same as `_client`, in the thread that calls."""
        self._owner: ThreadedClient[Any] | None = None
        """Whose connections and thread are used; None: they are its own."""
        # Holds no reference to this object; also called when the program ends.
        self._finalizer = weakref.finalize(
            self, _shut_down, self._background, self._client, self._calls
        )
        tell_in_child(self, ThreadedClient._on_fork)
        if traces is not None:
            traces._follow_thread(self)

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
        """Closes all connections and ends the thread; may be called twice.

        Calls that wait in other threads raise ClientClosed, or OutcomeUnknown where a write had
        been sent.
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

        All that it reads and writes happens at one moment, or nothing does (docs/transactions.md).
        `function` runs again, in this thread, if others change what it has read, so it should do
        nothing else that counts. Such a try may see reads that do not fit together. If `function`
        raises an error, nothing is written. The call raises TransactionConflict if others were
        faster until `timeout_s` was over. `fence` applies to every write.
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
        """What `job` returns: an operation on one key. This thread runs it, if it can."""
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
        """The value of `key`, if the near cache may give it: in this thread, without a switch."""
        client = self._client
        near = client._core.near_cache
        if near is None:
            return None
        entry = near.find_from_thread(client._full(key), consistency)
        return None if entry is None else (client._as_value(key, entry[0]),)

    def _sharing(self, client: AsyncClient[Any]) -> Any:
        """One for `client`, which uses the connections of this one's."""
        view = object.__new__(type(self))
        view._client, view._background, view._owner = client, self._background, self
        view._calls, view._here = self._calls, _here(client, self._calls)
        return view


def _here(client: AsyncClient[V], calls: BlockingCalls | None) -> AsyncClient[V]:
    """`client` over blocking calls."""
    here = copy(client)
    if calls is not None:
        here._core = cast("Core", calls)
    return here


def _shut_down(
    background: Background, client: AsyncClient[Any], calls: BlockingCalls | None
) -> None:
    if calls is not None:
        calls.close()
    background.close(client.aclose())


class Transaction(TransactionWrites[V]):
    """Reads and writes that take effect at one moment, all or none. See `Client.run`.

    A read sees the writes before it in the same transaction. Writes are held back until the end, so
    they return nothing. Keys may be in any partitions.
    """

    def __init__(
        self, source: AsyncTransaction[V], background: Background, owner: object = None
    ) -> None:
        self._owner = owner
        """Keeps the Client alive, which closes when it is garbage collected."""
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

    def get_many(self, keys: Iterable[bytes | str]) -> ByKey[V]:
        """Returns the values of `keys` by key, in their order, without those that do not exist."""
        return self._background.run(self._source.get_many(keys))

    def do(self, operation: Write[Any]) -> None:
        """Does one operation: Put, Delete, Increment, Append or Touch."""
        self._source.do(operation)


class SyncScan(Generic[E]):
    """The entries of a scan, in order: `for`. Made by Client's methods; see AsyncScan.

    Entries are fetched some at a time, and `cursor` is behind the last one that was given, whatever
    was fetched beyond it.
    """

    def __init__(
        self,
        source: AsyncScan[E],
        iterate: Callable[[AsyncScan[E]], Generator[E, None, None]],
        owner: object = None,
    ) -> None:
        self._owner = owner
        """Keeps the Client alive, which closes when it is garbage collected."""
        self._source = source
        self._entries = iterate(source)
        self._last: bytes | None = None
        self._is_stepping = False
        """Stays True if a step is interrupted, as by Ctrl-C."""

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
        """Ends it; may be called twice (`contextlib.closing`)."""
        self._entries.close()

    @property
    def cursor(self) -> str:
        """See AsyncScan.cursor."""
        last = self._last
        return self._source._first_cursor if last is None else self._source.cursor_behind(last)

    @property
    def revisions(self) -> dict[int, int]:
        """See AsyncScan.revisions."""
        return self._source.revisions


class SyncWatch(Generic[V]):
    """The changes of some keys, as they happen: `for`. Made by Client's methods; see AsyncWatch.

    ```python
    with kv.watch(prefix="user/") as changes:
        for change in changes:
            print(change.kind, change.key, change.value)
    ```

    Without `with` it begins with the first step of the loop. A step that Ctrl-C interrupts leaves
    its changes for the next step, and `cursor` stays before them.
    """

    def __init__(self, source: AsyncWatch[V], background: Background, owner: object = None) -> None:
        self._owner = owner
        """Keeps the Client alive, which closes when it is garbage collected."""
        self._source = source
        self._background = background
        self._process = background.process
        self._lock = threading.Lock()
        """Of the thread that takes changes. They do not come from the event loop one by one."""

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
        """See AsyncWatch.take."""
        if self._background.process is not self._process:
            raise RuntimeError(
                "this watch is the parent's, from which the process was forked; begin another one "
                "here, which may go on behind its cursor"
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
        """The changes that have arrived. After an interrupt they stay for the next call."""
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
        """Ends it, and the loops over it; may be called twice, and from any thread."""
        if self._background.process is self._process:
            with suppress(ClientClosed):
                self._background.run(self._source.aclose())

    @property
    def cursor(self) -> str:
        """See AsyncWatch.cursor."""
        return self._source.cursor

    @property
    def progress(self) -> dict[int, int]:
        """See AsyncWatch.progress."""
        return self._source.progress


class ThreadedLock:
    """A lock by name; made by `Client.lock`, for one holder at a time. See Lock.

    ```python
    with kv.lock("{jobs}nightly", ttl=10) as lock:
        kv.put("{jobs}report", "done", fence=lock.fence)
    ```

    It is kept alive in the client's own thread, whatever the holder's does meanwhile.
    """

    name: bytes
    """The key."""

    def __init__(self, lock: Lock, background: Background, owner: object = None) -> None:
        self._owner = owner
        """Keeps the Client alive, which closes when it is garbage collected."""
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

    def acquire(self) -> None:
        """Waits until the lock is held; raises LockTimeout where another has it for too long."""
        self._release_if_interrupted(self._lock.acquire())

    def release(self) -> None:
        """Lets others have the lock; does nothing where it is not held."""
        self._release_if_interrupted(self._lock.release())

    def _release_if_interrupted(self, job: Coroutine[Any, Any, None]) -> None:
        """After Ctrl-C nobody holds this lock, but the event loop would keep it alive for ever."""
        try:
            self._background.run(job)
        except (KVStoreError, RuntimeError):
            raise
        except BaseException:
            with suppress(ClientClosed):
                self._background.run(self._release_after_cancel())
            raise

    async def _release_after_cancel(self) -> None:
        await asyncio.sleep(0)  # the interrupted job is cancelled in this turn of the event loop
        await self._lock.release()
