"""The part of AsyncClient that connects, and reads and writes single keys.

Commands such as `kvstore get` use it by itself, because imports take most of their time. So it must
not import scans, transactions, watches or locks.
"""

from __future__ import annotations

import os
from asyncio import ensure_future
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from pathlib import Path
from random import Random
from typing import TYPE_CHECKING, Any, Final, NoReturn, Self, cast, overload

from kvstore.client.base import ClientBase
from kvstore.client.configuration import parse_environment, parse_url
from kvstore.client.consistency import Answer, Consistency, Level, Receipt, checked_receipts
from kvstore.client.dispatch.core import (
    ENDPOINTS_DEFAULT,
    TIMEOUT_S_DEFAULT,
    ClientCore,
    running_loop,
)
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.key_calls import KeyDispatcher
from kvstore.client.dispatch.levels import require_support, within_limits
from kvstore.client.dispatch.many import get_each
from kvstore.client.dispatch.read_sections import FreshnessBound, TtlReads, read_section_for
from kvstore.client.dispatch.sections import Section
from kvstore.client.transport.channel import DirectChannel, OpenChannel
from kvstore.client.transport.connection import IsSuspected, never_suspected
from kvstore.client.txn.if_value import TypedCondition, write_in_any_spelling
from kvstore.client.values import ByKey, V, record_of
from kvstore.cluster.levels import LEVEL
from kvstore.codec.change import Mutation
from kvstore.codec.limits import Limits
from kvstore.codec.locks import Fence
from kvstore.codec.record import Record
from kvstore.errors import InvalidArgument
from kvstore.operations.operation import Write, encode_mutation, result_of, to_mutation
from kvstore.security.tls import Tls
from kvstore.system.boot_time import boot_time

if TYPE_CHECKING:
    from kvstore.client.cache.near_cache import NearCache, NearCacheStatus
    from kvstore.client.metrics import ClientMetrics
    from kvstore.client.traces import ClientTraces

_LINEARIZABLE: Final = Consistency.LINEARIZABLE


