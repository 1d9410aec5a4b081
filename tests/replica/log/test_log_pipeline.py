"""The log pipeline writes to disk in order, with one write of bounded size in flight."""

from collections import deque
from collections.abc import Callable, Sequence

from kvstore.cluster.ids import GroupId, Index, ReplicaId, Term
from kvstore.cluster.raft.messages import Entry, EntryKind, TimeoutNow
from kvstore.cluster.raft.ready import HardState, Ready, Role
from kvstore.errors import ResourceExhausted
from kvstore.server.commitlog.commit_log import LogPosition, LogRecord
from kvstore.server.replica.log.log_pipeline import (
    MESSAGES_MAX,
    RECORD_BYTES_TARGET,
    RETRY_TICKS,
    WRITE_BYTES_TARGET,
    LogPipeline,
    PendingReady,
)
from kvstore.server.replica.log.log_records import (
    Bounds,
    RecordKind,
    decode_entries,
    decode_hard_state,
)

ONE, TWO = GroupId(1), GroupId(2)


class Log:
    """A fake commit log that keeps the records of each write."""

    def __init__(self) -> None:
        self.writes: list[list[LogRecord]] = []
        self.problem: Exception | None = None

    def append(self, records: Sequence[LogRecord]) -> list[LogPosition]:
        if self.problem is not None:
            raise self.problem
        self.writes.append(list(records))
        write = len(self.writes)
        return [LogPosition(write, place, len(r.payload)) for place, r in enumerate(records)]


class ManualWorker:
    """A worker whose jobs the test runs by hand."""

    def __init__(self) -> None:
        self.jobs: deque[Callable[[], None]] = deque()

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        def run() -> None:
            outcome: T | BaseException
            try:
                outcome = job()
            except Exception as problem:
                outcome = problem
            done(outcome)

        self.jobs.append(run)

    def close(self) -> None:
        self.jobs.clear()


class PipelineHarness:
    """A pipeline with a fake log and worker, which records what the pipeline reports."""

    def __init__(self) -> None:
        self.log = Log()
        self.worker = ManualWorker()
        self.persisted: list[PendingReady] = []
        self.problems: list[BaseException] = []
        self.pipeline = LogPipeline(
            self.log, self.worker, self.persisted.extend, self.problems.append
        )

    def complete_write(self) -> None:
        """Completes the write in flight and starts the next one."""
        self.worker.jobs.popleft()()
        self.pipeline.flush()


def ready(
    number: int, *, first: int = 1, sizes: Sequence[int] = (), term: int | None = None
) -> Ready:
    entries = tuple(
        Entry(Index(first + i), Term(1), EntryKind.NORMAL, bytes(size))
        for i, size in enumerate(sizes)
    )
    return Ready(
        number=number,
        snapshot=None,
        entries=entries,
        hard_state=None if term is None else HardState(Term(term), ReplicaId(1)),
        must_sync=bool(entries) or term is not None,
        messages=(),
        messages_after_persist=(),
        committed=(),
        read_states=(),
        role=Role.FOLLOWER,
        term=Term(1),
        leader=None,
    )


def test_bundles_queued_while_the_disk_is_busy_are_batched_into_one_write() -> None:
    harness = PipelineHarness()
    harness.pipeline.add(ONE, ready(1, sizes=[1]))
    harness.pipeline.flush()
    assert harness.pipeline.is_busy
    harness.pipeline.add(TWO, ready(1, sizes=[1]))
    harness.pipeline.add(ONE, ready(2, first=2, sizes=[1]))
    harness.pipeline.flush()
    harness.complete_write()
    harness.complete_write()
    assert [len(records) for records in harness.log.writes] == [1, 2]
    assert [(p.group, p.number) for p in harness.persisted] == [(ONE, 1), (TWO, 1), (ONE, 2)]


def test_a_bundle_with_nothing_to_write_need_not_wait() -> None:
    harness = PipelineHarness()
    assert harness.pipeline.add(ONE, ready(1)) is not None


