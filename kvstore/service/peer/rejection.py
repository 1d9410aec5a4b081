"""The result of a failed check of a peer's handshake."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class HandshakeRejection:
    """The reason why this node rejects a peer's handshake, and thereby its Raft stream."""

    message: str
    is_permanent: bool = False
    """Whether the refusal is permanent, so that the sender must leave its groups."""
