"""Configures a node's log: one line per event, on standard error."""

from __future__ import annotations

import contextlib
import sys
from typing import Any, TextIO, cast

import structlog

from kvstore.security.redaction import redacted


class BestEffortStream:
    """Wraps a text stream, and ignores the I/O errors of writing to it.

    The log may be a file on the very disk that is full, and the node must keep running.
    """

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> None:
        """Writes `text`, ignoring I/O errors."""
        with contextlib.suppress(OSError):
            self._stream.write(text)

    def flush(self) -> None:
        """Flushes the stream, ignoring I/O errors."""
        with contextlib.suppress(OSError):
            self._stream.flush()


def _sanitize_line(_logger: object, _level: str, line: Any) -> str:
    """Redacts tokens and escapes control characters in a log line, which may contain text from
    clients.
    """
    text = redacted(line)
    if text.isprintable():
        return text
    return "".join(each if each.isprintable() else ascii(each)[1:-1] for each in text)


def configure_logging(level: str, *, as_json: bool) -> None:
    """Logs events of `level` and above: as key=value pairs, or as one JSON object a line."""
    renderer = (
        structlog.processors.JSONRenderer()
        if as_json
        else structlog.processors.LogfmtRenderer(
            key_order=["timestamp", "level", "event"], bool_as_flag=False
        )
    )
    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            renderer,
            _sanitize_line,
        ],
        wrapper_class=structlog.make_filtering_bound_logger(level),
        logger_factory=structlog.PrintLoggerFactory(
            file=cast("TextIO", BestEffortStream(sys.stderr))
        ),
        cache_logger_on_first_use=True,
    )
