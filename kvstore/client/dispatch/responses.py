"""Decides what a node's response, or its absence, means for the operations that were sent.

| what happened | writes | reads |
| --- | --- | --- |
| refused, or never sent | retried, then a definite error | retried |
| no response | retried with the same request id, then unknown | retried elsewhere |
| no space in the response | retried with the same request id, then unknown | retried |
| invalid, or too large for a proxy | halved, until one fails alone | the same |

If the partition's state machine refuses a write:

| refusal | never in doubt | in doubt: an earlier attempt may have been applied |
| --- | --- | --- |
| session unknown | retried at once in a new session | SessionExpired |
| window full | retried | retried |
| forgotten | unknown | unknown |
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from itertools import compress
from typing import Final

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.lane import Lane, Parts, Queue
from kvstore.client.dispatch.read_sections import IndexScans, StaleReads
from kvstore.client.dispatch.sections import Section, WriteSection
from kvstore.client.dispatch.write_queue import WriteQueue
from kvstore.client.transport.retry import Failure, Verdict, judge
from kvstore.cluster.errors import NO_MAJORITY_ADVICE
from kvstore.cluster.ids import PartitionId, ReplicaId
from kvstore.cluster.partition.map import NodeInfo
from kvstore.codec.byteslist import CodecError, decode_places
from kvstore.codec.results import CommandOutcome, Refusal
from kvstore.errors import (
    InvariantViolation,
    KVStoreError,
    OutcomeUnknown,
    PermissionDenied,
    SessionExpired,
)
from kvstore.generated.kvstore.v1 import kv_pb2
from kvstore.net.status import CallFailed

REDIRECTS_MAX: Final = 2
"""How many consecutive redirects are followed immediately.

