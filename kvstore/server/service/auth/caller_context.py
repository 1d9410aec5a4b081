"""The identity and rights of the current caller, available to all code that serves the call."""

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Final

from kvstore.cluster.ids import NodeId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.codec.key_ranges import KeyRange
from kvstore.errors import PermissionDenied
from kvstore.security.access import Rights, Role
from kvstore.security.caller import Caller

ACCESS_STALENESS_S_MAX: Final = 1.0
"""A change of users reaches all connected nodes within this time (docs/operate/security.md)."""

LoggedRead = tuple[str | None, str, bool]
"""Who has read the users, the id of their token, and whether they asked for token hashes."""


@dataclass(frozen=True, slots=True)
class CallerContext:
    """A caller's identity and rights.

    They are computed from one version of the users and roles, and one version of the
    cluster map.
    """

    caller: Caller
    access_stamp: object
    """The `Access.stamp` of that version. Idle connections and timers keep a caller for long."""
    cluster_map: ClusterMap | None
    rights: Rights | None
    """None if permissions are off on this node."""
    auth_error: str = ""
    """Why authentication failed; empty if it succeeded."""
    has_unknown_token: bool = False
    """Whether the caller sent a token that belongs to no user."""
    is_anonymous: bool = False
    """Whether the caller has presented neither a token nor a certificate."""
    is_unknown: bool = False
    """Whether that version lacks the caller's user or token, which may be revoked, or very new."""
    is_forwarded: bool = False
    """Whether another node has authenticated the caller, and has passed its call on."""
    roles: Sequence[Role] = ()
    """The roles of the caller's user."""
    authorize: Callable[[], None] | None = field(default=None, compare=False)
    """For an admin call: checks the caller against the latest users. Raises CallFailed."""
    ranges: list[KeyRange] | None = field(default=None, compare=False)
    """The key ranges that a long-running call keeps reading."""
    logged_reads: set[LoggedRead] = field(default_factory=set, compare=False)
    """The reads of this version of the users that the audit log already has."""

    @property
    def is_cluster_member(self) -> bool:
        """Whether the caller is a node of this cluster, acting for itself. A removed node is not a
        member, although it still has its certificate."""
        node, cluster_map = self.caller.node, self.cluster_map
        return node is not None and is_member(node, cluster_map)

    @property
    def restricted_rights(self) -> Rights | None:
        """The rights to check keys against; None if the caller may read and write every key."""
        rights = self.rights
        return None if rights is None or rights.covers_all_keys else rights


CALLER_CONTEXT: Final[ContextVar[CallerContext | None]] = ContextVar("visit", default=None)
"""The caller that the current task serves; None if no caller was identified."""


def is_member(node: str, cluster_map: ClusterMap | None) -> bool:
    """Returns whether this node's cluster map has a node with that name."""
    return cluster_map is not None and cluster_map.node(NodeId(node)) is not None


def current_user() -> str:
    """Returns the caller's user name, or "" if permissions are off: requests for keys are then
    anonymous."""
    caller_context = CALLER_CONTEXT.get()
    if caller_context is None or caller_context.rights is None:
        return ""
    return caller_context.caller.user or ""


def current_restricted_rights() -> Rights | None:
    """Returns the current caller's rights to keys, or None if they are unrestricted."""
    caller_context = CALLER_CONTEXT.get()
    return None if caller_context is None else caller_context.restricted_rights


def authorize_again() -> None:
    """Raises CallFailed if the caller of the current admin call has lost the right to it."""
    caller_context = CALLER_CONTEXT.get()
    if caller_context is not None and caller_context.authorize is not None:
        caller_context.authorize()


def require_readable_ranges(ranges: Sequence[KeyRange]) -> None:
    """Raises PermissionDenied unless the current caller may read all of `ranges`.

    An empty `ranges` means all keys. The ranges of a long-running RPC are recorded, so that it can
    be terminated as soon as its user loses the permission.
    """
    caller_context = CALLER_CONTEXT.get()
    if caller_context is None or caller_context.rights is None:
        return
    wanted = ranges or [(b"", None)]
    if caller_context.ranges is not None:
        caller_context.ranges.extend(wanted)
    for start, end in wanted:
        if not caller_context.rights.reads.has_range(start, end):
            raise PermissionDenied(
                f"user {caller_context.caller.user} may not read {describe_range(start, end)}"
            )


def describe_range(start: bytes, end: bytes | None) -> str:
    """Describes a key range for error messages."""
    if end == start + b"\0":
        return f"key {start!r}"
    return f"all keys from {start!r} {'on' if end is None else f'up to {end!r}'}"
