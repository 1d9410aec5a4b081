"""Certificates for tests: valid ones, ones from another cluster, and expired ones."""

from datetime import timedelta
from pathlib import Path

import pytest

from kvstore.security import certificates
from kvstore.security.tls import Tls, TlsCredentials


class Certs:
    """A folder with a CA, the nodes n1 and n2, and the user ada."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.make(nodes=["n1", "n2"], users=["ada"])

    def make(
        self, *, nodes: list[str] | None = None, users: list[str] | None = None, days: int = 90
    ) -> None:
        certificates.create_certificates(self.folder, nodes or [], users or [], days=days)

    def make_expired(
        self, *, nodes: list[str] | None = None, users: list[str] | None = None
    ) -> None:
        """Creates certificates that expired yesterday."""
        self.make_old(nodes=nodes, users=users, days_left=-1, lifetime_days=8)

    def make_old(
        self,
        *,
        nodes: list[str] | None = None,
        users: list[str] | None = None,
        days_left: int,
        lifetime_days: int = 365,
    ) -> None:
        """Creates certificates that were issued so long ago that they have `days_left`."""
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(certificates, "_CLOCK_SKEW", timedelta(days=lifetime_days - days_left))
            self.make(nodes=nodes, users=users, days=days_left)

    def files(self, name: str | None = None, *, is_optional: bool = False) -> Tls:
        """Returns the TLS files of a node or user. Without `name`, returns only the CA."""
        ca = self.folder / "ca.pem"
        if name is None:
            return Tls(ca, is_optional=is_optional)
        return Tls(ca, self.folder / f"{name}.pem", self.folder / f"{name}.key", is_optional)

    def of(self, name: str | None = None, *, is_optional: bool = False) -> TlsCredentials:
        return TlsCredentials(self.files(name, is_optional=is_optional))

    def read(self, name: str) -> bytes:
        return (self.folder / name).read_bytes()
