"""The ballast file reserves disk space, which a start releases and then reserves again if it
can."""

import errno

import pytest

from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.server.node.datadir.ballast import BALLAST_NAME, Ballast

SIZE = 1 << 20
PATH = f"/data/{BALLAST_NAME}"


@pytest.fixture
def files() -> MemoryFileSystem:
    files = MemoryFileSystem()
    files.make_folder("/data")
    return files


def test_the_ballast_reserves_space_and_releases_all_of_it(files: MemoryFileSystem) -> None:
    ballast = Ballast(files, "/data", SIZE)
    ballast.restore()
    assert files.used_bytes == SIZE
    again = Ballast(files, "/data", SIZE)
    again.release()
    assert files.used_bytes == 0


@pytest.mark.parametrize(
    ("room", "kept"),
    [(SIZE, SIZE), (SIZE - 1, SIZE // 2), (SIZE // 3, SIZE // 4), (1 << 16, 1 << 16), (1000, 0)],
)
def test_the_ballast_is_halved_until_it_fits_and_is_restored_later(
    files: MemoryFileSystem, room: int, kept: int
) -> None:
    files.capacity_bytes = room
    ballast = Ballast(files, "/data", SIZE)
    ballast.restore()
    assert files.used_bytes == kept
    assert files.exists(PATH) is bool(kept)
    assert ballast.is_fully_reserved is (kept == SIZE)
    files.capacity_bytes = None
    ballast.restore()
    assert files.used_bytes == SIZE


def test_a_tiny_ballast_size_creates_no_file(files: MemoryFileSystem) -> None:
    ballast = Ballast(files, "/data", 1000)
    ballast.restore()
    assert ballast.is_fully_reserved
    assert not files.exists(PATH)


def test_an_io_error_is_not_mistaken_for_a_full_disk(files: MemoryFileSystem) -> None:
    files.fail("allocate", errno.EIO)
    with pytest.raises(OSError, match="Input/output error"):
        Ballast(files, "/data", SIZE).restore()
