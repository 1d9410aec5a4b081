"""Calls that the leader of the meta group decides, such as a request to join.

Any node accepts these calls, and forwards them unless it is the leader. All are safe to retry.
"""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final

from google.protobuf.message import Message

from kvstore.client.transport.channel import OpenChannel, call_once
from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.cluster.errors import NO_MAJORITY_ADVICE, ProposalRefused
from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.levels import BASE_LEVEL
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import MetaCommand
from kvstore.errors import OutcomeUnknown, Unavailable
from kvstore.net.methods import Method
from kvstore.net.status import REASON_KEY, CallFailed, Code
from kvstore.security.access import AccessChange
from kvstore.security.login import Login, forwarding_login
from kvstore.server.control.leader_balancer import applied_map
from kvstore.server.replica.space import Space
from kvstore.server.service.auth.caller_context import CALLER_CONTEXT, authorize_again
from kvstore.server.service.leadership import confirm_leadership
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import CallRefused

DECISION_TIMEOUT_S: Final = 3.0
_CONFIRM_TIMEOUT_S: Final = 2.0
"""The timeout for confirming leadership. Shorter than the decision timeout, so that a leader
without a majority fails with a definite error."""

_RELAYED_CODES: Final = (
    Code.FAILED_PRECONDITION,
    Code.INVALID_ARGUMENT,
    Code.UNAUTHENTICATED,
    Code.PERMISSION_DENIED,
)
"""Errors of the leader that concern the caller, and are passed back unchanged."""


