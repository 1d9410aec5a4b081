"""The result of a failed check of a peer's handshake."""

from dataclasses import dataclass
from enum import Enum, auto

from kvstore.cluster.errors import OUTDATED_COPY, REPLACED, UNKNOWN_TO_RECOVERY


class Cause(Enum):
    """Why a cluster rejects a node's data permanently, which decides what becomes of the node."""

    OUTDATED_COPY = auto()
    UNKNOWN_TO_RECOVERY = auto()
    """The cluster was recovered by nodes that did not know this one."""
    REPLACED = auto()
    """The cluster has replaced or removed the node's replica."""
    OTHER = auto()


@dataclass(frozen=True, slots=True)
class HandshakeRejection:
    """The reason why a node rejects a peer's handshake, and thereby its Raft stream."""

    message: str
    is_permanent: bool = False
    """Whether the refusal is permanent, so that the sender must leave its groups."""
    cause: Cause = Cause.OTHER


def rejection_from_peer(message: str) -> HandshakeRejection:
    """Returns the permanent rejection that a peer has sent. Only its `message` travels, and names
    the cause by a phrase that is the same in all releases."""
    phrases = {
        OUTDATED_COPY: Cause.OUTDATED_COPY,
        UNKNOWN_TO_RECOVERY: Cause.UNKNOWN_TO_RECOVERY,
        REPLACED: Cause.REPLACED,
    }
    cause = next((each for phrase, each in phrases.items() if phrase in message), Cause.OTHER)
    return HandshakeRejection(message, is_permanent=True, cause=cause)
