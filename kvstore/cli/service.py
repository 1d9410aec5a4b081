"""What a long-running command needs to be a service: metrics, probes and a clean end on SIGTERM."""

import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import asynccontextmanager, contextmanager, nullcontext
from http import HTTPStatus

from kvstore.cli.service_certificates import ServiceCertificates
from kvstore.cli.signals import stop_on_sigterm
from kvstore.console.printing import print_message
from kvstore.errors import CannotStartYet, ConfigurationError, ResourceExhausted, Unavailable
from kvstore.net.http1 import HttpResponse
from kvstore.security.tls import Tls
from kvstore.server.metrics.http_port import METRICS_TYPE, HttpPort, probe_response, text_response
from kvstore.server.metrics.services import ServiceMetrics
from kvstore.system.file_errors import FileErrorKind, classify_error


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
