"""Watches a running node's certificate files for renewals, defects and expiry."""

import asyncio
import os
import ssl
import stat
from typing import Final

import structlog

from kvstore.errors import CannotStartYet, ConfigurationError
from kvstore.security.certificates import read_certificate_name
from kvstore.security.chain import chain_expiries, self_handshake_error
from kvstore.security.expiry import CHECK_INTERVAL_S, CertificateExpiry, ExpiryNotices, by_label
from kvstore.security.tls import Tls, TlsCredentials, VersionMin
from kvstore.security.tls_contexts import Path
from kvstore.security.tls_errors import OWN_EXPIRED, OWN_NOT_YET_VALID

_BAD_CHECKS_BEFORE_LOG: Final = 2

_log = structlog.get_logger("kvstore.node")


class CertificateMonitor:
    """Reloads a node's TLS files when they change, rejects unusable certificates, and warns before
    a certificate expires.
    """

    def __init__(self, files: Tls, version_min: VersionMin, node_id: str) -> None:
        """Loads the TLS `files` of node `node_id`. Raises ConfigurationError if they are not
        usable.
        """
        self._files = files
        self._node_id = node_id
        self._name: str | None = None
        """The node name in the certificate in use."""
        self._expiries: list[CertificateExpiry] = []
        self._notices = ExpiryNotices()
        self._bad_checks = 0
        self.credentials: Final = TlsCredentials(files, version_min, self._validate_new_files)
        self._loads_seen = self.credentials.loads

    def _validate_new_files(
        self, client_context: ssl.SSLContext, server_context: ssl.SSLContext
    ) -> None:
        """Validates newly loaded TLS files, and records their node name and expiry times.

        Raises ConfigurationError if other nodes or clients would reject them.
        """
        cert = self._files.cert
        name = None if cert is None else read_certificate_name(cert)
        if cert is None or name is None:
            raise ConfigurationError(
                f"{cert} is not a node certificate, so other nodes would refuse it: it lacks"
                " a name of the form kvstore://node/NAME (kvstore certs create --nodes writes it)"
            )
        if self._name is not None and name not in (self._name, self._node_id):
            raise ConfigurationError(f"{cert} is the certificate of node {name}, not {self._name}")
        if defect := self_handshake_error(client_context, server_context):
            # Early in a boot, the clock may be wrong in either direction.
            is_untimely = defect in (OWN_EXPIRED, OWN_NOT_YET_VALID)
            error = CannotStartYet if is_untimely else ConfigurationError
            raise error(f"the certificate in {cert} is not usable: {defect}")
        self._name, self._expiries = name, chain_expiries(cert, self._files.ca)
        self._log_expiries()

    async def run(self) -> None:
        """Checks the files every `CHECK_INTERVAL_S` seconds."""
        while True:
            await asyncio.sleep(CHECK_INTERVAL_S)
            self.check_files()

    def check_files(self) -> None:
        """Reloads the files if they have changed, and logs renewals, defects and expiries."""
        credentials = self.credentials
        credentials.refresh()
        if credentials.loads != self._loads_seen:
            _log.info("new certificates are in use")
            self._loads_seen = credentials.loads
        self._bad_checks = self._bad_checks + 1 if credentials.problem else 0
        # The three files are not replaced atomically, so a problem seen only once is not logged.
        if self._bad_checks == _BAD_CHECKS_BEFORE_LOG:
            _log.error(
                "new certificates cannot be used: the last good ones stay in use",
                reason=credentials.problem,
            )
        self._log_expiries()

    def _log_expiries(self) -> None:
        for expiry in self._notices.due(self._expiries):
            log = _log.warning if expiry.urgency == 1 else _log.error
            log("a certificate expires", file=expiry.file, reason=expiry.message())

    def expiries(self) -> dict[str, CertificateExpiry]:
        """Returns when the node's certificate (key "node") and its CA's (key "ca") expire."""
        return by_label(self._expiries, "node", "ca")

    def warnings(self) -> list[str]:
        """Returns a sentence for each certificate problem that an operator should fix."""
        found = [each.message() for each in self._expiries if each.urgency]
        if self.credentials.problem:
            found.append(f"new certificates cannot be used: {self.credentials.problem}")
        key = self.credentials.files.key
        if key is not None and _is_world_readable(key):
            found.append(f"all users of its machine can read the key {key}: chmod 600 {key}")
        return found


def _is_world_readable(file: Path) -> bool:
    try:
        return bool(os.stat(file).st_mode & stat.S_IROTH)
    except OSError:
        return False
