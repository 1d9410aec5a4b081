"""What a client does about a slow call: wait for it, or send a *hedge* beside it.

A hedge carries the same operations, and writes keep their request id. The first result counts, and
the loser is cancelled. A call is hedged after one to two seconds, or from half a second on if any
replica may serve it, and again whenever its age has doubled, as far as the `HedgeBudget` allows:

| the call | no bytes move | bytes move slowly |
| --- | --- | --- |
| a read that any replica may serve | to another replica | to a replica that is not slow too |
| any other read, or a small write | to the same node | not hedged |
| a large write | if the node reports that it holds no write | not hedged |

A read needs no budget to leave its replica, unless both replicas last responded slowly, as in an
overload.

A call makes *progress* if its bytes move, or if two reports of the leader show it replicating the
same entry. Only progress extends the timeouts of bulk jobs, and the leases of transactions.

Slow calls are hedged, not timed out. A timeout would discard a slow transfer, and a proxy answers
pings for calls that it has lost. A write goes to a new leader only after half a second, because
doing so sooner would double the load of a slow cluster. The client waits that long only once for a
silent node, whether in a thread or on its event loop. Hedges add at most a tenth to the calls of an
overloaded cluster.
"""

import asyncio
from typing import Final

from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.lane import (
    LARGE_WRITE_S_MAX,
    BatchRpc,
    CallSections,
    Lane,
    Queue,
)
from kvstore.client.dispatch.sections import SMALL_BYTES, Section, WriteSection
from kvstore.client.transport.channel import STATUS
from kvstore.client.transport.node_health import SLOW_S
from kvstore.cluster.ids import group_of
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.status import CallFailed

HEDGE_S_MIN: Final = 1.0
HEDGE_S_MAX: Final = 2.0
_HEDGE_LATENCIES: Final = 4
_REVIEW_S_PER_PART: Final = 0.0005
"""A call with many partitions is considered for hedging less often, to save CPU time."""
_CONFIRM_S: Final = SLOW_S / 2
"""A backlog that lasts this long is more than small writes. A large write waits outside the log
only behind half a second of other entries (server/replica/bulk_writes.py)."""
UPLOADS_MAX: Final = 3
"""Further uploads of the same write are no progress."""


