"""Error messages for failed TLS connections, with advice on what to do."""

import ssl
from typing import Final

from kvstore.cluster.errors import ENCRYPTED_ONLY

NO_TLS: Final = (
    "the node does not speak TLS: start it with --tls-cert, --tls-key and --tls-ca, or connect"
    " without --tls-ca (in Python, without tls)"
)
"""Reported by a client whose node does not use TLS."""
TLS_ONLY: Final = (
    f"this node {ENCRYPTED_ONLY}: give --tls-ca FILE (or KVSTORE_TLS_CA; in Python,"
    " tls=Tls(ca=FILE))"
)
"""Sent by a node to a client that does not use TLS."""
NOT_A_NODE_CERTIFICATE: Final = (
    "the certificate there is not a node's: it lacks a name of the form kvstore://node/NAME, which"
    " kvstore certs create --nodes writes"
)
NO_CLIENT_AUTH: Final = (
    "its extended key usage lacks clientAuth: users need it, and nodes need both serverAuth and"
    " clientAuth"
)
_RENEW: Final = "renew it (kvstore certs create) and put it in the place of the old file"
_EXPIRED, _NOT_YET_VALID, _OTHER_PURPOSE = 10, 9, 26
"""OpenSSL's X509_V_ERR_* codes."""

_ALERT_MESSAGES: Final = {
    "UNKNOWN_CA": "the node does not accept the certificate given here: another CA has signed it; "
    "use one that was signed by the CA of the cluster",
    "CERTIFICATE_EXPIRED": "the certificate given here has expired, says the node: renew it "
    "(kvstore certs create), and see that both clocks are right",
    "UNSUPPORTED_CERTIFICATE": "the node does not accept the certificate given here: "
    + NO_CLIENT_AUTH,
    "CERTIFICATE_REQUIRED": "the node wants a certificate: give --tls-cert and --tls-key",
    "PROTOCOL_VERSION": "the two ends have no version of TLS in common: nodes speak TLS 1.3, and "
    "TLS 1.2 only with --tls-version-min 1.2",
}
"""Messages for the TLS alerts that a node sends, by the suffix of their OpenSSL names."""
OWN_EXPIRED: Final = f"it has expired, or a CA certificate of its chain has: {_RENEW}"
OWN_NOT_YET_VALID: Final = "it is not valid yet: check the clock of this machine"


def describe_tls_error(problem: ssl.SSLError, *, is_server: bool) -> str:
    """Returns the message for a TLS failure, worded for the side that saw the failure."""
    peer = "the caller" if is_server else "the node"
    if isinstance(problem, ssl.SSLCertVerificationError):
        return _describe_verification_error(problem, peer, is_server=is_server)
    reason = problem.reason or ""
    if not is_server:
        for name, message in _ALERT_MESSAGES.items():
            if reason.endswith(name):
                return message
    return f"{peer} and this end do not agree on TLS: {reason.replace('_', ' ').lower()}"


def describe_own_certificate_error(problem: ssl.SSLError, *, is_server: bool) -> str:
    """Returns why a node's certificate failed in the node's handshake with itself. `is_server` says
    which side saw the failure."""
    if not isinstance(problem, ssl.SSLCertVerificationError):
        return f"TLS fails with it: {(problem.reason or 'unknown').replace('_', ' ').lower()}"
    if problem.verify_code == _EXPIRED:
        return OWN_EXPIRED
    if problem.verify_code == _NOT_YET_VALID:
        return OWN_NOT_YET_VALID
    if problem.verify_code == _OTHER_PURPOSE:
        return NO_CLIENT_AUTH if is_server else "its extended key usage lacks serverAuth"
    return (
        f"it was not signed by a CA in --tls-ca ({problem.verify_message}): give the CA of the"
        " cluster, and append any intermediate certificates to --tls-cert"
    )


def _describe_verification_error(
    problem: ssl.SSLCertVerificationError, peer: str, *, is_server: bool
) -> str:
    if problem.verify_code == _EXPIRED:
        return f"the certificate of {peer} has expired: {_RENEW}"
    if problem.verify_code == _NOT_YET_VALID:
        return f"the certificate of {peer} is not valid yet: compare the clocks of both machines"
    if problem.verify_code == _OTHER_PURPOSE:
        if is_server:
            return f"the certificate of {peer} is refused: {NO_CLIENT_AUTH}"
        return f"{NOT_A_NODE_CERTIFICATE}, or its extended key usage lacks serverAuth"
    known = "--tls-ca of this node" if is_server else "the file of --tls-ca"
    return (
        f"the certificate of {peer} was not signed by a CA in {known}"
        f" ({problem.verify_message}): give both ends the CA of the same cluster"
    )
