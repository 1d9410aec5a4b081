"""The comparison under lasting faults counts failed requests and latency alike for both stores."""

from pathlib import Path

import pytest

from benchmarks.etcd.build import missing_packages
from benchmarks.faults.load import Request
from benchmarks.faults.run import FAULTS, Measurement, main, page
from benchmarks.support import report
from tests.network.hosts import skip_without_hosts


def test_the_time_to_settle_counts_apart_and_a_failure_is_slower_than_any_success() -> None:
    early = [Request(0, 5, False), Request(29, 4, True)]
    late = [Request(30, 0.001, False), Request(31, 0.002, True), Request(32, 0.003, True)]
    text = page([Measurement(FAULTS["delay"], "etcd", early + late, [])], 30, 30)
    assert text.endswith("| a node is 300 ms away | etcd | 1 of 2 | 1 of 3 | 3 ms | failed |\n")


def test_only_acknowledged_bulk_writes_count_towards_the_rate() -> None:
    bulk = [Request(0, 1, True), Request(1, 1, True), Request(2, 1, False)]
    text = page([Measurement(FAULTS["thin"], "kvstore", [], bulk)], 1, 3)
    assert text.endswith("| kvstore | 4.0 | 1 of 3 |\n")


@pytest.mark.process
@pytest.mark.timeout(900)  # The first build in Go takes minutes on a busy machine.
def test_a_short_run_measures_each_store_that_is_installed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    skip_without_hosts()
    monkeypatch.setattr(report, "RESULTS", tmp_path)
    for name in ("NO_PROXY", "no_proxy"):  # The benchmark sets both; this restores them.
        monkeypatch.setenv(name, "*")
    has_etcd = not missing_packages()
    options = ["--only", "delay", "--settle", "1", "--seconds", "1", "--rate", "20"]
    main(options if has_etcd else [*options, "--no-etcd"])
    lines = (tmp_path / "faults-partial.md").read_text().splitlines()
    rows = {cells[1]: cells for line in lines if "300 ms away" in (cells := line.split(" | "))[0]}
    assert list(rows) == ["kvstore", *["etcd, its leader", "etcd, its follower"] * has_etcd]
    for cells in rows.values():
        assert cells[2].endswith(" of 20")
        p99 = cells[5].removesuffix(" |")
        assert p99 == "failed" or int(p99.removesuffix(" ms").replace(",", "")) >= 300
