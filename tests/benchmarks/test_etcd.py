"""The comparison with etcd gives both stores the same load, and names missing packages."""

import argparse
import re
import sys
from contextlib import closing
from dataclasses import replace
from importlib.metadata import version
from importlib.util import find_spec
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from benchmarks.etcd import build, run
from benchmarks.etcd.cases import CASES, BlockingClients, RunSize, go_command
from benchmarks.etcd.cluster import EtcdCluster
from benchmarks.etcd.floor import floor_us
from benchmarks.etcd.run import chosen, chosen_stores, finished_cases, main, shuffled_rounds
from benchmarks.etcd.tables import page
from benchmarks.etcd.variants import LAYOUTS, Variant, parse_build
from benchmarks.support.clients import ClientFailed, measure_and_keep
from benchmarks.support.local import put_keys
from kvstore import Client, LocalCluster

SIZE = RunSize(10.0, 2.0, 10_000, 256)
TINY = RunSize(0.01, 0, 1000, 16)


def test_cases_are_chosen_by_name_in_their_own_order() -> None:
    assert [case.name for case in chosen("put-256,get-1")] == ["get-1", "put-256"]
    assert [len(chosen(only)) for only in ("everyday", "slow", "slow,lock,get")] == [19, 10, 11]
    assert chosen("") == list(CASES)
    with pytest.raises(SystemExit, match="there is no case put-7; there are everyday, slow, get-1"):
        chosen("put-256,put-7")


def test_missing_packages_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda name: None if name == "go" else name)
    monkeypatch.setattr(build, "_LIBRARY", Path("/nonexistent"))
    assert build.missing_packages() == ["golang-go", "golang-etcd-server-dev"]
    monkeypatch.setattr(run, "missing_packages", lambda: ["golang-go"])
    with pytest.raises(SystemExit, match="missing Debian packages: golang-go "):
        main(["--only", "put-1"])


def test_the_load_generator_gets_the_size_as_arguments() -> None:
    line = go_command(Path("/p"), "a:1,b:2", SIZE, ("-op", "put"))
    assert line == [
        *("/p", "-endpoints", "a:1,b:2", "-seconds", "10.0", "-warm-up", "2.0"),
        *("-keys", "10000", "-value-bytes", "256", "-op", "put"),
    ]


def test_the_go_load_generator_uses_the_same_buckets_and_keys() -> None:
    source = (Path(build.__file__).with_name("load.go")).read_text()
    assert "const bucketBits = 7" in source
    assert 'Sprintf("bench/%08d", number)' in source


@pytest.mark.process
def test_the_baseline_costs_of_echo_sync_engine_and_await_are_measured(tmp_path: Path) -> None:
    echo_us, sync_us, engine_us, await_us = floor_us(tmp_path, keys=100, value_bytes=256).values()
    assert 0 < engine_us < echo_us
    assert 0 < await_us < echo_us
    assert sync_us > 0


def of(*rates: int) -> list[dict[str, Any]]:
    others = {"p50_ms": 1, "p99_ms": 2, "server_cpu_s_per_1000": 0.25}
    others |= {"client_cpu_s_per_1000": 0.1, "failures": 0}
    return [others | {"operations_per_second": rate} for rate in rates]


def test_the_page_has_medians_of_both_and_of_the_ratios() -> None:
    runs = {"kvstore": of(300, 100, 200), "old": of(150, 50, 50), "etcd": of(100, 100, 50)}
    runs["old"][1]["failures"] = 7
    lines = page({chosen("put-1024")[0]: runs}).splitlines()
    rows = [line.split("tasks ")[1] for line in lines if "1,024 tasks" in line]
    to_etcd, to_others, rates, _, _, cpu_us, _, failures, rounds = rows
    assert to_etcd == "| 3.00 (1.00 to 4.00) | 1.00 (0.50 to 1.50) |"
    assert to_others == "| 2.00 (2.00 to 4.00) |"
    assert rates == "| 200 | 50 | 100 |"
    assert cpu_us == "| 250 | 250 | 250 |"
    assert failures == "| 0 | 7 | 0 |"
    assert rounds == "| 300 100 200 | 150 50 50 | 100 100 50 |"


def test_each_build_is_compared_with_both_callers_of_etcd_and_with_an_added_build() -> None:
    runs = {"old": of(50), "interpreted": of(100), "kvstore": of(200), "etcd": of(400)}
    get, tasks = chosen("get,put-256")
    sections = page({get: runs | {"etcd-python": of(200)}, tasks: runs}).split("## Throughput: ")
    medians = {each.splitlines()[0]: re.findall(r"(\d\.\d\d) \(", each) for each in sections[1:]}
    assert medians == {
        "each column ÷ etcd from Go": ["0.12", "0.25", "0.50"] * 2,
        "each column ÷ etcd from Python": ["0.25", "0.50", "1.00"],
        "kvstore ÷ each column": ["4.00", "2.00"] * 2,
        "interpreted ÷ each column": ["2.00"] * 2,
    }


