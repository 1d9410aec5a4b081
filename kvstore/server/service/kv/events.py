"""The `Events` RPC: a long poll for the changes of some partitions."""

import asyncio
import math
from collections.abc import Sequence
from functools import lru_cache
from typing import Final

from kvstore.cluster.errors import WATCHES_DISABLED
from kvstore.cluster.ids import GroupId, PartitionId, group_of
from kvstore.codec.key_ranges import KeyRange
from kvstore.codec.limits import KEY_BYTES_MAX
from kvstore.errors import InvalidArgument, ResourceExhausted, Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.status import Code
from kvstore.server.replica.watch.events_call import EventsCall, EventsResult
from kvstore.server.replica.watch.feeds import WAIT_MS_MAX
from kvstore.server.replica.watch.key_ranges import WatchedRanges
from kvstore.server.service.auth.caller_context import require_readable_ranges
from kvstore.server.service.kv.call_limiter import CallLimiter
from kvstore.server.service.kv.quotas import SMALL_BYTES, ResponseQuota
from kvstore.server.service.kv.rollbacks import find_positions_ahead
from kvstore.server.service.kv.watch_quotas import CALL_BYTES, WatchLimiter
from kvstore.server.service.node_context import NodeContext
from kvstore.server.service.rpc.handlers import (
    CallRefused,
    Context,
    require_cluster,
    require_recovered,
    time_left_s,
)

RANGES_MAX: Final = 1024
CALLS_MAX: Final = 32_768
"""The most calls in flight. No user may hold more slots than remain free for others."""
CALLS_PER_TURN: Final = 64
_BOUND_BYTES_MAX: Final = KEY_BYTES_MAX + 1
"""The size limit of a range's start and end. The extra byte is for the range of a single key, whose
end is that key plus a zero byte."""
_CLUSTER_ID_CHARACTERS_MAX: Final = 256


class EventCalls:
    """Serves `Events`, the long poll behind watches: validates the request, waits for changes, and
    builds the response."""

    def __init__(self, this_node: NodeContext, quota: ResponseQuota, tick_s: float) -> None:
        """`quota` limits the memory of unread responses, and is shared by all calls of the node."""
        self._this_node = this_node
        self._quota = quota
        self._tick_s = tick_s
        self._calls = WatchLimiter(CALLS_MAX, "calls wait for changes")
        self._call_limiter = CallLimiter(CALLS_PER_TURN)

    async def events(self, request: pb.EventsRequest, context: Context) -> pb.EventsResponse:
        """Returns the events of the requested partitions, waiting up to `wait_ms` for the first
        event."""
        this_node = self._this_node
        if len(request.cluster_id) > _CLUSTER_ID_CHARACTERS_MAX:
            raise InvalidArgument(f"cluster_id has over {_CLUSTER_ID_CHARACTERS_MAX} characters")
        require_cluster(this_node.cluster_id, request.cluster_id)
        require_recovered(this_node.epoch, request.map_epoch)
        _require_history(this_node)
        groups = _groups(request.partition_ids, this_node.partitions)
        ranges = _requested_ranges(request.ranges)
        require_readable_ranges(ranges)
        check = _cached_ranges if request.ByteSize() <= CALL_BYTES else _validate_ranges
        with self._calls.waiting(request, context):
            await self._call_limiter.enter()
            found = await self._wait_for_events(request, groups, check(ranges), context)
        size = sum(len(events) for each in found for events in each.events)
        if size > SMALL_BYTES and not self._quota.try_reserve(context, size):
            raise ResourceExhausted("too many responses wait for their callers to read them")
        return pb.EventsResponse(
            partitions=map(_events_message, found),
            map=this_node.newer_map(request.map_epoch),
            suggested_wait_ms=this_node.host.parts.feeds.suggested_wait_ms(
                previous=request.previous
            ),
        )

    async def _wait_for_events(
        self,
        request: pb.EventsRequest,
        groups: Sequence[GroupId],
        ranges: WatchedRanges,
        context: Context,
    ) -> list[EventsResult]:
        """Returns the events in `ranges` for each of `groups`, after waiting up to the request's
        `wait_ms` for the first event."""
        feeds = self._this_node.host.parts.feeds
        after = request.after_revisions
        if after and len(after) != len(groups):
            raise InvalidArgument("partition_ids and after_revisions must be parallel")
        positions = dict(zip(groups, after, strict=True)) if after else feeds.revisions(groups)
        refused = await find_positions_ahead(self._this_node.host, positions)
        done = asyncio.Event()
        call = EventsCall(
            positions,
            ranges,
            done.set,
            keys_only=request.keys_only,
            previous=request.previous,
        )
        wait_s = 0 if refused else min(request.wait_ms, WAIT_MS_MAX) / 1000
        if wait_s:
            wait_s = min(wait_s, time_left_s(context))
        feeds.poll(call, math.ceil(wait_s / self._tick_s))
        try:
            await done.wait()
        finally:
            feeds.abandon(call)
        if not refused:
            return call.response
        for group, found in zip(groups, call.response, strict=True):
            if group in refused:
                refused[group].since, refused[group].leader = found.since, found.leader
        return [
            refused.get(group, found) for group, found in zip(groups, call.response, strict=True)
        ]


