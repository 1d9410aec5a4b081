"""An in-memory file system that, like a disk, loses what was not synced.

It keeps what the running process sees apart from what would survive a power cut. Each file has its
visible bytes, its durable bytes, and the writes that are waiting for a sync. Each folder keeps its
names in the same way.

`crash(random)` cuts the power: a random part of the unsynced writes survives, down to single bytes.
Without a random source, none of them survives. `restart()` ends only the process, and the OS keeps
its cache. Both invalidate open handles.

Failures are scheduled for one call (`fail`), last until a crash (`fail_all_after`), or come from
limited space (`capacity_bytes`). As on Linux, a failed sync discards the pending writes: the next
sync succeeds without saving them.
"""

import errno
import os
import posixpath
from collections.abc import Sequence
from dataclasses import dataclass, field
from random import Random

_TEAR_UNIT_BYTES = 64
"""The unit in which writes are torn. It is smaller than a sector, so harsher than a real disk."""
_UNBOUNDED_BYTES = 1 << 62


@dataclass(slots=True)
class _FileChange:
    """An unsynced change to a file: bytes at an offset, or a new size."""

    offset: int
    data: bytes
    size: int | None = None

    def apply(self, content: bytearray) -> None:
        if self.size is not None:
            _resize(content, self.size)
            return
        end = self.offset + len(self.data)
        if len(content) < end:
            _resize(content, end)
        content[self.offset : end] = self.data


@dataclass(slots=True)
class _Inode:
    """A file, independent of its names (an inode)."""

    content: bytearray = field(default_factory=bytearray)
    durable: bytearray = field(default_factory=bytearray)
    unsynced: list[_FileChange] = field(default_factory=list)
    flipped_bits: dict[int, int] = field(default_factory=dict)
    """By offset: the bits that reads return flipped, until that byte is written again."""

    def read_corrupted(self, offset: int, length: int) -> bytes:
        """Returns the bytes with the bit rot applied."""
        data = self.content[offset : offset + length]
        for position, bits in self.flipped_bits.items():
            if offset <= position < offset + len(data):
                data[position - offset] ^= bits
        return bytes(data)


@dataclass(slots=True)
class _NameChange:
    """The atomic change that one create, rename or remove makes to the names in a folder."""

    removed_name: str | None
    name: str | None
    node: _Inode | None

    def apply(self, names: dict[str, _Inode]) -> None:
        if self.removed_name is not None:
            names.pop(self.removed_name, None)
        if self.name is not None and self.node is not None:
            names[self.name] = self.node


@dataclass(slots=True)
class _Folder:
    """A directory: its visible entries, its durable entries, and the unsynced changes."""

    names: dict[str, _Inode] = field(default_factory=dict)
    durable: dict[str, _Inode] = field(default_factory=dict)
    unsynced: list[_NameChange] = field(default_factory=list)

    def change(self, change: _NameChange) -> None:
        change.apply(self.names)
        self.unsynced.append(change)


@dataclass(slots=True)
class _ScheduledError:
    """An I/O error that hits `operation` after `after` more successful calls."""

    operation: str
    after: int
    error: int


