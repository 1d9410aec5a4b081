"""A node traces a bounded number of requests and entries, and reports the log write of an entry
only when it has persisted that very entry."""

import pytest

from kvstore.cluster.ids import GroupId, Index, MemberId, Term
from kvstore.cluster.raft.messages import Entry, EntryKind
from kvstore.codec.peer.host_messages import TracedEntry
from kvstore.server.replica import traces as module
from kvstore.server.replica.log.log_pipeline import PendingReady
from kvstore.server.replica.requests import SectionResult, SectionStatus, WriteRequest
from kvstore.server.replica.traces import RequestTracer
from kvstore.server.service.kv.batch import BatchReply

GROUP = GroupId(3)
PARENT_CONTEXT = bytes(24)


class OpenSpan:
    def __init__(self, spans: Spans, name: str) -> None:
        self.context = PARENT_CONTEXT
        self._spans = spans
        self._name = name

    def end(self, ended_s: float, problem: str = "") -> None:
        self._spans.reported.append(f"{self._name} {problem}".strip())


class Spans:
    """A fake span sink that records which spans have ended."""

    def __init__(self) -> None:
        self.reported: list[str] = []

    def begin(self, parent: bytes, name: str, began_s: float, group: GroupId) -> OpenSpan:
        return OpenSpan(self, name)

    def add(self, parent: bytes, name: str, began_s: float, ended_s: float) -> None:
        self.reported.append(name)

    def add_write(self, parent: bytes, began_s: float, ended_s: float) -> None:
        self.reported.append(f"log write {began_s}-{ended_s}")


@pytest.fixture
def spans() -> Spans:
    return Spans()


@pytest.fixture
def traces(spans: Spans) -> RequestTracer:
    return RequestTracer(spans, lambda: 9.0, lambda: (1.0, 2.0))


def request() -> WriteRequest:
    return WriteRequest(BatchReply(None, 1), 0, b"command")  # type: ignore[arg-type]


def persisted(index: int, term: int) -> list[PendingReady]:
    entry = Entry(Index(index), Term(term), EntryKind.NORMAL, b"")
    return [PendingReady(GROUP, 1, (), (), [None, (entry,)])]


def test_a_follower_reports_a_span_once_it_has_persisted_the_traced_entry(
    traces: RequestTracer, spans: Spans
) -> None:
    traces.on_traced_entry(
        GROUP, TracedEntry(MemberId(1), MemberId(2), Index(7), Term(2), PARENT_CONTEXT)
    )
    traces.on_persisted(persisted(index=6, term=2))
    assert spans.reported == []
    traces.on_persisted(persisted(index=7, term=2))
    traces.on_persisted(persisted(index=7, term=2))
    assert spans.reported == ["log write 1.0-2.0"]


def test_an_entry_of_another_term_at_the_traced_index_reports_no_span(
    traces: RequestTracer, spans: Spans
) -> None:
    traces.on_traced_entry(
        GROUP, TracedEntry(MemberId(1), MemberId(2), Index(7), Term(2), PARENT_CONTEXT)
    )
    traces.on_persisted(persisted(index=7, term=3))
    assert spans.reported == []


def test_traces_over_the_limit_are_dropped_and_counted(
    traces: RequestTracer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "OPEN_MAX", 2)
    monkeypatch.setattr(module, "UNWRITTEN_MAX", 2)
    first, _second, third = [
        traces.begin(PARENT_CONTEXT, "write", GROUP, request(), 0.0) for _ in range(3)
    ]
    assert (third, traces.dropped) == (None, 1)
    assert first is not None
    traces.end(first, None)
    assert traces.begin(PARENT_CONTEXT, "write", GROUP, request(), 0.0) is not None
    for index in range(3):
        entry = TracedEntry(MemberId(1), MemberId(2), Index(index + 1), Term(2), PARENT_CONTEXT)
        traces.on_traced_entry(GROUP, entry)
    assert traces.dropped == 2


@pytest.mark.parametrize(
    ("answer", "told"),
    [
        (SectionResult(SectionStatus.OK), "write"),
        (SectionResult(SectionStatus.NOT_LEADER), "write NOT_LEADER"),
        (None, "write ABANDONED"),
    ],
)
def test_a_span_records_the_status_of_its_request(
    traces: RequestTracer, spans: Spans, answer: SectionResult | None, told: str
) -> None:
    traced = traces.begin(PARENT_CONTEXT, "write", GROUP, request(), 0.0)
    assert traced is not None
    traces.end(traced, answer)
    assert spans.reported == [told]
