"""Who has made the call that is being answered, for all that is done for it."""

from __future__ import annotations

from collections.abc import Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Final

from kvstore.cluster.ids import NodeId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.errors import PermissionDenied
from kvstore.security.access import Access, Rights
from kvstore.security.caller import Caller

KeyRange = tuple[bytes, bytes | None]
"""From a key, which is included, up to another one, which is not; None: to the last key."""
NEWS_S: Final = 1.0
"""By then all nodes that hear the others know of a change of users (docs/security.md)."""


@dataclass(frozen=True, slots=True)
class CallerContext:
    """What is known of a caller, as of one epoch of `access` and one of the map."""

    caller: Caller
    access: Access
    cluster_map: ClusterMap | None
    rights: Rights | None
    """None: this node lets everybody do everything."""
    problem: str = ""
    """Why it is not known who calls; empty: it is."""
    is_guess: bool = False
    """A token was shown that is nobody's."""
    ranges: list[KeyRange] | None = field(default=None, compare=False)
    """Of a call that takes long: what it goes on to read."""

    @property
    def is_of_member(self) -> bool:
        """Whether a node of this cluster calls by itself. One that was removed is none any more,
        though it has its certificate."""
        node, cluster_map = self.caller.node, self.cluster_map
        return node is not None and is_member(node, cluster_map)

    @property
    def limits(self) -> Rights | None:
        """What keys have to be compared with; None: the caller may read and write all."""
        rights = self.rights
        return None if rights is None or rights.are_for_all_keys else rights


CALLER_CONTEXT: Final[ContextVar[CallerContext | None]] = ContextVar("visit", default=None)
"""Of the call that the current task answers; None: nobody has asked who calls."""


def is_member(node: str, cluster_map: ClusterMap | None) -> bool:
    """Whether the cluster has a node of that name, as far as this one knows."""
    return cluster_map is not None and cluster_map.node(NodeId(node)) is not None


def current_limits() -> Rights | None:
    """What the current call may do with keys; None: everything."""
    caller_context = CALLER_CONTEXT.get()
    return None if caller_context is None else caller_context.limits


def require_ranges(ranges: Sequence[KeyRange]) -> None:
    """Raises PermissionDenied unless the current call may read all those keys. One that takes long
    ends as soon as it may not any more. No ranges: all keys."""
    caller_context = CALLER_CONTEXT.get()
    if caller_context is None or caller_context.rights is None:
        return
    wanted = ranges or [(b"", None)]
    if caller_context.ranges is not None:
        caller_context.ranges.extend(wanted)
    for start, end in wanted:
        if not caller_context.rights.reads.have_all(start, end):
            raise PermissionDenied(
                f"user {caller_context.caller.user} may not read {in_words(start, end)}"
            )


def in_words(start: bytes, end: bytes | None) -> str:
    """A range, for messages."""
    if end == start + b"\0":
        return f"key {start!r}"
    return f"all keys from {start!r} {'on' if end is None else f'up to {end!r}'}"
