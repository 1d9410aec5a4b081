"""Looks after a node's certificates while it runs: new ones, broken ones, those that expire."""

from __future__ import annotations

import asyncio
import os
import stat
import time
from contextlib import suppress
from typing import Final

import structlog

from kvstore.errors import ConfigurationError
from kvstore.security.certificates import ends_in, node_in
from kvstore.security.tls import Credentials, Tls, VersionMin
from kvstore.security.tls_contexts import Path

LOOK_S: Final = 10.0
_LOOKS_BAD: Final = 2
_DAY_S: Final = 86_400
_NOTICE_DAYS: Final = (30, 1, 0)
"""So many days before a certificate expires, the log says so again."""

_log = structlog.get_logger("kvstore.node")


class CertificateWatch:
    """See the module."""

    def __init__(self, credentials: Credentials) -> None:
        self.credentials: Final = credentials
        self._ends_s: dict[str, float] = {}
        """When what is in use expires, by its file."""
        self._seen = -1
        self._looks_bad = 0
        self._told: dict[str, int] = {}
        """The last notice of each file, as an index of _NOTICE_DAYS."""
        self.look()

    @classmethod
    def of(cls, files: Tls, version_min: VersionMin) -> CertificateWatch:
        """For a node with these files. Raises ConfigurationError."""
        credentials = Credentials(files, version_min)
        if files.cert is None or node_in(files.cert) is None:
            raise ConfigurationError(
                f"{files.cert} is no certificate of a node, so the others would refuse it: it lacks"
                " a name of the form kvstore://node/NAME (kvstore certs create --nodes writes it)"
            )
        return cls(credentials)

    async def run(self) -> None:
        """Looks every few seconds."""
        while True:
            await asyncio.sleep(LOOK_S)
            self.look()

    def look(self) -> None:
        """Logs what has changed since the last look."""
        credentials = self.credentials
        credentials.refresh()
        if credentials.loads != self._seen:
            if self._seen >= 0:
                _log.info("new certificates are in use")
            self._seen = credentials.loads
            with suppress(ConfigurationError):  # replaced once more: the next look has it
                self._ends_s = _ends_of(credentials.files)
            self._told.clear()
        self._looks_bad = self._looks_bad + 1 if credentials.problem else 0
        # Three files are not replaced at one moment: what is wrong for one look only is not said.
        if self._looks_bad == _LOOKS_BAD:
            _log.error(
                "new certificates cannot be used: the last good ones stay in use",
                reason=credentials.problem,
            )
        for file, end_s in self._ends_s.items():
            self._tell(file, end_s)

    def _tell(self, file: str, end_s: float) -> None:
        days = (end_s - time.time()) / _DAY_S
        due = sum(days <= limit for limit in _NOTICE_DAYS)
        if due > self._told.get(file, 0):
            self._told[file] = due
            say = _log.warning if due == 1 else _log.error
            say("a certificate expires", file=file, reason=_sentence(file, end_s))

    def warnings(self) -> list[str]:
        """What operators should see to, in sentences."""
        first = _NOTICE_DAYS[0] * _DAY_S
        due = [(file, end) for file, end in self._ends_s.items() if end - time.time() <= first]
        found = [_sentence(file, end_s) for file, end_s in due]
        if self.credentials.problem:
            found.append(f"new certificates cannot be used: {self.credentials.problem}")
        key = self.credentials.files.key
        if key is not None and _is_open_to_all(key):
            found.append(f"all users of its machine can read the key {key}: chmod 600 {key}")
        return found


def _is_open_to_all(file: Path) -> bool:
    try:
        return bool(os.stat(file).st_mode & stat.S_IROTH)
    except OSError:
        return False


def _ends_of(files: Tls) -> dict[str, float]:
    """Old CAs may stay in their file while certificates are replaced: the last one counts."""
    ends = {str(files.ca): max(ends_in(files.ca))}
    if files.cert is not None:
        ends[str(files.cert)] = next(ends_in(files.cert))
    return {file: end.timestamp() for file, end in ends.items()}


def _sentence(file: str, end_s: float) -> str:
    day = time.strftime("%Y-%m-%d", time.gmtime(end_s))
    left_s = end_s - time.time()
    if left_s <= 0:
        return f"the certificate in {file} has expired on {day}: replace it"
    left = f"{left_s // _DAY_S:.0f} days" if left_s >= 2 * _DAY_S else f"{left_s // 3600:.0f} hours"
    return f"the certificate in {file} expires in {left}, on {day}: replace it"
