"""The real implementations of `environment.py`: clock, files, and a thread for blocking work.

No other module of the node asks the operating system for the time or for a file. Only the engine
manages its own files.
"""

import asyncio
import contextlib
import errno
import fcntl
import os
import shutil
import sys
import time
from collections import OrderedDict
from collections.abc import Callable, Sequence
from queue import SimpleQueue
from threading import Lock as Mutex
from threading import Thread
from typing import Final

from kvstore.durable import NOT_SUPPORTED, sync_descriptor
from kvstore.system.boot_time import boot_time
from kvstore.system.environment import File, FileLock
from kvstore.system.file_errors import FileErrorKind, classify_error

_FILE_MODE: Final = 0o600
_FOLDER_MODE: Final = 0o700
_IOV_MAX: Final = max(os.sysconf("SC_IOV_MAX"), 16)
"""Falls back to the POSIX minimum if the system reports no limit."""
_OPEN_FOLDERS_MAX: Final = 4


class SystemClock:
    """The machine's clocks."""

    __slots__ = ("monotonic_s",)

    def __init__(self) -> None:
        self.monotonic_s: Callable[[], float] = time.monotonic
        """Returns monotonic seconds. A method would double the cost of this frequent call."""

    def boot_us(self) -> int:
        """Returns monotonic microseconds, including time spent suspended."""
        return int(boot_time() * 1_000_000)

    def wall_ms(self) -> int:
        """Returns the Unix time in milliseconds."""
        return time.time_ns() // 1_000_000


class SystemFile:
    """Implements `File` on a descriptor. `pread` may run concurrently with a write, but `close`
    must not."""

    __slots__ = ("_descriptor",)

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor

    def pread(self, length: int, offset: int) -> bytes:
        """Reads `length` bytes at `offset`; fewer only at the end of the file."""
        data = os.pread(self._descriptor, length, offset)
        # A read may end early without being at the end of the file (signals, 2 GiB).
        while 0 < len(data) < length:
            more = os.pread(self._descriptor, length - len(data), offset + len(data))
            if not more:
                break
            data += more
        return data

    def pwritev(self, parts: Sequence[bytes], offset: int) -> None:
        """Writes all of `parts` consecutively, starting at `offset`."""
        for start in range(0, len(parts), _IOV_MAX):
            buffers = parts[start : start + _IOV_MAX]
            offset += self._write_all(buffers, offset)

    def _write_all(self, buffers: Sequence[bytes], offset: int) -> int:
        """Writes at most _IOV_MAX `buffers`; returns their total size in bytes."""
        total = sum(map(len, buffers))
        if total == 0:
            return 0
        written = os.pwritev(self._descriptor, buffers, offset) if hasattr(os, "pwritev") else 0
        if written == total:
            return total
        # A short write: the kernel stopped at a signal, at 2 GiB or on a full disk. Write the rest
        # as one buffer, which raises if the disk is full.
        rest = memoryview(b"".join(buffers))
        while written < total:
            count = os.pwrite(self._descriptor, rest[written:], offset + written)
            if count == 0:
                raise OSError(errno.EIO, "a write came to a halt without an error")
            written += count
        return total

    def sync(self) -> None:
        """Makes the written data and the file size durable."""
        sync_descriptor(self._descriptor, data_only=True)

    def allocate(self, length: int) -> None:
        """Reserves `length` bytes, or only extends the file if the file system cannot reserve."""
        if length <= 0:
            return
        if hasattr(os, "posix_fallocate"):
            try:
                os.posix_fallocate(self._descriptor, 0, length)
            except OSError as problem:
                if problem.errno not in NOT_SUPPORTED:
                    raise
            else:
                return
        if self.size() < length:
            os.ftruncate(self._descriptor, length)

    def truncate(self, length: int) -> None:
        """Shortens the file, or extends it with zeros."""
        os.ftruncate(self._descriptor, length)

    def size(self) -> int:
        """Returns the size in bytes."""
        return os.fstat(self._descriptor).st_size

    def is_deleted(self) -> bool:
        """Returns whether the file has no name left."""
        return os.fstat(self._descriptor).st_nlink == 0

    def close(self) -> None:
        """Closes the file. A second call does nothing, since the descriptor may be reused."""
        descriptor, self._descriptor = self._descriptor, -1
        if descriptor >= 0:
            os.close(descriptor)


class SystemLock(SystemFile):
    """An flock. It belongs to the open file, so a second attempt fails even in this process."""

    __slots__ = ()

    def release(self) -> None:
        """Releases the lock by closing the file."""
        self.close()