class MetaCalls:
    """Runs admin requests on the leader of the meta group (the Raft group that stores the cluster
    map), forwarding them if necessary, and proposes the commands that they result in."""

    def __init__(
        self,
        this_node: NodeContext,
        open_channel: OpenChannel,
        tick_s: float,
        opener_for_user: Callable[[Login], OpenChannel] | None = None,
    ) -> None:
        """`opener_for_user` maps a user's login to a function that opens channels on that user's
        behalf. `tick_s` is the interval at which the outcome of a proposal is polled."""
        self._this_node = this_node
        self._open_channel = open_channel
        self._opener_for_user = opener_for_user
        self._tick_s = tick_s
        # One decision at a time: whether a second node can be removed depends on the first.
        self._lock = asyncio.Lock()

    async def run_on_leader[Q: Message, R: Message](
        self, method: Method[Q, R], request: Q, decide: Callable[[ClusterMap, Q], Awaitable[R]]
    ) -> R:
        """Calls `decide` with the latest cluster map and `request` if this node leads the meta
        group, and otherwise forwards the RPC `method` to the leader. Returns the response.

        `request` must have a field `is_passed_on`. Raises Unavailable if no node can decide now,
        and OutcomeUnknown if the decision may still take effect.
        """
        host, wanted = self._this_node.host, getattr(request, "cluster_id", "")
        if host.meta.map is not None and wanted not in ("", own := host.meta.map.cluster_id):
            raise Unavailable(f"this node belongs to cluster {own}, not {wanted}")
        if not host.replicas[META_GROUP].is_leader:
            return await self._forward_to_leader(method, request)
        try:
            async with asyncio.timeout(DECISION_TIMEOUT_S), self._lock:
                await self.confirm_caller()
                cluster_map = applied_map(host)
                if cluster_map is None or cluster_map.level < BASE_LEVEL:
                    advice = self._disk_advice()
                    waits = (
                        "an earlier change is waiting"
                        if advice
                        else "the cluster is still starting"
                    )
                    raise Unavailable(waits + advice)
                return await decide(cluster_map, request)
        except TimeoutError:
            raise OutcomeUnknown(f"no majority answered in time{self._disk_advice()}") from None

    async def confirm_caller(self) -> None:
        """Confirms that this node leads the meta group, and checks the caller again, now against
        users and roles that include every acknowledged change. Raises Unavailable or CallFailed."""
        await confirm_leadership(self._this_node, META_GROUP, _CONFIRM_TIMEOUT_S)
        authorize_again()

    def _disk_advice(self) -> str:
        """Returns advice for a change that has timed out, if voters lack the space to store it."""
        host = self._this_node.host
        if host.meta.map is None or (
            host.space.space is not Space.NONE
            and all(map(host.contacts.accepts_entries, host.meta.map.voters))
        ):
            return ""
        return (
            ", and some nodes cannot write to their disks: free space on the nodes that"
            " `kvstore status` names, and then repeat the change"
        )

    async def _forward_to_leader[Q: Message, R: Message](
        self, method: Method[Q, R], request: Any
    ) -> R:
        """Forwards `request` to the leader of the meta group, and returns its response. A request
        that was already forwarded fails with Unavailable."""
        host, cluster_map = self._this_node.host, self._this_node.host.meta.map
        leader = host.replicas[META_GROUP].leader
        node = None if cluster_map is None or leader is None else cluster_map.replica(leader)
        if request.is_passed_on or node is None or host.admission.is_silent(node.replica):
            voters = () if cluster_map is None else cluster_map.voters
            silent = sum(map(host.admission.is_silent, voters))
            advice = f": {NO_MAJORITY_ADVICE}" if 0 < len(voters) <= 2 * silent else ""
            raise Unavailable(f"this node knows no leader of the meta group{advice}")
        forwarded: Any = method.request()
        forwarded.CopyFrom(request)
        forwarded.is_passed_on = True
        channel = self._opener_for_caller()(node.address)
        try:
            return await call_once(channel, method, forwarded, DECISION_TIMEOUT_S)
        except CallFailed as error:
            if error.code in _RELAYED_CODES:
                reason = tuple(each for each in error.trailers.items() if each[0] == REASON_KEY)
                raise CallRefused(error.code, error.details, reason) from None
            if classify_error(error).verdict is RetryVerdict.UNKNOWN:
                advice = self._disk_advice()
                raise OutcomeUnknown(error.details.removesuffix(advice) + advice) from None
            raise Unavailable(error.details) from None

    def _opener_for_caller(self) -> OpenChannel:
        """Returns a function that opens channels for forwarding the current RPC.

        The channels act as the user who sent the RPC, so that it does not gain this node's rights.
        """
        caller_context = CALLER_CONTEXT.get()
        if (
            caller_context is None
            or self._opener_for_user is None
            or caller_context.caller.node is not None
        ):
            return self._open_channel
        caller = caller_context.caller
        return self._opener_for_user(forwarding_login(caller.user or "", caller.token_id))

    async def propose[T](self, command: MetaCommand, result: Callable[[ClusterMap], T | None]) -> T:
        """Proposes `command`, and waits until `result` finds its effect in the cluster map.

        Returns the first value of `result(map)` that is not None.
        """
        host = self._this_node.host
        try:
            host.propose_meta(command)
        except ProposalRefused as refusal:
            raise Unavailable(str(refusal)) from None
        while True:
            found = None if host.meta.map is None else result(host.meta.map)
            if found is not None:
                return found
            await asyncio.sleep(self._tick_s)

    async def propose_access(self, change: AccessChange) -> None:
        """Proposes a change of users or roles, and waits until it or a competing change is
        applied."""
        host = self._this_node.host
        before = host.meta.access
        try:
            host.propose_access(change)
        except ProposalRefused as refusal:
            raise Unavailable(str(refusal)) from None
        while True:
            if host.meta.access is not before:
                return
            await asyncio.sleep(self._tick_s)


def require_feature_level(cluster_map: ClusterMap, level: int) -> None:
    """Raises if a node that supports only feature `level` could not read the cluster's data."""
    if level < cluster_map.level:
        raise permanent_refusal(
            f"cluster {cluster_map.cluster_id} has feature level {cluster_map.level}, and the"
            f" release of this node supports only {level}: start a newer release"
        )


def permanent_refusal(reason: str) -> CallRefused:
    """Returns a FAILED_PRECONDITION error, which tells the caller that retrying is useless. If a
    retry may succeed, raise Unavailable instead."""
    return CallRefused(Code.FAILED_PRECONDITION, reason)
