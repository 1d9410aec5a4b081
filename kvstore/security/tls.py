"""The TLS files of one side of a connection, and the SSL contexts loaded from them.

The next connection reloads files that have changed. If they are unusable, the last good files stay
in use, `problem` says what is wrong, and loading is retried: the cause may be temporary, such as a
missing permission or a certificate that is not valid yet.

While TLS is optional, a node tries TLS first, and then plaintext, so neither side needs to know how
far the rollout has come.
"""

import os
import ssl
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final, Literal

from kvstore.errors import ConfigurationError
from kvstore.security.tls_contexts import (
    PEER_PROTOCOL,
    Path,
    create_client_context,
    create_server_context,
)

VersionMin = Literal["1.2", "1.3"]

RETRY_S: Final = 1.0
"""Files that could not be used and have not changed are tried again after this time."""

ContextValidator = Callable[[ssl.SSLContext, ssl.SSLContext], None]
"""Validates the client and server contexts of new files; may raise ConfigurationError."""

_FileVersions = tuple[tuple[int, ...], ...]


@dataclass(frozen=True, slots=True)
class Tls:
    """The PEM files for one side of a TLS connection.

    `ca` has the certificates of the CAs that sign the peers' certificates. `cert` and `key`
    identify this side; clients may omit them.

    With `is_optional`, peers without TLS are accepted too. Use it only while a cluster migrates to
    TLS, because an attacker on the network path can force a plain connection.
    """

    ca: Path
    cert: Path | None = None
    key: Path | None = None
    is_optional: bool = False


class TlsCredentials:
    """The client and server SSL contexts for a set of TLS files, reloaded when the files change.

    Raises ConfigurationError if the files are unusable at first.
    """

    def __init__(
        self, files: Tls, version_min: VersionMin = "1.3", check: ContextValidator | None = None
    ) -> None:
        self.files: Final = files
        self._check = check
        self._retry_at_s = 0.0
        self._version_min: VersionMin = version_min
        self._fingerprint = _fingerprint(files)
        self._client, self._server, self._peer_client = self._load()
        self.loads = 1
        """How many times the files were loaded successfully."""
        self.problem = ""
        """Why the current files are not in use; empty if they are."""

    def client_context(self, *, is_peer: bool = False) -> ssl.SSLContext:
        """Returns the SSL context for an outgoing connection. With `is_peer`, the connection
        identifies itself (by ALPN) as one between nodes."""
        self.refresh()
        return self._peer_client if is_peer else self._client

    def server_context(self) -> ssl.SSLContext:
        """Returns the context for an incoming connection."""
        self.refresh()
        return self._server

    def refresh(self) -> None:
        """Reloads the files if they have changed, or if a retry is due."""
        fingerprint = _fingerprint(self.files)
        if fingerprint == self._fingerprint and not (
            self.problem and time.monotonic() >= self._retry_at_s
        ):
            return
        self._fingerprint = fingerprint
        try:
            self._client, self._server, self._peer_client = self._load()
        except ConfigurationError as problem:
            self.problem = str(problem)
            self._retry_at_s = time.monotonic() + RETRY_S
            return
        self.problem = ""
        self.loads += 1

    def _load(self) -> tuple[ssl.SSLContext, ssl.SSLContext, ssl.SSLContext]:
        """Loads the files, and returns the SSL contexts for clients, for servers, and for
        connections to peers. Raises ConfigurationError."""
        given = self.files.ca, self.files.cert, self.files.key, self._version_min
        client, server = create_client_context(*given), create_server_context(*given)
        if self._check is not None:
            self._check(client, server)
        if self.files.cert is None:  # not a node
            return client, server, client
        peer_client = create_client_context(*given)
        peer_client.set_alpn_protocols(["h2", PEER_PROTOCOL])
        return client, server, peer_client


def _fingerprint(files: Tls) -> _FileVersions:
    """Returns a fingerprint that changes when any of the files is replaced or written."""
    return tuple(_file_versions(files))


def _file_versions(files: Tls) -> Iterator[tuple[int, ...]]:
    for path in (files.ca, files.cert, files.key):
        try:
            found = os.stat(path) if path is not None else None
        except OSError:
            found = None
        yield (
            ()
            if found is None
            else (found.st_ctime_ns, found.st_mtime_ns, found.st_ino, found.st_size)
        )
