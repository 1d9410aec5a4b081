"""Inspects a log without changing it, and reads as much as possible, even past damage.

Used to examine the files of a stopped node. Startup uses recovery.py instead, which refuses to open
a log with anything that is reported as damage here.
"""

import posixpath
from dataclasses import dataclass, field
from enum import StrEnum, unique

from kvstore.errors import CorruptionError
from kvstore.server.commitlog.file_names import is_spare_name, segment_name, segment_of_name
from kvstore.server.commitlog.log_format import LogPosition, SegmentHeader
from kvstore.server.commitlog.log_reader import RecordVisitor
from kvstore.server.commitlog.recovery import read_header, read_segment
from kvstore.server.commitlog.segment_files import SegmentFiles, size_of
from kvstore.server.commitlog.sync_mark import read_mark
from kvstore.system.environment import FileSystem


@unique
class SegmentState(StrEnum):
    """The condition in which a segment was found."""

    WHOLE = "whole"
    TORN = "torn"
    """The last write is incomplete, and startup will truncate it."""
    DAMAGED = "damaged"
    """A batch that had been synced is unreadable. Earlier batches can be read."""
    UNREADABLE = "unreadable"
    """The segment's header is damaged."""
    MISSING = "missing"
    RELEASED = "released"
    """The segment is no longer part of the log, and startup will remove it."""


@dataclass(frozen=True, slots=True)
class LogFinding:
    """A problem in the log: damage or a torn tail."""

    file: str
    byte: int
    problem: str
    is_damage: bool
    """True for damage, which prevents startup; False for a torn tail, which startup truncates."""


@dataclass(frozen=True, slots=True)
class SurveyedSegment:
    """What an offline inspection found in one segment, with sizes and offsets in bytes."""

    segment: int
    file: str
    state: SegmentState
    size: int = 0
    used: int = 0
    """The offset after the last complete batch."""
    first_batch: int | None = None
    last_batch: int | None = None
    """The number of the last readable batch, or None if there is none."""
    records: int = 0
    is_recycled: bool = False


@dataclass(slots=True)
class LogSurvey:
    """What an offline inspection found in a commit log: its segments, disk usage and problems."""

    segments: list[SurveyedSegment] = field(default_factory=list)
    """The segments in order, including any that are missing or no longer needed."""
    spares: int = 0
    bytes_on_disk: int = 0
    findings: list[LogFinding] = field(default_factory=list)


class LogSurveyor:
    """Inspects a commit log without changing it, even past damage, and can then read individual
    records."""

    def __init__(self, files: FileSystem, folder: str) -> None:
        self._files = files
        self._folder = folder
        self._readers = SegmentFiles(files, folder, open_max=16)
        self._headers: dict[int, SegmentHeader] = {}
        self._survey = LogSurvey()

    def survey(self, visit: RecordVisitor) -> LogSurvey:
        """Passes all readable records to `visit` in write order, and returns the survey.

        Raises ConfigurationError for a newer format, and OSError if the disk fails.
        """
        survey = self._survey
        names = self._files.names_in(self._folder) if self._files.exists(self._folder) else []
        ours = [name for name in names if is_spare_name(name) or segment_of_name(name) is not None]
        sizes = {name: size_of(self._files, posixpath.join(self._folder, name)) for name in ours}
        synced = read_mark(self._files, self._folder)
        survey.bytes_on_disk = sum(sizes.values())
        survey.spares = sum(map(is_spare_name, ours))
        present = sorted(n for n in map(segment_of_name, ours) if n is not None)
        problems = {number: self._read_header(number) for number in present}
        newest = max(self._headers, default=0)
        expected = self._headers[newest].oldest_segment if newest else min(present, default=1)
        for number in present:
            size = sizes[segment_name(number)]
            if number < expected:
                self._record_segment(number, SegmentState.RELEASED, size)
                continue
            if number > expected:
                self._record_missing(expected, number - 1, number)
            expected = number + 1
            if number not in self._headers:
                self._record_finding(number, 0, problems[number], is_damage=True)
                self._record_segment(number, SegmentState.UNREADABLE, size)
            else:
                self._survey_segment(number, visit, is_last=number == present[-1], synced=synced)
        return survey

    def read(self, position: LogPosition) -> bytes:
        """Returns the payload of the visited record at `position`. Raises CorruptionError."""
        return self._readers.read(self._headers[position.segment], position)

    def close(self) -> None:
        """Closes all files."""
        self._readers.close()

    def _survey_segment(
        self, number: int, visit: RecordVisitor, *, is_last: bool, synced: int
    ) -> None:
        header, path = self._headers[number], self._readers.path(number)
        successor = self._headers.get(number + 1)
        found = read_segment(self._files, path, header, successor, visit, synced if is_last else 0)
        scan, tail = found.scan, found.tail
        state = SegmentState.WHOLE
        if found.damage:
            state = SegmentState.DAMAGED
            self._record_finding(number, scan.stopped, found.damage, is_damage=True)
        elif is_last and tail is not None and tail.bytes_torn:
            state = SegmentState.TORN
            problem = f"an unfinished last write of {tail.bytes_torn} bytes, never acknowledged"
            self._record_finding(number, scan.end, problem, is_damage=False)
        self._survey.segments.append(
            SurveyedSegment(
                number,
                segment_name(number),
                state,
                found.size,
                scan.end,
                header.first_batch,
                scan.next_batch - 1 if scan.next_batch > header.first_batch else None,
                scan.records,
                header.is_recycled,
            )
        )
        if is_last and scan.is_sealed:
            self._record_missing(number + 1, number + 1, number)

    def _read_header(self, number: int) -> str:
        """Reads and stores a segment's header. Returns what is wrong with it, or ""."""
        try:
            self._headers[number] = read_header(self._files, self._folder, number)
        except CorruptionError as problem:
            return str(problem).removeprefix(f"{self._readers.path(number)}: ")
        return ""

    def _record_missing(self, first: int, last: int, witness: int) -> None:
        """Records that segments `first` to `last` are missing, as segment `witness` proves."""
        which = "the file is" if first == last else f"this file and all to {segment_name(last)} are"
        problem = f"{which} missing, though segment {witness} says that the log has more"
        self._record_finding(first, 0, problem, is_damage=True)
        self._record_segment(first, SegmentState.MISSING, 0)

    def _record_segment(self, number: int, state: SegmentState, size: int) -> None:
        self._survey.segments.append(SurveyedSegment(number, segment_name(number), state, size))

    def _record_finding(self, number: int, byte: int, problem: str, *, is_damage: bool) -> None:
        finding = LogFinding(self._readers.path(number), byte, problem, is_damage)
        self._survey.findings.append(finding)
