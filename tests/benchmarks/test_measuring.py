"""How the benchmarks turn their observations into figures."""

import os
import subprocess
import sys
import time
from pathlib import Path
from typing import Any

import pytest

from benchmarks.quiet.run import MeasuredNode
from benchmarks.scaling import comparisons
from benchmarks.soak import LIMITS, SAMPLES_MIN, problems, trends
from benchmarks.support import procfs
from benchmarks.support.clients import ClientFailed, ClientProcess, measure
from benchmarks.support.local import elections, terms, wait_until_idle
from benchmarks.support.machine import machine_info
from benchmarks.support.options import parser_for
from benchmarks.support.report import Pairs, markdown_table
from kvstore import ClusterStatus, GroupStatus
from kvstore.cluster.ids import GroupId
from tests.support.linux import needs_proc

# Waiting until nodes are idle


@pytest.mark.parametrize(
    ("spent", "looks", "rests"),
    [
        ([1.5, 1.0, 0.05, 0.05], 3, True),
        ([0.01], 1, True),
        ([1.0] * 5, 5, False),
    ],
)
def test_nodes_count_as_idle_once_they_use_almost_no_cpu(
    spent: list[float], looks: int, rests: bool
) -> None:
    total, slept = [0.0], []

    def sleep(seconds: float) -> None:
        slept.append(seconds)
        total.append(total[-1] + spent[len(slept) - 1])

    assert wait_until_idle([7], within_s=5, cpu_s=lambda _pids: total[-1], sleep=sleep) is rests
    assert len(slept) == looks


# Soak


def samples(values: list[float], field: str = "memory_mib") -> list[dict[str, float]]:
    return [dict.fromkeys(LIMITS, 100.0) | {field: value} for value in values]


def not_flat(values: list[float], field: str = "memory_mib") -> list[str]:
    return [trend.field for trend in trends(samples(values, field)) if not trend.is_flat]


def test_growth_in_only_the_first_third_counts_as_flat() -> None:
    assert not_flat([10, 50, 90, 100, 101, 99, 100, 102, 100]) == []


def test_continued_growth_does_not_count_as_flat() -> None:
    assert not_flat([10, 20, 30, 40, 50, 60, 70, 80, 90]) == ["memory_mib"]


@pytest.mark.parametrize("field", LIMITS)
def test_each_soak_metric_has_its_own_growth_limit(field: str) -> None:
    more = 100 * (1 + LIMITS[field])
    slack = 3.0 if "files" in field else 0.0
    assert not_flat([100.0] * 4 + [more + slack] * 2, field) == []
    assert not_flat([100.0] * 4 + [more + slack + 0.1] * 2, field) == [field]


@pytest.mark.parametrize(
    ("field", "values", "problem"),
    [
        ("operations_per_second", [50, 100, 100, 100, 90, 80], None),
        ("operations_per_second", [100, 100, 100, 100, 70, 70], "throughput fell from 100 to 70"),
        ("operations_per_second", [100, 100, 20, 20, 20, 20], "throughput fell from 100 to 20"),
        ("operations_per_second", [0] * 6, "no call succeeded"),
        ("failures", [2, 0, 0, 0, 0, 0], "2 calls failed"),
        ("unsent", [0, 0, 0, 0, 0, 3], "3 calls were never sent"),
        ("memory_mib", [1, 2, 3, 4, 5, 6], "memory_mib keeps growing"),
    ],
)
def test_the_soak_fails_on_failed_calls_and_falling_throughput(
    field: str, values: list[float], problem: str | None
) -> None:
    good = {"operations_per_second": 100, "failures": 0, "unsent": 0}
    found = problems([good | each for each in samples(values, field)])
    assert [each[: len(problem or "")] for each in found] == ([problem] if problem else [])


def test_a_trend_needs_a_minimum_number_of_samples() -> None:
    with pytest.raises(ValueError, match=f"needs {SAMPLES_MIN}"):
        trends(samples([1.0] * (SAMPLES_MIN - 1)))


# Elections


def test_elections_are_counted_as_term_increases() -> None:
    def status(*terms_of: int | None) -> ClusterStatus:
        meta, *others = (GroupStatus(GroupId(n), (), None, t) for n, t in enumerate(terms_of))
        return ClusterStatus("c", 1, (), meta, tuple(others))

    assert terms(status(3, None, 2)) == {0: 3, 2: 2}
    assert elections(status(3, 1, 2), status(4, 1, 5)) == 4
    assert elections(status(3, 1, 2), status(3, None, 2)) == 0


# Pairs


def test_ratios_are_of_pairs_and_not_of_medians() -> None:
    pairs = Pairs([{"x": 2}, {"x": 9}, {"x": 8}], [{"x": 1}, {"x": 3}, {"x": 4}])
    found = pairs.summary(["x"])["x"]
    assert found["ratios"] == [2, 3, 2]
    assert (found["first"], found["second"], found["ratio"]) == (8, 3, 2)
    assert (found["ratio_min"], found["ratio_max"]) == (2, 3)


