"""Exports the host's trace spans through OpenTelemetry (docs/reference/metrics.md).

OpenTelemetry is an optional dependency. It reads its own OTEL_* variables and exports on its own
thread, so an unreachable collector costs the node nothing but the spans.
"""

import logging
import os
import re
import threading
import time
from collections.abc import Callable, Mapping
from typing import Any, Final

import structlog

from kvstore.cluster.ids import GroupId, partition_of
from kvstore.errors import ConfigurationError
from kvstore.installing import install_command
from kvstore.server.replica.traces import OpenSpan

_CLOSE_S_MAX: Final = 2.0
"""How long a stopping node waits for its last spans to be exported."""
_WARNING_INTERVAL_S: Final = 60.0
_DRIFT_NS_MAX: Final = 1_000_000
_TRACE_ID_BYTES: Final = 16
_PROTOCOL: Final = "http/protobuf"
_TIMEOUT_MS_DEFAULT: Final = 10_000

_log = structlog.get_logger("kvstore.node")


class OtelSpanExporter:
    """Exports a node's trace spans through OpenTelemetry. Implements `SpanFactory`
    (replica/traces.py).
    """

    def __init__(self, provider: Any, node_id: str, monotonic_s: Callable[[], float]) -> None:
        """`provider` is a TracerProvider of OpenTelemetry's SDK."""
        from opentelemetry import trace  # noqa: PLC0415 - an extra

        self._api: Any = trace
        self._provider = provider
        self._tracer = provider.get_tracer("kvstore")
        self._node = {"kvstore.node": node_id}
        self._write_name = f"log write on {node_id}"
        self._monotonic_s = monotonic_s
        self._offset_ns = 0

    def begin(self, parent: bytes, name: str, began_s: float, group: GroupId) -> OpenSpan | None:
        """Starts a span for a request to `group`, as a child of the given trace context (trace id
        and span id). Returns None if the span is not recorded.
        """
        kind = self._api.SpanKind.SERVER if name != "commit" else self._api.SpanKind.INTERNAL
        span = self._start(parent, name, began_s, kind)
        if not span.is_recording():
            return None
        span.set_attribute("kvstore.partition", partition_of(group))
        return _OtelSpan(span, self._unix_ns)

    def add(self, parent: bytes, name: str, began_s: float, ended_s: float) -> None:
        """Records a finished span as a child of the given trace context (trace id and span id)."""
        span = self._start(parent, name, began_s, self._api.SpanKind.INTERNAL)
        span.end(self._unix_ns(ended_s))

    def add_write(self, parent: bytes, began_s: float, ended_s: float) -> None:
        """Records a finished span for a write to this node's commit log."""
        self.add(parent, self._write_name, began_s, ended_s)

    def _start(self, under: bytes, name: str, began_s: float, kind: Any) -> Any:
        api = self._api
        parent = api.SpanContext(
            int.from_bytes(under[:_TRACE_ID_BYTES]),
            int.from_bytes(under[_TRACE_ID_BYTES:]),
            is_remote=True,
            trace_flags=api.TraceFlags(api.TraceFlags.SAMPLED),
        )
        return self._tracer.start_span(
            name,
            api.set_span_in_context(api.NonRecordingSpan(parent)),
            kind=kind,
            attributes=self._node,
            start_time=self._unix_ns(began_s),
        )

    def _unix_ns(self, monotonic_s: float) -> int:
        """Converts a monotonic time to Unix nanoseconds. The offset changes only if the wall clock
        jumps."""
        offset_ns = time.time_ns() - int(self._monotonic_s() * 1e9)
        if abs(offset_ns - self._offset_ns) > _DRIFT_NS_MAX:
            self._offset_ns = offset_ns
        return int(monotonic_s * 1e9) + self._offset_ns

    def close(self) -> None:
        """Exports the remaining spans, waiting at most `_CLOSE_S_MAX` seconds."""
        closing = threading.Thread(target=self._provider.shutdown, daemon=True)
        closing.start()
        closing.join(_CLOSE_S_MAX)


class _OtelSpan:
    """An OpenTelemetry span that has started and not yet ended. Implements `OpenSpan`."""

    def __init__(self, span: Any, unix_ns: Callable[[float], int]) -> None:
        self._span = span
        self._unix_ns = unix_ns
        span_context = span.get_span_context()
        self.context: bytes = span_context.trace_id.to_bytes(
            _TRACE_ID_BYTES
        ) + span_context.span_id.to_bytes(8)

    def end(self, ended_s: float, problem: str = "") -> None:
        """Ends the span, as an error if `problem` is given."""
        if problem:
            from opentelemetry.trace import StatusCode  # noqa: PLC0415 - an extra

            self._span.set_status(StatusCode.ERROR)
            self._span.set_attribute("error.type", problem)
        self._span.end(self._unix_ns(ended_s))


