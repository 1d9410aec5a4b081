"""Calls that the leader of the meta group decides, such as a node's question for a place.

Any node takes them: one that does not lead passes them on. All may be asked again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, TypeVar

from google.protobuf.message import Message

from kvstore.client.transport.channel import OpenChannel, call_once
from kvstore.client.transport.retry import Verdict, judge
from kvstore.cluster.errors import ProposalRefused
from kvstore.cluster.ids import META_GROUP
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.meta import MetaCommand
from kvstore.control.leader_balancer import applied_map
from kvstore.errors import OutcomeUnknown, Unavailable
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code
from kvstore.security.access import AccessChange
from kvstore.service.auth.caller_context import CALLER_CONTEXT
from kvstore.service.leadership import confirm_leadership
from kvstore.service.node_view import NodeView
from kvstore.service.rpc.handlers import Refusal

DECISION_TIMEOUT_S: Final = 3.0
_CONFIRM_S: Final = 2.0
"""A leader without a majority says so before the time is up: nothing was decided then."""

_PASSED_BACK: Final = (
    Code.FAILED_PRECONDITION,
    Code.INVALID_ARGUMENT,
    Code.UNAUTHENTICATED,
    Code.PERMISSION_DENIED,
)
"""What the leader says to these concerns the caller."""

Q = TypeVar("Q", bound=Message)
R = TypeVar("R", bound=Message)
T = TypeVar("T")


class MetaCalls:
    """See the module."""

    def __init__(
        self,
        view: NodeView,
        open_channel: OpenChannel,
        tick_s: float,
        open_for: Callable[[str], OpenChannel] | None = None,
    ) -> None:
        """`open_for` opens channels for calls that a user has made, by its name."""
        self._view = view
        self._open_channel = open_channel
        self._open_for = open_for
        self._tick_s = tick_s
        # One at a time: whether a second node can be done without depends on the first.
        self._lock = asyncio.Lock()

    async def answer(
        self, method: Method[Q, R], request: Q, decide: Callable[[ClusterMap, Q], Awaitable[R]]
    ) -> R:
        """The answer of `decide` to the newest map and `request`, on the leader of the meta group.

        Requests have a field `is_passed_on`. Raises Unavailable where nobody can decide now,
        and OutcomeUnknown where somebody may yet.
        """
        host = self._view.host
        try:
            async with asyncio.timeout(DECISION_TIMEOUT_S):
                if not host.replicas[META_GROUP].is_leader:
                    return await self._pass_on(method, request)
                async with self._lock:
                    await confirm_leadership(self._view, META_GROUP, _CONFIRM_S)
                    cluster_map = applied_map(host)
                    if cluster_map is None:
                        raise Unavailable("the cluster is still starting")
                    return await decide(cluster_map, request)
        except TimeoutError:
            raise OutcomeUnknown("no majority answered in time") from None

    async def _pass_on(self, method: Method[Q, R], request: Any) -> R:
        host, cluster_map = self._view.host, self._view.host.meta.map
        leader = host.replicas[META_GROUP].leader
        node = None if cluster_map is None or leader is None else cluster_map.replica(leader)
        if request.is_passed_on or node is None or host.admission.is_silent(node.replica):
            raise Unavailable("this node knows no leader of the meta group")
        passed_on: Any = method.request()
        passed_on.CopyFrom(request)
        passed_on.is_passed_on = True
        channel = self._opener()(node.address)
        try:
            return await call_once(channel, method, passed_on, DECISION_TIMEOUT_S)
        except CallFailed as error:
            if error.code in _PASSED_BACK:
                raise Refusal(error.code, error.details) from None
            if error.code is Code.UNIMPLEMENTED:
                raise never(
                    f"node {node.node_id} runs an older release: upgrade it first"
                ) from None
            if judge(error).verdict is Verdict.UNKNOWN:
                raise OutcomeUnknown(error.details) from None
            raise Unavailable(error.details) from None

    def _opener(self) -> OpenChannel:
        """What users ask is passed on for them: this node may do more than they."""
        caller_context = CALLER_CONTEXT.get()
        if (
            caller_context is None
            or self._open_for is None
            or caller_context.caller.node is not None
        ):
            return self._open_channel
        return self._open_for(caller_context.caller.user or "")

    async def propose(self, command: MetaCommand, result: Callable[[ClusterMap], T | None]) -> T:
        """Has the meta group carry out `command`, and waits until the map has its `result`."""
        host = self._view.host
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
        """Has the meta group change users or roles, and waits until something has changed them."""
        host = self._view.host
        before = host.meta.access
        try:
            host.propose_access(change)
        except ProposalRefused as refusal:
            raise Unavailable(str(refusal)) from None
        while True:
            if host.meta.access is not before:
                return
            await asyncio.sleep(self._tick_s)


def require_release(cluster_map: ClusterMap, level: int) -> None:
    """Raises where a node whose release knows only `level` could not read the cluster's data."""
    if level < cluster_map.level:
        raise never(
            f"cluster {cluster_map.cluster_id} has feature level {cluster_map.level}, and the"
            f" release of this node knows only {level}: start a newer release"
        )


def never(reason: str) -> Refusal:
    """A refusal for good. Where a later try may do better, callers raise Unavailable instead."""
    return Refusal(Code.FAILED_PRECONDITION, reason)
