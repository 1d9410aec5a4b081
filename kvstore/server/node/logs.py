"""Configures a node's log: one line per event, on standard error."""

import atexit
import contextlib
import io
import logging
import os
import select
import stat
import sys
from threading import Condition, Thread
from typing import Any, Final, TextIO, cast

import structlog

from kvstore.security.redaction import redacted

_QUEUED_BYTES_MAX: Final = 1 << 20
_DRAIN_S: Final = 2.0


class QueuedStream(io.TextIOBase):
    """Writes to a pipe, socket or terminal in a thread, so that a stalled reader blocks nobody.

    While a megabyte is waiting, further lines are dropped, and their number is logged later.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._queued = bytearray()
        self._dropped = 0
        self._changed = Condition()
        Thread(target=self._run, name="kvstore-stderr", daemon=True).start()

    def fileno(self) -> int:
        """Returns the file descriptor."""
        return self._descriptor

    def write(self, text: str) -> int:
        """Queues or drops `text`, and returns its length."""
        with self._changed:
            if len(self._queued) < _QUEUED_BYTES_MAX:
                self._queued += text.encode(errors="backslashreplace")
                self._changed.notify_all()
            else:
                self._dropped += text.count("\n")
        return len(text)

    def drain(self) -> None:
        """Waits briefly until everything is written."""
        with self._changed:
            self._changed.wait_for(lambda: not self._queued, _DRAIN_S)

    def _run(self) -> None:
        while True:
            with self._changed:
                self._changed.wait_for(lambda: self._queued)
                data = bytes(self._queued)
            written = len(data)
            with contextlib.suppress(OSError):
                select.select((), (self._descriptor,), ())  # the descriptor may be non-blocking
                written = os.write(self._descriptor, data)
            with self._changed:
                del self._queued[:written]
                dropped = 0 if self._queued else self._dropped
                self._dropped -= dropped
                self._changed.notify_all()
            if dropped:
                structlog.get_logger().warning("log lines were dropped", lines=dropped)


def _unblock_stderr() -> None:
    """Queues all writes to standard error, unless it is a file. A file has no reader that could
    stall, and keeps the last lines before a crash."""
    with contextlib.suppress(OSError):  # a stream in memory has no descriptor
        descriptor = sys.stderr.fileno()
        if not (isinstance(sys.stderr, QueuedStream) or stat.S_ISREG(os.fstat(descriptor).st_mode)):
            stream = sys.stderr = QueuedStream(descriptor)
            atexit.register(stream.drain)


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


class LibraryLogs(logging.Handler):
    """Gives the warnings of the client, asyncio and other libraries the format of our log."""

    def emit(self, record: logging.LogRecord) -> None:
        """Logs `record` as a warning or an error."""
        log = structlog.get_logger()
        (log.error if record.levelno >= logging.ERROR else log.warning)(self.format(record))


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
    _unblock_stderr()
    logging.lastResort = LibraryLogs(logging.WARNING)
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
        logger_factory=structlog.WriteLoggerFactory(
            file=cast("TextIO", BestEffortStream(sys.stderr))
        ),
        cache_logger_on_first_use=True,
    )
