"""Lists and changes the cluster's users and roles, and tells callers their own rights.

The leader of the meta group serves Admin.GetAccess and Admin.ChangeAccess. A change takes effect
only if the users and roles are still as they were when it was proposed, so an old and a new leader
cannot undo each other's changes.

A change goes into the audit log when it is applied, because it may outlive its call and its leader.
"""

from collections import deque
from collections.abc import Callable, Mapping
from typing import Any, Final

from kvstore.client.admin.access import CHANGE_ACCESS, GET_ACCESS, user_message
from kvstore.cluster.errors import STALE_USERS
from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.partition.map import ClusterMap
from kvstore.errors import InvalidArgument, Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.security import access as rules
from kvstore.security.access import Access, AccessChange, Role, TokenHash, User
from kvstore.server.service.admin.meta_calls import MetaCalls
from kvstore.server.service.auth import audit
from kvstore.server.service.auth.caller_context import (
    ACCESS_STALENESS_S_MAX,
    CALLER_CONTEXT,
    CallerContext,
    authorize_again,
)
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import Context

_HASH_BYTES: Final = 32
_PROPOSALS_MAX: Final = 16

_Proposal = tuple[AccessChange, pb.ChangeAccessRequest, CallerContext | None]


class AccessService:
    """Serves Admin.GetAccess, Admin.ChangeAccess and Admin.GetRights."""

    def __init__(self, this_node: NodeContext, calls: MetaCalls) -> None:
        """`calls` runs requests on the leader of the meta group."""
        self._this_node = this_node
        self._calls = calls
        self._proposals: deque[_Proposal] = deque(maxlen=_PROPOSALS_MAX)
        """The latest changes that this node has proposed, with their requests and callers."""
        this_node.host.meta.on_access_changed = self._log_change

    async def get_rights(
        self, _request: pb.GetRightsRequest, _context: Context
    ) -> pb.GetRightsResponse:
        """Returns the caller's own rights. Raises Unavailable if they may be out of date."""
        caller, host = CALLER_CONTEXT.get(), self._this_node.host
        if caller is None or caller.rights is None:
            return pb.GetRightsResponse(read_prefixes=[b""], write_prefixes=[b""], is_admin=True)
        since_s = host.monotonic_s() - ACCESS_STALENESS_S_MAX
        if not host.parts.follower_reads.has_map_as_of(since_s):
            raise Unavailable(f"this node {STALE_USERS}: ask another one")
        roles = caller.roles
        return pb.GetRightsResponse(
            needs_login=caller.is_anonymous,
            read_prefixes=sorted({prefix for role in roles for prefix in role.read}),
            write_prefixes=sorted({prefix for role in roles for prefix in role.write}),
            is_admin=caller.rights.is_admin or caller.is_cluster_member,
        )

    async def get_access(
        self, request: pb.GetAccessRequest, _context: Context
    ) -> pb.GetAccessResponse:
        """Returns all users and roles."""
        return await self._calls.run_on_leader(GET_ACCESS, request, self._list_access)

    async def change_access(
        self, request: pb.ChangeAccessRequest, _context: Context
    ) -> pb.ChangeAccessResponse:
        """Changes a user or a role. Raises InvalidArgument if the change is not possible."""
        return await self._calls.run_on_leader(CHANGE_ACCESS, request, self._apply_change)

    async def _list_access(
        self, _map: ClusterMap, request: pb.GetAccessRequest
    ) -> pb.GetAccessResponse:
        access = self._this_node.host.meta.access
        return pb.GetAccessResponse(
            epoch=access.epoch,
            roles=[
                pb.Role(
                    name=role.name,
                    read_prefixes=() if request.omit_prefixes else role.read,
                    write_prefixes=() if request.omit_prefixes else role.write,
                    is_admin=role.is_admin,
                )
                for role in access.roles.values()
            ],
            users=[
                user_message(user, with_hashes=request.with_token_hashes)
                for user in access.users.values()
            ],
        )

    async def _apply_change(
        self, cluster_map: ClusterMap, request: pb.ChangeAccessRequest
    ) -> pb.ChangeAccessResponse:
        """Proposes the requested change of users or roles, and waits until it is in effect.

        Changes nothing, and sets `is_outdated`, if the request is based on an older version
        (epoch).
        """
        meta = self._this_node.host.meta
        seen_epoch = request.seen_epoch if request.HasField("seen_epoch") else None
        # Retry if a former leader's change commits first. The loop ends, since this node leads now.
        while (change := _change_of(meta.access, request)) is not None:
            if seen_epoch is not None and meta.access.epoch != seen_epoch:
                return pb.ChangeAccessResponse(epoch=meta.access.epoch, is_outdated=True)
            authorize_again()  # the former leader's change may have been a revocation
            self._proposals.append((change, request, CALLER_CONTEXT.get()))
            await self._calls.propose_access(change)
        return pb.ChangeAccessResponse(epoch=meta.access.epoch)

    def _log_change(self, change: AccessChange) -> None:
        """Logs an applied change if this node has proposed it, or leads in place of the node that
        has, which may be down."""
        proposal = next((each for each in self._proposals if each[0] == change), None)
        if proposal is not None:
            audit.log_access_change(*proposal)
        elif self._this_node.host.replicas[META_GROUP].is_leader:
            audit.log_access_change(change, None, None)


def _change_of(access: Access, request: pb.ChangeAccessRequest) -> AccessChange | None:
    """Returns the change that `request` makes to `access`, or None if it is already in effect.
    Raises InvalidArgument."""
    name = request.WhichOneof("change")
    if name is None:
        raise InvalidArgument("the change is of an unknown kind")
    return _CHANGES[name](access, getattr(request, name))


def _token(token_id: str, token_hash: bytes) -> TokenHash:
    """Validates the id and hash of a token from a request. Raises InvalidArgument."""
    if not rules.is_token_id(token_id) or len(token_hash) != _HASH_BYTES:
        raise InvalidArgument(
            f"a token has an id of 16 hexadecimal digits, and a hash of {_HASH_BYTES} bytes"
        )
    return TokenHash(token_id, token_hash)


def _restore_user(access: Access, message: pb.User) -> AccessChange | None:
    if len(message.token_ids) != len(message.token_hashes):
        raise InvalidArgument("token_ids and token_hashes must be parallel")
    tokens = tuple(map(_token, message.token_ids, message.token_hashes))
    return rules.restore_user(access, User(message.name, tuple(message.roles), tokens))


def _add_token(access: Access, message: pb.UserToken) -> AccessChange | None:
    token = _token(message.token_id, message.token_hash)
    return rules.add_token(access, message.user, token, revoke_others=message.revoke_others)


def _set_role(access: Access, message: pb.Role) -> AccessChange | None:
    prefixes = tuple(message.read_prefixes), tuple(message.write_prefixes)
    return rules.set_role(access, Role(message.name, *prefixes, message.is_admin))


_CHANGES: Final[Mapping[str, Callable[[Access, Any], AccessChange | None]]] = {
    "add_user": rules.add_user,
    "restore_user": _restore_user,
    "remove_user": rules.remove_user,
    "grant": lambda access, message: rules.grant(access, message.user, message.role),
    "revoke": lambda access, message: rules.revoke(access, message.user, message.role),
    "add_token": _add_token,
    "revoke_token": lambda access, gone: rules.revoke_tokens(access, gone.user, gone.token_id),
    "set_role": _set_role,
    "remove_role": rules.remove_role,
}
"""The function that builds each change, by the name of its request field."""