def test_a_bundle_with_nothing_to_write_does_not_overtake_one_of_its_group() -> None:
    harness = PipelineHarness()
    harness.pipeline.add(ONE, ready(1, sizes=[1]))
    harness.pipeline.flush()
    assert harness.pipeline.add(ONE, ready(2)) is None
    assert harness.pipeline.add(TWO, ready(1)) is not None
    assert harness.persisted == []
    harness.complete_write()
    assert [p.number for p in harness.persisted] == [2], "both bundles are reported as one"
    assert not harness.pipeline.is_busy
    assert len(harness.log.writes) == 1  # the empty one cost no write


def test_term_and_vote_are_written_before_the_entries_and_only_when_changed() -> None:
    harness = PipelineHarness()
    for number, term in enumerate((1, 1, 2), 1):
        harness.pipeline.add(ONE, ready(number, first=number, sizes=[1], term=term))
        harness.pipeline.flush()
        harness.complete_write()
    hard, entries = RecordKind.HARD_STATE, RecordKind.ENTRIES
    kinds = [[record.kind for record in write] for write in harness.log.writes]
    assert kinds == [[hard, entries], [entries], [hard, entries]]


def test_a_vote_given_in_a_known_term_is_written() -> None:
    harness = PipelineHarness()
    harness.pipeline.add(ONE, ready(1, term=4))
    vote = ready(2)
    vote.hard_state, vote.must_sync = HardState(Term(4), ReplicaId(2)), True
    harness.pipeline.add(ONE, vote)
    harness.pipeline.flush()
    harness.complete_write()
    (records,) = harness.log.writes
    assert [decode_hard_state(record.payload).vote for record in records] == [1, 2]


