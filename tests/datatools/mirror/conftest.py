from collections.abc import Iterator

import pytest

from kvstore.cluster.watermarks import LogProgress
from kvstore.datatools.bulk import writer
from kvstore.datatools.mirror import mirror, stored_increment
from kvstore.server.node.outdated.recorder import WatermarkRecorder
from tests.datatools.mirror.sites import Sites, two_sites


@pytest.fixture
def sites() -> Iterator[Sites]:
    with two_sites(a={"history_bytes": 1 << 20}, b={"value_bytes_max": 64 << 10}) as sites:
        yield sites


@pytest.fixture
def without_watermarks(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes nodes announce no watermarks to a mirror, so that only its other checks remain."""
    monkeypatch.setattr(WatermarkRecorder, "progress", lambda _self: LogProgress((), 0))


@pytest.fixture
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes an increment of a few keys take the path of a large one."""
    monkeypatch.setattr(mirror, "TRANSACTION_KEYS", 3)
    monkeypatch.setattr(stored_increment, "BATCH_KEYS", 5)
    monkeypatch.setattr(writer, "BATCH_KEYS", 5)
    monkeypatch.setattr(stored_increment, "CHUNK_BYTES", 100)
