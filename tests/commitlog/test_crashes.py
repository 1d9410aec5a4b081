"""Repeated crashes at any moment, with torn writes, checked against a model.

The guarantee: recovery returns the appended records in order, without gaps. It skips only released
segments at the start, and only unsynced batches at the end. A record that was recovered once stays
until it is released. The latest sticky records survive any release.
"""

import contextlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.server.commitlog.commit_log import (
    CommitLog,
    CommitLogFailed,
    CommitLogOptions,
    LogPosition,
    LogRecord,
)
from kvstore.server.commitlog.log_format import decode_segment_header
from tests.commitlog.support import (
    FOLDER,
    STICKY,
    RecordCollector,
    log_bytes,
    path_of,
    write_without_sync,
)

OPTIONS = CommitLogOptions(
    segment_bytes=768,
    payload_bytes_max=1024,
    batch_bytes_max=8192,
    sticky_kinds=frozenset({STICKY}),
    open_files_max=2,
    salt=99,
)


Sticky = dict[tuple[int, int], bytes]


@dataclass
class Batch:
    records: list[LogRecord]
    segment: int | None = None
    """The segment that holds the batch, or None until that is known."""


@dataclass
class Model:
    """The appended batches, and how many of them must survive. Payloads are unique."""

    batches: list[Batch] = field(default_factory=list)
    synced: int = 0
    """The number of batches that recovery must find."""
    serial: int = 0
    released: int = 0
    """Segments below this number may have been removed."""
    gone: list[LogRecord] = field(default_factory=list)
    """The records of removed segments."""

    def batch(self, sizes: Sequence[int]) -> Batch:
        """Returns a new batch with records of these sizes. Every third record is sticky."""
        records = []
        for size in sizes:
            self.serial += 1
            kind = STICKY if self.serial % 3 == 0 else 1
            # Sticky records are small, because each segment repeats them.
            length = size % 70 if kind == STICKY else size
            payload = b"%08d" % self.serial + b"p" * length
            records.append(LogRecord(self.serial % 4, kind, payload))
        return Batch(records)

    def settle(self, visited: RecordCollector, oldest: int) -> None:
        """Checks the records recovered from segment `oldest` on, and updates the model to match."""
        assert oldest == 1 or oldest <= self.released
        self._drop_before(oldest)
        found = self._without_checkpoints(visited)
        count = 0
        rest = found
        for batch in self.batches:
            if [record for record, _ in rest[: len(batch.records)]] != batch.records:
                break
            batch.segment = rest[0][1].segment
            rest = rest[len(batch.records) :]
            count += 1
        assert rest == [], "a partial batch, or records that are reordered or were never appended"
        assert count >= self.synced, "a synced batch was lost"
        del self.batches[count:]
        self.synced = count
        everything = [*self.gone, *(record for batch in self.batches for record in batch.records)]
        assert sticky_of(visited.records) == sticky_of(everything)

    def _drop_before(self, segment: int) -> None:
        while self.batches and (self.batches[0].segment or segment) < segment:
            self.gone += self.batches.pop(0).records
            self.synced = max(self.synced - 1, 0)

    def _without_checkpoints(self, visited: RecordCollector) -> list[tuple[LogRecord, LogPosition]]:
        """Drops the sticky records that checkpoints repeat, after checking they are the latest."""
        seen = {record.payload for record in self.gone}
        state = sticky_of(self.gone)
        found: list[tuple[LogRecord, LogPosition]] = []
        for record, position in zip(visited.records, visited.positions, strict=True):
            if record.payload in seen:
                assert state.get((record.group, record.kind)) == record.payload
                continue
            seen.add(record.payload)
            state |= sticky_of([record])
            found.append((record, position))
        return found


def sticky_of(records: Sequence[LogRecord]) -> Sticky:
    return {(each.group, each.kind): each.payload for each in records if each.kind == STICKY}


def recover(files: MemoryFileSystem, model: Model) -> CommitLog:
    """Opens the log, checks it against the model, and reads back the last recovered records."""
    visited = RecordCollector()
    log = CommitLog.open(files, FOLDER, OPTIONS, visited)
    model.settle(visited, log.oldest_segment)
    check_reads(log, visited.positions[-5:], visited.records[-5:])
    check_space(log, files)
    return log


def check_reads(log: CommitLog, positions: list[LogPosition], records: list[LogRecord]) -> None:
    for position, record in zip(positions, records, strict=True):
        assert log.read(position) == record.payload


def check_space(log: CommitLog, files: MemoryFileSystem) -> None:
    assert log.bytes_on_disk == log_bytes(files)
    assert log.spares <= 1


def append(files: MemoryFileSystem, log: CommitLog, model: Model, sizes: Sequence[int]) -> None:
    batch = model.batch(sizes)
    # Add the batch to the model first: it may be recovered even if the write fails.
    model.batches.append(batch)
    positions = log.append(batch.records)
    batch.segment = positions[0].segment
    check_reads(log, positions, batch.records)
    check_space(log, files)
    model.synced = len(model.batches)


def release(log: CommitLog, model: Model, kept: int) -> None:
    """Releases all segments except the active one and the `kept` before it."""
    before = max(log.active_segment - kept, 1)
    model.released = max(model.released, before)
    log.release(before)


