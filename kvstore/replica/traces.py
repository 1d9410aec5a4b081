"""Follows single writes and reads through the node, for traces (docs/traces.md).

Only those are followed of which a caller says so. The leader gives each of their entries a span,
*commit*, and names it to the other members: each tells under it when its own disk had the entry.

Spans are made of times that the node takes anyway, when a stage is over. What cannot be followed is
dropped and counted; nothing waits for it.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final, Protocol

from kvstore.cluster.ids import GroupId, Index, Term
from kvstore.cluster.raft.messages import Entry
from kvstore.codec.host_messages import TracedEntry
from kvstore.replica.log.log_pipeline import Pending
from kvstore.replica.replica import Replica
from kvstore.replica.requests import Answer, Request, Status, WriteRequest
from kvstore.storage.apply.applier import RoundWork

OPEN_MAX: Final = 1024
"""Requests that are followed at the same time."""
UNWRITTEN_MAX: Final = 4096
"""Entries whose write is awaited. Some never come: another leader's may take their place."""


class OpenSpan(Protocol):
    """A span that has begun. All times are those of the node's monotonic clock, in seconds."""

    @property
    def context(self) -> bytes:
        """The id of its trace, 16 bytes, and its own, 8 bytes."""

    def end(self, ended_s: float, problem: str = "") -> None:
        """Ends it; `problem` says in a word why it failed."""


class Spans(Protocol):
    """Makes spans under others, which are named by their contexts."""

    def begin(self, under: bytes, name: str, began_s: float, group: GroupId) -> OpenSpan | None:
        """A span of something done for `group`; None: it is not to be recorded."""

    def add(self, under: bytes, name: str, began_s: float, ended_s: float) -> None:
        """A span that is over."""

    def add_write(self, under: bytes, began_s: float, ended_s: float) -> None:
        """The same for a write to this node's log."""


class Traced:
    """A request that is followed, until it is answered."""

    __slots__ = ("applied_s", "came_s", "commit", "group", "place", "request", "span")

    def __init__(self, span: OpenSpan, group: GroupId, request: Request, came_s: float) -> None:
        self.span = span
        self.group = group
        self.request = request
        self.came_s = came_s
        self.place = Index(0)
        """Of its entry; 0: it has none yet."""
        self.commit: OpenSpan | None = None
        """From the round that proposed it until a majority has it."""
        self.applied_s = 0.0


class _Unwritten:
    """An entry that is on its way to this node's disk."""

    __slots__ = ("proposed_s", "term", "under")

    def __init__(self, term: Term, under: bytes, proposed_s: float) -> None:
        self.term = term
        self.under = under
        self.proposed_s = proposed_s
        """When the round began that proposed it; 0: another node did."""


