"""What a long-running command needs to be a service: metrics, probes and a clean end on SIGTERM."""

from __future__ import annotations

import asyncio
import os
import signal
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import ExitStack, asynccontextmanager, contextmanager, nullcontext, suppress
from http import HTTPStatus
from types import FrameType
from typing import Final

from kvstore.cli.service_certificates import ServiceCertificates
from kvstore.console.printing import print_message
from kvstore.errors import CannotStartYet, ConfigurationError, ResourceExhausted, Unavailable
from kvstore.net.http1 import HttpResponse
from kvstore.security.tls import Tls
from kvstore.server.metrics.http_port import METRICS_TYPE, HttpPort, probe_response, text_response
from kvstore.server.metrics.services import ServiceMetrics
from kvstore.system.file_errors import FileErrorKind, classify_error

_EXIT_TERMINATED: Final = 128 + signal.SIGTERM
_HANGUP_S: Final = 1.0
"""A terminal may send SIGHUP this long before it closes."""


@asynccontextmanager
async def as_service(
    listen: str | None, metrics: Callable[[], ServiceMetrics], tls: Mapping[str, Tls | None]
) -> AsyncIterator[None]:
    """Runs the block as a service. SIGTERM cancels the block, and the code after it continues.

    If `listen` ("host:port") is given, serves /healthz there, and /metrics with what `metrics`
    returns at each scrape. Warns before a certificate in `tls` expires. Errors pass through
    `restart_on_temporary_problems`.
    """
    started_s = time.monotonic()
    certificates = ServiceCertificates(tls, print_message)

    def lines() -> Iterator[str]:
        yield from metrics().lines(uptime_s=time.monotonic() - started_s)
        yield from certificates.lines()

    with restart_on_temporary_problems(), stop_on_sigterm():
        async with certificates.watching(), ServicePort(listen, lines) if listen else nullcontext():
            yield


@contextmanager
def restart_on_temporary_problems() -> Iterator[None]:
    """Raises Unavailable for errors that time may heal, such as a busy port or a full disk.

    The command then exits with code 3, as a node does, and its supervisor restarts it.
    """
    try:
        yield
    except (CannotStartYet, ResourceExhausted) as problem:
        raise Unavailable(str(problem)) from problem
    except OSError as problem:
        if classify_error(problem) is FileErrorKind.DAMAGE:
            raise
        raise Unavailable(str(problem)) from problem


@contextmanager
def stop_on_sigterm() -> Iterator[None]:
    """Makes SIGTERM cancel the block, as Ctrl-C does; the code after the block then continues.

    Use it in a task. Repeated signals are ignored, because the `timeout` command may send two.
    SIGHUP is ignored unless the terminal has closed.
    """
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    if task is None:
        raise RuntimeError("stop_on_sigterm needs a task to cancel")
    terminated = asyncio.Event()

    def terminate() -> None:
        if not terminated.is_set():
            terminated.set()
            task.cancel()

    no_signals = suppress(RuntimeError, ValueError)  # on Windows, or outside the main thread
    with no_signals:
        loop.add_signal_handler(signal.SIGTERM, terminate)
        _handle_sighup(loop)
    try:
        yield
    except asyncio.CancelledError:
        if not terminated.is_set() or task.uncancel():
            raise
    finally:
        if not terminated.is_set():
            with no_signals:
                loop.remove_signal_handler(signal.SIGTERM)
                loop.remove_signal_handler(signal.SIGHUP)


def _handle_sighup(loop: asyncio.AbstractEventLoop) -> None:
    """Lets SIGHUP end the process only if the terminal has closed.

    Tools for certificates and logs also send SIGHUP, to mean "reload". That needs no action,
    because changed certificates are always read again.
    """
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:  # under nohup
        return
    had_terminal = _has_terminal()

    def check_terminal() -> None:
        if had_terminal and not _has_terminal():
            # After an orderly stop, `kvstore shell` would run the rest of its script.
            signal.signal(signal.SIGHUP, signal.SIG_DFL)
            signal.raise_signal(signal.SIGHUP)

    loop.add_signal_handler(signal.SIGHUP, loop.call_later, _HANGUP_S, check_terminal)


def _has_terminal() -> bool:
    try:
        os.close(os.open("/dev/tty", os.O_RDONLY | os.O_NONBLOCK))
    except OSError:
        return False
    return True


@contextmanager
def abort_on_sigterm() -> Iterator[None]:
    """Makes SIGTERM interrupt the block as Ctrl-C does, and then exit with code 143.

    This is for commands whose work is incomplete when they stop. Use it around an event loop, or
    in the loop's main task.
    """
    is_terminated, task = False, None
    with suppress(RuntimeError):  # no event loop runs
        task = asyncio.current_task()

    def interrupt(number: int, frame: FrameType | None) -> None:
        nonlocal is_terminated
        if is_terminated:
            return
        is_terminated = True
        if task is not None:
            task.get_loop().call_soon_threadsafe(task.cancel)
        else:
            on_ctrl_c = signal.getsignal(signal.SIGINT)  # an event loop has its own handler
            (on_ctrl_c if callable(on_ctrl_c) else signal.default_int_handler)(number, frame)

    with ExitStack() as stack:
        with suppress(ValueError):  # outside the main thread
            stack.callback(signal.signal, signal.SIGTERM, signal.signal(signal.SIGTERM, interrupt))
        try:
            yield
        except (KeyboardInterrupt, asyncio.CancelledError):
            if not is_terminated:
                raise
            raise SystemExit(_EXIT_TERMINATED) from None


class ServicePort(HttpPort):
    """The HTTP server for a command's /metrics and /healthz. Use it with `async with`."""

    def __init__(
        self,
        listen: str,
        lines: Callable[[], Iterable[str]],
        outage_reason: Callable[[], Awaitable[str]] | None = None,
        restart_reason: Callable[[], str] = lambda: "",
    ) -> None:
        """Binds `listen` ("host:port"). Raises ConfigurationError on failure.

        `lines` returns the metrics in the Prometheus text format. If `outage_reason` is given, the
        server also has /readyz, which succeeds while that function returns an empty string.
        /healthz succeeds while `restart_reason` does so.
        """
        if ":" not in listen:
            raise ConfigurationError(f"--metrics-listen takes HOST:PORT, not {listen!r}")
        super().__init__(listen)
        self._lines = lines
        self._outage_reason = outage_reason
        self._restart_reason = restart_reason

    async def page(self, path: str) -> HttpResponse:
        """Returns the response for `path`: the metrics, the result of a health probe, or 404."""
        match path:
            case "/healthz":
                return probe_response("alive", self._restart_reason())
            case "/readyz" if self._outage_reason:
                return probe_response("ready", await self._outage_reason())
            case "/metrics":
                text = "".join(f"{line}\n" for line in self._lines())
                return text_response(HTTPStatus.OK, text, METRICS_TYPE)
        probes = ", /healthz and /readyz" if self._outage_reason else " and /healthz"
        return text_response(HTTPStatus.NOT_FOUND, f"there are /metrics{probes}\n")
