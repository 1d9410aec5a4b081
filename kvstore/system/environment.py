"""The interfaces through which a node reaches the outside world.

A node is given one implementation of each; tests and the simulation supply fakes. Nothing else in
the node asks for the time, a random number, a file or a socket.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from kvstore.cluster.ids import GroupId, ReplicaId
from kvstore.cluster.raft.messages import Message
from kvstore.codec.peer.host_messages import HostMessage

PeerMessage = Message | HostMessage
GroupMessage = tuple[GroupId, PeerMessage]


class Clock(Protocol):
    """The source of time for a node, which tests and the simulation replace.

    Three guarantees depend on `boot_us`: the age of stale reads, leases, and the downtimes that
    TTLs count (server/replica/reads/follower_reads.py, cluster/raft/lease.py,
    server/replica/log/downtime.py).
    """

    def monotonic_s(self) -> float:
        """Returns monotonic seconds since an arbitrary start."""

    def boot_us(self) -> int:
        """Returns monotonic microseconds since an arbitrary start, including suspension."""

    def wall_ms(self) -> int:
        """Returns the Unix time in milliseconds, which may jump."""


class Worker(Protocol):
    """Runs blocking jobs off the event loop. Jobs begin in order of submission."""

    def submit[T](self, job: Callable[[], T], done: Callable[[T | BaseException], None]) -> None:
        """Runs `job`, then calls `done` on the event loop with its result or its exception."""

    def close(self) -> None:
        """Waits for the submitted jobs, and stops the worker."""


class Transport(Protocol):
    """Carries message batches between nodes. May silently lose, duplicate, delay and
    reorder them."""

    def send(self, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """Sends a batch of Raft messages, possibly none, to a peer. Never blocks."""

    def is_sending(self, to: ReplicaId, group: GroupId) -> bool:
        """Returns whether entries or snapshot chunks of `group` still wait for the link to `to`."""


class File(Protocol):
    """One open file; offsets and lengths in bytes. Failures raise OSError."""

    def pread(self, length: int, offset: int) -> bytes:
        """Reads `length` bytes at `offset`; fewer only at the end of the file."""

    def pwritev(self, parts: Sequence[bytes], offset: int) -> None:
        """Writes all of `parts` consecutively, starting at `offset`."""

    def sync(self) -> None:
        """Makes the written data and the file size durable (fdatasync)."""

    def allocate(self, length: int) -> None:
        """Preallocates the first `length` bytes, so that writes within them need no new block."""

    def truncate(self, length: int) -> None:
        """Shortens the file, or extends it with zeros."""

    def size(self) -> int:
        """Returns the size in bytes."""

    def is_deleted(self) -> bool:
        """Returns whether the file has no name left, so that closing it loses its content."""

    def close(self) -> None:
        """Closes the file."""


class FileLock(Protocol):
    """A held file lock. It is released at the latest when the process exits."""

    def release(self) -> None:
        """Releases the lock, leaving the file in place."""


class FileSystem(Protocol):
    """Files of the node's data directory, by path. Failures raise OSError."""

    def open(self, path: str, *, create: bool = False) -> File:
        """Opens a file for reading and writing. `create` creates it, and fails if it exists."""

    def names_in(self, folder: str) -> list[str]:
        """Returns the sorted names in `folder`."""

    def exists(self, path: str) -> bool:
        """Returns whether a file or directory exists at `path`."""

    def make_folder(self, path: str) -> None:
        """Durably creates the directory `path` and any missing parents."""

    def rename(self, source: str, target: str) -> None:
        """Atomically replaces the file `target`, or moves a directory to an unused path. Durable
        after `sync_folder`.
        """

    def remove(self, path: str) -> None:
        """Removes a file. Durable after `sync_folder`."""

    def remove_folder(self, path: str) -> None:
        """Removes a directory tree, not atomically. Durable after `sync_folder` of its parent."""

    def sync_folder(self, path: str) -> None:
        """Makes the entries of a directory durable (fsync)."""

    def free_bytes(self, path: str) -> int:
        """Returns the space available to this user on the file system that holds `path`."""

    def lacks_inodes(self, path: str) -> bool:
        """Returns whether the file system that holds `path` has no inode left for a new file."""

    def lock(self, path: str, holder: bytes) -> FileLock:
        """Locks the file at `path` exclusively, creating it if necessary.

        Writes `holder` into the file for other processes to read, unless the disk is full. Raises
        BlockingIOError if the lock is held.
        """