class SystemFileSystem:
    """The machine's file system. Files that it creates are readable only by the node's user.

    Recently synced directories are kept open, so that syncing them again needs no new file
    descriptor. Otherwise, if descriptors ran out while the commit log was adding a segment,
    the log could neither complete nor undo that step.
    """

    __slots__ = ("_folders", "_mutex")

    def __init__(self) -> None:
        self._folders: OrderedDict[str, int] = OrderedDict()
        self._mutex = Mutex()  # the log's thread syncs folders, too

    def open(self, path: str, *, create: bool = False) -> File:
        """Opens a file for reading and writing. `create` creates it, and fails if it exists."""
        flags = os.O_RDWR | os.O_CLOEXEC | (os.O_CREAT | os.O_EXCL if create else 0)
        return SystemFile(os.open(path, flags, _FILE_MODE))

    def names_in(self, folder: str) -> list[str]:
        """Returns the sorted names in `folder`."""
        return sorted(os.listdir(folder))

    def exists(self, path: str) -> bool:
        """Returns whether `path` exists. Raises OSError if that cannot be determined."""
        try:
            os.stat(path)
        except FileNotFoundError:
            return False
        return True

    def make_folder(self, path: str) -> None:
        """Durably creates the directory `path` and any missing parents."""
        path = os.path.abspath(path)
        missing: list[str] = []
        while not os.path.isdir(path) and path != os.path.dirname(path):
            missing.append(path)
            path = os.path.dirname(path)
        # The deepest existing directory may come from a call that crashed before its sync. If its
        # parent is unreadable, this user did not create it.
        with contextlib.suppress(PermissionError):
            self.sync_folder(os.path.dirname(path))
        for folder in reversed(missing):
            try:
                os.mkdir(folder, _FOLDER_MODE)
            except FileExistsError:
                if not os.path.isdir(folder):
                    raise NotADirectoryError(errno.ENOTDIR, "not a folder", folder) from None
            self.sync_folder(os.path.dirname(folder))

    def rename(self, source: str, target: str) -> None:
        """Atomically renames `source`, replacing `target`."""
        os.replace(source, target)

    def remove(self, path: str) -> None:
        """Removes a file."""
        os.unlink(path)

    def remove_folder(self, path: str) -> None:
        """Removes a directory tree."""
        shutil.rmtree(path)

    def sync_folder(self, path: str) -> None:
        """Makes the entries of a directory durable."""
        with self._mutex:
            sync_descriptor(self._opened_folder(path))

    def _opened_folder(self, path: str) -> int:
        if path in self._folders and not _refers_to(self._folders[path], path):
            os.close(self._folders.pop(path))  # the directory was replaced
        if path not in self._folders:
            self._folders[path] = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            if len(self._folders) > _OPEN_FOLDERS_MAX:
                os.close(self._folders.popitem(last=False)[1])
        self._folders.move_to_end(path)
        return self._folders[path]

    def __del__(self) -> None:
        while self._folders:
            os.close(self._folders.popitem()[1])

    def free_bytes(self, path: str) -> int:
        """Returns the space available to this user on the file system that holds `path`."""
        found = os.statvfs(path)
        # some file systems report only one
        return found.f_bavail * (found.f_frsize or found.f_bsize)

    def lacks_inodes(self, path: str) -> bool:
        """Returns whether the file system that holds `path` counts inodes, and has none left."""
        found = os.statvfs(path)
        return found.f_files > 0 and found.f_favail == 0

    def lock(self, path: str, holder: bytes) -> FileLock:
        """Locks the file at `path` and writes `holder` to it. Raises BlockingIOError if held."""
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, _FILE_MODE)
        try:
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            os.ftruncate(descriptor, 0)
            try:
                os.pwrite(descriptor, holder, 0)
            except OSError as problem:
                if classify_error(problem) is FileErrorKind.DAMAGE:
                    raise
        except BaseException:
            os.close(descriptor)
            raise
        return SystemLock(descriptor)


def _refers_to(descriptor: int, path: str) -> bool:
    """Returns whether `descriptor` still refers to the directory at `path`."""
    found, opened = os.stat(path), os.fstat(descriptor)
    return (found.st_dev, found.st_ino) == (opened.st_dev, opened.st_ino)


class ThreadWorker:
    """Runs jobs in a thread, in order, and hands their results to the event loop.

    With `threads_max`, it starts further threads while jobs would otherwise wait. On Linux, these
    do not preempt the event loop when they wake up. The threads are not daemons, so the process
    cannot exit during a job. The owner must call `close`.
    """

    __slots__ = ("_closed", "_jobs", "_loop", "_name", "_queue", "_threads", "_threads_max")

    def __init__(
        self, loop: asyncio.AbstractEventLoop, *, name: str = "kvstore-worker", threads_max: int = 1
    ) -> None:
        self._loop = loop
        self._name = name
        self._threads_max = threads_max
        self._queue: SimpleQueue[Callable[[], None] | None] = SimpleQueue()
        self._closed = False
        self._jobs = 0
        """The number of jobs whose outcome has not reached the event loop."""
        self._threads: list[Thread] = []
        self._start_thread()

    def _start_thread(self) -> None:
        thread = Thread(target=self._run, name=self._name, daemon=False)
        thread.start()
        self._threads.append(thread)

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Queues `job`, whose outcome goes to `done` on the loop. Raises RuntimeError if closed."""
        if self._closed:
            raise RuntimeError("the worker is closed")

        def run() -> None:
            outcome: T | BaseException
            try:
                outcome = job()
            except BaseException as problem:  # the owner decides what any failure means
                outcome = problem
            try:
                self._loop.call_soon_threadsafe(self._report, done, outcome)
            except RuntimeError:
                return  # the loop is closed, so nobody is waiting

        self._jobs += 1
        if self._threads_max > len(self._threads) < self._jobs:
            try:
                self._start_thread()
            except RuntimeError:  # the system allows no more threads
                self._threads_max = len(self._threads)
        self._queue.put(run)

    def _report[T](self, done: Callable[[T], None], outcome: T) -> None:
        self._jobs -= 1
        done(outcome)

    def close(self) -> None:
        """Blocks until the last job has run, and stops the threads. Idempotent."""
        if not self._closed:
            self._closed = True
            for _ in self._threads:
                self._queue.put(None)
        for thread in self._threads:
            thread.join()

    def _run(self) -> None:
        if self._threads_max > 1:
            _schedule_as_batch()
        while (run := self._queue.get()) is not None:
            run()
            del run  # or an idle thread would keep the data of its last job


def _schedule_as_batch() -> None:
    """Gives this thread Linux's policy SCHED_BATCH, if possible. Its share of the CPU stays equal.

    A lower priority could make the event loop wait for a thread that holds the GIL and cannot run.
    """
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            if os.sched_getscheduler(0) == os.SCHED_OTHER:
                os.sched_setscheduler(0, os.SCHED_BATCH, os.sched_param(0))
