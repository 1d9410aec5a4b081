"""The wide benchmark alternates the sides of each case, and says what it lacks."""

import os
import shutil
from random import Random

import pytest

from benchmarks.support import report
from benchmarks.wide import timing
from benchmarks.wide.run import INTERFACES, Runs, compare, main, tables
from benchmarks.wide.timing import Pair, Timing


def test_both_sides_of_a_case_run_in_turn_in_a_new_order_each_round():
    order = []

    def pair(case):
        return Pair(lambda: order.append(f"{case} ours"), lambda: order.append(f"{case} peer"), "")

    results = compare({case: pair(case) for case in "ab"}, 40, Random(0))
    rounds = {tuple(order[start : start + 4]) for start in range(4, len(order), 4)}
    assert len(rounds) == 8
    assert all(one[0] == two[0] != three[0] == four[0] for one, two, three, four in rounds)
    assert len(results["a"].ours) == len(results["a"].theirs) == 40, "without the warm-up"


def test_a_ratio_is_the_median_over_the_rounds():
    ours, theirs = ([Timing(ms, 7, 0.5) for ms in side] for side in ((10, 40, 90), (5, 1, 30)))
    text = tables({"GET": {"large": Runs("Valkey", ours, theirs)}})
    assert "| `GET` | Valkey |  | 3.0 |\n" in text
    assert "| `GET` | large | 40 | 5.0 | 3.0 | 2.0 to 40 | 7.0 | 0.50 |\n" in text


def test_it_names_only_the_missing_programs_that_the_cases_need(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    with pytest.raises(SystemExit, match=r"^not on the PATH: etcd \(Debian's etcd-server\)\. "):
        main(["--only", "http-get"])


def test_an_unknown_case_is_refused(capsys):
    with pytest.raises(SystemExit, match=r"^2$"):
        main(["--only", "GET,GOT"])
    assert "no interface or case is called GOT" in capsys.readouterr().err


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("redis-server"), reason="needs redis-server")
def test_every_redis_case_runs_and_costs_the_nodes_and_the_gateway_time(tmp_path, monkeypatch):
    (tmp_path / "valkey-server").symlink_to(shutil.which("redis-server"))  # which CI has
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setattr(report, "RESULTS", tmp_path)
    monkeypatch.setattr(timing, "RUN_S", 0.01)
    main(["--only", "redis", "--size", "small", "--rounds", "1"])
    lines = (tmp_path / "wide-partial.md").read_text().splitlines()
    rows = [line.strip("| ").split(" | ") for line in lines if "` | small |" in line]
    assert [row[0].strip("`") for row in rows] == list(INTERFACES["redis"].cases)
    assert all(float(cpu_ms.replace(",", "")) > 0 for row in rows for cpu_ms in row[-2:])
