"""systemd accepts the units, and the commands accept the example settings."""

import os
import re
import shlex
import shutil
import socket
import subprocess
from collections.abc import Iterator
from pathlib import Path
from string import Template

import pytest

from kvstore.cli.commands import parser_of
from kvstore.cli.exits import ExitCode
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.server.node.settings.settings_sources import load_settings
from tests.support.warm_commands import warm_program

FOLDER = Path(__file__).parents[2] / "deploy" / "systemd"
UNITS = sorted(unit.name for unit in FOLDER.glob("*.service"))

needs_systemd = pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="needs systemd")


def analyze(unit: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    command = ["systemd-analyze", *arguments, str(FOLDER / unit)]
    return subprocess.run(command, capture_output=True, text=True, check=False)


def assignments(name: str) -> dict[str, str]:
    return dict(re.findall(r"^(\w+)=(.*)", (FOLDER / name).read_text(), re.MULTILINE))


@needs_systemd
@pytest.mark.parametrize("unit", UNITS)
def test_systemd_accepts_every_line(unit: str) -> None:
    verified = analyze(unit, "verify")
    assert verified.returncode == 0, verified.stderr
    assert unit not in verified.stderr


@needs_systemd
@pytest.mark.parametrize("unit", UNITS)
def test_the_unit_is_hardened(unit: str) -> None:
    rated = analyze(unit, "security", "--offline=true", "--threshold=25")
    assert rated.returncode == 0, rated.stdout + rated.stderr


@needs_systemd
def test_the_boot_does_not_wait_for_a_majority_and_the_shutdown_stops_the_node(
    tmp_path: Path,
) -> None:
    target = assignments("kvstore.service")["WantedBy"]
    (tmp_path / f"{target}.wants").mkdir()
    (tmp_path / f"{target}.wants" / "kvstore.service").symlink_to(FOLDER / "kvstore.service")
    variables = {"SYSTEMD_UNIT_PATH": f"{tmp_path}:{FOLDER}:", "SYSTEMD_LOG_LEVEL": "debug"}
    command = ["systemd-analyze", "verify", target, "kvstore.service"]
    dump = subprocess.run(
        command, env=os.environ | variables, capture_output=True, text=True, check=False
    ).stdout
    of_target, of_node = (
        dump.split(f"-> Unit {unit}:")[1].split("-> Unit ")[0]
        for unit in (target, "kvstore.service")
    )
    assert "Wants: kvstore.service" in of_target
    assert "After: kvstore.service" not in of_target
    assert "Conflicts: shutdown.target" in of_node


@pytest.fixture(params=["missing", "busy"])
def late(request: pytest.FixtureRequest) -> Iterator[str]:
    """An address on which a service cannot listen yet."""
    with socket.create_server((HOST, 0)) as busy:
        yield f"{HOST}:{busy.getsockname()[1]}" if request.param == "busy" else "203.0.113.7:7001"


@pytest.mark.process
@pytest.mark.parametrize("name", ["", "-mirror", "-backup", "-redis", "-http"])
def test_a_service_that_cannot_listen_yet_is_restarted(
    name: str, late: str, tmp_path: Path
) -> None:
    source, target = (f"{HOST}:{port}" for port in free_ports(HOST, 2))
    arguments = {
        "": f"serve --node-id=n1 --listen={late} --initial-nodes=n1={late} --data-dir=data"
        " --allow-anonymous",
        "-mirror": f"mirror --endpoints={source} --to={target} --metrics-listen={late}",
        "-redis": f"redis --endpoints={source} --listen={late}",
        "-http": f"http --endpoints={source} --listen={late}",
        "-backup": f"backup --endpoints={source} --continuous backups --metrics-listen={late}",
    }
    command = [warm_program(), *arguments[name].split()]
    ended = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert f"cannot listen on {late}" in ended.stderr
    final = assignments(f"kvstore{name}.service")["RestartPreventExitStatus"].split()
    assert str(ended.returncode) not in ["0", *final]


def test_the_template_differs_from_the_unit_of_one_node_only_in_names_and_paths() -> None:
    single, template = assignments("kvstore.service"), assignments("kvstore@.service")
    assert single.keys() == template.keys()
    assert {name: value for name, value in template.items() if value != single[name]} == {
        "Description": "kvstore node %i",
        "Environment": "KVSTORE_DATA_DIR=/var/lib/kvstore-%i",
        "ExecStart": "/usr/bin/env kvstore serve --config /etc/kvstore/%i.toml",
        "StateDirectory": "kvstore-%i",
        "SyslogIdentifier": "kvstore-%i",
    }


def test_a_mirror_is_restarted_unless_it_was_refused_or_superseded() -> None:
    unit = assignments("kvstore-mirror.service")
    assert unit["Restart"] == "always"
    final = {ExitCode(int(code)) for code in unit["RestartPreventExitStatus"].split()}
    assert final == {ExitCode.USAGE, ExitCode.REFUSED, ExitCode.CONDITION}


@pytest.mark.parametrize(
    ("name", "port"), [("redis", 7013), ("http", 7014), ("mirror", 7011), ("backup", 7012)]
)
def test_the_command_of_a_service_accepts_the_example_options(name: str, port: int) -> None:
    unit = assignments(f"kvstore-{name}.service")
    line = Template(unit["ExecStart"]).substitute(assignments(Path(unit["EnvironmentFile"]).name))
    _env, program, command, *words = shlex.split(line)
    assert (program, command) == ("kvstore", name)
    assert parser_of(command).read(words).metrics_listen == f"127.0.0.1:{port}"


def test_all_services_can_share_a_machine() -> None:
    examples = [FOLDER / "kvstore.toml", *FOLDER.glob("*.env")]
    text = "".join(path.read_text() for path in examples)
    ports = re.findall(r'listen[ ="]+[\d.]+:(\d+)', text)
    assert len(ports) == len(set(ports)) == 8


def test_the_example_settings_are_valid() -> None:
    settings = load_settings({"data_dir": "/var/lib/kvstore"}, FOLDER / "kvstore.toml")
    assert settings.auto_join
    assert settings.advertised_address == settings.listen


@pytest.mark.process
def test_a_node_logs_that_the_unit_overrides_the_directory_in_its_file(tmp_path: Path) -> None:
    config = tmp_path / "kvstore.toml"
    variables = {"KVSTORE_DATA_DIR": "of-unit", "KVSTORE_LOG_JSON": "true"}
    with socket.create_server((HOST, 0)) as busy:  # so that the node exits
        address = f"{HOST}:{busy.getsockname()[1]}"
        config.write_text(
            f'node_id = "n1"\nlisten = "{address}"\ninitial_nodes = "n1={address}"\n'
            'data_dir = "big-disk"\nlog_json = true\n'
        )
        command = [warm_program(), "serve", "--config", str(config)]
        ended = subprocess.run(
            command,
            cwd=tmp_path,
            env=os.environ | variables,
            capture_output=True,
            text=True,
            check=False,
        )
    (warning,) = [line for line in ended.stderr.splitlines() if "overrides " in line]
    assert f"KVSTORE_DATA_DIR=of-unit overrides data_dir = big-disk in {config}" in warning
    assert not (tmp_path / "big-disk").exists()


@pytest.mark.parametrize("page", ["deploying.md", "upgrading.md"])
def test_the_guides_ask_the_node_of_the_example_settings(page: str) -> None:
    manual = FOLDER.parents[1] / "docs" / "operate"
    assert "ln -s /opt/kvstore/bin/kvstore /usr/local/bin/" in (manual / "deploying.md").read_text()
    node = load_settings({"data_dir": "/var/lib/kvstore"}, FOLDER / "kvstore.toml")
    command = f"$ kvstore node ok-to-stop {node.node_id} --wait --endpoints {node.listen}"
    assert command in (manual / page).read_text()
