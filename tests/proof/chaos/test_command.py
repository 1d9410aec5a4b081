"""`kvstore chaos` on real nodes: faults are injected and healed, and no violation is found."""

import asyncio
import json
import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from kvstore.local import LocalCluster
from kvstore.local.processes import ProcessIdentity, ProcessState, send_signal, state_of
from kvstore.local.state import read_state
from kvstore.proof.chaos.run import ChaosRun
from tests.conftest import Command
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

WAIT_S = 90.0


def events(folder: Path) -> list[dict[str, Any]]:
    path = folder / "events.jsonl"
    lines = path.read_text().splitlines() if path.exists() else []
    return [json.loads(line) for line in lines if line.endswith("}")]


def test_kills_pauses_and_network_partitions_violate_no_guarantee(
    command: Command, tmp_path: Path
) -> None:
    report = tmp_path / "report"
    done = command(
        *("--output", "json", "chaos", "--seed", "5", "--duration", "15"),
        *("--faults", "leader-kill,pause,partition", "--rate", "60", "--partitions", "4"),
        *("--report", str(report)),
    )
    assert done.code == 0, done.err
    figures = json.loads(done.out)
    assert figures["verdict"] == "fine"
    assert figures["trouble"] is None
    assert figures["faults"]["leader-kill"] >= 1
    assert " 0 s left" not in done.err
    assert figures["done"] > 200
    assert 0 < figures["writes_checked"] < figures["done"]
    assert figures["recovered_since_end"] == sum(figures["faults"].values())
    run = json.loads((report / "run.json").read_text())
    assert (run["target"], run["nodes"], run["interrupted"]) == ("local", ["n1", "n2", "n3"], False)
    lines = (report / "history.jsonl").read_text().splitlines()
    history = [json.loads(line) for line in lines]
    # Each TTL adds a line for the key's expiry, which is not a client operation.
    ends = [line for line in history if (line["op"], line["outcome"]) == ("delete", "unknown")]
    assert 0 <= len(history) - figures["operations"] <= len(ends)
    kinds = {line["key"].split("/")[0] for line in history}
    assert kinds == set(run["workloads"])
    found = events(report)
    begun = [each for each in found if each["event"] == "fault-begins"]
    ended = [each["id"] for each in found if each["event"] == "fault-ends"]
    assert [each["id"] for each in begun] == ended
    assert any(each["event"] == "leaders" for each in found)
    assert json.loads((report / "verdict.json").read_text())["verdict"] == "fine"
    assert "</html>" in (report / "report.html").read_text()
    # Only the report and the logs remain.
    assert not (report / "cluster").exists()
    assert {path.name for path in (report / "logs").iterdir()} == {"n1.log", "n2.log", "n3.log"}


def test_a_secure_cluster_violates_no_guarantee_while_tokens_and_permissions_change(
    command: Command, tmp_path: Path
) -> None:
    report = tmp_path / "report"
    done = command(
        *("--output", "json", "chaos", "--secure", "--seed", "1", "--duration", "6"),
        *("--faults", "kill,isolate", "--workload", "register,transfers"),
        *("--clients", "3", "--rate", "50", "--partitions", "4"),
        *("--report", str(report)),
    )
    assert done.code == 0, done.err
    figures = json.loads(done.out)
    assert (figures["verdict"], figures["trouble"]) == ("fine", None)
    assert figures["permissions_checked"] > 0
    assert "--secure" in figures["command"]
    # No token is left, not even a revoked one.
    kept = b"".join(path.read_bytes() for path in report.rglob("*") if path.is_file())
    assert re.search(rb"kvstore_[0-9a-f]{16}_", kept) is None


@contextmanager
def chaos_run_with_fault(
    report: Path,
) -> Iterator[tuple[subprocess.Popen[bytes], list[ProcessIdentity]]]:
    """Starts a long chaos run, waits for its first pause, and yields it and the nodes'
    processes."""
    words = ["chaos", "--seed", "1", "--duration", "600", "--faults", "pause", "--rate", "50"]
    words += ["--partitions", "4"]
    environment = {k: v for k, v in os.environ.items() if not k.startswith("KVSTORE_")}
    run = subprocess.Popen(
        [sys.executable, "-m", "kvstore", *words, "--report", str(report)],
        env=environment,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
    )
    try:
        # events.jsonl is written to the disk once a second: the fault may be over by then.
        block_until(lambda: any(each["event"] == "fault-begins" for each in events(report)))
        nodes = read_state(report / "cluster").nodes.values()
        yield run, [node.process for node in nodes if node.process is not None]
    finally:
        run.kill()
        run.wait()