class AsyncKeys(ClientBase[V]):
    """The constructor of AsyncClient, its subclass, and its calls on single keys."""

    def __init__(
        self,
        endpoints: str | Sequence[str] = ENDPOINTS_DEFAULT,
        *,
        timeout_s: float = TIMEOUT_S_DEFAULT,
        random: Random | None = None,
        suspects: IsSuspected = never_suspected,
        open_channel: OpenChannel = DirectChannel,
        boot_time: Callable[[], float] = boot_time,
        near_cache_bytes: int = 0,
        tls: Tls | None = None,
        metrics: ClientMetrics | None = None,
        token: str | Path | None = None,
        traces: ClientTraces | None = None,
        name: str | None = None,
    ) -> None:
        core = ClientCore(
            endpoints,
            timeout_s,
            random,
            suspects=suspects,
            open_channel=open_channel,
            boot_time=boot_time,
            tls=tls,
            metrics=metrics,
            token=token,
            traces=traces,
            name=name,
        )
        self._set_up(core, near_cache_bytes, traces)

    @classmethod
    def from_url(cls, url: str, **arguments: Any) -> Self:
        """Returns a client for a URL such as "kvstore://a:7001,b:7001/app/".

        The path is a prefix for all keys, as in `prefixed`; here it is "app/". The query may give
        `timeout`, `tls_ca`, `tls_cert`, `tls_key` and `token_file`, which work like the
        command-line options. `arguments` go to the constructor, and override the URL.
        """
        url_arguments, prefix = parse_url(url)
        client = cls(**url_arguments | arguments)
        client._add_prefix(prefix)
        return client

    @classmethod
    def from_env(cls, **arguments: Any) -> Self:
        """Returns a client that is configured by the same environment variables as the CLI.

        The variables are KVSTORE_ENDPOINTS, KVSTORE_TIMEOUT, KVSTORE_TLS_CA, KVSTORE_TLS_CERT,
        KVSTORE_TLS_KEY, and KVSTORE_TOKEN_FILE or KVSTORE_TOKEN. `arguments` go to the constructor,
        and override the variables.
        """
        return cls(**parse_environment(os.environ, **arguments))

    @classmethod
    def _from_core(
        cls, core: ClientCore, near_cache_bytes: int, traces: ClientTraces | None
    ) -> Self:
        """Creates a client around the connection state `core`, which closes with the client."""
        client = object.__new__(cls)
        client._set_up(core, near_cache_bytes, traces)
        return client

    def _set_up(self, core: ClientCore, near_cache_bytes: int, traces: ClientTraces | None) -> None:
        """Initializes the client around the shared `core`, with an optional cache and tracing."""
        super().__init__(core)
        self._near_cache: NearCache | None = None
        if near_cache_bytes != 0:
            from kvstore.client.cache import near_cache  # noqa: PLC0415 - only if enabled

            self._near_cache = near_cache.NearCache(core, near_cache_bytes)
        self._owner: AsyncKeys[Any] | None = None
        """The client whose connections this one shares, or None if it owns them."""
        if traces is not None:
            traces._instrument(self)

    def prefixed(self, prefix: bytes | str) -> Self:
        """Returns a client that prepends `prefix` to every key.

        `kv.prefixed("app/").get("name")` reads "app/name". Scans, locks and errors omit the prefix
        too. The new client shares this client's connections, and does not close them. Its cursors
        work in clients with the same prefix or with none. With a hash tag such as "{app}/", all
        keys are in one partition. End the prefix with a separator: "user/1" also covers "user/10".
        """
        return self._prefixed(prefix)

    def __copy__(self) -> Self:
        view = object.__new__(type(self))
        vars(view).update(vars(self), _owner=self)
        return view

    def __repr__(self) -> str:
        prefix = f", prefix {self._prefix!r}" if self._prefix else ""
        return f"<{type(self).__name__} of {self._core}{prefix}>"

    def __reduce__(self) -> NoReturn:
        raise TypeError("an AsyncClient cannot be pickled; create one in each process instead")

    async def __aenter__(self) -> Self:
        running_loop()
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self.aclose()

    async def aclose(self) -> None:
        """Closes all connections. Calling it again is harmless.

        Pending calls raise ClientClosed, or OutcomeUnknown if they have already sent a write.
        """
        if self._owner is None:
            await self._core.close(self._near_cache)

    # --- reading keys

    async def get(
        self,
        key: bytes | str,
        *,
        consistency: Level = Consistency.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> V | None:
        """Returns the value of `key`, or None if the key does not exist.

        By default the read is linearizable: it sees every write that was acknowledged before it
        began. `consistency` selects a weaker level.
        """
        if self._usage.held:
            self._usage.read("get", key)
        if self._core.keys_in_use.attempts:
            record = await self._read(key, consistency, timeout_s)
        elif consistency is _LINEARIZABLE:
            # Inlines `_read` to save a coroutine, because this is the most frequent call.
            full: bytes = key if type(key) is self._raw_key_type else self._full_key(key)  # type: ignore[assignment]
            calls = self._key_calls
            dispatcher, deadline_s = calls.begin_nowait(timeout_s) or await calls.begin(timeout_s)
            dispatcher.cluster.limits.check_key(full)
            record = await dispatcher.read(full, deadline_s)
        else:
            near = self._near_cache
            if near is not None:
                if near.hits >= near.yield_at_hits:
                    await near.yield_to_loop()
                entry = near.find(self._full_key(key), consistency)
                if entry is not None:
                    return self._decode_value(key, entry[0])
            level = read_section_for(consistency)
            record, _ = await self._read_at_level(self._full_key(key), *level, timeout_s)
        return None if record is None else self._value_of(key, record)

    async def exists(
        self,
        key: bytes | str,
        *,
        consistency: Level = Consistency.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> bool:
        """Returns whether `key` exists. The read costs and guarantees the same as a `get`."""
        return await self._read(key, consistency, timeout_s) is not None

    async def get_record(
        self,
        key: bytes | str,
        *,
        consistency: Level = Consistency.LINEARIZABLE,
        timeout_s: float | None = None,
    ) -> Record | None:
        """Returns the value of `key` with its version, revisions and expiry, or None."""
        record = await self._read(key, consistency, timeout_s)
        return None if record is None else record_of(key, record)

    async def _read(
        self, key: bytes | str, consistency: Level, timeout_s: float | None
    ) -> bytes | None:
        """Returns the encoded record of `key` or None, from the near cache if possible."""
        full, near = self._full_key(key), self._near_cache
        if consistency is _LINEARIZABLE:
            dispatcher, deadline_s = await self._key_calls.begin(timeout_s)
            dispatcher.cluster.limits.check_key(full)
            record = await dispatcher.read(full, deadline_s)
        elif near is not None and (entry := near.find(full, consistency)) is not None:
            if near.hits >= near.yield_at_hits:
                await near.yield_to_loop()
            record = near.record(entry)
        else:
            record, _ = await self._read_at_level(full, *read_section_for(consistency), timeout_s)
        if self._core.keys_in_use.attempts:
            self._core.keys_in_use.note_read(full, record, consistency)
        return record

    async def _read_at_level(
        self, key: bytes, kind: type[Section], bound: FreshnessBound, timeout_s: float | None
    ) -> tuple[bytes | None, Receipt]:
        """Reads the prefixed `key` from a node. Returns its encoded record or None, and a receipt.

        `kind` selects the consistency level, and `bound` is the freshness that the read requires.
        """
        calls = self._key_calls
        dispatcher, deadline_s = calls.begin_nowait(timeout_s) or await calls.begin(timeout_s)
        dispatcher.cluster.limits.check_key(key)
        pending = dispatcher.query(kind, dispatcher.partition_of(key), key, deadline_s, bound)
        found: tuple[bytes | None, Receipt]
        # TTL reads return no values, so they bypass the near cache.
        near = None if kind is TtlReads else self._near_cache
        found = await (pending if near is None else near.read(key, pending))
        return found

    async def read(
        self,
        key: bytes | str,
        *,
        consistency: Level = Consistency.LINEARIZABLE,
        min_index: int | None = None,
        timeout_s: float | None = None,
    ) -> Answer:
        """Returns the record of `key` or None, with a receipt: the serving node and log index.

        `consistency` is "linearizable", "session" or Stale(max_staleness_s). The leader serves
        linearizable reads, and any replica that is recent enough serves the other two levels.
        A session read is at least as new as this client's earlier reads and writes, and as the
        session tokens that the client has merged.

        Programs that track log indexes themselves pass `min_index`, the index that the replica
        must have applied. `Seen` gives such indexes for several partitions.
        """
        full, level = self._full_key(key), read_section_for(consistency, min_index)
        near = self._near_cache
        found = (
            None
            if near is None or min_index is not None
            else near.find_with_receipt(full, consistency)
        )
        record, receipt = found or await self._read_at_level(full, *level, timeout_s)
        self._core.keys_in_use.note_read(full, record, consistency)
        return Answer(None if record is None else record_of(key, record), receipt)

    async def ttl(self, key: bytes | str, *, timeout_s: float | None = None) -> float | None:
        """Returns the remaining TTL of `key` in seconds, or None if the key does not expire.

        Returns 0.0 if the key does not exist.
        """
        found, _ = await self._read_at_level(self._full_key(key), TtlReads, 0, timeout_s)
        return 0.0 if found is None else record_of(key, found).expiry_ms / 1000 or None

    async def get_many(
        self,
        keys: Iterable[bytes | str],
        *,
        consistency: Level = Consistency.LINEARIZABLE,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> ByKey[V]:
        """Returns a dict from those of `keys` that exist to their values, in the given order.

        Each read is linearizable, unless `consistency` selects a weaker level. Different keys may
        be read at different times; use a `transaction` of Get operations for an atomic read. If any
        key cannot be read, the call raises that error. The call appends a receipt (which node
        answered, from which state) to `receipts` for each request to a partition.
        """
        found = await self._get_each(keys, consistency, receipts, timeout_s)
        return ByKey({key: self._value_of(key, record) for key, record in found.items()})

    async def get_many_records(
        self,
        keys: Iterable[bytes | str],
        *,
        consistency: Level = Consistency.LINEARIZABLE,
        receipts: list[Receipt] | None = None,
        timeout_s: float | None = None,
    ) -> ByKey[Record]:
        """Returns records (value, version, revisions and expiry); otherwise like `get_many`."""
        found = await self._get_each(keys, consistency, receipts, timeout_s)
        return ByKey({key: record_of(key, record) for key, record in found.items()})

    def _get_each(
        self,
        keys: Iterable[bytes | str],
        consistency: Level,
        receipts: list[Receipt] | None,
        timeout_s: float | None,
    ) -> Awaitable[dict[bytes, bytes]]:
        in_thread = None if self._thread_reads is None else self._thread_reads.records
        options = (consistency, receipts, timeout_s, in_thread)
        return get_each(self._core, self._near_cache, self._prefix, keys, *options)

    def encode(self, value: V | str) -> bytes:
        """Returns the bytes that this client stores for `value`, for a Put or a Compare.

        With a codec, `Put("order/7", orders.encode(order))` stores what `orders.put` would.
        """
        return self._encode_value("value", value)

    @overload
    def decode(self, stored: Record | bytes) -> V: ...

    @overload
    def decode(self, stored: Record | bytes | None) -> V | None: ...

    def decode(self, stored: Record | bytes | None) -> V | None:
        """Decodes a record's value or stored bytes, as `get` would. Returns None for None.

        Use it with a codec, for the records of `wait_for`, `get_record`, `transaction` and
        `previous`: `orders.decode(await orders.wait_for("order/7"))`.
        """
        data = stored.value if isinstance(stored, Record) else stored
        if not isinstance(data, bytes | None):
            raise InvalidArgument(f"stored must be a Record or bytes, not {type(data).__name__}")
        return self._decode_value(None, data)

    def near_cache_status(self) -> NearCacheStatus | None:
        """Returns the near cache's hit counts and size, or None if the cache is disabled."""
        near = self._near_cache
        return None if near is None else near.status

    # --- writing keys

    async def _apply[R](
        self,
        operation: Write[R],
        fence: Fence | None,
        receipts: list[Receipt] | None,
        timeout_s: float | None,
        condition: TypedCondition | None = None,
        *,
        waits_in_doubt: Callable[[], bool] | None = None,
    ) -> R:
        key = self._full_key(operation.key)
        change = to_mutation(operation, fence)
        receipts = checked_receipts(receipts)
        calls = self._key_calls
        dispatcher, deadline_s = calls.begin_nowait(timeout_s) or await calls.begin(timeout_s)
        send: Callable[..., Awaitable[Any]] = dispatcher.write
        if fence:
            from kvstore.client.txn import single_key  # noqa: PLC0415 - AsyncClient has loaded it

            send = single_key.key_sender(self, dispatcher, change.fence, key)

        async def write(change: Mutation, limits: Limits) -> R:
            kind, argument = encode_mutation(key, change, limits)
            if dispatcher.cluster.level < LEVEL:
                await require_support(dispatcher, deadline_s, (change,))
            # In a variable, a failed future would keep the value alive through its traceback.
            result = await _awaited_in_doubt(
                dispatcher,
                send(kind, key, argument, deadline_s, receipts),
                waits_in_doubt,
            )
            revision, extra = (result, None) if isinstance(result, int) else result
            return result_of(operation, revision, extra)

        if condition is None:
            return await within_limits(dispatcher, deadline_s, partial(write, change))

        def write_within_limits(change: Mutation) -> Awaitable[R]:
            return within_limits(dispatcher, deadline_s, partial(write, change))

        async def read() -> Record | None:
            stored = await dispatcher.read(key, deadline_s)
            return None if stored is None else record_of(key, stored)

        return await write_in_any_spelling(condition, change, write_within_limits, read)


def _awaited_in_doubt[T](
    dispatcher: KeyDispatcher, response: Awaitable[T], is_wanted: Callable[[], bool] | None
) -> Awaitable[T]:
    """Returns `response`, whose write is retried beyond its deadline while `is_wanted` says so."""
    if is_wanted is not None:
        cast("Dispatcher", dispatcher).wait_in_doubt(ensure_future(response), is_wanted)
    return response
