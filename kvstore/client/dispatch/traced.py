"""Tells nodes which operations of a call are traced (docs/traces.md).

A client without traces has the plain dispatcher and lanes, and does none of this. One with traces
looks for traced operations in a call only while there are any.
"""

from __future__ import annotations

from asyncio import Future
from collections.abc import Callable
from typing import Any, Final, Protocol

from kvstore.client.consistency import Receipt
from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.lane import Parts, Queue
from kvstore.client.dispatch.responses import AnsweredLane
from kvstore.client.dispatch.sections import Section
from kvstore.cluster.partition.map import NodeInfo
from kvstore.generated.kvstore.v1 import kv_pb2

SPAN_BYTES: Final = 24
"""The id of a trace, and that of a span."""
TRACED_MAX: Final = 64
"""Spans that one call names."""
FOLLOWED_MAX: Final = 4096
"""Traced operations that are not done; further ones are done without telling the nodes."""


class CallerSpan(Protocol):
    """The span of a call of the program."""

    context: bytes
    """SPAN_BYTES."""

    def sent(self, address: str) -> None:
        """Something for it goes to the node at `address`."""

    def sent_again(self, address: str, reason: str) -> None:
        """The same, for the second time or later; `reason` is a word."""


class Followed:
    """The traced operations of a client that are not done."""

    def __init__(self, current: Callable[[], CallerSpan | None]) -> None:
        """`current` gives the span under which the caller runs; None: it is not traced."""
        self.current: Final = current
        self.spans: Final[dict[Future[Any], CallerSpan]] = {}
        self.sent: Final[set[Future[Any]]] = set()
        self.dropped = 0

    def add(self, future: Future[Any], span: CallerSpan) -> None:
        """Follows an operation until `future` is done."""
        if len(self.spans) >= FOLLOWED_MAX:
            self.dropped += 1
            return
        self.spans[future] = span
        future.add_done_callback(self._forget)

    def _forget(self, future: Future[Any]) -> None:
        del self.spans[future]
        self.sent.discard(future)

    def name_in(self, request: kv_pb2.BatchRequest, parts: Parts, address: str) -> None:
        """Names the spans of `parts` in the request that carries them to `address`."""
        for place, (queue, section) in enumerate(parts):
            named: dict[bytes, None] = {}
            for future in section.futures:
                span = self.spans.get(future)
                if span is None:
                    continue
                if span.context not in named:
                    named[span.context] = None
                    if future in self.sent:
                        span.sent_again(address, _reason(queue))
                    else:
                        span.sent(address)
                self.sent.add(future)
            for context in named:
                if len(request.traced) < TRACED_MAX:
                    request.traced.add(section=place, span=context)
                else:
                    self.dropped += 1


def _reason(queue: Queue) -> str:
    return "no answer" if queue.failure is None else queue.failure.verdict.name.lower()


class TracedDispatcher(Dispatcher):
    """Notes under which span each operation was asked for."""

    def __init__(self, followed: Followed, *arguments: Any, **options: Any) -> None:
        """`arguments` and `options` are those of Dispatcher."""
        super().__init__(*arguments, **options)
        self._followed = followed

    def _add(
        self,
        queue: Queue,
        key: bytes,
        argument_bytes: int,
        deadline_s: float,
        receipts: list[Receipt] | None = None,
    ) -> Future[Any]:
        future = super()._add(queue, key, argument_bytes, deadline_s, receipts)
        span = self._followed.current()
        if span is not None:
            self._followed.add(future, span)
        return future


class TracedLane(AnsweredLane):
    """Says in each call which of its operations are traced."""

    def __init__(
        self, followed: Followed, dispatcher: Dispatcher, kind: type[Section], node: NodeInfo
    ) -> None:
        super().__init__(dispatcher, kind, node)
        self._followed = followed

    def _request(self, parts: Parts) -> kv_pb2.BatchRequest:
        request = super()._request(parts)
        if self._followed.spans:
            self._followed.name_in(request, parts, self.node.address)
        return request
