"""The files by which the ends of a connection know each other, and what TLS makes of them.

Files are read again when they have changed, by the next connection. Where they are broken, the last
good ones stay in use, `problem` says what is wrong, and they are tried again: the cause may pass,
as a missing permission or a certificate that is not valid yet.
"""

from __future__ import annotations

import os
import ssl
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Final, Literal

from kvstore.errors import ConfigurationError
from kvstore.security.tls_contexts import Path, calling_context, serving_context

VersionMin = Literal["1.2", "1.3"]

RETRY_S: Final = 1.0
"""Files that could not be used and have not changed are tried again after this time."""

Check = Callable[[ssl.SSLContext, ssl.SSLContext], None]
"""Is given the calling and the serving context of new files; may raise ConfigurationError."""

_FileVersions = tuple[tuple[int, ...], ...]


@dataclass(frozen=True, slots=True)
class Tls:
    """The files of one end of encrypted connections, in PEM form.

    `ca` has the certificates that sign those of the peers. `cert` and `key` are what this end shows
    of itself; clients may do without.

    One that `is_optional` also takes peers that do not speak TLS. It is for the time in which a
    cluster goes over to it: whoever can change what is on the way can also prevent TLS.
    """

    ca: Path
    cert: Path | None = None
    key: Path | None = None
    is_optional: bool = False


class Credentials:
    """See the module. Raises ConfigurationError where the files cannot be used at first."""

    def __init__(
        self, files: Tls, version_min: VersionMin = "1.3", check: Check | None = None
    ) -> None:
        self.files: Final = files
        self._check = check
        self._retry_at_s = 0.0
        self._version_min: VersionMin = version_min
        self._stamp = _stamp(files)
        self._calling, self._serving = self._load()
        self.loads = 1
        """How often files were taken into use."""
        self.problem = ""
        """Why newer files are not in use; empty: the files are."""

    def calling(self) -> ssl.SSLContext:
        """For a connection that begins here."""
        self.refresh()
        return self._calling

    def serving(self) -> ssl.SSLContext:
        """For a connection that came in."""
        self.refresh()
        return self._serving

    def refresh(self) -> None:
        """Takes files into use that have changed."""
        stamp = _stamp(self.files)
        if stamp == self._stamp and not (self.problem and time.monotonic() >= self._retry_at_s):
            return
        self._stamp = stamp
        try:
            self._calling, self._serving = self._load()
        except ConfigurationError as problem:
            self.problem = str(problem)
            self._retry_at_s = time.monotonic() + RETRY_S
            return
        self.problem = ""
        self.loads += 1

    def _load(self) -> tuple[ssl.SSLContext, ssl.SSLContext]:
        given = self.files.ca, self.files.cert, self.files.key, self._version_min
        contexts = calling_context(*given), serving_context(*given)
        if self._check is not None:
            self._check(*contexts)
        return contexts


def _stamp(files: Tls) -> _FileVersions:
    """Changes when one of the files is replaced or written."""
    return tuple(_stamps(files))


def _stamps(files: Tls) -> Iterator[tuple[int, ...]]:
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
