"""After a power cut, nothing acknowledged is lost, and each node starts without an operator."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.power.site import Site

pytestmark = pytest.mark.process


@pytest.mark.parametrize("file_system", ["ext4"], indirect=True)
def test_a_single_node_survives_a_few_cuts(tmp_path: Path, file_system: str) -> None:
    with ExitStack() as cleanup:
        site = Site(tmp_path, file_system, 1, 0, cleanup)
        site.cut_while_founding()
        site.cut_during_flush_and_start()
    assert site.acknowledged


@pytest.mark.chaos
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("seed", range(5))
def test_clusters_survive_over_300_cuts_in_all(
    tmp_path: Path, file_system: str, nodes: int, seed: int
) -> None:
    with ExitStack() as cleanup:
        site = Site(tmp_path, file_system, nodes, seed, cleanup)
        site.cut_while_founding()
        for _ in range(4 if nodes == 1 else 2):
            site.cut_during_writes()
            site.cut_during_flush_and_start()
        if nodes > 1:
            site.cut_during_rejoin()
        for _ in range(3):
            site.cut_during_backup()
        site.check_backup()
        site.cut_during_join()
    torn = sum(node.log.read_text().count("torn end") for node in site.nodes)
    print(f"\n{dict(site.cuts)}, {len(site.acknowledged)} writes, {torn} torn tails")  # noqa: T201
