"""Real file systems in images, whose power can be cut. Needs Linux and root.

A cut shuts the file system down without flushing its journal, and mounts the image again. Whatever
had not reached the device is lost. The device itself neither loses nor reorders writes.
"""

import ctypes
import errno
import fcntl
import os
import shutil
import signal
import struct
import sys
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Final

from kvstore.errors import InvariantViolation, Unavailable
from kvstore.local.processes import ProcessIdentity, ProcessState, send_signal, state_of
from kvstore.proof.chaos.commands import run

_IMAGE_BYTES: Final = 352 << 20
"""About 256 MiB of this are free under XFS."""
_MKFS_OPTIONS: Final = {"ext4": ("-F", "-b", "4096", "-m", "0"), "xfs": ()}
_KERNEL_FILE_SYSTEMS: Final = Path("/proc/filesystems")
_TIMEOUT_S: Final = 20.0
_POLL_S: Final = 0.001
_ATTEMPTS: Final = 20
_RETRY_S: Final = 0.1
_MFD_CLOEXEC: Final = 1

# From linux/loop.h.
_LOOP_GET_STATUS64: Final = 0x4C05
_LOOP_CONFIGURE: Final = 0x4C0A
_LOOP_CTL_GET_FREE: Final = 0x4C82
_LO_FLAGS_AUTOCLEAR: Final = 4
_LOOP_CONFIG: Final = struct.Struct("=I56xI240x")
"""The image's descriptor, and flags."""
_LOOP_INFO: Final = struct.Struct("=QQ216x")
"""The image's device and inode."""
# EXT4_IOC_SHUTDOWN and XFS_IOC_GOINGDOWN are the same request.
_SHUTDOWN: Final = 0x8004587D
_NO_LOG_FLUSH: Final = struct.pack("I", 2)


def why_power_cannot_be_cut() -> str | None:
    """Returns why this machine cannot make an `ImageDisk`, or None if it can."""
    if sys.platform != "linux":
        return "power cuts need the loop devices of Linux"
    if os.geteuid() != 0:
        return "only root may mount the file systems whose power is cut: run it as root"
    if not file_systems():
        return "power cuts need ext4 or XFS: install e2fsprogs or xfsprogs"
    try:
        with _new_image() as image, _loop_device(image):
            return None
    except OSError as problem:
        return f"power cuts need a loop device, and Linux 5.8 or later: {problem}"


def file_systems() -> list[str]:
    """Returns which of ext4 and XFS this machine can create and mount."""
    return [kind for kind in _MKFS_OPTIONS if shutil.which(f"mkfs.{kind}") and _load_driver(kind)]


def _load_driver(kind: str) -> bool:
    """Returns whether the kernel has a file system, after loading its module as `mount` would."""
    if kind not in _KERNEL_FILE_SYSTEMS.read_text().split():
        with suppress(Unavailable):
            run(("modprobe", f"fs-{kind}"))
    return kind in _KERNEL_FILE_SYSTEMS.read_text().split()


