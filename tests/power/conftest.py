"""Real file systems whose power the tests cut. The tests skip where there can be none."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from kvstore.proof.chaos.power import ImageDisk, file_systems, why_power_cannot_be_cut


@pytest.fixture(params=["ext4", "xfs"])
def file_system(request: pytest.FixtureRequest) -> str:
    if reason := why_power_cannot_be_cut():
        pytest.skip(reason)
    if request.param not in file_systems():
        pytest.skip(f"this machine cannot create {request.param}")
    return request.param


@pytest.fixture
def disk(file_system: str, tmp_path: Path) -> Iterator[ImageDisk]:
    with closing(ImageDisk(tmp_path / "disk", file_system)) as made:
        yield made
