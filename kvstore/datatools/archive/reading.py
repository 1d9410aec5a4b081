"""Reads and verifies the files of an archive, and reports damaged ones to the timeline."""

import io
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import BinaryIO, Final

from kvstore.backup.increment_file import IncrementReader, StoredMark
from kvstore.backup.reader import BackupReader
from kvstore.datatools.archive.names import Base, Increment
from kvstore.datatools.archive.store import Store
from kvstore.datatools.archive.timeline import Timeline
from kvstore.errors import ConfigurationError, CorruptionError

SAMPLE_FILES_MAX: Final = 500
SAMPLE_BYTES_MAX: Final = 64 << 20
_PREFETCH_BYTES_MAX: Final = 1 << 20
"""The size up to which a file is read ahead into memory."""


class DamagedFile(CorruptionError):
    """A file of an archive is damaged or missing."""

    def __init__(self, message: str, name: str = "") -> None:
        super().__init__(message)
        self.name = name


@contextmanager
def open_file(
    store: Store, file: Base | Increment, data: bytes | None = None
) -> Iterator[BinaryIO]:
    """Opens `file`, unless `data` has its contents. Turns a reader's errors into DamagedFile."""
    try:
        with store.open(file.name) if data is None else io.BytesIO(data) as opened:
            try:
                yield opened
            except (CorruptionError, ConfigurationError) as problem:
                raise DamagedFile(str(problem), file.name) from problem
    except FileNotFoundError as problem:
        raise DamagedFile(f"{store.describe(file.name)} is missing", file.name) from problem


def read_increment(store: Store, increment: Increment, file: BinaryIO) -> IncrementReader:
    """Returns a reader of `file`. Raises CorruptionError unless the file is `increment`."""
    path = store.describe(increment.name)
    reader = IncrementReader(file, path)
    if reader.mark.time_ms != increment.time_ms:
        raise CorruptionError(f"{path} is damaged: it has the contents of another increment")
    return reader


def read_mark(store: Store, increment: Increment) -> StoredMark | None:
    """Returns the mark of `increment` without reading its changes, or None if it is damaged."""
    with suppress(DamagedFile), open_file(store, increment) as file:
        return read_increment(store, increment, file).mark
    return None


def require_successor(
    store: Store, increment: Increment, mark: StoredMark, previous: StoredMark
) -> None:
    """Raises DamagedFile unless `increment`, which leads to `mark`, starts at `previous`."""
    if not increment.begins_chain and mark.follows != previous.fingerprint:
        path = store.describe(increment.name)
        raise DamagedFile(f"{path} does not follow the increment before it", increment.name)


def verify_increment(
    store: Store, increment: Increment, data: bytes | None = None
) -> IncrementReader:
    """Reads all of `increment`, and returns the closed reader. Raises DamagedFile."""
    with open_file(store, increment, data) as file:
        reader = read_increment(store, increment, file)
        for _chunk in reader.chunks():
            store.require_open()
        return reader


class KeptFiles:
    """Keeps the contents of small files in memory, so that a second walk need not fetch them."""

    def __init__(self, bytes_max: int) -> None:
        self._room = bytes_max
        self._contents: dict[str, bytes] = {}

    def read(self, store: Store, file: Base | Increment) -> bytes | None:
        """Returns the contents of `file`, or None if the caller has to open it."""
        data = self._contents.get(file.name)
        if data is None and (data := _read_if_small(store, file)) and len(data) <= self._room:
            self._contents[file.name] = data
            self._room -= len(data)
        return data


def _read_if_small(store: Store, file: Base | Increment) -> bytes | None:
    if file.size > _PREFETCH_BYTES_MAX:
        return None
    try:
        with store.open(file.name) as opened:
            return opened.read(file.size + 1)
    except OSError:
        return None  # the caller tries again, and reports the error


def prefetched[F: Base | Increment](
    store: Store, files: Iterable[F], kept: KeptFiles | None = None
) -> Iterator[tuple[F, bytes | None]]:
    """Yields `files` in order, each with its contents if they were read ahead, or else None."""
    if store.parallel_reads == 1:
        yield from ((each, kept.read(store, each) if kept else None) for each in files)
        return

    def read(file: F) -> tuple[F, bytes | None]:
        return file, (kept.read if kept else _read_if_small)(store, file)

    pending: deque[Future[tuple[F, bytes | None]]] = deque()
    with ThreadPoolExecutor(store.parallel_reads) as pool:
        for file in files:
            pending.append(pool.submit(read, file))
            if len(pending) > store.parallel_reads:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()


def check_files(
    timeline: Timeline,
    files: Iterable[Base | Increment],
    advance: Callable[[int], None] = lambda _files: None,
) -> None:
    """Reads `files`, whose increments ascend, and reports the damaged ones to `timeline`."""
    store = timeline.store
    previous: tuple[int, StoredMark] | None = None
    for done, (each, data) in enumerate(prefetched(store, files), 1):
        try:
            if isinstance(each, Increment):
                mark = verify_increment(store, each, data).mark
                if previous is not None and previous[0] == each.number - 1:
                    require_successor(store, each, mark, previous[1])
                previous = each.number, mark
            else:
                with open_file(store, each, data) as file:
                    for _chunk in BackupReader(file, store.describe(each.name)).chunks():
                        store.require_open()
        except DamagedFile as problem:
            timeline.report(each.name, str(problem))
        advance(done)


def check_newest_files(timeline: Timeline) -> bool:
    """Checks as many of the newest files as take a few seconds. Returns whether those were all."""
    if not timeline.bases:
        return True
    first = max(0, timeline.newest_number - SAMPLE_FILES_MAX)
    increments = deque(timeline.increments(first), SAMPLE_FILES_MAX)
    candidates: list[Base | Increment] = [*increments, *timeline.bases]
    candidates.sort(key=lambda each: each.mark if isinstance(each, Base) else each.number)
    sample, bytes_left = [], SAMPLE_BYTES_MAX
    for each in reversed(candidates):
        if each.size <= bytes_left:
            sample.append(each)
            bytes_left -= each.size
    check_files(timeline, reversed(sample))
    oldest = increments[0].number if increments else first
    return len(sample) == len(candidates) and oldest <= timeline.bases[0].first
