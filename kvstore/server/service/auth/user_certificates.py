"""Warns before the certificates expire with which users connect to this node.

A node sees such a certificate only in a handshake, and the connection may then last for months. So
a certificate counts as in use until its user connects with a later one. If the earlier one turns up
after that, another program still has it, and it counts for a further day each time.

A program that keeps its connection may have had its certificate renewed unseen. So these warnings
go only to the log, and the alert ignores users.
"""

import time
from collections.abc import Callable
from typing import Final

import structlog

from kvstore.security.expiry import CHECK_INTERVAL_S, DAY_S, CertificateExpiry, ExpiryNotices

CERTIFICATES_MAX: Final = 1024
"""Beyond this number, the certificates that expire last are not watched."""
SERIES_MAX: Final = 16
"""The metric shows this many users, whose certificates expire first."""
_KEPT_AFTER_EXPIRY_S: Final = 7 * DAY_S
"""An expired certificate fails in the handshake, so a node cannot tell whether it is still used."""

_Validity = tuple[float, float]
"""When a certificate expires, and its lifetime in seconds."""

_log = structlog.get_logger("kvstore.node")


class UserCertificates:
    """The users' certificates that are in use, as far as this node can tell."""

    def __init__(self, is_user: Callable[[str], bool]) -> None:
        """`is_user` returns False for a user who was removed."""
        self._is_user = is_user
        self._watched: dict[str, dict[_Validity, float]] = {}
        """By user and certificate, the time until which the certificate counts as in use."""
        self._count = 0
        self._notices = ExpiryNotices()
        self._checked_s = 0.0

    def record(self, user: str, begins_s: float, expires_s: float) -> None:
        """Notes that `user` has connected with a certificate that is valid between these times."""
        known, validity = self._watched.get(user, {}), (expires_s, expires_s - begins_s)
        latest_s, _ = max(known, default=(0.0, 0.0))
        if expires_s > latest_s:
            self._watched[user] = {validity: expires_s + _KEPT_AFTER_EXPIRY_S}
            self._count += 1 - len(known)
        elif expires_s < latest_s:
            self._count += validity not in known
            known[validity] = time.time() + DAY_S
        if self._count > 2 * CERTIFICATES_MAX:
            self._forget_unused()

    def tick(self) -> None:
        """Logs the notices that are due."""
        if not self._watched or abs(time.time() - self._checked_s) < CHECK_INTERVAL_S:
            return
        self._checked_s = time.time()
        self._forget_unused()
        for expiry in self._notices.due(self._in_use()):
            log = _log.warning if expiry.urgency == 1 else _log.error
            log("a certificate expires", user=expiry.user, reason=expiry.message())

    def expiries(self) -> dict[str, CertificateExpiry]:
        """Returns the earliest expiry of each of SERIES_MAX users, by a label like "user ada"."""
        earliest = sorted((min(known), user) for user, known in self._watched.items())
        return {
            f"user {user}": CertificateExpiry("", *validity, user=user)
            for validity, user in earliest[:SERIES_MAX]
        }

    def _in_use(self) -> list[CertificateExpiry]:
        return [
            CertificateExpiry("", *validity, user=user)
            for user, known in self._watched.items()
            for validity in known
        ]

    def _forget_unused(self) -> None:
        now_s = time.time()
        kept = sorted(
            (validity, user, until_s)
            for user, known in self._watched.items()
            for validity, until_s in known.items()
            if until_s > now_s and self._is_user(user)
        )[:CERTIFICATES_MAX]
        self._watched, self._count = {}, len(kept)
        for validity, user, until_s in kept:
            self._watched.setdefault(user, {})[validity] = until_s
