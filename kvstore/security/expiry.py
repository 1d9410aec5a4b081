"""When a certificate's expiry is announced, and in which words."""

from __future__ import annotations

import time
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from typing import Final

METRIC: Final = "kvstore_certificate_expiry_timestamp_seconds"
"""Nodes and services use one name, so that one alert covers them all."""
CHECK_INTERVAL_S: Final = 10.0
DAY_S: Final = 86_400
_NOTICE_DAYS: Final = (30, 1, 0)
"""A notice is logged this many days before a certificate expires."""


@dataclass(frozen=True, slots=True)
class CertificateExpiry:
    """When one certificate expires."""

    file: str
    """Empty for a user's certificate that a node has seen in a handshake."""
    at_s: float
    ca: str = ""
    """The subject of a CA certificate; empty for any other."""
    user: str = ""
    """The owner of a certificate whose file is unknown."""

    @property
    def urgency(self) -> int:
        """How many of the thresholds in _NOTICE_DAYS have passed."""
        days = (self.at_s - time.time()) / DAY_S
        return sum(days <= limit for limit in _NOTICE_DAYS)

    def message(self) -> str:
        """Returns a sentence that names the certificate and the day of its expiry."""
        day = time.strftime("%Y-%m-%d", time.gmtime(self.at_s))
        left_s = self.at_s - time.time()
        if left_s <= 0:
            return f"{self._name} expired on {day}: replace it"
        is_soon = left_s < 2 * DAY_S
        left = f"{left_s // 3600:.0f} hours" if is_soon else f"{left_s // DAY_S:.0f} days"
        return f"{self._name} expires in {left}, on {day}: replace it"

    @property
    def _name(self) -> str:
        if self.user:
            return f"the certificate of user {self.user}"
        which = f"the CA certificate {self.ca!r}" if self.ca else "the certificate"
        return f"{which} in {self.file}"


class ExpiryNotices:
    """Remembers what was announced, so that each threshold of a certificate is logged once."""

    def __init__(self) -> None:
        self._announced: dict[CertificateExpiry, int] = {}

    def due(self, in_use: Collection[CertificateExpiry]) -> Iterator[CertificateExpiry]:
        """Yields the certificates that have passed a new threshold. Forgets those not `in_use`."""
        self._announced = {each: self._announced.get(each, 0) for each in in_use}
        for expiry, announced in self._announced.items():
            if expiry.urgency > announced:
                self._announced[expiry] = expiry.urgency
                yield expiry