After that the client backs off, to protect nodes that disagree about the leader.
"""

_OK: Final = int(kv_pb2.SECTION_STATUS_OK)
_VERDICTS: Final[dict[int, Verdict]] = {
    kv_pb2.SECTION_STATUS_UNAVAILABLE: Verdict.AGAIN,
    kv_pb2.SECTION_STATUS_OVERLOADED: Verdict.OVERLOADED,
    kv_pb2.SECTION_STATUS_UNKNOWN: Verdict.UNKNOWN,
    kv_pb2.SECTION_STATUS_EXPIRED: Verdict.EXPIRED,
    kv_pb2.SECTION_STATUS_DENIED: Verdict.DENIED,
    # For a transaction's reads, which go to the leader: a node that lags is a former leader.
    kv_pb2.SECTION_STATUS_BEHIND: Verdict.AGAIN,
}
"""The verdict for each section status. An unlisted status from a newer node counts as UNKNOWN."""


class AnsweredLane(Lane):
    """A send queue to one node (`Lane`) that completes or retries operations after each RPC.

    `Lane` decides what to send and when. This class interprets the responses and failures.
    """

    def __init__(self, dispatcher: Dispatcher, kind: type[Section], node: NodeInfo) -> None:
        connection = dispatcher.connections.to(node.address)
        super().__init__(dispatcher.routing, connection, kind, node, dispatcher.behind_callers)
        self._dispatcher = dispatcher

    def _ask_for_map(self) -> None:
        self._dispatcher.refresher.request(self.connection.address)

    # --- whole calls

    def _unreachable(self, queues: list[Queue]) -> None:
        """Makes `queues` back off after a failed connection, and then try other nodes."""
        detail = f"no connection to {self.name}{self.connection.advice}"
        for queue in queues:
            self._blame(queue)
            # Keep what a reachable replica has said about the others.
            has_advice = queue.failure is not None and NO_MAJORITY_ADVICE in queue.failure.detail
            advice = f", and a majority is missing: {NO_MAJORITY_ADVICE}" if has_advice else ""
            queue.failed(Failure(detail + advice))
            self._dispatcher.park(queue)
        self._ask_for_map()

    def _slow(self, parts: Parts) -> None:
        """Refreshes the cluster map, and resends the writes of a slow RPC to any new leaders."""
        self._ask_for_map()
        for queue, section in parts:
            leader = self._routing.routes[queue.partition].leader
            if leader is None or leader == self.node.replica:
                continue
            if isinstance(queue, WriteQueue) and isinstance(section, WriteSection):
                doubt = f"{self.name} had the write and does not lead any more"
                if queue.recall(section, doubt):
                    self._dispatcher.resubmit(queue)

    def _failed(self, parts: Parts, error: BaseException) -> None:
        """Splits a failed RPC if it was too large, or else fails or retries its batches."""
        if not isinstance(error, CallFailed) and any(_why_not_encoded(each) for _, each in parts):
            self._not_encoded(parts)
            return
        failure = judge(error, self.name)
        if failure.request_too_large and self._learn_request_too_large(parts):
            for queue, section in parts:
                self._regroup(queue, section)
            return
        if not self.kind.is_write:
            # Shrink after a timeout too: a large response may have been in transit all that time.
            fewer = self._learn_too_large(sum([len(section) for _, section in parts]))
            if failure.too_large and fewer:
                for queue, section in parts:
                    queue.give_back(section)
                    self._dispatcher.resubmit(queue)
                return
            if failure.too_large:
                failure = Failure(failure.detail, Verdict.OVERLOADED)
        for queue, section in parts:
            self._section_failed(queue, section, failure)
        self._ask_for_map()

    def _not_encoded(self, parts: Parts) -> None:
        """Isolates the operations that kept an RPC from being encoded, and retries the others."""
        for queue, section in parts:
            problem = _why_not_encoded(section)
            if problem:
                self._invalid(queue, section, problem)
            else:
                self._regroup(queue, section)

    def _answered(self, parts: Parts, response: kv_pb2.BatchResponse) -> None:
        """Completes or retries the batch of each partition in `response`, independently."""
        statuses, results = response.statuses[:], response.results[:]
        if not len(statuses) == len(results) == len(parts):
            problem = f"{len(statuses)} sections answered of {len(parts)}"
            self._failed(parts, CodecError(problem))
            return
        if response.HasField("map"):
            self._dispatcher.adopt(response.map)
        if not self.kind.is_write:
            operations = sum([len(section) for _, section in parts])
            self._learn_answer_size(operations, sum(map(len, results)))
        indexes = response.indexes[:]
        receipts: list[Receipt] | None = None
        for number, (queue, section) in enumerate(parts):
            if statuses[number] != _OK:
                self._refused(queue, section, response, number)
                continue
            if number < len(indexes):
                self._note_index(queue.partition, indexes[number])
                if section.wants_receipt:
                    receipts = receipts or self._receipts(parts, response)
                    section.receipt = receipts[number] if receipts else None
            try:
                rest = section.answer(results[number])
            except CodecError as error:
                self._section_failed(queue, section, judge(error, self.name))
                continue
            if isinstance(rest, Refusal):
                self._not_applied(queue, section, rest)
                continue
            queue.succeeded()
            if rest is not section:
                queue.settle(section)
            if isinstance(rest, WriteSection) and rest.was_held:
                self._dispatcher.pause(queue, rest, self._usual_s)
            elif rest is not None:
                queue.give_back(rest)
                self._dispatcher.resubmit(queue)

    def _note_index(self, partition: PartitionId, index: int) -> None:
        """Records the log index of a response, so that later session reads see nothing older."""
        if self.kind is not IndexScans:
            self._routing.note_index(partition, index)
        if self.kind.is_write:
            self._routing.note_write(partition, index)
        elif self.kind.is_anywhere:
            self._routing.answered(self.node.replica)

    def _receipts(self, parts: Parts, response: kv_pb2.BatchResponse) -> list[Receipt]:
        """Returns which node and state served each of `parts`; empty if the response lacks that."""
        indexes, terms, revisions = response.indexes[:], response.terms[:], response.revisions[:]
        if not len(indexes) == len(terms) == len(revisions) == len(parts):
            return []
        node, level = self.node.node_id, self.kind.level
        return [
            Receipt(node, queue.partition, terms[at], revisions[at], indexes[at], level)
            for at, (queue, _section) in enumerate(parts)
        ]

    # --- failed sections

    def _refused(
        self, queue: Queue, section: Section, response: kv_pb2.BatchResponse, number: int
    ) -> None:
        """Retries or fails the batch at position `number` of `response`, whose status is not OK."""
        status = response.statuses[number]
        if status == kv_pb2.SECTION_STATUS_NOT_LEADER:
            leader = response.leaders[number] if number < len(response.leaders) else 0
            self._redirected(queue, section, ReplicaId(leader))
            return
        detail = response.details[number] if number < len(response.details) else ""
        where = f"{self.name}, partition {queue.partition}"
        said = f"{where}: {detail or 'no details'}"
        if status == kv_pb2.SECTION_STATUS_DENIED:
            # A line for each denied operation; the last line applies to all further ones.
            reasons = [f"{where}: {line}" for line in detail.splitlines()] or [said]
            self._denied(queue, section, response.results[number], reasons)
        elif status == kv_pb2.SECTION_STATUS_INVALID:
            self._invalid(queue, section, said)
        elif status == kv_pb2.SECTION_STATUS_NO_ROOM:
            if queue.returned(section, said):
                # Other sections of the call were served, so every retry makes progress.
                self._try_again(queue, section, Failure(said, Verdict.OVERLOADED), at_once=True)
        elif status == kv_pb2.SECTION_STATUS_BEHIND and self.kind.is_anywhere:
            queue.failed(Failure(said))
            least_bound = min(section.bounds, default=0)
            queue.give_back(section)
            if isinstance(queue.section, StaleReads):
                # The replica may be fresh enough for the more lenient reads in the section.
                queue.operations_max = queue.section.put_lenient_first(least_bound)
            self._routing.behind(queue.partition, self.node.replica)
            if self._routing.has_readers(queue.partition):
                self._dispatcher.resubmit(queue)
            else:
                self._dispatcher.park(queue)
        else:
            verdict = _VERDICTS.get(status, Verdict.UNKNOWN)
            self._section_failed(queue, section, Failure(said, verdict))
            if verdict in (Verdict.AGAIN, Verdict.UNKNOWN):
                self._ask_for_map()

    def _invalid(self, queue: Queue, section: Section, said: str) -> None:
        """Splits or fails a batch that the node has rejected as invalid.

        The response does not say which operation is invalid, so the batch is halved until that
        operation fails alone.
        """
        if len(section) > 1 and section.doubt is None:
            queue.operations_max = len(section) // 2
            self._regroup(queue, section)
        else:
            self._section_failed(queue, section, Failure(said, Verdict.INVALID))

    def _regroup(self, queue: Queue, section: Section) -> None:
        """Immediately retries the operations of an attempt that was not applied.

        They are batched anew, unless an earlier attempt may have been applied.
        """
        if not queue.returned(section, None):
            return
        if section.doubt is None:
            queue.settle(section)
            section = section.without([False] * len(section))
        queue.give_back(section)
        self._dispatcher.resubmit(queue)

    def _denied(self, queue: Queue, section: Section, result: bytes, reasons: list[str]) -> None:
        """Fails the denied operations of a batch with PermissionDenied, and retries the rest."""
        failure = Failure(reasons[0], Verdict.DENIED)
        places = frozenset(decode_places(result))
        if section.doubt is not None:
            self._section_failed(queue, section, failure)
        elif queue.returned(section, None):
            denied = [place in places or not places for place in range(len(section))]
            for rank, place in enumerate(compress(range(len(section)), denied)):
                future = section.futures[place]
                if not future.done():
                    said = reasons[min(rank, len(reasons) - 1)]
                    named = f": {section.keys[place]!r}" if said.endswith("this key") else ""
                    future.set_exception(PermissionDenied(f"{said}{named}"))
            queue.settle(section)
            queue.give_back(section.without(denied))
            self._dispatcher.resubmit(queue)

    def _redirected(self, queue: Queue, section: Section, leader: ReplicaId) -> None:
        """Retries a batch that reached a non-leader. `leader` is that node's hint, or 0."""
        partition, replica = queue.partition, self.node.replica
        hint = {partition: leader} if leader else {}
        if not queue.returned(section, None):
            self._routing.blame(partition, replica)
            self._dispatcher.learn(hint)
            return
        # Keep an earlier failure: a leader's reason tells the user more than "does not lead".
        not_leader = Failure(f"{self.name} does not lead partition {partition}")
        self._blame(queue)
        queue.failed(queue.failure or not_leader)
        queue.give_back(section)
        self._dispatcher.learn(hint)
        is_known = self._routing.routes[partition].leader is not None
        if not leader or not is_known:
            self._ask_for_map()
        if is_known and leader != replica and queue.failures <= REDIRECTS_MAX:
            self._dispatcher.resubmit(queue)
        else:
            self._dispatcher.park(queue)

    def _not_applied(self, queue: Queue, section: Section, refusal: Refusal) -> None:
        """Retries or fails a write batch that the state machine refused, on all replicas alike."""
        wanted = queue.returned(section, None)
        if not isinstance(queue, WriteQueue) or not isinstance(section, WriteSection):
            raise InvariantViolation(f"{section!r} was answered with {refusal}")
        is_unknown = refusal.outcome is CommandOutcome.SESSION_UNKNOWN
        if is_unknown:
            queue.renew(section, refusal.index)
        if not wanted:
            return
        said = f"{self.name}, partition {queue.partition}"
        if refusal.outcome is CommandOutcome.FORGOTTEN:
            problem = f"{said}: this client had abandoned the write; it may have been applied"
            self._end(queue, section, partial(OutcomeUnknown, problem))
        elif is_unknown and section.doubt is not None:
            words = (
                f"the session of this client in partition {queue.partition} was evicted while the"
                f" outcome of the write was unknown ({section.doubt}); it may have been applied, "
                "and is not sent again because it could then be applied twice"
            )
            self._end(queue, section, partial(SessionExpired, words))
        else:
            failure = Failure(f"{said}: {refusal.outcome.name.lower().replace('_', ' ')}")
            self._try_again(queue, section, failure, at_once=is_unknown)

    def _section_failed(self, queue: Queue, section: Section, failure: Failure) -> None:
        """Fails the operations of a batch if `failure` is final, or else retries them."""
        verdict = failure.verdict
        if not queue.returned(section, failure.detail if verdict is Verdict.UNKNOWN else None):
            if verdict in (Verdict.AGAIN, Verdict.UNKNOWN):
                self._routing.blame(queue.partition, self.node.replica)
        elif failure.is_final:
            self._end(queue, section, failure.error)
        else:
            if verdict is not Verdict.OVERLOADED:
                self._blame(queue)
            self._try_again(queue, section, failure)

    def _blame(self, queue: Queue) -> None:
        """Makes routing try other nodes first, because this one did not serve `queue`."""
        if self.kind.is_anywhere:
            # The failure says nothing about who the leader is.
            self._routing.silent(self.node.replica)
        else:
            self._routing.blame(queue.partition, self.node.replica)

    def _try_again(
        self, queue: Queue, section: Section, failure: Failure, *, at_once: bool = False
    ) -> None:
        """Requeues a failed batch, to be resent after a backoff.

        `at_once` skips the backoff, for up to REDIRECTS_MAX consecutive failures.
        """
        queue.failed(failure)
        queue.give_back(section)
        if at_once and queue.failures <= REDIRECTS_MAX:
            self._dispatcher.resubmit(queue)
        else:
            self._dispatcher.park(queue, failure.again_in_s)

    def _end(self, queue: Queue, section: Section, error: Callable[[], KVStoreError]) -> None:
        """Fails a batch with `error`, or with OutcomeUnknown if it may have been applied."""
        if section.doubt is not None:
            problem = error()
            if not isinstance(problem, OutcomeUnknown):
                words = (
                    f"{section.doubt}; tried again: {problem}; the first try may have been applied"
                )
                error = partial(OutcomeUnknown, words)
        section.fail(error)
        queue.settle(section)


def _why_not_encoded(section: Section) -> str:
    """Returns why the batch `section` cannot be encoded, or an empty string if it can."""
    try:
        section.body()
    except Exception as problem:  # codecs raise several kinds, such as struct.error
        return f"the operation cannot be encoded: {problem}; nothing was applied"
    return ""