class Hedging:
    """Tracks the progress of the calls of one lane, and hedges the slow ones."""

    def __init__(self, lane: Lane, dispatcher: Dispatcher) -> None:
        self._lane = lane
        self._dispatcher = dispatcher
        self._routing = dispatcher.routing
        self._health = dispatcher.health
        self._loop = dispatcher.loop
        self._kind = lane.kind
        self._replica = lane.node.replica
        self._connection = lane.connection

    def _ask_for_leaders(self, queues: list[Queue]) -> None:
        addresses = self._routing.addresses_of([queue.partition for queue in queues])
        self._dispatcher.refresher.request(self._connection.address, addresses)

    def hedge_after_s(self, at_least_s: float = HEDGE_S_MIN) -> float:
        """Returns how long a call of the lane waits before it is hedged."""
        return min(HEDGE_S_MAX, max(at_least_s, _HEDGE_LATENCIES * self._lane.pace.usual_s))

    def _hedge_delay_s(self, call: BatchRpc) -> float:
        """Returns when to hedge `call`. A read soon leaves a replica that sends nothing at all."""
        is_silent = self._kind.allows_any_replica and not call.moved_s
        usual_s = self.hedge_after_s(SLOW_S if is_silent else HEDGE_S_MIN)
        return self._lane.stretched_s(usual_s, call)

    # --- progress

    def on_bytes_moved(self, call: BatchRpc) -> None:
        """Records that a part of a large request has left, or a part of a response has arrived."""
        now_s, writes = self._loop.time(), _writes_in(call)
        if not call.moved_s:
            call.moving_since_s = now_s
            for section in writes:
                section.uploads += 1
        call.moved_s, call.is_lost = now_s, False
        if not writes or any(section.uploads <= UPLOADS_MAX for section in writes):
            self.record_progress(call)
        if now_s - call.moving_since_s >= SLOW_S:
            if not writes:
                self._health.mark_slow(self._replica)
            if call.first is not None and now_s - call.first.moved_s < HEDGE_S_MIN:
                call.cancel_as_loser()  # both are slow, so the client's own link may be full

    def record_progress(self, call: BatchRpc) -> None:
        """Counts progress for the operations of `call`, and for those that wait for this node."""
        for queue in [*[queue for queue, _ in call.parts], *self._lane.queues.values()]:
            queue.progress_s = self._loop.time()
        first = call.first or call
        for attempt in (first, *first.hedges):  # each attempt of a read has its own deadlines
            self._dispatcher.extend_deadlines(attempt.replica)

    async def _ask_about_writes(self) -> None:
        """Asks the node whether it is replicating the large writes that have been sent."""
        asked_s, pause_s = self._loop.time(), SLOW_S
        try:
            request = admin_pb2.StatusRequest()
            status = await self._connection.call(STATUS, request, 2 * self.hedge_after_s())
        except CallFailed:
            pass
        else:
            for call in self._lane.calls:
                is_asked_about = call.cost_bytes > SMALL_BYTES and call.quiet_s(asked_s) >= SLOW_S
                if is_asked_about and not self._on_report(call, status):
                    pause_s = _CONFIRM_S
        await asyncio.sleep(pause_s)

    def _on_report(self, call: BatchRpc, status: admin_pb2.StatusResponse) -> bool:
        """Records whether `call` is lost or makes progress. Returns False if that is still open."""
        led = [each for each in status.replicas if each.role == "leader"]
        # A large write may wait outside its log, behind the entries of any other partition.
        behind = [each for each in led if each.last_index > each.applied_index]
        call.is_lost = not behind and not status.disk_wait_share
        earlier = call.backlog or {}
        call.backlog = {each.group_id: each.last_index for each in behind}
        # Small writes, such as renewals, are in some backlog now and then, but never for long.
        is_lasting = any(each.applied_index < earlier.get(each.group_id, 0) for each in behind)
        if not (is_lasting or status.disk_wait_share):
            return call.is_lost
        working = {each.group_id for each in led if not each.is_stalled}
        if not any(group_of(each.partition) in working for each, _ in call.parts):
            return True
        now_s = self._loop.time()
        for section in _writes_in(call):
            section.first_report_s = section.first_report_s or now_s
            if now_s - section.first_report_s < LARGE_WRITE_S_MAX:
                self.record_progress(call)
        return True

    # --- asking again

    def on_slow_connection(self) -> None:
        """Looks for other leaders, and sends the reads that any replica may serve elsewhere."""
        queues = list(self._lane.queues.values())
        self._health.mark_silent(self._connection.address)
        self._ask_for_leaders(queues)
        if self._kind.allows_any_replica:
            self._health.mark_unresponsive(self._replica)
            for queue in queues:
                self._dispatcher.resubmit(queue)

    def on_slow_call(self, call: BatchRpc, waited_s: float) -> None:
        """Looks for new leaders of the partitions of `call`, and hedges `call` if that is due."""
        if call.first is not None:
            return  # the first attempt decides for its hedges
        now_s = self._loop.time()
        quiet_s = call.quiet_s(now_s)
        if (
            quiet_s >= SLOW_S
            or self._kind.is_write
            or self._health.is_silent(self._connection.address)
        ):
            self._ask_for_leaders([queue for queue, each in call.parts if each not in call.resent])
            if not self._kind.allows_any_replica:
                self._follow_new_leaders(call)
        is_large_write = self._kind.is_write and call.cost_bytes > SMALL_BYTES
        inquiry = self._lane.inquiry
        if is_large_write and quiet_s >= SLOW_S and (inquiry is None or inquiry.done()):
            self._lane.inquiry = self._loop.create_task(self._ask_about_writes())
        if waited_s < max(self._hedge_delay_s(call), 2 * call.hedged_after_s, call.review_after_s):
            return
        call.review_after_s = waited_s + len(call.parts) * _REVIEW_S_PER_PART
        moving = [each for each in call.hedges if now_s - each.moved_s < HEDGE_S_MIN]
        served = {queue for hedge in moving for queue, _ in hedge.parts}
        parts = [part for part in call.parts if part[0] not in served and _is_wanted(call, part[1])]
        if is_large_write and not call.is_lost:
            # Small writes need not wait for the large ones of other partitions.
            parts = [part for part in parts if part[1].cost_bytes() <= SMALL_BYTES]
            if sum([section.cost_bytes() for _, section in parts]) > SMALL_BYTES:
                return
        for lane, its_parts in self._hedge_targets(call, parts, quiet_s).items():
            # One call for each partition, so that a stuck partition holds up no other.
            count = its_parts[0][0].outbox.hedges.take(len(its_parts), now_s)
            if lane is not self._lane and not (self._lane.pace.was_slow and lane.pace.was_slow):
                count = max(count, 1)
            for number in range(count):
                call.hedged_after_s = waited_s
                lane.send_hedge(call, its_parts[number::count])

    def _follow_new_leaders(self, call: BatchRpc) -> None:
        """Queues the sections of `call` for the nodes that have taken over their partitions."""
        for queue, section in call.parts:
            leader = self._health.leader_of(queue.partition)
            has_moved = leader is not None and leader != self._replica
            if has_moved and section not in call.resent and not section.is_abandoned:
                call.resent += (section,)
                self._health.mark_silent(self._connection.address)
                queue.requeue_in_flight(
                    section, f"{self._lane.name} had the write and does not lead any more"
                )
                self._dispatcher.resubmit(queue)

    def _hedge_targets(
        self, call: BatchRpc, parts: CallSections, quiet_s: float
    ) -> dict[Lane, CallSections]:
        """Groups `parts` of `call` by the lane that should hedge them, and omits the others."""
        health, replica = self._health, self._replica
        is_silent = quiet_s >= self._hedge_delay_s(call)
        # A response may be queued behind another one that arrives slowly.
        is_queued = not self._kind.is_write and health.is_slow(replica, self.hedge_after_s())
        asked = [replica, *[hedge.replica for hedge in call.hedges]]
        targets: dict[Lane, CallSections] = {}
        for queue, section in parts:
            other = None
            if self._kind.allows_any_replica and (is_silent or is_queued):
                health.mark_unresponsive(replica)
                if queue.lane is self._lane:
                    self._dispatcher.resubmit(queue)  # later reads must not wait here either
                other = health.other_reader(queue.partition, asked, may_be_slow=is_silent)
            if other is not None:
                lane = self._dispatcher.lane_to(self._routing.nodes[other], self._kind)
                targets.setdefault(lane, []).append((queue, section))
            elif is_silent and not is_queued and self._connection.is_ready():
                targets.setdefault(self._lane, []).append((queue, section))
        return targets


def _writes_in(call: BatchRpc) -> list[WriteSection]:
    return [section for _, section in call.parts if isinstance(section, WriteSection)]


def _is_wanted(call: BatchRpc, section: Section) -> bool:
    """Returns whether a caller still depends on `call` for a result of `section`."""
    is_settled = isinstance(section, WriteSection) and section.is_settled
    return not (is_settled or section.is_abandoned or section in call.resent)
