"""The injected delays are real, and the sustained load is judged by its rate and memory."""

import json
import socket
import subprocess
import sys
import time
from pathlib import Path

import pytest

from benchmarks.cloud.delays import Delays, new_injector
from benchmarks.cloud.run import block_cache_bytes, main
from benchmarks.large.engine_log import EngineActivity, EngineLog
from benchmarks.large.sustained import Minute, verdict
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from tests.support.slow_disks import needs_slow_reads


@needs_slow_reads
def test_each_sync_of_a_wrapped_command_waits_once(tmp_path: Path) -> None:
    script = "import os, sys; f = os.open(sys.argv[1], os.O_CREAT); os.fsync(f); os.fdatasync(f)"
    with new_injector(Delays(sync_s=0.02)) as injector, injector.applied():
        command = (*injector.syncs_wrapper(), sys.executable, "-S", "-c", script, tmp_path / "file")
        subprocess.run(command, check=True)
        waits = injector.files["sync_s"].read()
    assert waits.number == 2
    assert waits.waited_s >= 0.04


@needs_slow_reads
def test_a_link_delays_both_directions() -> None:
    (port,) = free_ports(HOST, 1)
    with (
        socket.create_server((HOST, 0)) as server,
        new_injector(Delays(link_s=0.02)) as injector,
        injector.link(port, server.getsockname()[1]),
        injector.applied(),
        socket.create_connection((HOST, port)) as caller,
        server.accept()[0] as callee,
    ):
        for sender, receiver in ((caller, callee), (callee, caller)):
            began_s = time.monotonic()
            sender.sendall(b"x")
            assert receiver.recv(1) == b"x"
            assert time.monotonic() - began_s >= 0.02


def test_the_default_data_is_ten_times_the_block_cache() -> None:
    assert 10 * block_cache_bytes(256 << 20) <= 700_000 * 256


@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        (["--only", "get-7"], "there is no case get-7"),
        (["--parts", "builds"], "needs --other-python"),
        (["--parts", "etcd", "--only", "scan"], "names no case of the chosen --parts"),
    ],
)
def test_options_that_cannot_run_are_refused(words, sentence, capsys) -> None:
    with pytest.raises(SystemExit):
        main(words)
    assert sentence in capsys.readouterr().err


@pytest.mark.parametrize(
    ("rate", "peak", "expected"),
    [
        (50, 1000, "fine"),
        (49, 1000, "a minute had less than half the median rate"),
        (100, 1001, "a node exceeded its memory"),
        (100, 0, "a node exited"),
    ],
)
def test_one_bad_minute_decides_the_verdict(rate: int, peak: int, expected: str) -> None:
    steady = Minute(100, memory_bytes=[500, 500])
    is_fine, summary = verdict([steady, Minute(rate, memory_bytes=[500, peak]), steady], 1000)
    assert is_fine == (expected == "fine")
    assert summary.endswith(f"Verdict: {expected}.\n")


def test_compactions_count_once_even_if_the_log_is_renamed(tmp_path: Path) -> None:
    def compaction(second: int, level: int) -> str:
        event = {"event": "compaction_finished", "output_level": level, "total_output_size": 10}
        text = json.dumps(event | {"lsm_state": [0, 1, second]})
        return f"2026/01/31-12:00:0{second}.000000 7 EVENT_LOG_v1 {text}\n"

    (tmp_path / "CURRENT").touch()
    (tmp_path / "LOG").write_text(compaction(1, 2))
    log = EngineLog(tmp_path)
    (tmp_path / "LOG.old.1").write_text(compaction(1, 2) + compaction(2, 1))
    (tmp_path / "LOG").write_text(compaction(3, 2))
    assert log.since_last() == EngineActivity(20, 10, 0, (0, 1, 3))
    assert log.since_last() == EngineActivity()
