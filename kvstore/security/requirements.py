"""A node's TLS and authentication requirements, and how the node inherits unspecified ones.

This module is pure. `kvstore/server/node/inheritance.py` asks the other nodes what they require.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from kvstore.errors import ConfigurationError


@dataclass(frozen=True, slots=True)
class SecurityRequirements:
    """Whether a node requires TLS and authentication: the values of `--tls` and `--auth`. An empty
    value means unspecified or unknown."""

    tls: str = ""
    auth: str = ""


def effective_requirements(
    given: SecurityRequirements,
    recorded: SecurityRequirements,
    peers: Mapping[str, SecurityRequirements],
) -> SecurityRequirements:
    """Returns the TLS and auth modes that a starting node must use.

    `given` holds the modes in the node's settings, which take precedence. The node inherits
    the remaining requirements from `recorded`, the modes at its last start, and from
    `peers`, the modes of the nodes that responded, by address.

    Raises ConfigurationError if the node inherits a requirement that its settings cannot
    meet, such as TLS without a certificate.
    """
    sources = {"at its last start this node required": recorded}
    # A refusal of unencrypted connections names no cluster, so it may come from a stale address
    # that now belongs to another cluster. If any peer has TLS off, that must be the case, since the
    # two nodes could not talk to each other.
    is_plain_cluster = any(each.tls == "off" for each in peers.values())
    if not is_plain_cluster:
        sources |= {f"the node at {address} requires": each for address, each in peers.items()}
    tls_from = [source for source, each in sources.items() if each.tls == "required"]
    auth_from = [source for source, each in sources.items() if each.auth == "on"]
    if not given.tls and tls_from:
        raise ConfigurationError(
            f"{tls_from[0]} TLS, and no certificate is given: add --tls-cert, --tls-key and"
            " --tls-ca. To give up encryption, start with --tls off"
        )
    found = SecurityRequirements(given.tls or "off", given.auth or ("on" if auth_from else "off"))
    if not given.auth and auth_from and found.tls != "required":
        raise ConfigurationError(
            f"{auth_from[0]} users, which needs --tls required, and tls is {found.tls}. To let"
            " anybody read and write, add --auth off"
        )
    return found
