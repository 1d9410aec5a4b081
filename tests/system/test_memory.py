"""A command frees its unused memory whenever it has grown, within a share of its CPU time."""

from __future__ import annotations

import weakref

import pytest

from kvstore.cli.options import Options
from kvstore.system import memory
from tests.support.linux import needs_proc
from tests.support.waiting import until


def released_at(monkeypatch, sizes, release_s=0.0):
    """Returns those of `sizes`, one a second, at which a releaser with a limit of 64 acts."""
    released, now_s = [], 0
    monkeypatch.setattr(memory, "resident_bytes", lambda: sizes[now_s])
    monkeypatch.setattr(memory, "monotonic", lambda: now_s)
    monkeypatch.setattr(memory, "thread_time", lambda: len(released) * release_s)
    monkeypatch.setattr(memory, "release_memory", lambda: released.append(sizes[now_s]))
    releaser = memory.MemoryReleaser(64)
    while now_s < len(sizes):
        releaser.check()
        now_s += 1
    return released


def test_growth_counts_from_the_lowest_size_since_the_last_release(monkeypatch):
    assert released_at(monkeypatch, [100, 163, 164, 200, 230, 120, 190]) == [164, 230, 190]


def test_a_release_is_followed_by_a_rest_twenty_times_as_long(monkeypatch):
    assert released_at(monkeypatch, range(0, 1200, 100), release_s=0.25) == [100, 600, 1100]


class Cycle:
    def __init__(self):
        self.itself, self.value = self, b"x" * (2 * memory.GROWTH_BYTES_MAX)


@needs_proc
@pytest.mark.usefixtures("without_collections")
def test_any_command_with_a_client_frees_a_large_value_in_a_cycle():
    async def work(_client):
        garbage = weakref.ref(Cycle())
        assert garbage() is not None
        await until(lambda: garbage() is None)

    memory.release_memory()  # or the value might fit into the holes that other tests have left
    Options(endpoints="127.0.0.1:1").run(work)
