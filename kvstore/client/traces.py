"""Optional OpenTelemetry spans for a client's calls (docs/traces.md)."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Sequence, Sized
from contextlib import contextmanager, nullcontext
from functools import partial, wraps
from typing import Any, Final

from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.traced import CallerSpan, Followed, TracedDispatcher, TracedLane
from kvstore.client.transport.channel import OpenChannel
from kvstore.client.transport.connection import Suspects
from kvstore.errors import KVStoreError
from kvstore.operations.operation import Write

_CALLS: Final = (
    *("get", "get_record", "read", "ttl", "get_many", "get_many_records", "count", "wait_for"),
    *(
        "put",
        "delete",
        "increment",
        "append",
        "touch",
        "apply",
        "put_many",
        "delete_many",
        "delete_range",
        "exists",
    ),
    *("transaction", "run"),
)
_OF_MANY: Final = ("get_many", "get_many_records", "put_many", "delete_many")


class ClientTraces:
    """Creates an OpenTelemetry span for each call of the clients that use this object.

    ```python
    kv = AsyncClient("127.0.0.1:7001", traces=ClientTraces())
    ```

    Spans go to `tracer_provider`, or to the global provider by default. They are children of the
    caller's current span. If that span is sampled, nodes that run with --traces on add their own
    spans. Spans never contain keys or values.

    Raises ImportError without OpenTelemetry: `pip install opentelemetry-sdk`.
    """

    def __init__(self, tracer_provider: Any = None) -> None:
        try:
            from opentelemetry import trace  # noqa: PLC0415 - an optional dependency
        except ImportError as problem:
            raise ImportError(
                "ClientTraces needs OpenTelemetry: pip install opentelemetry-sdk"
            ) from problem
        self._api: Any = trace
        self._tracer = trace.get_tracer("kvstore", tracer_provider=tracer_provider)
        self._followed = Followed(self._current)

    @property
    def dropped(self) -> int:
        """The number of operations that nodes did not trace, because too many were in flight."""
        return self._followed.dropped

    def _follow(self, client: object) -> None:
        """Traces `client` by switching it to a subclass, so that other clients have no overhead."""
        kind = type(client)
        calls = {name: self._spanning(kind, name) for name in _CALLS if hasattr(kind, name)}
        client.__class__ = _derived(kind, calls)

    def _follow_thread(self, client: Any) -> None:
        """Traces `Client.run`, the only call that a Client does not delegate to its AsyncClient."""
        kind = type(client)

        @wraps(kind.run)
        def run(client: Any, *args: Any, **options: Any) -> Any:
            span = self._begin("run")
            with nullcontext() if span is None else self._within(span):
                return kind.run(client, *args, **options)

        client.__class__ = _derived(kind, {"run": run})

    def _connecting(
        self, endpoints: Sequence[str], suspects: Suspects, open_channel: OpenChannel
    ) -> Callable[..., Dispatcher]:
        """Returns a factory of dispatchers that send the trace context to nodes."""
        make_lane = partial(TracedLane, self._followed)
        return partial(
            TracedDispatcher,
            self._followed,
            endpoints,
            suspects,
            open_channel,
            make_lane=make_lane,
        )

    def _current(self) -> CallerSpan | None:
        """Returns the caller's current span, or None if it is not sampled."""
        span = self._api.get_current_span()
        context = span.get_span_context()
        return _Caller(span, context) if context.trace_flags.sampled and context.is_valid else None

    def _spanning(self, kind: type[Any], name: str) -> Callable[..., Awaitable[Any]]:
        """Returns the method `name` of `kind`, wrapped in a span."""
        method = getattr(kind, name)

        @wraps(method)
        async def call(client: Any, *args: Any, **options: Any) -> Any:
            # An untraced twin of the client, so that nested calls get no spans of their own.
            plain = object.__new__(kind)
            plain.__dict__ = client.__dict__
            span = self._begin(name, args[0] if args else None)
            if span is None:
                return await method(plain, *args, **options)
            with self._within(span):
                return await method(plain, *args, **options)

        return call

    def _begin(self, name: str, first: object = None) -> Any:
        """Starts the span for a call of the method `name`. Returns None if it is not sampled."""
        above = self._api.get_current_span().get_span_context()
        if above.is_valid and not above.trace_flags.sampled:
            return None  # the parent span is not sampled
        if isinstance(first, Write):
            name = type(first).__name__.lower()
        said: dict[str, str | int] = {"db.system.name": "kvstore", "db.operation.name": name}
        if name in _OF_MANY and isinstance(first, Sized):
            said["db.operation.batch.size"] = len(first)
        span = self._tracer.start_span(name, kind=self._api.SpanKind.CLIENT, attributes=said)
        return span if span.is_recording() else None

    @contextmanager
    def _within(self, span: Any) -> Iterator[None]:
        """Makes `span` current for the block, records any error, and ends the span."""
        try:
            with self._api.use_span(span, record_exception=False, set_status_on_exception=False):
                yield
        except BaseException as problem:
            # Omit the message, which may contain keys.
            span.set_attribute("error.type", type(problem).__qualname__)
            if isinstance(problem, KVStoreError):
                span.set_attribute("kvstore.outcome", problem.outcome.value)
            span.set_status(self._api.StatusCode.ERROR)
            raise
        finally:
            span.end()


def _derived(kind: type[Any], calls: dict[str, Any]) -> type[Any]:
    """Returns a same-named subclass of `kind` whose methods are overridden by `calls`."""
    described = {"__doc__": kind.__doc__, "__module__": kind.__module__}
    return type(kind.__name__, (kind,), described | calls)


class _Caller:
    """Implements `CallerSpan` on top of an OpenTelemetry span."""

    def __init__(self, span: Any, context: Any) -> None:
        self._span = span
        self.context: bytes = context.trace_id.to_bytes(16) + context.span_id.to_bytes(8)

    def sent(self, address: str) -> None:
        """Implements `CallerSpan.sent`: records the node's address."""
        host, _, port = address.rpartition(":")
        self._span.set_attributes({"server.address": host.strip("[]"), "server.port": int(port)})

    def sent_again(self, address: str, reason: str) -> None:
        """Implements `CallerSpan.sent_again`: records a retry event and the new address."""
        self._span.add_event("retry", {"kvstore.reason": reason, "server.address": address})
        self.sent(address)
