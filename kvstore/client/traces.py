"""Optional OpenTelemetry spans for a client's calls (docs/reference/metrics.md)."""

from collections.abc import Awaitable, Callable, Iterator, Sequence, Sized
from contextlib import contextmanager, nullcontext
from functools import partial, wraps
from typing import Any, Final

from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.traced import (
    CallerSpan,
    TracedDispatcher,
    TracedOperations,
    new_traced_lane,
)
from kvstore.client.transport.channel import OpenChannel
from kvstore.client.transport.connection import IsSuspected
from kvstore.errors import InvalidArgument, KVStoreError, ValueTooLarge
from kvstore.installing import install_command
from kvstore.operations.operation import WRITE_TYPES, Write, method_name

_TRACED_METHODS: Final = (
    *("get", "get_record", "read", "ttl", "get_many", "get_many_records", "count", "wait_for"),
    *map(method_name, WRITE_TYPES),
    *("apply", "put_many", "delete_many", "delete_range", "exists"),
    *("transaction", "run", "update", "_renew"),
)
_BATCH_METHODS: Final = ("get_many", "get_many_records", "put_many", "delete_many")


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
                f"ClientTraces needs OpenTelemetry: {install_command('opentelemetry-sdk')}"
            ) from problem
        self._api: Any = trace
        self._tracer = trace.get_tracer("kvstore", tracer_provider=tracer_provider)
        self._operations = TracedOperations(self._current_span)

    @property
    def dropped(self) -> int:
        """The number of operations that nodes did not trace, because too many were in flight."""
        return self._operations.dropped

    def _instrument(self, client: object) -> None:
        """Traces `client` by switching it to a subclass, so that other clients have no overhead."""
        kind = type(client)
        calls = {
            name: self._wrap_in_span(kind, name) for name in _TRACED_METHODS if hasattr(kind, name)
        }
        client.__class__ = _subclass_with(kind, calls)

    def _instrument_sync(self, client: Any) -> None:
        """Traces `run` and `update`, which a Client does not delegate to its AsyncClient."""
        kind = type(client)

        def traced(method: Callable[..., Any]) -> Callable[..., Any]:
            @wraps(method)
            def call(client: Any, *args: Any, **options: Any) -> Any:
                span = self._start_span(method.__name__)
                with nullcontext() if span is None else self._use_span(span):
                    return method(client, *args, **options)

            return call

        calls = {"run": traced(kind.run), "update": traced(kind.update)}
        client.__class__ = _subclass_with(kind, calls)

    def _connecting(
        self, endpoints: Sequence[str], suspects: IsSuspected, open_channel: OpenChannel
    ) -> Callable[..., Dispatcher]:
        """Returns a factory of dispatchers that send the trace context to nodes."""
        make_lane = partial(new_traced_lane, self._operations)
        return partial(
            TracedDispatcher,
            self._operations,
            endpoints,
            suspects,
            open_channel,
            make_lane=make_lane,
        )

    def _current_span(self) -> CallerSpan | None:
        """Returns the caller's current span, or None if it is not sampled."""
        span = self._api.get_current_span()
        context = span.get_span_context()
        return (
            _OpenTelemetrySpan(span, context)
            if context.trace_flags.sampled and context.is_valid
            else None
        )

    def _wrap_in_span(self, kind: type[Any], name: str) -> Callable[..., Awaitable[Any]]:
        """Returns the method `name` of `kind`, wrapped in a span."""
        method = getattr(kind, name)
        operation = "touch" if name == "_renew" else name

        @wraps(method)
        async def call(client: Any, *args: Any, **options: Any) -> Any:
            # An untraced twin of the client, so that nested calls get no spans of their own.
            plain = object.__new__(kind)
            plain.__dict__ = client.__dict__
            span = self._start_span(operation, args[0] if args else None)
            if span is None:
                return await method(plain, *args, **options)
            with self._use_span(span):
                return await method(plain, *args, **options)

        return call

    def _start_span(self, name: str, first_argument: object = None) -> Any:
        """Starts the span for a call of the method `name`. Returns None if it is not sampled."""
        parent = self._api.get_current_span().get_span_context()
        if parent.is_valid and not parent.trace_flags.sampled:
            return None  # the parent span is not sampled
        if isinstance(first_argument, Write):
            name = method_name(type(first_argument))
        attributes: dict[str, str | int] = {"db.system.name": "kvstore", "db.operation.name": name}
        if name in _BATCH_METHODS and isinstance(first_argument, Sized):
            attributes["db.operation.batch.size"] = len(first_argument)
        span = self._tracer.start_span(name, kind=self._api.SpanKind.CLIENT, attributes=attributes)
        return span if span.is_recording() else None

    @contextmanager
    def _use_span(self, span: Any) -> Iterator[None]:
        """Makes `span` current for the block, records any error, and ends the span."""
        try:
            with self._api.use_span(span, record_exception=False, set_status_on_exception=False):
                yield
        except BaseException as problem:
            # Omit the message, which may contain keys.
            kind = InvalidArgument if isinstance(problem, ValueTooLarge) else type(problem)
            span.set_attribute("error.type", kind.__qualname__)  # a public name
            if isinstance(problem, KVStoreError):
                span.set_attribute("kvstore.outcome", problem.outcome.value)
            span.set_status(self._api.StatusCode.ERROR)
            raise
        finally:
            span.end()


def _subclass_with(kind: type[Any], calls: dict[str, Any]) -> type[Any]:
    """Returns a same-named subclass of `kind` whose methods are overridden by `calls`."""
    described = {"__doc__": kind.__doc__, "__module__": kind.__module__}
    return type(kind.__name__, (kind,), described | calls)


class _OpenTelemetrySpan:
    """Implements `CallerSpan` on top of an OpenTelemetry span."""

    def __init__(self, span: Any, context: Any) -> None:
        self._span = span
        self.context: bytes = context.trace_id.to_bytes(16) + context.span_id.to_bytes(8)

    def record_send(self, address: str) -> None:
        """Implements `CallerSpan.record_send`: records the node's address."""
        host, _, port = address.rpartition(":")
        if self._span.is_recording():  # the cleanup of a commit is sent after its span has ended
            attributes = {"server.address": host.strip("[]"), "server.port": int(port)}
            self._span.set_attributes(attributes)

    def record_retry(self, address: str, reason: str) -> None:
        """Implements `CallerSpan.record_retry`: records a retry event and the new address."""
        if self._span.is_recording():
            self._span.add_event("retry", {"kvstore.reason": reason, "server.address": address})
        self.record_send(address)
