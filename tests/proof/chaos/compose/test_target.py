"""What `kvstore chaos --compose` asks of Docker. A script stands in for the engine."""

import json
import os
from pathlib import Path

import pytest

from kvstore.errors import ConfigurationError
from kvstore.proof.chaos.compose import removal
from kvstore.proof.chaos.compose.compose_target import ComposeTarget
from kvstore.proof.chaos.faults import select_fault_kinds
from kvstore.proof.chaos.faults.machines import MovedClocks

ADDRESS = "127.0.0.1:1"
NODE = {
    "image": "kvstore",
    "build": {"context": "/shop"},
    "environment": {"KVSTORE_NODE_ID": "n1", "KVSTORE_INITIAL_NODES": f"n1={ADDRESS}"},
}


class FakeDocker:
    """A `docker` that logs its arguments, and runs the code of the pattern that they match."""

    def __init__(self, folder: Path) -> None:
        self.file = folder / "users.yml"
        self.file.write_text(json.dumps({"services": {"n1": NODE}}))
        self._script, self._calls = folder / "docker", folder / "calls"
        self._cases = {'*" config"': f"cat {self.file}", "inspect*": "echo '[{\"Config\": {}}]'"}
        self.on("version", "true")

    def on(self, pattern: str, code: str) -> None:
        self._cases = {pattern: code, **self._cases}
        cases = "".join(f"{pattern}) {code} ;;\n" for pattern, code in self._cases.items())
        log = f'echo "$*" >> {self._calls}'
        self._script.write_text(f'#!/bin/sh\n{log}\ncase "$*" in\n{cases}esac\n')
        self._script.chmod(0o755)

    def calls(self) -> list[str]:
        return self._calls.read_text().splitlines()


@pytest.fixture
def docker(monkeypatch, tmp_path) -> FakeDocker:
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(removal, "_SETTLE_S", 0)
    return FakeDocker(tmp_path)


def test_without_docker_the_target_is_refused_with_advice(monkeypatch, docker):
    monkeypatch.setenv("PATH", "")
    with pytest.raises(ConfigurationError, match="no docker command here: install Docker, or"):
        ComposeTarget(docker.file, 1)


def test_an_unresponsive_engine_is_reported_with_its_own_error(docker):
    docker.on("info", "echo Is the docker daemon running >&2; exit 1")
    with pytest.raises(ConfigurationError, match="Is the docker daemon running"):
        ComposeTarget(docker.file, 1)


def test_only_the_number_of_nodes_in_the_file_is_accepted(docker):
    assert ComposeTarget(docker.file, 1, nodes=1).nodes == ("n1",)
    with pytest.raises(ConfigurationError, match=r"--nodes is 3, but .* has 1: leave --nodes"):
        ComposeTarget(docker.file, 1, nodes=3)


def test_the_clock_fault_is_refused_for_containers(docker):
    target = ComposeTarget(docker.file, 1)
    assert MovedClocks not in select_fault_kinds(target, None)
    with pytest.raises(
        ConfigurationError, match="clock cannot be injected here: containers can be"
    ):
        select_fault_kinds(target, [MovedClocks])


def test_the_file_is_read_with_a_subnet_that_is_not_in_use(monkeypatch, docker, tmp_path):
    monkeypatch.setenv("KVSTORE_NET", "10.215.0")
    docker.on('"network ls"*', "echo shop")
    docker.on('"network inspect"*', "echo 10.215.0.0/16 fd00::/64")
    docker.on("*config", f"echo $KVSTORE_NET > {tmp_path}/net; cat {docker.file}")
    ComposeTarget(docker.file, 1)
    assert (tmp_path / "net").read_text().startswith(("172.31.", "192.168."))


async def test_the_users_file_is_only_read_and_clients_avoid_the_advertised_address(
    docker, tmp_path
):
    docker.on("logs*", "echo last words >&2")
    target = ComposeTarget(docker.file, 7)
    await target.open(frozenset(), tmp_path / "cluster")
    assert target.open_channel(ADDRESS).address == target.endpoints != ADDRESS
    await target.connect("n1")
    await target.close()
    calls = docker.calls()
    assert [c for c in calls if str(docker.file) in c] == [f"compose -f {docker.file} config"]
    assert "--alias=n1" in next(call for call in calls if call.startswith("network connect"))
    assert (tmp_path / "logs/n1.log").read_text() == "last words\n"
    assert not (tmp_path / "cluster").exists()


def test_a_signal_ends_the_build_and_is_no_failure(command, docker, tmp_path):
    docker.on('*" build "*', f"kill -TERM {os.getpid()}; sleep 600")
    done = command("chaos", "--compose", str(docker.file), "--report", str(tmp_path / "report"))
    assert done.code == 130
    assert "nothing was judged" in done.err
    assert not [call for call in docker.calls() if " up " in call]


def test_a_cluster_that_never_starts_gets_a_report(command, monkeypatch, docker, tmp_path):
    monkeypatch.setattr("kvstore.proof.chaos.run.START_S_MAX", 0.0)
    monkeypatch.setattr("kvstore.proof.chaos.run._START_POLL_S", 0.1)
    done = command("chaos", "--compose", str(docker.file), "--report", str(tmp_path / "report"))
    assert done.code == 3
    assert b"trouble: the cluster did not start within " in done.out
    assert (done.out.decode() + done.err).count("containers can be killed") == 1
    assert (tmp_path / "report/report.html").is_file()


@pytest.mark.parametrize(
    ("name", "variables"),
    [("compose.override.yaml", ""), ("live.yml", "COMPOSE_FILE=compose.yml:live.yml")],
)
def test_an_override_is_named_unless_it_is_given(docker, tmp_path, name, variables):
    (file := tmp_path / "compose.yml").touch()
    (override := tmp_path / name).touch()
    (tmp_path / ".env").write_text(variables)
    (sentence,) = ComposeTarget(file, 1).project.omissions()
    assert sentence.startswith(f"leaving out the file {override}: ")
    assert ComposeTarget(file, 1, overrides=[override]).project.omissions() == []


def test_all_files_are_read_in_order_and_nodes_that_require_tls_are_refused(command, docker):
    node = {**NODE, "command": "serve --tls-cert n1.pem"}
    docker.file.write_text(json.dumps({"services": {"n1": node}}))
    (override := docker.file.with_name("tls.yml")).touch()
    done = command("chaos", "--compose", str(docker.file), "--compose", str(override))
    assert "n1 requires TLS" in done.err
    assert docker.calls()[-1].endswith(f"-f {docker.file} -f {override} config")


def test_nodes_with_optional_tls_are_accepted(docker):
    node = {**NODE, "command": "serve --tls-cert n1.pem --tls optional"}
    docker.file.write_text(json.dumps({"services": {"n1": node}}))
    assert ComposeTarget(docker.file, 1).nodes == ("n1",)
