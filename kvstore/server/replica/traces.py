"""Traces individual writes and reads through the node (docs/reference/metrics.md).

A request is traced only if its caller asks. The leader opens a *commit* span for each traced entry
and sends its context to the other members, which record their log writes as child spans.

Spans are built after each stage from timestamps that the node takes anyway. Anything that cannot be
traced is dropped and counted; tracing never blocks a request.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final, Protocol

from kvstore.cluster.ids import GroupId, Index, Term
from kvstore.cluster.raft.messages import Entry
from kvstore.codec.peer.host_messages import TracedEntry
from kvstore.server.replica.log.log_pipeline import PendingReady
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.requests import Request, SectionResult, SectionStatus, WriteRequest
from kvstore.server.storage.apply.applier import BatchWork

OPEN_MAX: Final = 1024
"""The limit on requests that are traced at the same time."""
UNWRITTEN_MAX: Final = 4096
"""The limit on traced entries that await a log write. Such an entry may be replaced and never
written."""


class OpenSpan(Protocol):
    """A span that has begun. All times are read from the node's monotonic clock, in seconds."""

    @property
    def context(self) -> bytes:
        """The trace id (16 bytes) followed by the span id (8 bytes)."""

    def end(self, ended_s: float, problem: str = "") -> None:
        """Ends the span. `problem` names the failure in one word, if any."""


class SpanFactory(Protocol):
    """Creates trace spans. In each method, `parent` is the context of the parent span."""

    def begin(self, parent: bytes, name: str, began_s: float, group: GroupId) -> OpenSpan | None:
        """Starts a span for work on `group`; returns None if it is not to be recorded."""

    def add(self, parent: bytes, name: str, began_s: float, ended_s: float) -> None:
        """Records a finished span."""

    def add_write(self, parent: bytes, began_s: float, ended_s: float) -> None:
        """Records a finished span for a write to this node's log."""


class TracedRequest:
    """A traced request that has not been answered yet."""

    __slots__ = ("applied_s", "arrived_s", "commit", "group", "index", "request", "span")

    def __init__(self, span: OpenSpan, group: GroupId, request: Request, arrived_s: float) -> None:
        self.span = span
        self.group = group
        self.request = request
        self.arrived_s = arrived_s
        self.index = Index(0)
        """The index of the request's entry; 0 until it is proposed."""
        self.commit: OpenSpan | None = None
        """The span from the round that proposed the entry until its commit."""
        self.applied_s = 0.0


class _UnwrittenEntry:
    """A traced entry that awaits its write to this node's log."""

    __slots__ = ("parent", "proposed_s", "term")

    def __init__(self, term: Term, parent: bytes, proposed_s: float) -> None:
        self.term = term
        self.parent = parent
        self.proposed_s = proposed_s
        """The start of the round that proposed the entry; 0 if another node proposed it."""


