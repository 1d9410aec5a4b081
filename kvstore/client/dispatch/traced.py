"""Tells nodes which operations in an RPC are traced (docs/reference/metrics.md).

A client without tracing uses the plain dispatcher and send queues (lanes), and has no overhead.
A client with tracing looks through each RPC for traced operations, but only while it has traced
operations pending.
"""

from asyncio import Future
from collections.abc import Callable
from typing import Any, Final, Protocol

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.lane import CallSections, Lane, Queue
from kvstore.client.dispatch.responses import new_lane
from kvstore.client.dispatch.sections import Section
from kvstore.cluster.partition.map import NodeInfo
from kvstore.generated.kvstore.v1 import kv_pb2

SPAN_BYTES: Final = 24
"""The size of a trace id plus a span id."""
TRACED_MAX: Final = 64
"""The most spans that one request identifies."""
PENDING_TRACED_MAX: Final = 4096
"""The most pending traced operations. Nodes are not told about traces beyond this limit."""


class CallerSpan(Protocol):
    """The span of one client call made by the program."""

    context: bytes
    """The trace id and the span id, SPAN_BYTES in total."""

    def record_send(self, address: str) -> None:
        """Records that an operation of this span is being sent to the node at `address`."""

    def record_retry(self, address: str, reason: str) -> None:
        """Records a retry to the node at `address`. `reason` is a short label."""


class TracedOperations:
    """The pending traced operations of a client."""

    def __init__(self, current_span: Callable[[], CallerSpan | None]) -> None:
        """`current_span` returns the caller's span, or None if the caller is not traced."""
        self.current_span: Final = current_span
        self.spans: Final[dict[Future[Any], CallerSpan]] = {}
        self.sent: Final[set[Future[Any]]] = set()
        self.dropped = 0

    def add(self, future: Future[Any], span: CallerSpan) -> None:
        """Tracks an operation until `future` is done."""
        if len(self.spans) >= PENDING_TRACED_MAX:
            self.dropped += 1
            return
        self.spans[future] = span
        future.add_done_callback(self._forget)

    def _forget(self, future: Future[Any]) -> None:
        del self.spans[future]
        self.sent.discard(future)

    def annotate_request(
        self, request: kv_pb2.BatchRequest, parts: CallSections, address: str
    ) -> None:
        """Adds the span ids of the traced operations in `parts` to the request that carries them.

        Also records in each span that its operation is being sent to `address`.
        """
        for position, (queue, section) in enumerate(parts if self.spans else []):
            contexts: dict[bytes, None] = {}
            for future in section.futures:
                span = self.spans.get(future)
                if span is None:
                    continue
                if span.context not in contexts:
                    contexts[span.context] = None
                    if future in self.sent:
                        span.record_retry(address, _retry_label(queue))
                    else:
                        span.record_send(address)
                self.sent.add(future)
            for context in contexts:
                if len(request.traced) < TRACED_MAX:
                    request.traced.add(section=position, span=context)
                else:
                    self.dropped += 1


def _retry_label(queue: Queue) -> str:
    """Returns the label that a span shows for why `queue` is being retried."""
    return "no answer" if queue.failure is None else queue.failure.verdict.name.lower()


class TracedDispatcher(Dispatcher):
    """A dispatcher that records the span under which each operation was queued."""

    def __init__(self, operations: TracedOperations, *arguments: Any, **options: Any) -> None:
        """`arguments` and `options` are the same as for Dispatcher."""
        super().__init__(*arguments, **options)
        self._operations = operations

    def _enqueue(
        self,
        queue: Queue,
        key: bytes,
        argument_bytes: int,
        deadline_s: float,
        receipts: list[Receipt] | None = None,
    ) -> Future[Any]:
        future = super()._enqueue(queue, key, argument_bytes, deadline_s, receipts)
        span = self._operations.current_span()
        if span is not None:
            self._operations.add(future, span)
        return future


def new_traced_lane(
    operations: TracedOperations, dispatcher: Dispatcher, kind: type[Section], node: NodeInfo
) -> Lane:
    """Returns a lane to `node` that marks the traced operations in each request."""
    lane = new_lane(dispatcher, kind, node)
    lane.annotate = operations.annotate_request
    return lane
