"""When a certificate's expiry is announced, and in which words."""

import time
from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass
from math import inf
from typing import Final

METRIC: Final = "kvstore_certificate_expiry_timestamp_seconds"
"""Nodes and services use one name, so that one alert covers them all."""
LIFETIME_METRIC: Final = "kvstore_certificate_lifetime_seconds"
CHECK_INTERVAL_S: Final = 10.0
DAY_S: Final = 86_400
_NOTICES: Final = ((30, 1 / 4), (1, 1 / 16), (0, 1))
"""A notice is due this many days before a certificate expires, or this share of its lifetime if
that is less. Automatic issuers renew when a third is left. The alert in monitoring/alerts.yml has
the first threshold too."""


@dataclass(frozen=True, slots=True)
class CertificateExpiry:
    """When one certificate expires."""

    file: str
    """Empty for a user's certificate that a node has seen in a handshake."""
    at_s: float
    lifetime_s: float = inf
    """The length of the certificate's validity period."""
    ca: str = ""
    """The subject of a CA certificate; empty for any other."""
    user: str = ""
    """The owner of a certificate whose file is unknown."""

    @property
    def notices_s(self) -> list[float]:
        """The Unix times at which the notices are due, in ascending order."""
        return [self.at_s - min(days * DAY_S, share * self.lifetime_s) for days, share in _NOTICES]

    @property
    def urgency(self) -> int:
        """How many of the notices are due."""
        return sum(due_s <= time.time() for due_s in self.notices_s)

    def message(self) -> str:
        """Returns a sentence that names the certificate and the day of its expiry."""
        day = time.strftime("%Y-%m-%d", time.gmtime(self.at_s))
        left_s = self.at_s - time.time()
        if left_s <= 0:
            return f"{self._name} expired on {day}: replace it"
        units = (("days", DAY_S), ("hours", 3600))
        unit, unit_s = next((each for each in units if left_s >= 2 * each[1]), ("minutes", 60))
        return f"{self._name} expires in {left_s // unit_s:.0f} {unit}, on {day}: replace it"

    @property
    def _name(self) -> str:
        if self.user:
            return f"the certificate of user {self.user}"
        which = f"the CA certificate {self.ca!r}" if self.ca else "the certificate"
        return f"{which} in {self.file}"


def by_label(
    chain: Iterable[CertificateExpiry], own_label: str, ca_label: str
) -> dict[str, CertificateExpiry]:
    """Returns the certificates of `chain` that the metrics show: the first, and the CA whose
    warning is due first."""
    most_urgent_last = sorted(chain, key=lambda each: -each.notices_s[0])
    return {ca_label if each.ca else own_label: each for each in most_urgent_last}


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
