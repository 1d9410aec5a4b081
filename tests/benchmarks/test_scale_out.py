"""The scale-out benchmark publishes a result only if the nodes were the limit."""

import os
from dataclasses import replace
from xml.etree import ElementTree

import pytest

from benchmarks.scale_out import run
from benchmarks.scale_out.callers import Run
from benchmarks.scale_out.cases import CALLS, LAYOUTS, Setting
from benchmarks.scale_out.clusters import Result, kvstore_cluster, limited
from benchmarks.support import cgroups, conditions, report
from benchmarks.support.clients import ClientFailed

SATURATED = Result(per_s=100, p50_ms=5, busiest=0.99, load_cores=0.5, host_share=0.8)
RUN = Run("get", 4, 0.3, 0.1, seed=0)


@pytest.fixture
def runner(tmp_path, monkeypatch):
    monkeypatch.setattr(report, "RESULTS", tmp_path)
    monkeypatch.setattr(run, "CONDITIONS", conditions.Conditions())
    return run.Runner(run.parse([]))


def attempts(*results):
    remaining = iter(results)
    return lambda _run: next(remaining)


@pytest.mark.parametrize(
    ("change", "advice"),
    [
        ({"host_share": 0.99}, "stop other work"),
        ({"load_cores": 0.99}, "lower --share"),
        ({"busiest": 0.5}, "raise --callers"),
    ],
)
def test_the_benchmark_fails_if_the_load_or_the_host_was_the_limit(
    runner, tmp_path, change, advice
):
    limited_run = replace(SATURATED, **change)
    assert runner.attempt(attempts(limited_run, SATURATED), RUN, "a hiccup") == SATURATED
    assert not runner.problems
    runner.attempt(attempts(*[limited_run] * 3), RUN, "round 1")
    assert runner.save({}) == 1
    page, chart = sorted(tmp_path.iterdir())
    assert (page.name, chart.name) == ("scale-out-failed.md", "scale-out-failed.svg")
    assert advice in page.read_text()


def test_the_benchmark_fails_if_a_call_failed(runner, tmp_path):
    def measure(_run):
        run.CONDITIONS.failed += 2
        return SATURATED

    runner.attempt(measure, RUN, "round 1")
    assert runner.save({}) == 1
    assert "- round 1: 2 calls failed" in (tmp_path / "scale-out-failed.md").read_text()


def test_a_failed_cluster_and_an_interrupt_lose_no_other_run(runner, tmp_path):
    def measure(layout, number):
        if (layout.nodes, number) == (4, 0):
            raise ClientFailed("the load ended")
        if number == 3:
            raise KeyboardInterrupt
        result = replace(SATURATED, per_s=layout.nodes * 10**number)
        runner.results.setdefault((layout, Setting.USUAL, "put"), {})[number] = result

    runner.measure = measure
    runner.measure_rounds({each.name: each for each in LAYOUTS[:2]})
    assert runner.save({}) == 1
    page = (tmp_path / "scale-out-failed.md").read_text()
    assert "| kvstore-4 | kvstore-3 | 1.33 (1.33 to 1.33) |" in page
    assert "- round 1, kvstore-4: the load ended" in page
    assert page.count("interrupted") == 1


def test_the_result_has_the_ratios_within_each_round_and_a_chart(runner, tmp_path):
    for layout in LAYOUTS:
        per_s = 100 * layout.nodes if layout.store == "kvstore" else 450
        for setting in (Setting.USUAL, *layout.settings):
            for call in layout.calls(setting):
                rounds = [replace(SATURATED, per_s=per_s * host) for host in (1, 2, 4)]
                runner.results[layout, setting, call] = dict(enumerate(rounds))
    assert runner.save({}) == 0
    page = (tmp_path / "scale-out.md").read_text()
    assert "| kvstore-9 |" + " 1,800 (900 to 3,600) |" * len(CALLS) in page
    assert "| kvstore-9 | kvstore-3 |" + " 3.00 (3.00 to 3.00) |" * len(CALLS) in page
    assert "| kvstore-9 | etcd-5 |" + " 2.00 (2.00 to 2.00) |" * len(CALLS) in page
    assert "| etcd-3, a follower is throttled | etcd-3 | 1.00 " in page
    assert "| five-replicas | kvstore-5 | 1.00 " in page
    assert "kvstore, 5 replicas" in (tmp_path / "scale-out.svg").read_text()
    points = ElementTree.parse(tmp_path / "scale-out.svg").findall("{*}circle")
    ours = [(float(each.get("cx")), float(each.get("cy"))) for each in points[:4]]
    assert len(points) == 4 * 7
    assert ours == sorted(ours) == sorted(ours, key=lambda point: -point[1])


def test_a_node_is_throttled_in_every_third_round():
    rounds = [LAYOUTS[0].settings_in(number) for number in range(7)]
    assert all(each[:2] == [Setting.USUAL, Setting.FEW_CALLERS] for each in rounds)
    assert [at for at, each in enumerate(rounds) if Setting.SLOW_LEADER in each] == [0, 3, 6]


def test_without_the_rights_the_benchmark_says_what_it_needs(tmp_path, monkeypatch):
    monkeypatch.setattr(cgroups, "_ROOT", tmp_path / "missing")
    with pytest.raises(SystemExit, match="as root, on Linux with the cpu controller"):
        run.main([])


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        (["cpu.max"], ["2400 20000"]),
        (["cpu.cfs_quota_us", "cpu.cfs_period_us"], ["2400", "20000"]),
    ],
    ids=["v2", "v1"],
)
def test_a_quota_is_written_for_either_version_of_cgroups(tmp_path, files, expected):
    for name in files:
        (tmp_path / name).touch()
    cgroups.CpuQuota(tmp_path, 20).set(0.12)
    assert [(tmp_path / name).read_text() for name in files] == expected


@pytest.mark.process
def test_every_call_runs_on_nodes_that_keep_to_their_quota():
    try:
        with cgroups.cpu_quota(os.getpid(), 20):
            pass
    except SystemExit as advice:
        pytest.skip(str(advice))
    with limited(kvstore_cluster(3, 4, RUN.callers), 0.2) as cluster:
        for call in CALLS:
            runs = (cluster.measure(replace(RUN, call=call)) for _ in range(50))
            result = next(each for each in runs if each.per_s)  # a busy host may need several
            assert 0 < result.busiest < 1.5
