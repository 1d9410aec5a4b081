"""Keeps rotations of a token apart that print to the same file.

A rotation prints its token before the cluster stores it. If another rotation has revoked the
caller's token by then, the printed token is invalid, and could overwrite the only valid one.
"""

import os
import stat
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path
from typing import Final

from kvstore.cli.options import DEFAULT_TIMEOUT_S, Options
from kvstore.errors import ConfigurationError, InvalidArgument

_POLL_S: Final = 0.05


@contextmanager
def rotating_alone(options: Options) -> Iterator[Options]:
    """Waits up to the timeout for other rotations that print to the same file, and then makes later
    ones wait. Yields the options with which to call the cluster."""
    caller = _with_current_token(options)
    with ExitStack() as locks:
        with suppress(OSError):  # the output is no file, or cannot be locked
            _lock_output(locks, options.timeout_s or DEFAULT_TIMEOUT_S)
        yield caller


def _with_current_token(options: Options) -> Options:
    """Returns options that do not reload the token file, which the output may have become."""
    from kvstore.security.login import parse_bearer_token, with_token  # noqa: PLC0415 - not for --help

    file = options.login_token
    if isinstance(file, Path) and os.path.isfile(file):  # a pipe can be read only once
        with suppress(ConfigurationError, InvalidArgument):  # the client reports these
            ((_name, authorization),) = with_token(file).headers
            return replace(options, token=parse_bearer_token(authorization), token_file=None)
    return options


def _lock_output(locks: ExitStack, timeout_s: float) -> None:
    if sys.platform == "win32" or not stat.S_ISREG(os.fstat(sys.stdout.fileno()).st_mode):
        return
    import fcntl  # noqa: PLC0415 - platform-dependent

    end_s = time.monotonic() + timeout_s
    while time.monotonic() < end_s:
        try:
            # Unlike flock, lockf does not wait for a script that runs under flock(1).
            fcntl.lockf(sys.stdout, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError, PermissionError:
            time.sleep(_POLL_S)
        else:
            locks.callback(fcntl.lockf, sys.stdout, fcntl.LOCK_UN)
            return
