"""Which faults each target allows. An external cluster is not harmed without permission."""

import os
from pathlib import Path

import pytest

from kvstore.cli.commands import parser_of
from kvstore.cli.options import Options
from kvstore.cli.proof.chaos_run import choose_target, describe_omissions
from kvstore.errors import ConfigurationError
from kvstore.proof.chaos.faults import select_fault_kinds
from kvstore.proof.chaos.faults.fault import FAULTS, Fault
from kvstore.proof.chaos.faults.machines import DiskFull
from kvstore.proof.chaos.faults.network import BridgePartition
from kvstore.proof.chaos.faults.processes import Kill, PowerCut, PowerCutAll, Wipe
from kvstore.proof.chaos.local_target import LocalTarget
from kvstore.proof.chaos.running_target import RunningTarget
from kvstore.proof.chaos.target import ChaosTarget
from tests.conftest import Command, error_line

EXTERNAL_CLUSTER = ("--endpoints", "127.0.0.1:1")


def choose(*words: str) -> ChaosTarget:
    """The target of `kvstore chaos` with these options."""
    return choose_target(parser_of("chaos").read(words), Options())


def test_an_external_cluster_gets_no_faults_by_default() -> None:
    assert select_fault_kinds(choose(*EXTERNAL_CLUSTER), None) == ()


@pytest.mark.parametrize("kind", FAULTS.values())
def test_a_fault_in_an_external_cluster_is_refused_without_permission(kind: type[Fault]) -> None:
    with pytest.raises(ConfigurationError, match="faults need --i-own-this-cluster"):
        select_fault_kinds(choose(*EXTERNAL_CLUSTER), [kind])


def test_even_with_permission_only_known_processes_may_be_harmed() -> None:
    target = choose(*EXTERNAL_CLUSTER, "--i-own-this-cluster")
    assert select_fault_kinds(target, None) == ()
    with pytest.raises(ConfigurationError, match="give --data-dir"):
        select_fault_kinds(target, [Kill])
    with pytest.raises(ConfigurationError, match="not its network, clocks or data"):
        select_fault_kinds(target, [Wipe])


def test_a_data_dir_without_a_local_cluster_is_rejected(tmp_path: Path) -> None:
    with pytest.raises(ConfigurationError, match="there is no local cluster in"):
        RunningTarget("127.0.0.1:1", owned=True, data_dir=tmp_path)


@pytest.mark.parametrize("words", [("--i-own-this-cluster",), ("--data-dir", "folder")])
def test_ownership_options_require_a_running_cluster(words: tuple[str, ...]) -> None:
    with pytest.raises(ConfigurationError, match=f"{words[0]} is for a running cluster"):
        choose(*words)


def test_endpoints_and_compose_are_mutually_exclusive() -> None:
    with pytest.raises(ConfigurationError, match="give one"):
        choose(*EXTERNAL_CLUSTER, "--compose", "docker-compose.yml")


PROXY_FAULTS = tuple(kind for kind in FAULTS.values() if "PACKET" not in kind.breaks.name)


def test_a_proxy_refuses_faults_of_packets_and_round_trips() -> None:
    with pytest.raises(ConfigurationError, match="use --network namespaces"):
        select_fault_kinds(LocalTarget(), [FAULTS["loss"]])
    with pytest.raises(ConfigurationError, match="--round-trip needs --network namespaces"):
        choose("--zones", "3", "--round-trip", "40ms")


def test_a_local_cluster_allows_every_fault_of_a_proxy_as_root(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr("kvstore.proof.chaos.local_target.why_power_cannot_be_cut", lambda: None)
    assert select_fault_kinds(LocalTarget(), None) == PROXY_FAULTS


def test_without_root_a_full_disk_is_refused_and_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "geteuid", lambda: 1000)
    target = LocalTarget()
    assert set(PROXY_FAULTS) - set(select_fault_kinds(target, None)) == {
        DiskFull,
        PowerCut,
        PowerCutAll,
    }
    with pytest.raises(ConfigurationError, match="disk-full cannot be injected here: only root"):
        select_fault_kinds(target, [DiskFull])


def test_faults_that_need_more_nodes_say_how_many() -> None:
    with pytest.raises(ConfigurationError, match="it needs 3 nodes, and there are 2"):
        select_fault_kinds(LocalTarget(nodes=2), [BridgePartition])


@pytest.mark.parametrize(
    ("words", "sentence"),
    [
        (("--faults", "flood"), "faults names 'flood'"),
        (("--workload", "sorting"), "workload names 'sorting'; it must be one of append, "),
        (("--workload", ","), "workload names none"),
        (("--duration", "0"), "duration"),
        (("--rate", "-1"), "rate is '-1'; it must be a number from 0 to"),
        (("--endpoints", "127.0.0.1:1", "--faults", "kill"), "--i-own-this-cluster"),
        (("--compose", "nowhere.yml"), "there is no such file"),
    ],
)
def test_an_invalid_command_line_fails_in_one_sentence_before_anything_is_created(
    command: Command,
    monkeypatch: pytest.MonkeyPatch,
    tmp_path: Path,
    words: tuple[str, ...],
    sentence: str,
) -> None:
    monkeypatch.chdir(tmp_path)
    done = command("chaos", *words)
    assert done.code == 2
    assert sentence in error_line(done)
    assert not list(tmp_path.iterdir())


@pytest.mark.parametrize(
    ("words", "start"),
    [
        (("--faults", ","), "injecting no faults: "),
        (("--timeout", "9"), "ignoring --timeout: "),
        (("--tls-ca", "ca.pem"), "ignoring --tls-ca: "),
        (("--token-file=token",), "ignoring --token-file: "),
        (("--zones", "5"), "using 3 of --zones 5: "),
    ],
)
def test_an_option_without_effect_is_named(words, start):
    args = parser_of("chaos").read(("--faults", "none", *words))
    (sentence,) = describe_omissions(args, choose_target(args, Options()), ())
    assert sentence.startswith(start)


def test_a_non_empty_report_folder_is_refused(command: Command, tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("kept")
    done = command("chaos", "--report", str(tmp_path))
    assert done.code == 2
    assert "is not empty: name another folder by --report" in error_line(done)
    assert [path.name for path in tmp_path.iterdir()] == ["mine"]
