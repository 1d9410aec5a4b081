"""Confirms that this node still leads a group.

A leader that was paused or cut off may have been replaced, and has stale state until it finds out.
A service therefore confirms the leadership before it reports a group's state.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from kvstore.cluster.ids import GroupId
from kvstore.codec.scan import Scan
from kvstore.errors import ResourceExhausted, Unavailable
from kvstore.replica.requests import ReadRequest, SectionResult, Status
from kvstore.service.node_view import NodeView


class _Confirmation:
    """Waits for the result of one read, and runs an action on exactly the state that served it."""

    def __init__(self, action: Callable[[], None] | None) -> None:
        self.done: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._action = action

    def settle(self, slot: int, result: SectionResult) -> None:
        """Implements `Reply.settle`: runs the action if the read succeeded, and completes
        `done`."""
        if self.done.done():
            return
        try:
            if result.status is not Status.OK:
                raise Unavailable(_failure_message(result))
            if self._action is not None:
                self._action()
        except (Unavailable, ResourceExhausted) as problem:
            self.done.set_exception(problem)
        else:
            self.done.set_result(None)


async def confirm_leadership(
    view: NodeView,
    group: GroupId,
    timeout_s: float,
    query: Scan | None = None,
    action: Callable[[], None] | None = None,
) -> None:
    """Confirms with a majority that this node leads `group` (ReadIndex), and waits until it has
    applied everything that was committed before the call.

    With a scan as `query`, also waits for cross-partition transactions that have written in its
    range. `action` runs on exactly the state that serves the read. Raises Unavailable.
    """
    confirmation = _Confirmation(action)
    request = ReadRequest(confirmation, 0, [] if query is None else query)
    view.host.read(group, request, int(timeout_s * 1000 / view.tick_ms))
    try:
        await confirmation.done
    finally:
        request.abandon()


def _failure_message(answer: SectionResult) -> str:
    if answer.status is Status.NOT_LEADER:
        return "this node does not lead the group"
    return answer.detail or answer.status.name
