"""A command frees its unused memory whenever it has grown, within a share of its CPU time."""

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


def simulate(monkeypatch, grow):
    """Returns the sizes before each release in 1,000 checks, where `grow` gives each next size.

    A release takes a quarter of the time between checks, and leaves a size of 100.
    """
    sizes, released = [100], []

    def release():
        released.append(sizes[-1])
        sizes[-1] = 100

    monkeypatch.setattr(memory, "resident_bytes", lambda: sizes[-1])
    monkeypatch.setattr(memory, "monotonic", lambda: len(sizes))
    monkeypatch.setattr(memory, "thread_time", lambda: len(released) / 4)
    monkeypatch.setattr(memory, "release_memory", release)
    releaser = memory.MemoryReleaser(64)
    for _ in range(1000):
        sizes.append(grow(sizes[-1]))
        releaser.check()
    return released


def test_releases_are_rare_while_a_process_only_takes_the_memory_back(monkeypatch):
    assert simulate(monkeypatch, lambda size: min(size + 50, 300)) == [200] + [300] * 10


@pytest.mark.parametrize("step", [1, 10, 50])
def test_longer_rests_do_not_let_garbage_pile_up(monkeypatch, step):
    without_long_rests = 100 + max(64 + step, 5 * step)
    assert max(simulate(monkeypatch, lambda size: size + step)) <= without_long_rests + step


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