def _require_history(this_node: NodeContext) -> None:
    """Raises CallRefused if the cluster keeps no history to watch."""
    if not this_node.host.keeps_history:
        reason = "the nodes keep no changes: start them with a history-s other than 0"
        raise CallRefused(Code.FAILED_PRECONDITION, f"{WATCHES_DISABLED}; {reason}")


def _groups(partition_ids: Sequence[int], partitions: int) -> list[GroupId]:
    """Returns the groups of the given partitions. Raises InvalidArgument or Unavailable."""
    if not partitions:
        raise Unavailable("the cluster is still starting")
    if not partition_ids:
        raise InvalidArgument("partition_ids is empty; name at least one partition")
    if len(partition_ids) > partitions or len(set(partition_ids)) != len(partition_ids):
        raise InvalidArgument(f"partition_ids names a partition twice, or more than {partitions}")
    if max(partition_ids) >= partitions:
        raise InvalidArgument(f"partition is {max(partition_ids)}; there are {partitions}")
    return [group_of(PartitionId(each)) for each in partition_ids]


def _requested_ranges(ranges: Sequence[pb.KeyRange]) -> tuple[KeyRange, ...]:
    """Returns the requested key ranges. Raises InvalidArgument if they exceed a limit."""
    if len(ranges) > RANGES_MAX:
        raise InvalidArgument(
            f"{len(ranges)} ranges; the limit is {RANGES_MAX}: ask for some of them in another call"
        )
    requested: list[KeyRange] = []
    for each in ranges:
        start, end = each.start, each.end
        if len(start) > _BOUND_BYTES_MAX or len(end) > _BOUND_BYTES_MAX:
            raise InvalidArgument(
                f"a range has a bound of {max(len(start), len(end))} bytes; the limit is "
                f"{_BOUND_BYTES_MAX}, because no key is longer than {KEY_BYTES_MAX}"
            )
        requested.append((start, end if each.HasField("end") else None))
    return tuple(requested)


def _validate_ranges(ranges: tuple[KeyRange, ...]) -> WatchedRanges:
    """Returns `ranges` as WatchedRanges. Raises InvalidArgument unless they are disjoint, in order,
    and not empty."""
    before: bytes | None = b""
    for start, end in ranges:
        if before is None or start < before or (end is not None and end <= start):
            raise InvalidArgument("ranges must be disjoint, in order, and not empty")
        before = end
    return WatchedRanges(ranges)


_cached_ranges: Final = lru_cache(maxsize=64)(_validate_ranges)
"""Caches small requests, since a client polls the same ranges repeatedly."""


def _events_message(found: EventsResult) -> pb.PartitionEvents:
    return pb.PartitionEvents(
        status=int(found.status),  # type: ignore[arg-type]  # what the enum field stores
        events=found.events,
        through_revision=found.through,
        through_index=found.index,
        applied_index=found.applied_index,
        since_revision=found.since,
        leader=found.leader or 0,
    )
