"""The `with` blocks of SyncSnapshot and Transaction, whose other methods are generated."""

from __future__ import annotations

from collections.abc import Coroutine
from typing import TYPE_CHECKING, Any, Generic, Self

from kvstore.client.sync.background import BackgroundLoop, may_hide_success
from kvstore.client.transport.fork import reset_if_forked
from kvstore.client.txn.transaction_writes import TransactionWrites
from kvstore.client.usage import missing_call
from kvstore.client.values import V

if TYPE_CHECKING:
    from kvstore.client.snapshot.snapshot import AsyncSnapshot
    from kvstore.client.txn.transaction import AsyncTransaction


class ThreadedSnapshot(Generic[V]):
    """All keys as they were at one moment. `Client.snapshot` returns it.

    ```python
    with kv.snapshot() as then:
        total = sum(int(value) for _, value in then.scan(prefix="account/"))
    ```

    Has the methods and exceptions of AsyncSnapshot. Any number of threads may read from it.
    """

    def __init__(self, source: AsyncSnapshot[V], background: BackgroundLoop, owner: object) -> None:
        self._owner = owner
        """Keeps the Client alive, because garbage collection would close it."""
        self._snapshot = source
        self._background = background
        self._process = background.process
        self._usage = source._usage.switched(is_on=True)

    if not TYPE_CHECKING:

        def __getattr__(self, name):
            raise missing_call(self, name)

    @property
    def _source(self) -> AsyncSnapshot[V]:
        if self._background.process is not self._process:
            raise RuntimeError(
                "this snapshot belongs to the parent of this forked process; take another"
            )
        return self._snapshot

    def __enter__(self) -> Self:
        try:
            self._background.run(self._source.__aenter__())
        except BaseException as problem:
            if may_hide_success(problem):
                self.__exit__()  # the snapshot may have been taken just before
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        if self._background.process is self._process:
            self._background.clean_up(self._snapshot.__aexit__())


class ThreadedTransaction(TransactionWrites[V]):
    """The blocking form of AsyncTransaction. Made by `Client.run` and `Client.begin`."""

    def __init__(
        self, source: AsyncTransaction[V], background: BackgroundLoop, owner: object = None
    ) -> None:
        self._owner = owner
        """Keeps the Client alive, because garbage collection would close it."""
        self._source = source
        self._background = background
        self._client, self._state = source._client, source._state
        self._usage = source._usage.switched(is_on=True)

    def _derive(self, source: AsyncTransaction[Any]) -> Any:
        """Returns the blocking form of `source`, a view of the same transaction."""
        return type(self)(source, self._background, self._owner)

    def _run_step[T](self, step: Coroutine[Any, Any, T], timeout_s: float | None = None) -> T:
        """Runs a read of one key, or the commit, and starts it in this thread if possible."""
        reset_if_forked()
        if self._state.may_start_here:
            return self._background.start_here(step, timeout_s)
        return self._background.run(step, timeout_s)

    def __enter__(self) -> Self:
        self._background.run(self._source.__aenter__())
        return self

    def __exit__(self, kind: type[BaseException] | None, *error: object) -> None:
        self._background.run(self._source.__aexit__(kind, *error))
