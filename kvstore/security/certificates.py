"""Creates and reads a CA and the certificates of nodes and users.

```
DIR/ca.pem        the CA certificate, which nodes and clients trust
DIR/ca.key        the CA's signing key: keep it away from nodes and clients
DIR/NAME.pem      the certificate of a node or a user
DIR/NAME.key      its key
```
"""

import os
import re
import warnings
from collections.abc import Sequence
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from ipaddress import ip_address
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    load_pem_private_key,
)
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from kvstore.durable import locked_directory, make_directory, write_together
from kvstore.errors import ConfigurationError, InvalidArgument
from kvstore.security.access import check_name
from kvstore.security.tls_contexts import NODE_URI_PREFIX, USER_URI_PREFIX
from kvstore.small_files import file_mode, read_small_file

CA: Final = "ca"
DAYS_DEFAULT: Final = 365
REPLACE_CA: Final = "make a new CA in another directory (docs/operate/security.md)"
_CA_DAYS: Final = 3650
_CLOCK_SKEW: Final = timedelta(hours=1)
_LOCAL_HOSTS: Final = ("localhost", "127.0.0.1", "::1")
_NAME: Final = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]{0,62}")
_HOST: Final = re.compile(r"(\*\.)?[A-Za-z0-9_-]+(\.[A-Za-z0-9_-]+)*")


class CertificateAuthority:
    """A certificate authority (CA) with its private key, which issues the certificates of nodes and
    users."""

    def __init__(self, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey) -> None:
        self.certificate = certificate
        self._key = key

    @classmethod
    def generate(cls) -> CertificateAuthority:
        """Creates a CA with a new key."""
        key = ec.generate_private_key(ec.SECP256R1())
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "kvstore CA")])
        builder = _certificate_builder(name, name, key, _CA_DAYS).add_extension(
            x509.BasicConstraints(ca=True, path_length=0), critical=True
        )
        return cls(builder.add_extension(_usage(signs=True), critical=True).sign(key, _HASH), key)

    @classmethod
    def open(cls, folder: Path) -> CertificateAuthority | None:
        """Loads the CA in `folder`; returns None if there is none. Raises ConfigurationError."""
        pem, key_file = folder / f"{CA}.pem", folder / f"{CA}.key"
        try:
            if not file_mode(pem) and not file_mode(key_file):
                return None
            certificate = x509.load_pem_x509_certificate(read_small_file(pem))
            key = load_pem_private_key(read_small_file(key_file), None)
        except OSError as problem:
            raise ConfigurationError(
                f"{problem.filename}: {problem.strerror}; both files of the CA are needed to sign,"
                " or neither, to make a new one"
            ) from None
        except TypeError, ValueError:
            raise ConfigurationError(f"{pem} or {key_file} is damaged, or encrypted") from None
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ConfigurationError(
                f"{key_file} is not an elliptic-curve key, as kvstore requires"
            )
        if key.public_key() != certificate.public_key():
            raise ConfigurationError(f"{key_file} is not the key of {pem}")
        end = certificate.not_valid_after_utc
        if end <= datetime.now(UTC):
            raise ConfigurationError(
                f"the CA in {pem} expired on {end:%Y-%m-%d}, so nobody would accept what it signs:"
                f" {REPLACE_CA}"
            )
        return cls(certificate, key)

    def write(self, folder: Path) -> None:
        """Writes the CA's certificate and key to `folder`."""
        _write_pair(folder, CA, self.certificate, self._key)

    def issue(self, folder: Path, uri: str, hosts: Sequence[str], days: int) -> None:
        """Writes a certificate and a new private key for the node or user that `uri` names.

        The files are named after the last part of `uri`, and replace any existing ones. `hosts`
        is empty for a user, because only nodes accept connections.
        """
        name = uri.rpartition("/")[2]
        key = ec.generate_private_key(ec.SECP256R1())
        subject = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, name)])
        kinds = [ExtendedKeyUsageOID.CLIENT_AUTH]
        if uri.startswith(NODE_URI_PREFIX):
            kinds.append(ExtendedKeyUsageOID.SERVER_AUTH)
        issuer = self.certificate
        identifier = issuer.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
        signed = (
            _certificate_builder(subject, issuer.subject, key, days)
            .add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(_usage(signs=False), critical=True)
            .add_extension(x509.ExtendedKeyUsage(kinds), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(identifier),
                critical=False,
            )
            .add_extension(
                x509.SubjectAlternativeName(
                    [x509.UniformResourceIdentifier(uri), *map(_general_name, hosts)]
                ),
                critical=False,
            )
            .sign(self._key, _HASH)
        )
        _write_pair(folder, name, signed, key)