class MemoryFileSystem:
    """Implements `FileSystem` in memory, with simulated power cuts and I/O errors.

    Paths may be absolute or relative, but are not normalized.
    """

    def __init__(self, capacity_bytes: int | None = None) -> None:
        self.capacity_bytes = capacity_bytes
        self.operations = 0
        """The number of modifying or syncing calls so far. A fault can be injected at each call."""
        self.restarts = 0
        self.is_inspected = False
        """Set while a checker reads. Failures, call counting and bit rot are then suspended."""
        self._folders: dict[str, _Folder] = {"/": _Folder(), "": _Folder()}
        self._locks: set[str] = set()
        self._faults: list[_ScheduledError] = []
        self._fail_all_after: int | None = None

    # FileSystem

    def open(self, path: str, *, create: bool = False) -> MemoryFile:
        """Opens a file or, with `create`, creates a file that must not exist yet."""
        folder, name = self._split_path(path)
        if path in self._folders:
            raise _error(errno.EISDIR, path)
        node = folder.names.get(name)
        if create:
            if node is not None:
                raise _error(errno.EEXIST, path)
            self.begin_operation("create", path)
            node = _Inode()
            folder.change(_NameChange(None, name, node))
        if node is None:
            raise _error(errno.ENOENT, path)
        return MemoryFile(self, node, path)

    def names_in(self, folder: str) -> list[str]:
        """Returns the sorted names of the files and folders in `folder`."""
        names = list(self._folder(folder).names)
        prefix = folder.rstrip("/") + "/"
        inner = [each for each in self._folders if each.startswith(prefix) and each != "/"]
        return sorted(
            names + [each[len(prefix) :] for each in inner if "/" not in each[len(prefix) :]]
        )

    def exists(self, path: str) -> bool:
        """Returns whether there is a file or folder at `path`."""
        if path in self._folders:
            return True
        try:
            folder, name = self._split_path(path)
        except FileNotFoundError:
            return False
        return name in folder.names

    def make_folder(self, path: str) -> None:
        """Creates a folder and its parents, unless it exists."""
        if path in self._folders:
            return
        parent = posixpath.dirname(path)
        self.make_folder(parent)
        if posixpath.basename(path) in self._folders[parent].names:
            raise _error(errno.ENOTDIR, path)
        self.begin_operation("make_folder", path)
        self._folders[path] = _Folder()

    def rename(self, source: str, target: str) -> None:
        """Renames a file or a folder. Renaming a folder is durable at once."""
        if source in self._folders:
            self._rename_folder(source, target)
            return
        source_folder, source_name = self._split_path(source)
        target_folder, target_name = self._split_path(target)
        node = source_folder.names.get(source_name)
        if node is None:
            raise _error(errno.ENOENT, source)
        self.begin_operation("rename", source)
        if source_folder is target_folder:
            source_folder.change(_NameChange(source_name, target_name, node))
        else:
            target_folder.change(_NameChange(None, target_name, node))
            source_folder.change(_NameChange(source_name, None, None))

    def _rename_folder(self, source: str, target: str) -> None:
        self._folder(posixpath.dirname(target))
        if target in self._folders:
            raise _error(errno.ENOTEMPTY, target)
        self.begin_operation("rename", source)
        for path in self._subtree(source):
            self._folders[target + path[len(source) :]] = self._folders.pop(path)

    def remove_folder(self, path: str) -> None:
        """Removes a folder with its contents. The removal is durable at once."""
        self._folder(path)
        self.begin_operation("remove", path)
        for each in self._subtree(path):
            del self._folders[each]

    def _subtree(self, path: str) -> Sequence[str]:
        """Returns the folder at `path` and all folders below it."""
        return [each for each in self._folders if each == path or each.startswith(path + "/")]

    def remove(self, path: str) -> None:
        """Removes a file. The removal is durable once the folder is synced."""
        folder, name = self._split_path(path)
        if name not in folder.names:
            raise _error(errno.ENOENT, path)
        self.begin_operation("remove", path)
        folder.change(_NameChange(name, None, None))

    def sync_folder(self, path: str) -> None:
        """Makes the names in a folder durable."""
        folder = self._folder(path)
        self.begin_operation("sync_folder", path)
        for change in folder.unsynced:
            change.apply(folder.durable)
        folder.unsynced.clear()

    def free_bytes(self, path: str) -> int:
        """Returns the space that is left under `capacity_bytes`."""
        self._folder(path)
        if self.capacity_bytes is None:
            return _UNBOUNDED_BYTES
        return max(0, self.capacity_bytes - self.used_bytes)

    def lacks_inodes(self, path: str) -> bool:
        """Returns False: the number of files has no limit."""
        return False

    def lock(self, path: str, holder: bytes) -> MemoryLock:
        """Locks a file and writes `holder` into it. Raises OSError if it is already locked."""
        if not self.exists(path):
            self.open(path, create=True).close()
        if path in self._locks:
            raise _error(errno.EWOULDBLOCK, path)
        file = self.open(path)
        file.truncate(0)
        try:
            file.pwritev((holder,), 0)
        except OSError as problem:
            if problem.errno != errno.ENOSPC:
                raise
        file.close()
        self._locks.add(path)
        return MemoryLock(self, path)

    # Fault injection and helpers for tests

    def fail(self, operation: str, error: int = errno.EIO, *, after: int = 0) -> None:
        """Makes one future call of `operation` fail, after `after` successful ones.

        The operations are create, write, sync, allocate, truncate, read, rename, remove,
        make_folder and sync_folder. A failing write still writes its first half.
        """
        self._faults.append(_ScheduledError(operation, after, error))

    def fail_all_after(self, operations: int) -> None:
        """Allows `operations` more modifying or syncing calls, then fails all until `crash`."""
        self._fail_all_after = self.operations + operations

    def crash(self, random: Random | None = None) -> None:
        """Cuts the power and restarts. With `random`, part of the unsynced changes survives."""
        nodes: dict[int, _Inode] = {}
        for folder in self._folders.values():
            kept = 0 if random is None else random.randint(0, len(folder.unsynced))
            for name_change in folder.unsynced[:kept]:
                name_change.apply(folder.durable)
            folder.unsynced.clear()
            folder.names = dict(folder.durable)
            nodes |= {id(node): node for node in folder.names.values()}
        for node in nodes.values():
            if random is not None:
                for change in node.unsynced:
                    _apply_torn(change, node.durable, random)
            node.unsynced.clear()
            node.content = bytearray(node.durable)
        self.restart()

    def restart(self) -> None:
        """Simulates a process restart, which drops only handles, locks and scheduled faults."""
        self.restarts += 1
        self._locks.clear()
        self._faults.clear()
        self._fail_all_after = None

    def contents(self, path: str) -> bytes:
        """Returns the current content of a file."""
        return bytes(self._node(path).content)

    def replace(self, path: str, content: bytes) -> None:
        """Durably replaces a file's content, to simulate damage or another program's writes."""
        node = self._node(path)
        node.content = bytearray(content)
        node.durable = bytearray(content)
        node.unsynced.clear()

    def flip_bits(self, path: str, offset: int, bits: int) -> None:
        """Makes reads of the byte at `offset` return `bits` flipped."""
        self._node(path).flipped_bits[offset] = bits

    def put(self, path: str, content: bytes) -> None:
        """Creates a durable file with `content`."""
        folder, name = self._split_path(path)
        folder.names[name] = folder.durable[name] = _Inode()
        self.replace(path, content)

    def clear_faults(self) -> None:
        """Cancels all scheduled failures and removes the capacity limit."""
        self._faults.clear()
        self._fail_all_after = None
        self.capacity_bytes = None

    @property
    def used_bytes(self) -> int:
        """The total size of all files."""
        return sum(
            len(each.content) for folder in self._folders.values() for each in folder.names.values()
        )

    def copy(self) -> MemoryFileSystem:
        """Returns a file system with the same files, all of them durable."""
        clone = MemoryFileSystem(self.capacity_bytes)
        for path, folder in self._folders.items():
            clone._folders[path] = _Folder()
            for name, node in folder.names.items():
                content = bytes(node.content)
                copied = _Inode(bytearray(content), bytearray(content))
                clone._folders[path].names[name] = copied
                clone._folders[path].durable[name] = copied
        return clone

    # Used by open files and locks

    def begin_operation(self, operation: str, path: str) -> None:
        """Counts an operation, and raises the failure that is scheduled for it, if any."""
        if self.is_inspected:
            return
        if operation != "read":
            if self._fail_all_after is not None and self.operations >= self._fail_all_after:
                raise _error(errno.EIO, path)
            self.operations += 1
        for fault in self._faults:
            if fault.operation == operation:
                if fault.after == 0:
                    self._faults.remove(fault)
                    raise _error(fault.error, path)
                fault.after -= 1

    def check_space(self, node: _Inode, size: int, path: str) -> None:
        """Raises ENOSPC when `node` cannot grow to `size` bytes."""
        if self.capacity_bytes is None or size <= len(node.content):
            return
        if self.used_bytes + size - len(node.content) > self.capacity_bytes:
            raise _error(errno.ENOSPC, path)

    def unlock(self, path: str) -> None:
        """Releases the lock on `path`."""
        self._locks.discard(path)

    def _folder(self, path: str) -> _Folder:
        folder = self._folders.get(path)
        if folder is None:
            raise _error(errno.ENOENT, path)
        return folder

    def _split_path(self, path: str) -> tuple[_Folder, str]:
        return self._folder(posixpath.dirname(path)), posixpath.basename(path)

    def _node(self, path: str) -> _Inode:
        folder, name = self._split_path(path)
        return folder.names[name]