def test_etcd_is_called_from_python_wherever_kvstore_has_a_client_in_each_process() -> None:
    suited = [case for case in CASES if case.suits("etcd-python")]
    assert suited == chosen("everyday,list-or-put,get-1,put-1,get-processes,put-processes")


def test_the_python_client_of_etcd_is_optional(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(run, "find_spec", lambda _name: None)
    assert "etcd-python" not in chosen_stores("", []).peers
    with pytest.raises(SystemExit, match="pip install etcd-sdk-python"):
        chosen_stores("etcd-python", [])


@pytest.mark.parametrize("problem", [ClientFailed("ended"), KeyboardInterrupt()])
def test_the_finished_cases_are_kept_after_a_failure(problem: BaseException) -> None:
    runs = {"kvstore": of(1)}
    assert finished_cases(CASES, Mock(side_effect=[runs, problem])) == {CASES[0]: runs}


def test_a_group_has_a_geometric_mean_if_all_of_its_cases_ran() -> None:
    found = {case: {"kvstore": of(1), "etcd": of(1)} for case in chosen("slow,get")}
    found[chosen("lock")[0]]["kvstore"] = of(1024)
    means = [line for line in page(found).splitlines() if "geometric mean" in line]
    assert means == ["| **geometric mean of the ten slow calls** | 2.00 |"]


def make_every_everyday_call(store: str, endpoints: str) -> None:
    """Before each run, the process makes the call once, and exits if the result is wrong."""
    used = set()
    with closing(BlockingClients(endpoints, sys.executable, store)) as clients:
        for case in chosen("everyday,list-or-put"):
            (client,) = clients.assign(replace(case, processes=1), TINY, seed=0)
            assert not measure_and_keep([client], 0, TINY.seconds, ()).outcome.failures
            used.add(client.pid)
    assert len(used) == 1


@pytest.mark.process
def test_one_process_makes_every_everyday_call_in_turn(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The nodes and the client ignore a kvstore in the working directory, as --build requires."""
    (tmp_path / "kvstore.py").write_text("raise SystemExit('the wrong kvstore')")
    monkeypatch.chdir(tmp_path)
    with LocalCluster(1, partitions=2, data_dir=tmp_path / "data") as cluster:
        put_keys(cluster.endpoints, TINY.keys, TINY.value_bytes)
        make_every_everyday_call("kvstore", cluster.endpoints)


@pytest.mark.process
@pytest.mark.skipif(
    bool(build.missing_packages()) or not find_spec("pyetcd"), reason="needs etcd and its clients"
)
def test_the_python_client_of_etcd_makes_every_everyday_call(tmp_path: Path) -> None:
    with EtcdCluster(tmp_path, nodes=1) as etcd:
        run._put_keys(TINY, build.build(), "etcd", etcd.endpoints)
        make_every_everyday_call("etcd-python", etcd.endpoints)


def test_each_round_runs_every_store_in_a_new_order() -> None:
    rounds = shuffled_rounds("abcde", 5, "put-1")
    assert all(sorted(order) == list("abcde") for order in rounds)
    assert len(set(map(tuple, rounds))) > 3


@pytest.mark.parametrize("flag", ["--rounds", "--seconds"])
def test_an_empty_run_cannot_replace_a_result(flag: str) -> None:
    with pytest.raises(SystemExit, match=r"^2$"):
        main([flag, "0"])


@pytest.mark.process
def test_a_store_is_described_by_its_own_interpreter() -> None:
    assert LAYOUTS[0].describe().startswith(f"{version('kvstore')}, interpreted, Python 3.")
    with pytest.raises(SystemExit, match="install kvstore"):
        Variant("none", "false").describe()


def test_an_etcd_before_3_5_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", str)
    monkeypatch.setattr(build, "etcd_version", iter(["3.10.0", "3.4.23"]).__next__)
    assert build.require_recent_etcd() == "3.10.0"
    with pytest.raises(SystemExit, match=r"3\.4\.23 is too old"):
        build.require_recent_etcd()


def test_stores_are_chosen_by_name_beside_this_installation(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.delenv("PYTHONPATH", raising=False)
    old = parse_build(f"old={sys.executable}")
    variants, peers = chosen_stores("old,etcd", [old])
    assert ([each.name for each in variants], peers) == (["old", "kvstore"], ["etcd"])
    with pytest.raises(SystemExit, match="there is no store new; there are old, kvstore"):
        chosen_stores("new", [old])
    with pytest.raises(SystemExit, match="the name etcd is taken"):
        chosen_stores("", [Variant("etcd")])
    with pytest.raises(argparse.ArgumentTypeError, match="NAME=PYTHON"):
        parse_build(sys.executable)


@pytest.mark.process
def test_one_partition_is_led_by_a_node_with_no_more_callers_than_others(tmp_path: Path) -> None:
    with LAYOUTS[-1].cluster(tmp_path / "c") as cluster, Client(cluster.endpoints) as kv:
        assert [each.leader for each in kv.status().partitions] == ["n3"]


def test_valkey_is_compared_only_where_its_writes_do_not_wait_for_a_timer() -> None:
    without = [case for case in CASES if not case.suits("valkey")]
    assert without == chosen("everyday,list-or-put,batch-64,put-1,get-1")
