"""OpenSSL contexts for clients and servers, and the identities in certificates.

A certificate names its owner with a URI: `kvstore://node/NAME` or `kvstore://user/NAME`. Clients
accept any node certificate of their CA at any address, because nodes move, and may be reached
through tunnels and published ports. A user's certificate is never accepted as a node's.
"""

import os
import socket
import ssl
from contextlib import suppress
from typing import Any, Final, NoReturn

from kvstore.errors import ConfigurationError
from kvstore.security.tls_errors import NOT_A_NODE_CERTIFICATE

NODE_URI_PREFIX: Final = "kvstore://node/"
USER_URI_PREFIX: Final = "kvstore://user/"
PEER_PROTOCOL: Final = "kvstore-peer"
"""Nodes offer this ALPN name besides h2, so that a busy peer serves their TLS handshakes before
those of clients."""
_VERSIONS: Final = {"1.2": ssl.TLSVersion.TLSv1_2, "1.3": ssl.TLSVersion.TLSv1_3}

Path = str | os.PathLike[str]


def create_client_context(
    ca: Path, cert: Path | None, key: Path | None, version_min: str = "1.3"
) -> ssl.SSLContext:
    """Creates a client's SSL context from PEM files. Raises ConfigurationError if they are
    unusable."""
    context = _context(ssl.PROTOCOL_TLS_CLIENT, ca, cert, key, version_min)
    context.check_hostname = False  # a node is identified by its URI, at any address
    # With a single key exchange group, OpenSSL 3.0 takes a third of the time for a handshake. All
    # nodes support both. FIPS forbids the first.
    for group in ("X25519", "prime256v1"):
        with suppress(ValueError, ssl.SSLError):
            context.set_ecdh_curve(group)
            break
    return context


def create_server_context(
    ca: Path, cert: Path | None, key: Path | None, version_min: str
) -> ssl.SSLContext:
    """Creates a server's SSL context from PEM files; client certificates are optional. Raises
    ConfigurationError if the files are unusable."""
    context = _context(ssl.PROTOCOL_TLS_SERVER, ca, cert, key, version_min)
    context.verify_mode = ssl.CERT_OPTIONAL
    context.num_tickets = 0  # session resumption would bypass certificate changes
    return context


def wrap_node_socket(
    context: ssl.SSLContext, connected: socket.socket, server_name: bytes | None = None
) -> socket.socket:
    """Performs the TLS handshake on a blocking socket, sending `server_name` (SNI), and returns the
    encrypted socket. Raises OSError unless the peer presents a node's certificate."""
    encrypted = context.wrap_socket(connected, server_hostname=server_name)
    if refusal := node_certificate_error(encrypted):
        encrypted.close()
        raise ConnectionError(refusal)
    return encrypted


def peer_certificate_names(
    connection: ssl.SSLObject | ssl.SSLSocket,
) -> tuple[str | None, str | None]:
    """Returns the node name and the user name in the peer's certificate, each None if absent."""
    certificate: Any = connection.getpeercert() or {}
    names = certificate.get("subjectAltName", ())
    uris: list[str] = [value for kind, value in names if kind == "URI"]
    node, user = (
        next((uri.removeprefix(start) for uri in uris if uri.startswith(start)), None)
        for start in (NODE_URI_PREFIX, USER_URI_PREFIX)
    )
    return node, user


def peer_certificate_validity_s(connection: ssl.SSLObject) -> tuple[float, float]:
    """Returns the Unix times between which the peer's certificate is valid. The peer must have
    one."""
    certificate: Any = connection.getpeercert()
    begins_s = 0
    with suppress(ValueError):  # Go's default start is in the year 1, which ssl cannot parse
        begins_s = ssl.cert_time_to_seconds(certificate["notBefore"])
    return begins_s, ssl.cert_time_to_seconds(certificate["notAfter"])


def node_certificate_error(connection: ssl.SSLObject | ssl.SSLSocket) -> str:
    """Returns an error message if the peer did not present a node's certificate, and "" if it
    did."""
    return "" if peer_certificate_names(connection)[0] else NOT_A_NODE_CERTIFICATE


def _context(
    protocol: int, ca: Path, cert: Path | None, key: Path | None, version_min: str
) -> ssl.SSLContext:
    context = ssl.SSLContext(protocol)
    context.minimum_version = _VERSIONS[version_min]
    context.options |= ssl.OP_NO_RENEGOTIATION
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # a CA in `ca` need not be a root
    context.set_alpn_protocols(["h2"])
    context.set_ciphers("ECDHE+AESGCM:ECDHE+CHACHA20")  # HTTP/2 over TLS 1.2 (RFC 9113, 9.2.2)
    for path in (ca, cert, key):
        _check_readable(path)
    try:
        context.load_verify_locations(ca)
    except OSError:  # includes ssl.SSLError
        raise ConfigurationError(f"{ca} has no certificate in PEM form") from None
    if cert is not None:
        try:
            context.load_cert_chain(cert, key, _refuse_password_prompt)
        except OSError as problem:
            raise ConfigurationError(_key_error_message(cert, key, problem)) from None
    return context


def _check_readable(path: Path | None) -> None:
    """Raises ConfigurationError for an unreadable file, which OpenSSL's error would not name."""
    if path is None:
        return
    try:
        with open(path, "rb"):
            pass
    except OSError as problem:
        raise ConfigurationError(f"{os.fspath(path)}: {problem.strerror}") from None


def _refuse_password_prompt() -> NoReturn:
    raise ConfigurationError(
        "the key is encrypted, and no password can be entered: store it without one, in a"
        " file that only this user can read"
    )


def _key_error_message(cert: Path, key: Path | None, problem: OSError) -> str:
    if getattr(problem, "reason", "") == "KEY_VALUES_MISMATCH":
        return f"{key} is not the key of the certificate in {cert}"
    if key is None:
        return f"{cert} has no private key in PEM form: name its file, too (--tls-key)"
    return f"{cert} or {key} is not in PEM form"
