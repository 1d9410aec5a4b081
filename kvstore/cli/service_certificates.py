"""Warns before the certificates of a gateway, a mirror or a continuous backup expire."""

import asyncio
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager
from operator import attrgetter
from typing import Final

from kvstore.errors import ConfigurationError
from kvstore.security.expiry import (
    CHECK_INTERVAL_S,
    LIFETIME_METRIC,
    METRIC,
    CertificateExpiry,
    ExpiryNotices,
    by_label,
)
from kvstore.security.tls import Tls, TlsCredentials
from kvstore.system.exposition import Labels, MetricKind, metric_lines

_METRICS: Final = (
    (METRIC, "When a certificate in use expires.", attrgetter("at_s")),
    (LIFETIME_METRIC, "For how long it was issued.", attrgetter("lifetime_s")),
)


class _LoadedFiles:
    """The expiries of the last usable version of some TLS files, which is the one in use."""

    def __init__(self, files: Tls) -> None:
        self._files = files
        self._expiries: list[CertificateExpiry] = []
        self._credentials = TlsCredentials(files, check=self._read_expiries)

    def _read_expiries(self, *_contexts: object) -> None:
        from kvstore.security.chain import expiries_of  # noqa: PLC0415 - slow to load

        try:
            self._expiries = expiries_of(self._files)
        except ConfigurationError, ValueError:  # OpenSSL has accepted the files, and reads more
            self._expiries = []

    def expiries(self) -> list[CertificateExpiry]:
        self._credentials.refresh()
        return self._expiries


class ServiceCertificates:
    """The certificates that a service presents and trusts."""

    def __init__(self, files: Mapping[str, Tls | None], warn: Callable[[str], object]) -> None:
        """Watches `files`, whose keys become labels of the metric. Raises ConfigurationError."""
        self._loaded = {label: _LoadedFiles(tls) for label, tls in files.items() if tls}
        self._warn = warn
        self._notices = ExpiryNotices()

    def check(self) -> None:
        """Warns of the certificates that have passed a threshold since the last check."""
        in_use = [expiry for files in self._loaded.values() for expiry in files.expiries()]
        for expiry in self._notices.due(in_use):
            self._warn(expiry.message())

    def lines(self) -> Iterator[str]:
        """Yields the metrics in the Prometheus text format; nothing without TLS."""
        shown: dict[str, CertificateExpiry] = {}
        for label, files in self._loaded.items():
            shown |= by_label(files.expiries(), label, f"{label} ca")
        for name, text, field in _METRICS if shown else ():
            samples: dict[Labels, float] = {(key,): field(each) for key, each in shown.items()}
            yield from metric_lines(name, MetricKind.GAUGE, text, ("certificate",), samples)

    @asynccontextmanager
    async def watching(self) -> AsyncIterator[None]:
        """Checks the certificates at once, and regularly while the block runs."""
        self.check()
        task = asyncio.create_task(self._check_regularly())
        try:
            yield
        finally:
            task.cancel()

    async def _check_regularly(self) -> None:
        while self._loaded:
            await asyncio.sleep(CHECK_INTERVAL_S)
            self.check()
