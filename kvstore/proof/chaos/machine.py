"""Separate clocks and disks for the nodes of a local cluster, so that faults can break them."""

import errno
import os
import shutil
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path
from typing import Final

from kvstore.errors import ConfigurationError, Unavailable
from kvstore.proof.chaos.commands import run
from kvstore.proof.chaos.moved_clock import MILLION, ClockWriter
from kvstore.proof.chaos.power import ImageDisk, file_systems
from kvstore.proof.chaos.target import ClockMove

_NS_PER_S: Final = 1_000_000_000


_DISK_MIB: Final = 256
_FILLER_FILE: Final = "stuffing"


class NodeClocks:
    """The clock files of a local cluster, through which faults skew each node's clocks."""

    def __init__(self) -> None:
        self._folder: Path | None = None
        self._writers: dict[str, ClockWriter] = {}

    def create_files(self, nodes: Iterable[str], folder: Path) -> dict[str, Path]:
        """Creates `folder` with a clock file per node, set to the machine's time.

        Returns the path of each node's file. Raises OSError.
        """
        folder.mkdir(parents=True)
        self._folder = folder
        self._writers = {node: ClockWriter(folder / node) for node in nodes}
        return {node: writer.path for node, writer in self._writers.items()}

    def move(self, node: str, move: ClockMove) -> None:
        """Makes the clocks of `node` jump or change their rate. Raises OSError."""
        self._writers[node].move(
            ahead_ns=round(move.ahead_s * _NS_PER_S),
            rate_ppm=round(move.rate * MILLION),
            wall_offset_ns=round(move.wall_s * _NS_PER_S),
        )

    def remove(self) -> None:
        """Removes the clock files. Running nodes keep their last clock settings."""
        if self._folder is not None:
            shutil.rmtree(self._folder, ignore_errors=True)


def why_disks_unavailable() -> str | None:
    """Returns why small disks cannot be mounted here, or None if they can."""
    if os.geteuid() != 0:
        return "only root may mount the small file systems that are filled: run it as root"
    if shutil.which("mount") is None:
        return "there is no mount command"
    return None


class SmallDisks:
    """Small file systems in memory, which faults can fill. Only root can mount them."""

    def __init__(self) -> None:
        self._folders: list[Path] = []
        self.images: Final[dict[Path, ImageDisk]] = {}
        """The disks whose power can be cut, by folder."""

    def mount(self, folder: Path, *, as_image: bool = False) -> None:
        """Mounts an empty disk on the new `folder`. Raises ConfigurationError.

        Images take turns at ext4 and XFS. Other disks are a tmpfs, which needs no loop device.
        """
        try:
            if as_image:
                kinds = file_systems()
                self.images[folder] = ImageDisk(folder, kinds[len(self.images) % len(kinds)])
            else:
                folder.mkdir()
                run(("mount", "-t", "tmpfs", "-o", f"size={_DISK_MIB}m", "tmpfs", str(folder)))
                self._folders.append(folder)
        except (Unavailable, OSError) as problem:
            raise ConfigurationError(
                f"no small disk could be mounted on {folder}: {problem}; leave disk-full, power-cut"
                " and power-cut-all out of --faults"
            ) from problem

    def fill(self, folder: Path) -> None:
        """Allocates all free space on the disk at `folder`."""
        descriptor = os.open(folder / _FILLER_FILE, os.O_RDWR | os.O_CREAT)
        try:
            blocks = os.statvfs(folder).f_bavail
            while blocks := min(blocks, (found := os.statvfs(folder)).f_bavail):
                try:
                    os.posix_fallocate(
                        descriptor, os.fstat(descriptor).st_size, blocks * found.f_frsize
                    )
                except OSError as problem:
                    if problem.errno != errno.ENOSPC:
                        raise
                    blocks //= 2  # The node took space first, or the file system keeps some.
        finally:
            os.close(descriptor)

    def free_space(self, folder: Path) -> None:
        """Frees the space that `fill` allocated on the disk at `folder`."""
        (folder / _FILLER_FILE).unlink(missing_ok=True)

    def unmount(self) -> None:
        """Unmounts all disks, discarding their contents."""
        for folder in self._folders:
            with suppress(Unavailable):
                run(("umount", "--lazy", str(folder)))
        self._folders.clear()
        while self.images:
            self.images.popitem()[1].close()