class MemoryFile:
    """An open file of a MemoryFileSystem. Implements `File`."""

    def __init__(self, files: MemoryFileSystem, node: _Inode, path: str) -> None:
        self._files = files
        self._node = node
        self._path = path
        self._boot = files.restarts
        self._closed = False

    def pread(self, length: int, offset: int) -> bytes:
        """Reads up to `length` bytes at `offset`, with any bit rot."""
        self._check("read")
        node = self._node
        if node.flipped_bits and not self._files.is_inspected:
            return node.read_corrupted(offset, length)
        return bytes(node.content[offset : offset + length])

    def pwritev(self, parts: Sequence[bytes], offset: int) -> None:
        """Writes `parts` at `offset`. An injected failure leaves the first half written."""
        data = b"".join(parts)
        if not data:
            return
        self._files.check_space(self._node, offset + len(data), self._path)
        try:
            self._check("write")
        except OSError:
            if self._is_open:
                self._change(_FileChange(offset, data[: len(data) // 2]))
            raise
        self._change(_FileChange(offset, data))

    def sync(self) -> None:
        """Makes pending writes durable. As on Linux, a failed sync discards them."""
        try:
            self._check("sync")
        except OSError:
            if self._is_open:
                self._node.unsynced.clear()
            raise
        for change in self._node.unsynced:
            change.apply(self._node.durable)
        self._node.unsynced.clear()

    def allocate(self, length: int) -> None:
        """Extends the file to at least `length` bytes."""
        self._check("allocate")
        if length > len(self._node.content):
            self._files.check_space(self._node, length, self._path)
            self._change(_FileChange(0, b"", length))

    def truncate(self, length: int) -> None:
        """Sets the size of the file."""
        self._check("truncate")
        self._files.check_space(self._node, length, self._path)
        self._change(_FileChange(0, b"", length))

    def size(self) -> int:
        """Returns the size of the file."""
        return len(self._node.content)

    def is_deleted(self) -> bool:
        """Returns whether the file has no name left."""
        folders = self._files._folders.values()
        return not any(node is self._node for each in folders for node in each.names.values())

    def close(self) -> None:
        """Closes the file without syncing it."""
        self._closed = True

    @property
    def _is_open(self) -> bool:
        return not self._closed and self._boot == self._files.restarts

    def _check(self, operation: str) -> None:
        if not self._is_open:
            raise _error(errno.EBADF, self._path)
        self._files.begin_operation(operation, self._path)

    def _change(self, change: _FileChange) -> None:
        for position in range(change.offset, change.offset + len(change.data)):
            if not self._node.flipped_bits:
                break
            self._node.flipped_bits.pop(position, None)
        change.apply(self._node.content)
        self._node.unsynced.append(change)


class MemoryLock:
    """A held file lock of a MemoryFileSystem. Implements `Lock`."""

    def __init__(self, files: MemoryFileSystem, path: str) -> None:
        self._files = files
        self._path = path
        self._boot = files.restarts

    def release(self) -> None:
        """Releases the lock, unless a restart has already done so."""
        if self._boot == self._files.restarts:
            self._files.unlock(self._path)
        self._boot = -1


def _error(number: int, path: str) -> OSError:
    return OSError(number, os.strerror(number), path)


def _resize(content: bytearray, size: int) -> None:
    if size < len(content):
        del content[size:]
    else:
        content.extend(bytes(size - len(content)))


def _apply_torn(change: _FileChange, content: bytearray, random: Random) -> None:
    """Applies a change that a power cut interrupted.

    All of it survives, or nothing, or some of its pieces, each of which may be cut short.
    """
    draw = random.random()
    if draw < 0.3:
        return
    if draw < 0.5 or change.size is not None:
        change.apply(content)
        return
    data = change.data
    starts = [
        0,
        *range(_TEAR_UNIT_BYTES - change.offset % _TEAR_UNIT_BYTES, len(data), _TEAR_UNIT_BYTES),
    ]
    for start, end in zip(starts, [*starts[1:], len(data)], strict=True):
        if random.random() < 0.5:
            continue
        if random.random() < 0.3:
            end = random.randint(start, end)  # noqa: PLW2901
        _FileChange(change.offset + start, data[start:end]).apply(content)
