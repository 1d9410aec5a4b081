"""Of two backups that write to a store without locks, only one goes on."""

import asyncio

import pytest

from kvstore.datatools.archive import claim
from kvstore.datatools.archive.claim import ArchiveInUse, Claim
from kvstore.datatools.archive.head import Head, read_head

HEAD = Head("c1", 1)


class TaggedStore:
    """Holds the head, and replaces it only in the version that was read, as S3 does."""

    root = "the store"

    def __init__(self) -> None:
        self.versions: list[bytes] = []
        self.after_read = lambda: None

    def lock(self) -> bool:
        return False

    def read_tagged(self, _name, _bytes_max):
        versions = list(self.versions)
        race, self.after_read = self.after_read, lambda: None
        race()
        if not versions:
            raise FileNotFoundError
        return versions[-1], str(len(versions))

    def replace(self, _name, data, tag) -> None:
        if int(tag or 0) != len(self.versions):
            raise OSError("another request has changed it")
        self.versions.append(data)


@pytest.fixture
def store(monkeypatch):
    monkeypatch.setattr(claim, "LEASE_S", 0.01)
    monkeypatch.setattr(claim, "_POLL_S", 0.01)
    return TaggedStore()


def acquire(store, while_waiting=lambda: None) -> Claim:
    acquired = Claim(store, lambda _message: while_waiting())
    asyncio.run(acquired.acquire())
    return acquired


@pytest.mark.parametrize("has_head", [False, True])
def test_a_head_that_is_written_between_a_read_and_a_write_stays(store, has_head):
    if has_head:
        acquire(store).save(HEAD, release=True)
    loser, winner = acquire(store), acquire(store)
    store.after_read = lambda: winner.save(Head("c1", 2))
    with pytest.raises(OSError, match="changed it"):
        loser.save(HEAD)
    with pytest.raises(ArchiveInUse):
        loser.save(HEAD)
    assert read_head(store)[0].writer == 2


def test_a_backup_takes_over_only_from_a_silent_one_which_then_stops(store):
    first = acquire(store)
    first.save(HEAD)
    with pytest.raises(ArchiveInUse):
        acquire(store, lambda: first.save(HEAD))
    acquire(store).save(Head("c1", 2))
    with pytest.raises(ArchiveInUse):
        first.save(HEAD, release=True)


def test_a_backup_that_has_ended_writes_no_further_head(store):
    first = acquire(store)
    first.save(HEAD)
    second = acquire(store, lambda: first.save(HEAD, release=True))
    first.save(HEAD)
    second.save(Head("c1", 2))
    assert len(store.versions) == 3
