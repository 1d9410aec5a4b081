"""The lease duration that a node has promised to leaders survives a restart."""

from random import Random

import pytest

from kvstore.cluster.ids import NodeId
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.server.node.datadir.data_directory import DataDirectory


def opened(files: MemoryFileSystem) -> DataDirectory:
    return DataDirectory.open("/data", NodeId("n1"), files, 1, Random(1))


@pytest.mark.parametrize("protection_us", [0, 600_000])
def test_the_data_directory_persists_the_last_lease_duration(protection_us: int) -> None:
    files = MemoryFileSystem()
    first = opened(files)
    assert first.protection_us == 0
    first.record_lease_duration(600_000)
    first.record_lease_duration(protection_us)
    first.close()
    assert opened(files).protection_us == protection_us
