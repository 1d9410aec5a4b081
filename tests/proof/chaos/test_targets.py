"""Which faults each target allows. An external cluster is not harmed without permission."""

from __future__ import annotations

import json
import os
import re
import shutil
import signal
from argparse import Namespace
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import pytest

from kvstore.cli.commands import parser_of
from kvstore.cli.options import Options
from kvstore.cli.proof.chaos_run import choose_target, describe_omissions
from kvstore.errors import ConfigurationError, Unavailable
from kvstore.proof.chaos.compose import compose_target
from kvstore.proof.chaos.compose.compose_target import ComposeTarget
from kvstore.proof.chaos.faults import select_fault_kinds
from kvstore.proof.chaos.faults.fault import FAULTS, Fault
from kvstore.proof.chaos.faults.machines import DiskFull
from kvstore.proof.chaos.faults.network import BridgePartition
from kvstore.proof.chaos.faults.processes import Kill, PowerCut, PowerCutAll, Wipe
from kvstore.proof.chaos.leftovers import Leftovers
from kvstore.proof.chaos.local_target import LocalTarget
from kvstore.proof.chaos.running_target import RunningTarget
from kvstore.proof.chaos.target import ChaosTarget
from tests.conftest import Command, error_line

EXTERNAL_CLUSTER = ("--endpoints", "127.0.0.1:1")
COMPOSE_FILE = Path(__file__).parents[3] / "docker-compose.yml"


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