class ImageDisk:
    """A new file system in an image in memory, which has no name and disappears with its mount."""

    def __init__(self, folder: Path, kind: str) -> None:
        """Mounts a file system of `kind` on the new `folder`. Raises Unavailable or OSError."""
        self.folder = folder
        self.kind: Final = kind
        with ExitStack() as cleanup:
            self._image = cleanup.enter_context(_new_image())
            image_path = f"/proc/{os.getpid()}/fd/{self._image}"
            run((f"mkfs.{kind}", "-q", *_MKFS_OPTIONS[kind], image_path))
            self._device_path, self._device = cleanup.enter_context(_loop_device(self._image))
            self._mount()
            self._cleanup = cleanup.pop_all()

    @contextmanager
    def open_own_root(self) -> Iterator[int]:
        """Opens `folder`. Raises InvariantViolation unless that descriptor is in this image."""
        with _opened(os.open(self.folder, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)) as root:
            image = os.fstat(self._image)
            status = fcntl.ioctl(self._device, _LOOP_GET_STATUS64, bytes(_LOOP_INFO.size))
            is_on_device = os.fstat(root).st_dev == os.fstat(self._device).st_rdev
            if not is_on_device or _LOOP_INFO.unpack(status) != (image.st_dev, image.st_ino):
                raise InvariantViolation(f"{self.folder} is not the image that was mounted there")
            yield root

    def remount(self) -> None:
        """Mounts the image anew, which replays its journal. Raises Unavailable or OSError."""
        for attempts_left in reversed(range(_ATTEMPTS)):
            try:
                run(("umount", self._device_path))
                break
            except Unavailable:  # another process may be looking at a file
                if not attempts_left:
                    raise
                time.sleep(_RETRY_S)
        self.folder.rmdir()  # this also ends the copies of the mount in other mount namespaces
        self._mount()

    def close(self) -> None:
        """Unmounts the file system, and discards the image. Idempotent."""
        if self._device >= 0:
            self._device = self._image = -1
            with self._cleanup, suppress(Unavailable):
                run(("umount", "--lazy", self._device_path))

    def _mount(self) -> None:
        self.folder.mkdir()
        run(("mount", "-t", self.kind, self._device_path, str(self.folder.absolute())))


def cut_power(disks: Sequence[ImageDisk], processes: Sequence[ProcessIdentity] = ()) -> None:
    """Cuts the power of `disks` and `processes` at once, and mounts the disks again.

    The processes are frozen first, so that they cannot react to the errors of a dead disk.

    Raises InvariantViolation, before it does anything, if another file system has taken the place
    of a disk. Raises Unavailable or OSError if a step fails.
    """
    with ExitStack() as cleanup:
        roots = [cleanup.enter_context(disk.open_own_root()) for disk in disks]
        cleanup.callback(_signal_all, processes, signal.SIGKILL, ProcessState.DOWN)
        _signal_all(processes, signal.SIGSTOP, ProcessState.PAUSED)
        for root in roots:
            fcntl.ioctl(root, _SHUTDOWN, _NO_LOG_FLUSH)
    for disk in disks:
        disk.remount()


def _signal_all(
    processes: Sequence[ProcessIdentity], number: signal.Signals, state: ProcessState
) -> None:
    """Signals `processes`, and waits until each is in `state` or has exited."""
    for process in processes:
        send_signal(process, number)
    deadline_s = time.monotonic() + _TIMEOUT_S
    while any(state_of(process) not in (state, ProcessState.DOWN) for process in processes):
        if time.monotonic() > deadline_s:
            raise Unavailable(f"a process did not react to {number.name} in {_TIMEOUT_S:.0f} s")
        time.sleep(_POLL_S)


@contextmanager
def _opened(descriptor: int) -> Iterator[int]:
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def _new_image() -> Iterator[int]:
    # A Python that was built for an old C library, such as conda's, lacks os.memfd_create.
    libc = ctypes.CDLL(None, use_errno=True)
    if (descriptor := libc.memfd_create(b"kvstore-chaos-disk", _MFD_CLOEXEC)) < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    with _opened(descriptor) as image:
        os.ftruncate(image, _IMAGE_BYTES)
        yield image


@contextmanager
def _loop_device(image: int) -> Iterator[tuple[str, int]]:
    """Attaches `image` to a free loop device, and yields the device's path and descriptor."""
    for _ in range(_ATTEMPTS):
        with _opened(os.open("/dev/loop-control", os.O_RDWR)) as control:
            path = f"/dev/loop{fcntl.ioctl(control, _LOOP_CTL_GET_FREE)}"
        with _opened(os.open(path, os.O_RDWR)) as device:
            try:
                fcntl.ioctl(device, _LOOP_CONFIGURE, _LOOP_CONFIG.pack(image, _LO_FLAGS_AUTOCLEAR))
            except OSError as problem:
                if problem.errno != errno.EBUSY:  # another process may have taken the device
                    raise
            else:
                yield path, device
                return
    raise OSError(errno.EBUSY, "no loop device is free")