class RequestTracer:
    """Records the spans of traced requests as the host processes them."""

    def __init__(
        self,
        spans: SpanFactory,
        monotonic_s: Callable[[], float],
        last_write_s: Callable[[], tuple[float, float]],
    ) -> None:
        """Creates a tracer that makes its spans with `spans`.

        `last_write_s` returns the start and end times of the latest write to the commit log.
        """
        self._spans = spans
        self._monotonic_s = monotonic_s
        self._last_write_s = last_write_s
        self._open = 0
        self._waiting: list[TracedRequest] = []
        """Writes that are not proposed yet."""
        self._proposed: dict[tuple[GroupId, Index], list[TracedRequest]] = {}
        self._unwritten: dict[tuple[GroupId, Index], list[_UnwrittenEntry]] = {}
        self.dropped = 0
        """The number of requests and entries that should have been traced but were not."""

    # --- Requests, on the node that received them

    def begin(
        self, parent: bytes, name: str, group: GroupId, request: Request, arrived_s: float
    ) -> TracedRequest | None:
        """Starts tracing `request`. Returns None at the limit, or if the trace is not recorded."""
        if self._open >= OPEN_MAX:
            self.dropped += 1
            return None
        span = self._spans.begin(parent, name, arrived_s, group)
        if span is None:
            return None
        self._open += 1
        traced = TracedRequest(span, group, request, arrived_s)
        if isinstance(request, WriteRequest):
            self._waiting.append(traced)
        return traced

    def end(self, traced: TracedRequest, response: SectionResult | None) -> None:
        """Ends the spans of a request. `response` is None if the caller has gone."""
        now_s = self._monotonic_s()
        self._open -= 1
        if traced.index:
            self._forget(traced)
        elif traced in self._waiting:
            self._waiting.remove(traced)
        problem = "ABANDONED" if response is None else response.status.name
        if response is not None and response.status == SectionStatus.OK:
            problem = ""
        if traced.commit is not None:
            traced.commit.end(now_s, problem or "UNKNOWN")
        if traced.applied_s:
            self._spans.add(traced.span.context, "answer", traced.applied_s, now_s)
        traced.span.end(now_s, problem)

    def _forget(self, traced: TracedRequest) -> None:
        key = traced.group, traced.index
        others = [each for each in self._proposed.get(key, ()) if each is not traced]
        if others:
            self._proposed[key] = others
        else:
            self._proposed.pop(key, None)

    # --- Notifications from the host

    def on_proposed(
        self, round_s: float, replicas: Mapping[GroupId, Replica]
    ) -> list[tuple[GroupId, TracedEntry]]:
        """Records the traced writes proposed in the main loop iteration that began at `round_s`.

        Returns the messages that tell the other members which entries are traced.
        """
        messages: list[tuple[GroupId, TracedEntry]] = []
        waiting, self._waiting = self._waiting, []
        for traced in waiting:
            replica, request = replicas.get(traced.group), traced.request
            position = None
            if replica is not None and isinstance(request, WriteRequest):
                position = replica.entry_of(request)
            if replica is None or position is None:
                self._waiting.append(traced)
                continue
            index, term = position
            self._spans.add(traced.span.context, "wait", traced.arrived_s, round_s)
            traced.index = index
            traced.commit = self._spans.begin(traced.span.context, "commit", round_s, traced.group)
            self._proposed.setdefault((traced.group, index), []).append(traced)
            parent = (traced.commit or traced.span).context
            self._await_write(traced.group, index, _UnwrittenEntry(term, parent, round_s))
            for member in replica.members:
                if member != replica.me:
                    entry = TracedEntry(replica.me, member, index, term, parent)
                    messages.append((traced.group, entry))
        return messages

    def on_traced_entry(self, group: GroupId, entry: TracedEntry) -> None:
        """Starts tracing an entry that the leader of `group` has announced as traced."""
        self._await_write(group, entry.index, _UnwrittenEntry(entry.term, entry.span, 0.0))

    def _await_write(self, group: GroupId, index: Index, entry: _UnwrittenEntry) -> None:
        unwritten = self._unwritten
        if len(unwritten) >= UNWRITTEN_MAX:
            del unwritten[next(iter(unwritten))]
            self.dropped += 1
        unwritten.setdefault((group, index), []).append(entry)

    def on_persisted(self, persisted: Sequence[PendingReady]) -> None:
        """Records spans for the traced entries in the last log write."""
        if not self._unwritten:
            return
        began_s, ended_s = self._last_write_s()
        for pending in persisted:
            for run in pending.runs:
                for entry in run or ():
                    for each in self._unwritten.pop((pending.group, entry.index), ()):
                        if each.term != entry.term:
                            continue
                        if each.proposed_s:
                            self._spans.add(each.parent, "round", each.proposed_s, began_s)
                        self._spans.add_write(each.parent, began_s, ended_s)

    def on_committed(self, group: GroupId, entries: Sequence[Entry]) -> None:
        """Ends the commit spans of `entries`."""
        if not self._proposed:
            return
        now_s = self._monotonic_s()
        for entry in entries:
            for traced in self._proposed.get((group, entry.index), ()):
                if traced.commit is not None:
                    traced.commit.end(now_s)
                    traced.commit = None

    def wrap_apply(
        self, apply_batch: Callable[[BatchWork], list[list[bytes]]]
    ) -> Callable[[BatchWork], list[list[bytes]]]:
        """Returns `apply_batch`, wrapped to record apply spans."""

        def apply(work: BatchWork) -> list[list[bytes]]:
            began_s = self._monotonic_s()
            results = apply_batch(work)
            if self._proposed:
                pairs = zip(work, results, strict=False)
                applied = [(state, entries[: len(done)]) for (state, entries), done in pairs]
                self._on_applied(applied, began_s)
            return results

        return apply

    def _on_applied(self, work: BatchWork, began_s: float) -> None:
        now_s = self._monotonic_s()
        for state, entries in work:
            for entry in entries:
                for traced in self._proposed.get((state.group, entry.index), ()):
                    traced.applied_s = now_s
                    self._spans.add(traced.span.context, "apply", began_s, now_s)