def test_there_is_no_ratio_to_zero() -> None:
    found = Pairs([{"x": 2}], [{"x": 0}]).summary(["x"])["x"]
    assert (found["ratios"], found["ratio"]) == ([], 0)


def test_a_table_is_markdown() -> None:
    assert markdown_table(("a", "b"), [(1, 2)]) == "| a | b |\n| --- | --- |\n| 1 | 2 |\n"


def test_each_comparison_differs_in_one_parameter() -> None:
    assert list(comparisons(10**6)) == ["partitions", "partitions-peak", "keys", "values"]
    for each in comparisons(10**6).values():
        first, second = each.first, each.second
        differing = [
            getattr(first, field) != getattr(second, field)
            for field in ("partitions", "keys", "value_bytes")
        ]
        assert differing.count(True) == 1


# System statistics


@needs_proc
def test_procfs_reports_the_cpu_time_memory_and_open_files_of_a_process() -> None:
    me = os.getpid()
    before_s = procfs.cpu_seconds(me)
    deadline_s = time.process_time() + 0.1
    while time.process_time() < deadline_s:
        pass
    assert procfs.cpu_seconds_of([me]) - before_s >= 0.05
    assert procfs.resident_bytes(me) > 1 << 20
    with Path("/proc/self/stat").open():
        assert procfs.open_files(me) >= 1


def test_disk_usage_counts_files_recursively(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "a" / "one").write_bytes(bytes(10_000))
    (tmp_path / "two").write_bytes(b"")
    files, taken = procfs.disk_usage(tmp_path)
    assert files == 2
    assert 8192 <= taken <= 1 << 20


@needs_proc
def test_the_machine_is_described(tmp_path: Path) -> None:
    found = machine_info(tmp_path)
    assert found["cores"] == os.cpu_count()
    assert all(value for name, value in found.items() if name != "load_before")


# Client processes


def script(code: str) -> ClientProcess:
    return ClientProcess((sys.executable, "-c", code))


HONEST = """
import json, sys, time
print(json.dumps({"ready": True}), flush=True)
assert sys.stdin.readline() == "go\\n"
print(json.dumps({"calls": 1}), flush=True)
end = time.process_time() + 0.3
while time.process_time() < end: pass
print(json.dumps({"outcome": {"kinds": {"read": {"buckets": {"5": 1000}, "max_ns": 5}},
    "per_second": [1000], "failures": {}, "overdue": 0, "elapsed_s": 0.5, "batch": 1}}), flush=True)
sys.stdin.readline()
"""


def test_clients_are_measured_from_outside_and_added_up() -> None:
    with subprocess.Popen((sys.executable, "-c", "input()"), stdin=subprocess.PIPE) as server:
        measured = measure([script(HONEST), script(HONEST)], 0.0, 1.0, [server.pid])
    found: dict[str, Any] = measured.summary()
    assert (found["operations"], found["operations_per_second"]) == (2000, 4000)
    assert measured.client_cpu_s >= 0.5
    assert measured.server_cpu_s <= 0.3
    assert found["client_cpu_s_per_1000"] == pytest.approx(measured.client_cpu_s / 2, abs=1e-4)


@needs_proc
def test_a_client_that_exits_early_is_an_error() -> None:
    with pytest.raises(ClientFailed, match="ended"):
        measure([script("print('{\"ready\": true}')")], 0.0, 1.0)
    with pytest.raises(ClientFailed, match="not get ready"):
        measure([script("print('{}')")], 0.0, 1.0)


@pytest.mark.parametrize(
    ("arguments", "name"),
    [("", "security"), ("--only a", "security-partial"), ("--only a --name security", "security")],
)
def test_a_partial_run_does_not_overwrite_the_full_result(arguments: str, name: str) -> None:
    parser = parser_for("security", "")
    parser.add_argument("--only", default="a,b")
    assert parser.parse_args(arguments.split()).name == name


@needs_proc
@pytest.mark.parametrize("leak_mib", [0, 2])
def test_a_quiet_node_may_fill_its_buffers_but_not_leak(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, leak_mib: int
) -> None:
    buffers = [*range(0, 100, 10), 0, 10]  # a flush empties them
    resident = (90 + max(buffers[: n + 1]) + n * leak_mib for n in range(len(buffers)))
    monkeypatch.setattr(procfs, "resident_bytes", lambda _pid: next(resident) << 20)
    node = MeasuredNode("n1", os.getpid(), tmp_path, lambda: buffers[len(node.samples)] << 20)
    for _ in buffers:
        node.sample()
    assert ("other_mib" in node.growing) == bool(leak_mib)
