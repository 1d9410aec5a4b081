"""A node uses only certificates that its peers and clients can accept, whichever CA issued them."""

import ssl
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, NamedTuple

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

from kvstore.errors import CannotStartYet, ConfigurationError
from kvstore.security import tls
from kvstore.security.tls import Tls, TlsCredentials
from kvstore.security.tls_contexts import NODE_URI_PREFIX
from kvstore.server.node.certificate_watch import CertificateMonitor
from tests.service.local_server import LocalServer


class Issued(NamedTuple):
    certificate: x509.Certificate
    key: ec.EllipticCurvePrivateKey


def issue(
    name: str,
    issuer: Issued | None = None,
    *,
    days: tuple[int, int] = (-9, 90),
    usages: Sequence[str] = ("SERVER_AUTH", "CLIENT_AUTH"),
) -> Issued:
    """A certificate of a node, or of a CA if `name` says so. It is valid between `days`."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    subject = x509.Name.from_rfc4514_string(f"CN={name}")
    builder = x509.CertificateBuilder(
        issuer.certificate.subject if issuer else subject,
        subject,
        key.public_key(),
        x509.random_serial_number(),
        *(now + timedelta(days=each) for each in days),
    ).add_extension(x509.BasicConstraints("CA" in name, None), critical=True)
    if "CA" not in name:
        names = x509.SubjectAlternativeName(
            [x509.UniformResourceIdentifier(f"{NODE_URI_PREFIX}{name}")]
        )
        kinds = x509.ExtendedKeyUsage([getattr(x509.ExtendedKeyUsageOID, each) for each in usages])
        builder = builder.add_extension(names, critical=False).add_extension(kinds, critical=False)
    return Issued(builder.sign(issuer.key if issuer else key, hashes.SHA256()), key)


def write(folder: Path, trusted: Sequence[Issued], *chain: Issued) -> Tls:
    folder.mkdir(exist_ok=True)
    ca, cert, key = (folder / name for name in ("ca.pem", "node.pem", "node.key"))
    for file, issued in ((ca, trusted), (cert, chain)):
        file.write_bytes(b"".join(each.certificate.public_bytes(Encoding.PEM) for each in issued))
    key.write_bytes(chain[0].key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()))
    key.chmod(0o600)
    return Tls(ca, cert, key)


ROOT = issue("root CA", days=(-9, 3650))
UNUSABLE = {
    "has expired": lambda: issue("n1", ROOT, days=(-9, -1)),
    "is not valid yet": lambda: issue("n1", ROOT, days=(1, 90)),
    "was not signed by a CA in --tls-ca": lambda: issue("n1", issue("other CA")),
    "lacks clientAuth": lambda: issue("n1", ROOT, usages=["SERVER_AUTH"]),
    "lacks serverAuth": lambda: issue("n1", ROOT, usages=["CLIENT_AUTH"]),
    "is not a node certificate": lambda: issue("some CA", ROOT),
}


@pytest.mark.parametrize("version", ["1.2", "1.3"])
@pytest.mark.parametrize("defect", UNUSABLE)
def test_a_node_does_not_start_with_an_unusable_certificate(
    tmp_path: Path, defect: str, version: Any
) -> None:
    with pytest.raises(ConfigurationError, match=defect) as refusal:
        CertificateMonitor(write(tmp_path, [ROOT], UNUSABLE[defect]()), version, "n1")
    may_be_the_clock = defect in ("has expired", "is not valid yet")
    assert isinstance(refusal.value, CannotStartYet) == may_be_the_clock


@pytest.mark.parametrize("defect", [*UNUSABLE, "is the certificate of node n2"])
def test_a_running_node_keeps_its_last_good_certificate(tmp_path: Path, defect: str) -> None:
    watch = CertificateMonitor(write(tmp_path, [ROOT], issue("n1", ROOT)), "1.3", "n1")
    good, expiries = watch.credentials.server_context(), watch.expiries()
    write(tmp_path, [ROOT], UNUSABLE.get(defect, lambda: issue("n2", ROOT))())
    watch.check_files()
    assert (watch.credentials.server_context(), watch.expiries()) == (good, expiries)
    (warning,) = watch.warnings()
    assert defect in warning


def test_loading_certificates_is_retried_after_a_transient_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def out_of_files(*_given: object) -> ssl.SSLContext:
        raise ConfigurationError("Too many open files")

    monkeypatch.setattr(tls, "RETRY_S", 0.0)
    credentials = TlsCredentials(write(tmp_path, [ROOT], issue("n1", ROOT)))
    old = credentials.server_context()
    write(tmp_path, [ROOT], issue("n1", ROOT))
    with monkeypatch.context() as patch:
        patch.setattr(tls, "create_client_context", out_of_files)
        assert credentials.server_context() is old
    assert credentials.server_context() is not old
    assert not credentials.problem


async def test_an_intermediate_ca_is_trusted_and_its_siblings_are_not(tmp_path: Path) -> None:
    signer, sibling = issue("signing CA", ROOT), issue("sibling CA", ROOT)
    files = write(tmp_path, [signer], issue("n1", signer))
    other = write(tmp_path / "other", [signer], issue("n2", sibling), sibling, ROOT)
    async with LocalServer(tls=CertificateMonitor(files, "1.3", "n1").credentials) as door:
        for caller, is_accepted in ((files, True), (other, False)):
            dialer = door.dialer(TlsCredentials(caller))
            assert await dialer.connected(20) is is_accepted
            await dialer.close()


async def test_a_caller_whose_certificate_lacks_client_auth_gets_a_clear_error(
    tmp_path: Path,
) -> None:
    caller = write(tmp_path / "caller", [ROOT], issue("n2", ROOT, usages=["SERVER_AUTH"]))
    async with LocalServer(tls=TlsCredentials(write(tmp_path, [ROOT], issue("n1", ROOT)))) as door:
        dialer = door.dialer(TlsCredentials(caller))
        assert not await dialer.connected(20)
        assert "lacks clientAuth" in dialer.problem
        await dialer.close()


@pytest.mark.parametrize("file", ["node.pem", "ca.pem"])
def test_the_expiry_of_a_ca_in_the_chain_is_reported(tmp_path: Path, file: str) -> None:
    signer, unused = issue("signing CA", ROOT, days=(-90, 3)), issue("old CA", days=(-9, 1))
    leaf = issue("n1", signer)
    if file == "ca.pem":
        files = write(tmp_path, [unused, signer, ROOT], leaf)
    else:
        files = write(tmp_path, [unused, ROOT], leaf, signer)
    watch = CertificateMonitor(files, "1.3", "n1")
    (warning,) = watch.warnings()
    assert f"'CN=signing CA' in {tmp_path / file} expires in 2 days" in warning
    assert {label: each.at_s for label, each in watch.expiries().items()} == {
        "node": leaf.certificate.not_valid_after_utc.timestamp(),
        "ca": signer.certificate.not_valid_after_utc.timestamp(),
    }


def test_the_metrics_show_a_root_that_expires_behind_a_short_lived_signing_ca(
    tmp_path: Path,
) -> None:
    root = issue("root CA", days=(-900, 20))
    signer = issue("signing CA", root, days=(-1, 3))
    watch = CertificateMonitor(write(tmp_path, [signer, root], issue("n1", signer)), "1.3", "n1")
    assert watch.expiries()["ca"].ca == "CN=root CA"