class Traces:
    """See the module. A host without it follows nothing."""

    def __init__(
        self,
        spans: Spans,
        monotonic_s: Callable[[], float],
        last_write_s: Callable[[], tuple[float, float]],
    ) -> None:
        """`last_write_s`: when the last write to the log began and ended."""
        self._spans = spans
        self._monotonic_s = monotonic_s
        self._last_write_s = last_write_s
        self._open = 0
        self._waiting: list[Traced] = []
        """Writes that are not proposed yet."""
        self._proposed: dict[tuple[GroupId, Index], list[Traced]] = {}
        self._unwritten: dict[tuple[GroupId, Index], list[_Unwritten]] = {}
        self.dropped = 0
        """Requests and entries that were to be followed, and were not."""

    # --- requests, on the node that they came to

    def begin(
        self, under: bytes, name: str, group: GroupId, request: Request, came_s: float
    ) -> Traced | None:
        """Follows `request`; None: it cannot, or need not."""
        if self._open >= OPEN_MAX:
            self.dropped += 1
            return None
        span = self._spans.begin(under, name, came_s, group)
        if span is None:
            return None
        self._open += 1
        traced = Traced(span, group, request, came_s)
        if isinstance(request, WriteRequest):
            self._waiting.append(traced)
        return traced

    def end(self, traced: Traced, answer: Answer | None) -> None:
        """The caller gets `answer`; None: it has gone."""
        now_s = self._monotonic_s()
        self._open -= 1
        if traced.place:
            self._forget(traced)
        elif traced in self._waiting:
            self._waiting.remove(traced)
        problem = "ABANDONED" if answer is None else answer.status.name
        if answer is not None and answer.status == Status.OK:
            problem = ""
        if traced.commit is not None:
            traced.commit.end(now_s, problem or "UNKNOWN")
        if traced.applied_s:
            self._spans.add(traced.span.context, "answer", traced.applied_s, now_s)
        traced.span.end(now_s, problem)

    def _forget(self, traced: Traced) -> None:
        key = traced.group, traced.place
        others = [each for each in self._proposed.get(key, ()) if each is not traced]
        if others:
            self._proposed[key] = others
        else:
            self._proposed.pop(key, None)

    # --- what the host tells

    def on_proposed(
        self, round_s: float, replicas: Mapping[GroupId, Replica]
    ) -> list[tuple[GroupId, TracedEntry]]:
        """The round that began at `round_s` has proposed writes; what to tell the other members."""
        said: list[tuple[GroupId, TracedEntry]] = []
        waiting, self._waiting = self._waiting, []
        for traced in waiting:
            replica, request = replicas.get(traced.group), traced.request
            place = None
            if replica is not None and isinstance(request, WriteRequest):
                place = replica.place_of(request)
            if replica is None or place is None:
                self._waiting.append(traced)
                continue
            index, term = place
            self._spans.add(traced.span.context, "wait", traced.came_s, round_s)
            traced.place = index
            traced.commit = self._spans.begin(traced.span.context, "commit", round_s, traced.group)
            self._proposed.setdefault((traced.group, index), []).append(traced)
            under = (traced.commit or traced.span).context
            self._await_write(traced.group, index, _Unwritten(term, under, round_s))
            for member in replica.members:
                if member != replica.me:
                    entry = TracedEntry(replica.me, member, index, term, under)
                    said.append((traced.group, entry))
        return said

    def on_told(self, group: GroupId, entry: TracedEntry) -> None:
        """The leader of `group` follows an entry, which comes to this node, too."""
        self._await_write(group, entry.index, _Unwritten(entry.term, entry.span, 0.0))

    def _await_write(self, group: GroupId, index: Index, entry: _Unwritten) -> None:
        unwritten = self._unwritten
        if len(unwritten) >= UNWRITTEN_MAX:
            del unwritten[next(iter(unwritten))]
            self.dropped += 1
        unwritten.setdefault((group, index), []).append(entry)

    def on_persisted(self, persisted: Sequence[Pending]) -> None:
        """The last write to the log had these."""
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
                            self._spans.add(each.under, "round", each.proposed_s, began_s)
                        self._spans.add_write(each.under, began_s, ended_s)

    def on_committed(self, group: GroupId, entries: Sequence[Entry]) -> None:
        """A majority has `entries`."""
        if not self._proposed:
            return
        now_s = self._monotonic_s()
        for entry in entries:
            for traced in self._proposed.get((group, entry.index), ()):
                if traced.commit is not None:
                    traced.commit.end(now_s)
                    traced.commit = None

    def applying(
        self, apply_round: Callable[[RoundWork], list[list[bytes]]]
    ) -> Callable[[RoundWork], list[list[bytes]]]:
        """`apply_round`, followed."""

        def apply(work: RoundWork) -> list[list[bytes]]:
            began_s = self._monotonic_s()
            results = apply_round(work)
            if self._proposed:
                self._on_applied(work[: len(results)], began_s)
            return results

        return apply

    def _on_applied(self, work: RoundWork, began_s: float) -> None:
        now_s = self._monotonic_s()
        for state, entries in work:
            for entry in entries:
                for traced in self._proposed.get((state.group, entry.index), ()):
                    traced.applied_s = now_s
                    self._spans.add(traced.span.context, "apply", began_s, now_s)