def test_without_docker_the_compose_target_is_refused_with_advice(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    file = tmp_path / "docker-compose.yml"
    file.touch()
    monkeypatch.setattr(shutil, "which", lambda _name: None)
    with pytest.raises(ConfigurationError, match="no docker command here: install Docker, or"):
        ComposeTarget(file, 1)


def test_an_unresponsive_docker_daemon_is_reported_with_its_own_error(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    def answers_nothing(*_arguments: object) -> str:
        raise Unavailable("docker info failed: Is the docker daemon running?")

    file = tmp_path / "docker-compose.yml"
    file.touch()
    monkeypatch.setattr(shutil, "which", lambda name: f"/usr/bin/{name}")
    monkeypatch.setattr(compose_target, "_run", answers_nothing)
    with pytest.raises(ConfigurationError, match="Is the docker daemon running"):
        ComposeTarget(file, 1)


async def test_containers_get_a_subnet_and_ports_that_are_not_in_use(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    taken = "172.28.70.0/24 10.215.0.0/16 fd00::/64"
    environments = []

    def docker(command: list[str], *_: object, environment: Any = None, **__: object) -> str:
        if "-p" in command:
            environments.append(environment)
        return taken if command[1:3] == ["network", "inspect"] else ""

    monkeypatch.setenv("KVSTORE_NET", "172.28.70")
    monkeypatch.setattr(shutil, "which", lambda name: None if name == "ip" else name)
    monkeypatch.setattr(compose_target, "run_command", docker)
    target = ComposeTarget(COMPOSE_FILE, 1)
    with pytest.raises(ConfigurationError, match="no container"):
        await target.open(frozenset(), Path("cluster"))
    await target.close()
    _config, _build, up, *others = environments
    assert others == [up] * 2
    assert up["KVSTORE_NET"].startswith("172.31.")
    # Docker picks a free port from a range by itself.
    ports = re.findall(r'ports: \["127.0.0.1:(.*):\d+"', COMPOSE_FILE.read_text())
    variables = [port.strip("${").partition(":")[0] for port in ports if port != "7004-7009"]
    assert len({up[name] for name in variables} - {"0"}) == 5


@pytest.fixture
def docker_calls(monkeypatch, tmp_path):
    """Installs a `docker` that has one node. Returns a function that lists its calls."""
    node = {
        "Id": "c1",
        "Config": {"Env": ["KVSTORE_NODE_ID=n1", "KVSTORE_INITIAL_NODES=n1=10.0.0.1:7"]},
        "NetworkSettings": {
            "Networks": {"cluster": {"IPAddress": "10.0.0.1"}},
            "Ports": {"7/tcp": [{"HostIp": "127.0.0.1", "HostPort": "12345"}]},
        },
    }
    (tmp_path / "docker").write_text(f"""#!/bin/sh
        echo "$KVSTORE_IMAGE $*" >> {tmp_path}/calls
        case "$*" in
            *" config") printf '  KVSTORE_NODE_ID: %s\\n' n1 'more-{{number}}' ;;
            *" ps "*) echo c1 ;;
            "inspect c1") echo '{json.dumps([node])}' ;;
            "logs c1") echo last words >&2 ;;
        esac""")
    (tmp_path / "docker").chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))
    return lambda: (tmp_path / "calls").read_text().splitlines()


async def test_a_compose_run_builds_its_own_image_and_keeps_the_logs(docker_calls, tmp_path):
    target = ComposeTarget(COMPOSE_FILE, 7)
    await target.open(frozenset(), tmp_path / "cluster")
    assert target.endpoints == "127.0.0.1:12345"
    await target.close()
    run = f"7-{os.getpid()}"  # another run with this seed must not share the project
    compose = f"kvstore-chaos:{run} compose -f {COMPOSE_FILE} -p kvstore-chaos-{run}"
    calls = docker_calls()
    assert calls.index(f"{compose} build") < calls.index(f"{compose} up -d")
    assert calls[-3:] == [
        " logs c1",
        f"{compose} down --volumes --timeout 10",
        f" image rm kvstore-chaos:{run}",
    ]
    assert (tmp_path / "logs/n1.log").read_text() == "last words\n"


async def test_an_image_with_a_fixed_name_is_not_replaced_and_the_run_says_so(
    docker_calls, tmp_path
):
    file = tmp_path / "own.yml"
    file.write_text("services: {n1: {image: kvstore, build: .}}")
    target = ComposeTarget(file, 7)
    await target.open(frozenset(), tmp_path / "cluster")
    assert not [call for call in docker_calls() if call.endswith("build")]
    args = Namespace(faults="none", fault_duration=None, typed_words=[], compose=file)
    (sentence,) = describe_omissions(args, target, ())
    assert sentence.startswith("not rebuilding the image")


def test_only_the_number_of_nodes_in_the_compose_file_is_accepted(docker_calls):
    def target(*words):
        args = parser_of("chaos").read(words := ("--compose", str(COMPOSE_FILE), *words))
        args.typed_words = words
        return choose_target(args, Options())

    assert target().name == target("--nodes", "1").name == "compose"
    with pytest.raises(ConfigurationError, match=r"--nodes is 3, but .* has 1: leave --nodes"):
        target("--nodes=3")


def mounting(mount, volume="{}", settings=""):
    """Returns what `docker compose config` prints for a service with one mount."""
    return f"services:\n  n1:\n{settings}    volumes:\n    - {mount}\nvolumes:\n  v: {volume}\n"


DATA = "/var/lib/kvstore/data"
EXTERNAL = "\n    external: true\n    name: mine"
LONG_SYNTAX = f"type: bind\n      source: HERE/used\n      target: {DATA}"
OTHER_DATA_DIR = "    environment:\n      KVSTORE_DATA_DIR: /data/n1\n"


@pytest.mark.parametrize(
    ("config", "refused"),
    [
        (mounting(f"v:{DATA}:rw", "\n    name: mine"), "volume mine"),
        (mounting("v:/etc/kvstore:ro", "\n    name: 'mine'"), "volume mine"),
        (mounting(f"v:{DATA}:rw", EXTERNAL), "volume mine"),
        (mounting(f"HERE/used:{DATA}:rw"), "folder .*used"),
        (mounting(LONG_SYNTAX), "folder .*used"),
        (mounting(f"v:{DATA}:rw", "\n    driver_opts:\n      device: HERE/used"), "folder .*used"),
        (mounting("HERE/used:/data:rw", settings=OTHER_DATA_DIR), "folder .*used"),
        ("networks:\n  cluster:\n    name: mine\nvolumes:\n  n1:\n    name: new\n", None),
        (mounting(f"HERE/new:{DATA}:rw"), None),
        (mounting("HERE/used:/etc/kvstore:rw"), None),
        (mounting("HERE/used:/var/lib/kvstore/certs:ro"), None),
        (mounting(f"{LONG_SYNTAX}\n      read_only: true"), None),
        (mounting("v:/etc/kvstore:ro", EXTERNAL), None),
        (mounting(f"HERE/used:{DATA}:rw", settings="    profiles:\n    - backup\n"), None),
    ],
)
def test_a_compose_run_leaves_the_users_data_alone(monkeypatch, tmp_path, config, refused):
    def docker(command, *_, **__):
        return config.replace("HERE", str(tmp_path)) if command[-1] == "config" else "mine\n"

    (tmp_path / "used/log").mkdir(parents=True)
    monkeypatch.setattr(shutil, "which", lambda name: name)
    monkeypatch.setattr(compose_target, "run_command", docker)
    with pytest.raises(ConfigurationError, match=refused) if refused else nullcontext():
        ComposeTarget(COMPOSE_FILE, 1)


def test_ctrl_c_during_the_build_is_no_failure(command, monkeypatch, tmp_path):
    interruptible = []

    def docker(words, *_, is_interruptible, **__):
        interruptible.extend(words[-1:] if is_interruptible else ())
        if words[-1] == "build":
            os.kill(os.getpid(), signal.SIGINT)
            raise Unavailable("docker compose build failed: canceled")
        return ""

    monkeypatch.setattr(shutil, "which", lambda name: name)
    monkeypatch.setattr(compose_target, "run_command", docker)
    monkeypatch.setattr(ComposeTarget, "leftovers", lambda *_: Leftovers())
    done = command("chaos", "--compose", str(COMPOSE_FILE), "--report", str(tmp_path / "report"))
    assert (done.code, interruptible) == (130, ["build"])
    assert "nothing was judged" in done.err


def test_a_node_is_parsed_from_the_output_of_docker_inspect() -> None:
    found = {
        "Id": "4f",
        "Config": {
            "Env": ["KVSTORE_NODE_ID=n2", "KVSTORE_INITIAL_NODES=n1=10.0.0.1:7,n2=10.0.0.2:7"]
        },
        "NetworkSettings": {"Networks": {"project_cluster": {"IPAddress": "10.0.0.2"}}},
    }
    node = compose_target._parse_container(found)
    assert node is not None
    name, container = node
    assert (name, container.endpoint, container.ip) == ("n2", "10.0.0.2:7", "10.0.0.2")
    assert container.network == "project_cluster"
    assert compose_target._parse_container(found | {"Config": {"Env": []}}) is None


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
    args = parser_of("chaos").read(words := ("--faults", "none", *words))
    args.typed_words = words
    (sentence,) = describe_omissions(args, choose_target(args, Options()), ())
    assert sentence.startswith(start)


def test_a_non_empty_report_folder_is_refused(command: Command, tmp_path: Path) -> None:
    (tmp_path / "mine").write_text("kept")
    done = command("chaos", "--report", str(tmp_path))
    assert done.code == 2
    assert "is not empty: name another folder by --report" in error_line(done)
    assert [path.name for path in tmp_path.iterdir()] == ["mine"]