SIZES = st.lists(st.integers(0, 200), min_size=1, max_size=4) | st.just([600]) | st.just([0] * 20)
UPKEEP = st.sampled_from(["prepare", "retire", "end segment"])
STEPS = st.lists(SIZES | UPKEEP | st.integers(0, 2), max_size=10)
"""The steps between two restarts: append, do upkeep, or release all but the last N segments."""
Step = list[int] | str | int
END = st.sampled_from(["power", "power", "process", "close", "failed sync", "failed write"])


def run_step(files: MemoryFileSystem, log: CommitLog, model: Model, step: Step) -> None:
    match step:
        case "prepare":
            log.preallocate()
            check_space(log, files)
        case str():
            log.retire_files(ends_segment=step == "end segment")
            check_space(log, files)
        case int():
            release(log, model, step)
        case sizes:
            append(files, log, model, sizes)


@settings(max_examples=100)
@given(
    incarnations=st.lists(st.tuples(STEPS, END, st.integers(0, 60)), min_size=1, max_size=6),
    seed=st.integers(0, 1 << 32),
)
@example(incarnations=[([[10], [10], [10]], "power", 60)] * 6, seed=1)
@example(incarnations=[([[300], 0, [300], "prepare"] * 3, "power", 40)] * 6, seed=2)
def test_recovery_matches_the_model_after_random_crashes_and_failures(
    incarnations: list[tuple[list[Step], str, int]], seed: int
) -> None:
    random = Random(seed)
    files = MemoryFileSystem()
    model = Model()
    for steps, end, operations in incarnations:
        # The power may fail during recovery, during an append, or after the last step.
        with contextlib.suppress(OSError, CommitLogFailed):
            if end == "power":
                files.fail_all_after(operations)
            log = recover(files, model)
            if end.startswith("failed"):
                files.fail(end.removeprefix("failed "), after=operations % 9)
            for step in steps:
                run_step(files, log, model, step)
            if end == "close":
                log.close()
                model.synced = len(model.batches)
        if end in ("power", "close", "failed write"):
            files.crash(random)
        else:
            files.restart()
    recover(files, model)


SCENARIO: list[Step] = [
    [5, 100, 0],
    [20],
    [150, 30],
    [40],
    [600],
    "prepare",
    [1, 2, 3],
    0,
    [120, 120],
    [220, 120],
    "prepare",
    [300],
    1,
    [320],
    [330],
    0,
    [340],
    "retire",
    "end segment",
    [310, 5],
    1,
    [350],
    [300],
]
"""Creates segments from scratch, from preallocated spares, and from released segments."""


def run_scenario(files: MemoryFileSystem, model: Model) -> CommitLog:
    log = recover(files, model)
    for step in SCENARIO:
        run_step(files, log, model, step)
    log.close()
    return log


def test_the_scenario_covers_released_recycled_and_new_segments() -> None:
    files = MemoryFileSystem()
    log = run_scenario(files, Model())
    assert log.active_segment > log.segments, "segments were released"
    recycled = [
        decode_segment_header(files.contents(path_of(number)), "", number).is_recycled
        for number in range(log.oldest_segment, log.active_segment + 1)
    ]
    assert any(recycled)
    assert not all(recycled)


@pytest.mark.parametrize("torn", [None, 1, 2, 3, 4, 5], ids=lambda seed: f"torn {seed}")
def test_the_log_survives_a_power_loss_at_every_file_operation(torn: int | None) -> None:
    files = MemoryFileSystem()
    run_scenario(files, Model())
    total = files.operations
    assert total > 80
    for point in range(total):
        files = MemoryFileSystem()
        model = Model()
        files.fail_all_after(point)
        with pytest.raises((OSError, CommitLogFailed)):
            run_scenario(files, model)
        files.crash(None if torn is None else Random(1000 * torn + point))
        run_scenario(files, model)
        files.crash()
        recover(files, model)
        appends = sum(isinstance(step, list) for step in SCENARIO)
        assert len(model.gone) > 0
        assert model.serial >= appends


@pytest.mark.parametrize("operation", ["rename", "remove", "create", "allocate", "sync_folder"])
def test_any_failing_operation_on_a_file_stops_the_log_and_loses_nothing(operation: str) -> None:
    met = 0
    for after in range(20):
        files = MemoryFileSystem()
        model = Model()
        log = recover(files, model)
        files.fail(operation, after=after)
        try:
            for step in SCENARIO:
                run_step(files, log, model, step)
        except CommitLogFailed:
            met += 1
        files.crash(Random(after))
        run_scenario(files, model)
    assert met > 0


def test_simulated_crashes_produce_many_different_torn_tails() -> None:
    """Without torn tails, the tests above would prove little."""
    cuts = set()
    for seed in range(60):
        files = MemoryFileSystem()
        model = Model()
        log = recover(files, model)
        append(files, log, model, [50])
        model.batches.append(model.batch([60] * 5))
        write_without_sync(log, model.batches[-1].records)
        files.crash(Random(seed))
        log = recover(files, model)
        if log.recovery.cut is not None:
            cuts.add((log.recovery.cut.offset, log.recovery.cut.bytes_cut))
    assert len(cuts) > 10
