"""Checks a certificate and its chain: whether peers would accept them, and when
they expire."""

import os
import ssl
from contextlib import suppress
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm

from kvstore.security.certificates import read_certificates
from kvstore.security.expiry import CertificateExpiry
from kvstore.security.tls import Tls
from kvstore.security.tls_contexts import Path
from kvstore.security.tls_errors import describe_own_certificate_error

_ROUND_TRIPS: Final = 3
"""The round trips of an in-memory handshake: enough for TLS 1.2, or for TLS 1.3 with a retry."""


def self_handshake_error(client_context: ssl.SSLContext, server_context: ssl.SSLContext) -> str:
    """Returns why a node with these contexts cannot connect to itself; empty if it can.

    The handshake runs in memory, so OpenSSL applies exactly the checks that peers will apply.
    """
    to_client, to_server = ssl.MemoryBIO(), ssl.MemoryBIO()
    client = client_context.wrap_bio(to_client, to_server)
    server = server_context.wrap_bio(to_server, to_client, server_side=True)
    for end in (client, server) * _ROUND_TRIPS:
        try:
            with suppress(ssl.SSLWantReadError):
                end.do_handshake()
        except ssl.SSLError as problem:
            return describe_own_certificate_error(problem, is_server=end is server)
    return ""


def chain_expiries(cert: Path, ca: Path) -> list[CertificateExpiry]:
    """Returns the expiry of the first certificate in `cert`, and of each CA of its chain in either
    file. Ignores other CAs. Raises ConfigurationError.
    """
    current, *intermediates = read_certificates(cert)
    unused = dict.fromkeys(intermediates, cert) | dict.fromkeys(read_certificates(ca), ca)
    found = [_expiry_of(current, cert, is_ca=False)]
    while current.issuer != current.subject:
        issuers = [each for each in unused if _has_signed(each, current)]
        if not issuers:
            break
        current = max(issuers, key=_expires_at_s)  # a renewed CA may be listed beside the old one
        found.append(_expiry_of(current, unused.pop(current), is_ca=True))
    return found


def expiries_of(files: Tls) -> list[CertificateExpiry]:
    """Returns the expiries of a client's chain, and of the CA that it trusts. Of several CAs that
    the chain does not name, only the last to expire is sure to matter. Raises ConfigurationError.
    """
    found = [] if files.cert is None else chain_expiries(files.cert, files.ca)
    ca_file = os.fspath(files.ca)
    if all(each.file != ca_file for each in found):
        last = max(read_certificates(ca_file), key=_expires_at_s)
        found.append(_expiry_of(last, ca_file, is_ca=True))
    return found


def _expiry_of(certificate: x509.Certificate, file: Path, *, is_ca: bool) -> CertificateExpiry:
    at_s = _expires_at_s(certificate)
    lifetime_s = at_s - certificate.not_valid_before_utc.timestamp()
    subject = certificate.subject.rfc4514_string() if is_ca else ""
    return CertificateExpiry(os.fspath(file), at_s, lifetime_s, subject)


def _expires_at_s(certificate: x509.Certificate) -> float:
    return certificate.not_valid_after_utc.timestamp()


def _has_signed(issuer: x509.Certificate, certificate: x509.Certificate) -> bool:
    try:
        certificate.verify_directly_issued_by(issuer)
    except InvalidSignature:
        return False
    except TypeError, ValueError, UnsupportedAlgorithm:  # another name, or an unusual algorithm
        return issuer.subject == certificate.issuer
    return True
