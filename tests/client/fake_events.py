"""How the nodes of the fake cluster serve Events requests, the long polls of watches."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from kvstore.codec.watch.events import Events, encode_events
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from tests.client.fake_state import HistoryEntry

if TYPE_CHECKING:
    from tests.client.fake_cluster import FakeNode

OnEvents = Callable[["FakeNode", pb.EventsRequest, Any], Coroutine[Any, Any, pb.EventsResponse]]

RECORD_EVENTS = 3
"""Events per encoded record, to imitate a log entry with several operations."""


async def honest_events(
    node: FakeNode, request: pb.EventsRequest, context: Any
) -> pb.EventsResponse:
    """Responds at the first event or error, or when the request's wait time has elapsed."""
    loop = asyncio.get_running_loop()
    until_s = loop.time() + request.wait_ms / 1000
    while True:
        response = events_response(node, request)
        has_update = any(
            each.events or each.status != each.STATUS_OK for each in response.partitions
        )
        if has_update or loop.time() >= until_s or node.release.is_set():
            return response
        await asyncio.sleep(0.001)


def events_response(node: FakeNode, request: pb.EventsRequest) -> pb.EventsResponse:
    """Returns the response to `request` with the events that are available now."""
    response = pb.EventsResponse()
    for number, after in zip(request.partition_ids, request.after_revisions, strict=True):
        partition = node.cluster.partitions[number]
        partition_events = response.partitions.add(status=pb.PartitionEvents.STATUS_OK)
        partition_events.leader = partition.leader
        if partition.since is not None:
            partition_events.since_revision = partition.since
        if partition.since is None or after < partition.since:
            partition_events.status = pb.PartitionEvents.STATUS_GONE
            continue
        if after > partition.revision:
            partition_events.status = pb.PartitionEvents.STATUS_GONE
            partition_events.through_revision = partition.revision
            continue
        later = [each for each in partition.history if each.revision > after]
        page = later[: node.cluster.page_events_max]
        for first in range(0, len(page), RECORD_EVENTS):
            some = page[first : first + RECORD_EVENTS]
            if any(_is_in_ranges(each.key, request) for each in some):
                partition_events.events.append(_encoded(some, request))
        partition_events.through_revision = page[-1].revision if page else partition.revision
        partition_events.through_index = 0 if len(page) < len(later) else partition.revision + 1
        partition_events.applied_index = partition.revision + 1 if partition_events.events else 0
    return response


def _is_in_ranges(key: bytes, request: pb.EventsRequest) -> bool:
    return not request.ranges or any(
        each.start <= key and (not each.HasField("end") or key < each.end)
        for each in request.ranges
    )


def _encoded(some: list[HistoryEntry], request: pb.EventsRequest) -> bytes:
    events = Events(
        [each.revision for each in some],
        bytes(each.kind for each in some),
        [each.key for each in some],
        [b"" if request.keys_only else each.value for each in some],
    )
    if request.previous:
        events.previous = [each.previous for each in some]
    return encode_events(events)