class _RateLimitedHandler(logging.Handler):
    """Forwards OpenTelemetry's warnings to the node's log, at most one a minute, since the export
    of every batch may fail.
    """

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self._next_s = 0.0

    def emit(self, record: logging.LogRecord) -> None:
        """Logs `record` as a warning, unless one was logged within the last minute."""
        now_s = time.monotonic()
        if now_s >= self._next_s:
            self._next_s = now_s + _WARNING_INTERVAL_S
            _log.warning("traces are lost", reason=record.getMessage())


def _otlp_variable(environ: Mapping[str, str], setting: str) -> tuple[str, str]:
    """Returns the name and value of an OTLP exporter variable, preferring its traces-specific
    variant."""
    name = f"OTEL_EXPORTER_OTLP_TRACES_{setting}"
    if not environ.get(name):
        name = f"OTEL_EXPORTER_OTLP_{setting}"
    return name, environ.get(name, "").strip().lower()


def _warn_variable_ignored(name: str, value: str, reason: str) -> None:
    _log.warning("a variable is ignored", name=name, value=value, reason=reason)


def is_export_enabled(environ: Mapping[str, str]) -> bool:
    """Returns whether the OTEL_* variables allow an export. Warns if they ask for an unsupported
    exporter or protocol.
    """
    name = "OTEL_TRACES_EXPORTER"
    exporters = {each.strip() for each in (environ.get(name) or "otlp").lower().split(",")}
    if "none" in exporters or environ.get("OTEL_SDK_DISABLED", "").strip().lower() == "true":
        return False
    if exporters != {"otlp"}:
        _warn_variable_ignored(name, environ[name], "nodes export by OTLP only")
    name, protocol = _otlp_variable(environ, "PROTOCOL")
    if protocol not in ("", _PROTOCOL):
        _warn_variable_ignored(
            name, protocol, f"nodes export by {_PROTOCOL}: name the collector's HTTP port, 4318"
        )
    return True


def export_timeout_s(environ: Mapping[str, str]) -> float:
    """Returns the export timeout. The OTLP specification uses milliseconds, but Python's SDK uses
    seconds."""
    name, value = _otlp_variable(environ, "TIMEOUT")
    if re.fullmatch(r"[1-9][0-9]{0,9}", value):
        return int(value) / 1000
    if value:
        _warn_variable_ignored(name, value, "it must be a positive number of milliseconds")
    return _TIMEOUT_MS_DEFAULT / 1000


def open_span_exporter(node_id: str, monotonic_s: Callable[[], float]) -> OtelSpanExporter | None:
    """Returns an exporter for OTLP over HTTP, or None if the OTEL_* variables turn exports off.
    Raises ConfigurationError.
    """
    if not is_export_enabled(os.environ):
        return None
    try:
        from opentelemetry.exporter.otlp.proto.http.trace_exporter import (  # noqa: PLC0415
            OTLPSpanExporter,
        )
        from opentelemetry.sdk.resources import OTELResourceDetector, Resource  # noqa: PLC0415
        from opentelemetry.sdk.trace import TracerProvider  # noqa: PLC0415
        from opentelemetry.sdk.trace.export import BatchSpanProcessor  # noqa: PLC0415
    except ImportError as problem:
        install = install_command("opentelemetry-sdk", "opentelemetry-exporter-otlp-proto-http")
        raise ConfigurationError(f"traces is on, which needs OpenTelemetry: {install}") from problem
    logger = logging.getLogger("opentelemetry")
    logger.addHandler(_RateLimitedHandler())
    logger.propagate = False
    attributes = {"service.name": "kvstore", "service.instance.id": node_id}
    attributes.update(OTELResourceDetector().detect().attributes)
    try:
        provider = TracerProvider(resource=Resource.create(attributes), shutdown_on_exit=False)
        exporter = BatchSpanProcessor(OTLPSpanExporter(timeout=export_timeout_s(os.environ)))
    except ValueError as problem:
        raise ConfigurationError(f"an OTEL_* variable is invalid: {problem}") from problem
    provider.add_span_processor(exporter)
    return OtelSpanExporter(provider, node_id, monotonic_s)
