"""The comparison with etcd gives both stores the same load, and names missing packages."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from benchmarks.etcd import build, run
from benchmarks.etcd.cases import CASES, RunSize, go_command
from benchmarks.etcd.floor import floor_us
from benchmarks.etcd.run import chosen, main, page

SIZE = RunSize(10.0, 2.0, 10_000, 256)


def test_cases_are_chosen_by_name_in_their_own_order() -> None:
    assert [case.name for case in chosen("get-1,put-256")] == ["put-256", "get-1"]
    assert chosen("") == list(CASES)
    with pytest.raises(SystemExit, match="there is no case put-7; there are put-256, put-1024"):
        chosen("put-256,put-7")


def test_missing_packages_are_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shutil.which", lambda name: None if name == "go" else name)
    monkeypatch.setattr(build, "_LIBRARY", Path("/nonexistent"))
    assert build.missing_packages() == ["golang-go", "golang-etcd-server-dev"]
    monkeypatch.setattr(run, "missing_packages", lambda: ["etcd-server"])
    with pytest.raises(SystemExit, match="missing Debian packages: etcd-server "):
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


def test_the_page_has_medians_of_both_and_of_the_ratios() -> None:
    def of(*rates: int) -> list[dict[str, Any]]:
        others = {"p50_ms": 1, "p99_ms": 2, "server_cpu_s_per_1000": 0.25}
        others |= {"client_cpu_s_per_1000": 0.1, "failures": 0}
        return [others | {"operations_per_second": rate} for rate in rates]

    text = page({CASES[1]: {"kvstore": of(300, 100, 200), "etcd": of(100, 100, 50)}})
    assert "| put, 1,024 tasks | 200 | 100 |  | 3.00 (1.00 to 4.00) |  |" in text
    assert "| put, 1,024 tasks | 250 | 250 |  | 1.00 (1.00 to 1.00) |  |" in text


def test_valkey_is_compared_only_where_its_writes_do_not_wait_for_a_timer() -> None:
    without = [case.name for case in CASES if "valkey" not in case.stores]
    assert without == ["batch-64", "put-1", "get-1"]