def test_many_entries_become_records_of_bounded_size_and_none_is_lost() -> None:
    harness = PipelineHarness()
    sizes = [RECORD_BYTES_TARGET // 2, RECORD_BYTES_TARGET // 2, 1, 3 * RECORD_BYTES_TARGET, 1, 1]
    bundle = ready(1, sizes=sizes)
    harness.pipeline.add(ONE, bundle)
    harness.pipeline.flush()
    harness.complete_write()
    (records,) = harness.log.writes
    runs = [decode_entries(record.payload) for record in records]
    assert [[len(entry.data) for entry in run] for run in runs] == [
        sizes[:2],
        sizes[2:3],
        sizes[3:4],
        sizes[4:],
    ]
    (pending,) = harness.persisted
    assert [entry for run in pending.runs if run for entry in run] == list(bundle.entries)
    assert [position.offset for position in pending.positions] == [0, 1, 2, 3]


def test_a_write_is_bounded_and_never_splits_a_bundle() -> None:
    harness = PipelineHarness()
    for number in range(1, 6):
        half = WRITE_BYTES_TARGET // 2
        harness.pipeline.add(ONE, ready(number, first=number, sizes=[half]))
    harness.pipeline.flush()
    while harness.worker.jobs:
        harness.complete_write()
    assert [len(records) for records in harness.log.writes] == [2, 2, 1]
    assert [p.number for p in harness.persisted] == [1, 2, 3, 4, 5]


def test_bounds_are_written_in_order_and_reported_after_the_bundles() -> None:
    harness = PipelineHarness()
    reported: list[int] = []
    harness.pipeline.add(ONE, ready(1, sizes=[1]))
    harness.pipeline.flush()
    harness.pipeline.add_bounds(
        [(ONE, Bounds(Index(1), Term(1))), (TWO, Bounds(Index(5), Term(2)))],
        lambda: reported.append(len(harness.persisted)),
    )
    harness.pipeline.add(ONE, ready(2, first=2, sizes=[1]))
    harness.pipeline.flush()
    harness.complete_write()
    assert reported == []
    harness.complete_write()
    assert reported == [2]
    bounds, entries = RecordKind.BOUNDS, RecordKind.ENTRIES
    kinds = [[(record.group, record.kind) for record in write] for write in harness.log.writes]
    assert kinds == [[(ONE, entries)], [(ONE, bounds), (TWO, bounds), (ONE, entries)]]


def test_an_empty_list_of_bounds_causes_no_write() -> None:
    harness = PipelineHarness()
    reported: list[bool] = []
    harness.pipeline.add_bounds([], lambda: reported.append(True))
    harness.pipeline.flush()
    assert (reported, harness.log.writes) == ([True], [])


def test_a_failed_write_is_reported_and_nothing_counts_as_persisted() -> None:
    harness = PipelineHarness()
    harness.log.problem = OSError("the disk failed")
    harness.pipeline.add(ONE, ready(1, sizes=[1]))
    harness.pipeline.flush()
    harness.worker.jobs.popleft()()
    assert harness.problems == [harness.log.problem]
    assert harness.persisted == []


def test_the_queue_stays_bounded_while_the_disk_hangs() -> None:
    harness = PipelineHarness()
    harness.pipeline.add(ONE, ready(1, sizes=[1]))
    harness.pipeline.flush()
    for number in range(2, 1000):
        bundle = ready(number)
        bundle.messages_after_persist = (TimeoutNow(ReplicaId(1), ReplicaId(2), Term(number)),)
        assert harness.pipeline.add(ONE, bundle) is None
        assert harness.pipeline.waiting == 1
    harness.complete_write()
    (pending,) = harness.persisted
    assert pending.number == 999
    assert [m.term for m in pending.messages] == list(range(1000 - MESSAGES_MAX, 1000))


class FullDisk(PipelineHarness):
    """A pipeline whose full disk has rejected a write of two bundles."""

    def __init__(self) -> None:
        super().__init__()
        self.log.problem = ResourceExhausted("no room")
        self.pipeline.add(ONE, ready(1, sizes=[10, 10]))
        self.pipeline.add(TWO, ready(1, sizes=[10]))
        self.pipeline.flush()
        self.complete_write()

    def retry(self) -> None:
        for _ in range(RETRY_TICKS):
            assert not self.worker.jobs
            self.pipeline.tick()
        self.complete_write()


def test_a_write_to_a_full_disk_is_no_failure_and_nothing_counts_as_persisted() -> None:
    harness = FullDisk()
    assert harness.pipeline.is_refused
    assert harness.pipeline.is_busy, "nothing is proposed"
    assert not harness.problems
    assert not harness.persisted
    assert not harness.log.writes


def test_later_bundles_do_not_overtake_a_write_that_a_full_disk_rejected() -> None:
    harness = FullDisk()
    harness.pipeline.add(ONE, ready(2, first=3, sizes=[1]))
    harness.pipeline.flush()
    assert not harness.worker.jobs
    harness.retry()
    harness.log.problem = None
    harness.retry()
    while harness.worker.jobs:
        harness.complete_write()
    firsts = [
        (record.group, decode_entries(record.payload)[0].index)
        for write in harness.log.writes
        for record in write
    ]
    assert firsts == [(ONE, 1), (TWO, 1), (ONE, 3)]
    assert [(p.group, p.number) for p in harness.persisted] == [(ONE, 1), (TWO, 1), (ONE, 2)]
    assert not harness.pipeline.is_refused
    assert harness.pipeline.waiting == 0


def test_a_write_that_a_full_disk_rejected_is_retried_in_smaller_parts() -> None:
    harness = FullDisk()
    harness.log.problem = None
    harness.retry()
    assert [len(records) for records in harness.log.writes] == [1]
    harness.complete_write()
    assert [len(records) for records in harness.log.writes] == [1, 1]


def test_a_disk_that_fails_after_it_was_full_is_reported() -> None:
    harness = FullDisk()
    harness.log.problem = OSError("the disk failed")
    harness.retry()
    assert harness.problems == [harness.log.problem]
    assert harness.persisted == []
