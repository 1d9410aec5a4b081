"""Finds watch positions that are ahead of their partitions, as after a rollback of all volumes.

A position that is ahead of the local replica usually means that the replica lags. Only a read that
the leader has confirmed distinguishes lag from a rollback.
"""

import asyncio
from collections.abc import Mapping
from typing import Final

from kvstore.cluster.ids import GroupId
from kvstore.server.replica.host import Host
from kvstore.server.replica.requests import SectionResult, SectionStatus, StaleRead
from kvstore.server.replica.watch.events_call import EventsResult, EventsStatus

_WAIT_TICKS: Final = 20


class _FutureReply:
    """A `ResponseSink` that delivers the result of one read through a future."""

    def __init__(self) -> None:
        self.result: asyncio.Future[SectionResult] = asyncio.get_running_loop().create_future()

    def settle(self, slot: int, result: SectionResult) -> None:
        """Implements `ResponseSink.settle`: completes the future with the result."""
        if not self.result.done():
            self.result.set_result(result)


async def find_positions_ahead(
    host: Host, positions: Mapping[GroupId, int]
) -> dict[GroupId, EventsResult]:
    """Returns an error result for each partition in which a watch is ahead of the data.

    A watch is ahead if its revision in `positions` is above the partition's revision. If
    the leader confirms this, the result has the status GONE and the partition's revision.
    If this node cannot get an answer from the leader, the status is ELSEWHERE.
    """
    local_revisions = host.parts.feeds.revisions(positions)
    replies = {
        group: _FutureReply()
        for group, position in positions.items()
        if position > local_revisions[group]
    }
    for group, reply in replies.items():
        host.read_anywhere(group, StaleRead(reply, 0, [], 0.0), _WAIT_TICKS)
    found: dict[GroupId, EventsResult] = {}
    for group, reply in replies.items():
        answer = await reply.result
        if answer.status is not SectionStatus.OK:
            found[group] = EventsResult(EventsStatus.ELSEWHERE)
        elif answer.revision < positions[group]:
            found[group] = EventsResult(EventsStatus.GONE, through=answer.revision)
    return found