_HASH: Final = hashes.SHA256()


def create_certificates(
    folder: Path,
    nodes: Sequence[str],
    users: Sequence[str] = (),
    hosts: Sequence[str] = (),
    days: int = DAYS_DEFAULT,
) -> bool:
    """Writes certificates for `users` and `nodes`. Node certificates are valid for all `hosts`.

    Returns whether a CA had to be created. Raises ConfigurationError for invalid names or an
    expired CA, and OSError.
    """
    _check_names(nodes, users)
    for host in hosts:
        _general_name(host)
    make_directory(folder)
    with locked_directory(folder):
        found = CertificateAuthority.open(folder)
        authority = found or CertificateAuthority.generate()
        if found is None:
            authority.write(folder)
        for node in nodes:
            names = dict.fromkeys((node, *hosts, *_LOCAL_HOSTS))
            authority.issue(folder, NODE_URI_PREFIX + node, list(names), days)
        for user in users:
            authority.issue(folder, USER_URI_PREFIX + user, (), days)
    return found is None


def _check_names(nodes: Sequence[str], users: Sequence[str]) -> None:
    for name in nodes:
        if not _NAME.fullmatch(name):
            raise ConfigurationError(
                f"{name!r} is not a valid certificate name: 1 to 63 letters, digits, '.', '_' and"
                " '-', the first a letter or digit"
            )
    for name in users:
        try:
            check_name("the user", name)
        except InvalidArgument as problem:
            raise ConfigurationError(f"not a valid certificate name: {problem}") from None
    if CA in (*nodes, *users):
        raise ConfigurationError(f"{CA!r} is not a valid certificate name: the CA's files have it")
    if twice := sorted(set(nodes) & set(users)):
        raise ConfigurationError(f"{twice[0]} is both a node and a user: give them different names")


def read_certificate_name(path: str | os.PathLike[str], kind: str = NODE_URI_PREFIX) -> str | None:
    """Returns the name after the URI prefix `kind` in a file's first certificate, or None.

    Raises ConfigurationError.
    """
    try:
        extensions = read_certificates(path)[0].extensions
        names = extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return None
    uris = names.get_values_for_type(x509.UniformResourceIdentifier)
    return next((uri.removeprefix(kind) for uri in uris if uri.startswith(kind)), None)


def read_certificates(path: str | os.PathLike[str]) -> list[x509.Certificate]:
    """Returns the certificates in a PEM file, at least one. Raises ConfigurationError."""
    try:
        # The system's bundle has old CAs with invalid serial numbers, which no user can replace.
        with warnings.catch_warnings(action="ignore"):
            found: list[x509.Certificate] = x509.load_pem_x509_certificates(read_small_file(path))
    except OSError as problem:
        raise ConfigurationError(f"{os.fspath(path)}: {problem.strerror}") from None
    except ValueError, x509.InvalidVersion:
        raise ConfigurationError(f"{os.fspath(path)} has no certificate in PEM form") from None
    return found


def _certificate_builder(
    subject: x509.Name, issuer: x509.Name, key: ec.EllipticCurvePrivateKey, days: int
) -> x509.CertificateBuilder:
    """Returns a builder for a certificate of `key` that is valid for `days`, with the fields common
    to all certificates."""
    now = datetime.now(UTC)
    public = key.public_key()
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(public)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - _CLOCK_SKEW)
        .not_valid_after(now + timedelta(days=days))
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(public), critical=False)
    )


def _usage(*, signs: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        key_cert_sign=signs,
        crl_sign=signs,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        encipher_only=False,
        decipher_only=False,
    )


def _general_name(host: str) -> x509.GeneralName:
    with suppress(ValueError):
        return x509.IPAddress(ip_address(host.strip("[]")))
    if not _HOST.fullmatch(host):
        raise ConfigurationError(
            f"{host!r} is neither the name of a host nor an address, without port"
        )
    return x509.DNSName(host)


def _write_pair(
    folder: Path, name: str, certificate: x509.Certificate, key: ec.EllipticCurvePrivateKey
) -> None:
    text = key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())
    pem = certificate.public_bytes(Encoding.PEM)
    write_together(folder, {f"{name}.key": (text, 0o600), f"{name}.pem": (pem, 0o644)})
