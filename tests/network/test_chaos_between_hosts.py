"""A short run of `kvstore chaos` between hosts, which must keep serving during a lasting fault."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.network.hosts import KVSTORE, skip_without_hosts

pytestmark = pytest.mark.process


@pytest.mark.parametrize("fault", ["vanish", "blocked-route"])
def test_every_key_is_served_across_zones_while_a_fault_lasts(fault: str, tmp_path: Path) -> None:
    skip_without_hosts()
    options = (
        "--network namespaces --zones 3 --round-trip 10ms --redis --partitions 4 --seed 1"
        f" --faults {fault} --duration 45 --workload register,counter --rate 50"
    )
    command = [*KVSTORE, "--output", "json", "chaos", *options.split(), "--report", str(tmp_path)]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    summary = json.loads(done.stdout)
    assert (summary["faults"], summary["service_failures"]) == ({fault: 1}, 0)
    assert summary["service_requests"] >= 8
    assert "Service during faults" in (tmp_path / "report.html").read_text()
    history = map(json.loads, (tmp_path / "history.jsonl").read_text().splitlines())
    assert any(each["key"].startswith("redis/") and each["outcome"] == "ok" for each in history)
