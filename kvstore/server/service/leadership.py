"""Confirms that this node still leads a group.

A leader that was paused or cut off may have been replaced, and has stale state until it finds out.
A service therefore confirms the leadership before it reports a group's state.
"""

import asyncio
from collections.abc import Callable

from kvstore.cluster.ids import GroupId
from kvstore.codec.scan import Scan
from kvstore.errors import ResourceExhausted, Unavailable
from kvstore.server.replica.requests import ReadRequest, SectionResult, SectionStatus
from kvstore.server.service.node_context import NodeContext


class _Confirmation:
    """Receives the result of a read that confirms leadership, and then runs an action.

    The action runs immediately, so it sees exactly the state that served the read.
    """

    def __init__(self, action: Callable[[], None] | None) -> None:
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._action = action

    def settle(self, slot: int, result: SectionResult) -> None:
        """Implements `ResponseSink.settle`: runs the action if the read succeeded, and completes
        `done`."""
        if self.done.done():
            return
        try:
            if result.status is not SectionStatus.OK:
                raise Unavailable(_failure_message(result))
            if self._action is not None:
                self._action()
        except (Unavailable, ResourceExhausted) as problem:
            self.done.set_exception(problem)
        else:
            self.done.set_result(None)


async def confirm_leadership(
    this_node: NodeContext,
    group: GroupId,
    timeout_s: float,
    query: Scan | None = None,
    action: Callable[[], None] | None = None,
) -> None:
    """Confirms with a majority that this node leads `group` (ReadIndex).

    Then waits until the node has applied everything that was committed before the call. If
    `query` is a scan, also waits for cross-partition transactions that have writes in its
    range. `action` is called at the moment when a linearizable read would be served, so it
    sees exactly the state that such a read would see. Raises Unavailable.
    """
    confirmation = _Confirmation(action)
    request = ReadRequest(confirmation, 0, [] if query is None else query)
    this_node.host.read(group, request, int(timeout_s * 1000 / this_node.tick_ms))
    try:
        await confirmation.done
    finally:
        request.abandon()


def _failure_message(answer: SectionResult) -> str:
    if answer.status is SectionStatus.NOT_LEADER:
        return "this node does not lead the group"
    return answer.detail or answer.status.name
