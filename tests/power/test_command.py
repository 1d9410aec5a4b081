"""`kvstore chaos` cuts the power, and so finds a bug that SIGKILL cannot show."""

from pathlib import Path

import pytest

from tests.chaos.test_chaos_runs import run

pytestmark = [
    pytest.mark.process,
    pytest.mark.usefixtures("file_system"),
    pytest.mark.parametrize("file_system", ["ext4"], indirect=True),
]
LOAD = ("--seed=1", "--partitions=2", "--workload=counter,append", "--rate=100")
NO_SYNC = "every-second-batch-synced"


def test_three_nodes_lose_nothing_and_keep_their_logs(tmp_path: Path) -> None:
    code, figures, stderr = run(tmp_path, *LOAD, "--duration=3", "--faults=power-cut-all")
    assert (code, figures["faults"]) == (0, {"power-cut-all": 1}), stderr
    assert figures["recovered_since_begin"] == 1
    assert (tmp_path / "logs" / "n1.log").read_text().count("commit log read") == 2
    assert not (tmp_path / "cluster").exists()


@pytest.mark.chaos
@pytest.mark.timeout(600)
def test_only_a_power_cut_shows_that_the_commit_log_is_not_synced(tmp_path: Path) -> None:
    words = (*LOAD, "--duration=10")
    code, _, stderr = run(tmp_path / "kill", *words, "--faults=restart-all", mutant=NO_SYNC)
    assert code == 0, stderr
    code, figures, stderr = run(tmp_path / "cut", *words, "--faults=power-cut-all", mutant=NO_SYNC)
    # The nodes usually notice the loss themselves, and refuse to serve.
    logs = "".join(each.read_text() for each in tmp_path.glob("cut/logs/*"))
    is_refused = code == 3 and "part of the commit log is missing" in logs
    assert is_refused or figures["verdict"] == "violation", stderr