def test_ctrl_c_heals_faults_stops_the_nodes_and_still_writes_a_report(tmp_path: Path) -> None:
    report = tmp_path / "report"
    with chaos_run_with_fault(report) as (run, nodes):
        run.send_signal(signal.SIGINT)
        assert run.wait(WAIT_S) == 130
        assert [state_of(node) for node in nodes] == [ProcessState.DOWN] * 3
    assert json.loads((report / "run.json").read_text())["interrupted"] is True
    assert json.loads((report / "verdict.json").read_text())["verdict"] == "fine"
    assert (report / "report.html").exists()
    assert not (report / "cluster").exists()
    found = [each["event"] for each in events(report)]
    assert found.count("fault-begins") == found.count("fault-ends") > 0


def test_a_second_ctrl_c_exits_at_once_and_leaves_no_node_running(tmp_path: Path) -> None:
    report = tmp_path / "report"
    with chaos_run_with_fault(report) as (run, nodes):
        run.send_signal(signal.SIGINT)
        # Wait until the first signal is delivered, because pending signals are merged.
        block_until(lambda: _is_delivered(run, signal.SIGINT))
        run.send_signal(signal.SIGINT)
        assert run.wait(WAIT_S) == 130
        block_until(lambda: all(state_of(node) is ProcessState.DOWN for node in nodes))
    assert not (report / "report.html").exists()


def test_a_run_whose_nodes_all_die_passes_nothing(
    command: Command, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def kill_all_nodes(run: ChaosRun, _wait_s: float) -> None:
        while run.recorder.operations < 20:
            await asyncio.sleep(0.05)
        for node in read_state(tmp_path / "report" / "cluster").nodes.values():
            send_signal(node.process, signal.SIGKILL)

    monkeypatch.setattr(ChaosRun, "_wait", kill_all_nodes)
    monkeypatch.setattr("kvstore.proof.chaos.run._READ_BACK_S", 3.0)
    report = tmp_path / "report"
    words = ("--faults", "none", "--workload", "counter", "--partitions", "2", "--nodes", "1")
    for done in (command("chaos", *words, "--report", str(report)), command("verify", str(report))):
        assert done.code == 3
        assert b"passed" not in done.out
        assert b"durability: not checked" in done.out
        assert 'class="fine"' not in (report / "report.html").read_text()
    assert [e["nodes"] for e in events(report) if e["event"] == "unreachable"][-1] == ["n1"]


def _is_delivered(process: subprocess.Popen[bytes], number: signal.Signals) -> bool:
    """Returns whether the signal is no longer pending for the process."""
    status = Path(f"/proc/{process.pid}/status").read_text()
    waiting = next(line for line in status.splitlines() if line.startswith("ShdPnd:"))
    return not int(waiting.split()[1], 16) & 1 << (number - 1)


def test_a_run_against_an_existing_cluster_leaves_only_the_original_keys(
    command: Command, cluster: LocalCluster, tmp_path: Path
) -> None:
    assert command("--endpoints", cluster.endpoints, "put", "chaos/mine", "kept").code == 0
    done = command(
        *("--output", "json", "chaos", "--endpoints", cluster.endpoints, "--duration", "3"),
        *("--seed", "9", "--rate", "100", "--report", str(tmp_path / "report")),
    )
    assert done.code == 0, done.err
    figures = json.loads(done.out)
    assert (figures["verdict"], figures["faults"]) == ("fine", {})
    assert figures["done"] > 20
    left = command("--endpoints", cluster.endpoints, "scan", "--prefix", "chaos/", "--keys-only")
    assert left.out.split() == [b"chaos/mine"]


@pytest.mark.chaos
def test_nodes_join_are_drained_and_replaced_under_load(command: Command, tmp_path: Path) -> None:
    done = command(
        *("--output", "json", "chaos", "--faults", "join,drain,replace", "--duration", "150"),
        *("--seed", "5", "--partitions", "4", "--report", str(tmp_path / "report")),
    )
    assert done.code == 0, done.err
    figures = json.loads(done.out)
    assert figures["verdict"] == "fine"
    assert set(figures["faults"]) == {"join", "drain", "replace"}


@pytest.mark.chaos
def test_faults_hit_an_existing_cluster_with_consent_and_are_healed(
    command: Command, cluster: LocalCluster, tmp_path: Path
) -> None:
    done = command(
        *("--output", "json", "chaos", "--endpoints", cluster.endpoints, "--duration", "8"),
        *("--i-own-this-cluster", "--data-dir", str(cluster.data_dir)),
        *("--faults", "kill,leader-pause", "--seed", "2", "--report", str(tmp_path / "report")),
    )
    assert done.code == 0, done.err
    figures = json.loads(done.out)
    assert figures["verdict"] == "fine"
    assert figures["faults"]
    assert all(node.state is ProcessState.RUNNING for node in cluster.status())
