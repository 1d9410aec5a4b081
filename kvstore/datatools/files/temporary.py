"""A temporary directory that does not outlive a killed process."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from subprocess import DEVNULL, PIPE, Popen
from tempfile import TemporaryDirectory
from typing import Final

_GUARD: Final = 'read line; rm -rf -- "$0"'
"""A shell script that deletes the directory $0 when its input ends."""


@contextmanager
def temporary_directory() -> Iterator[Path]:
    """Yields a new directory in TMPDIR. If this process is killed, a second process deletes it."""
    with ExitStack() as stack, TemporaryDirectory(prefix="kvstore-") as folder:
        with suppress(OSError):  # a system without a shell
            guard = Popen(  # noqa: S603 - a constant script
                ["/bin/sh", "-c", _GUARD, folder],
                stdin=PIPE,
                stdout=DEVNULL,
                stderr=DEVNULL,
                start_new_session=True,
            )
            stack.enter_context(guard)
            stack.callback(guard.kill)
        yield Path(folder)
