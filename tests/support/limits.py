"""Temporarily lowers the resource limits of this process."""

import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def limited(limit: int, value: int) -> Iterator[None]:
    """Lowers the soft limit `limit` (a `resource.RLIMIT_…` constant) to `value`."""
    soft, hard = resource.getrlimit(limit)
    resource.setrlimit(limit, (value, hard))
    try:
        yield
    finally:
        resource.setrlimit(limit, (soft, hard))


@contextmanager
def descriptors_left(count: int) -> Iterator[None]:
    """Lets this process open only `count` more files, despite gaps in its descriptor numbers."""
    soft, _hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    opened = [os.open("/", os.O_RDONLY) for _ in range(64)]  # fills the gaps below
    last = opened[-1]
    try:
        with limited(resource.RLIMIT_NOFILE, min(soft, last + 1)):
            for _ in range(count):
                os.close(opened.pop())
            yield
    finally:
        for descriptor in opened:
            os.close(descriptor)
