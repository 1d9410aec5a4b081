"""What a node requires of its callers, and what it inherits where its settings do not say.

Decides only. `kvstore/node/inheritance.py` finds out what the other nodes require.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from kvstore.errors import ConfigurationError

NODES_DIFFER: Final = "nodes differ in"
"""Begins each warning that nodes have different requirements, also where a node reports it."""


@dataclass(frozen=True, slots=True)
class Requirements:
    """The values of `--tls` and `--auth`. An empty one is not given, or not known."""

    tls: str = ""
    auth: str = ""


def inherited(
    given: Requirements, recorded: Requirements, peers: Mapping[str, Requirements]
) -> Requirements:
    """What a node has to require. `given` is from its settings, `recorded` from its last start, and
    `peers` from the nodes that answered, by address. A given value always counts.

    Raises ConfigurationError where the settings cannot provide what the node inherits.
    """
    sources = {"at its last start this node required": recorded}
    # A refusal of plain connections names no cluster, and a stale address may lead to another one.
    # A peer without TLS shows that it does: such nodes could not talk to each other.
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
    found = Requirements(given.tls or "off", given.auth or ("on" if auth_from else "off"))
    if not given.auth and auth_from and found.tls != "required":
        raise ConfigurationError(
            f"{auth_from[0]} users, which needs --tls required, and tls is {found.tls}. To let"
            " anybody read and write, add --auth off"
        )
    return found
