"""The benchmark of stalls times every caller during each step of an operation."""

import pytest

from benchmarks.stalls.run import main, table
from benchmarks.support import report


def test_the_table_has_the_median_and_range_and_a_gap_where_a_store_lacks_the_operation():
    text = table({"stop": {"Client": [0.01, 1.2, 0.02], "etcd": [0.007]}, "join": {"Client": [0]}})
    assert text.endswith("| stop | 20 (10 to 1,200) | 7 (7 to 7) |\n| join | 0 (0 to 0) |  |\n")


@pytest.mark.process
@pytest.mark.slow
def test_every_caller_notices_a_kill(tmp_path, monkeypatch):
    monkeypatch.setattr(report, "RESULTS", tmp_path)
    main(["--only", "kill", "--rounds", "1", "--watch", "1", "--no-etcd"])
    page = (tmp_path / "stalls-partial.md").read_text()
    assert "| longest call in ms | AsyncClient | Client | Redis | HTTP |" in page
    (row,) = [line for line in page.splitlines() if line.startswith("| kill |")]
    medians_ms = [int(cell.split()[0].replace(",", "")) for cell in row.split("|")[2:-1]]
    assert min(medians_ms) > 0
    assert max(medians_ms) > 300
