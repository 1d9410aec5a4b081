"""On Windows, every command works against Linux nodes, or says in one line where to run it.

The cases are the scenarios of tests/cli/every_command, which cover all commands of the parser.
"""

from contextlib import closing, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvstore import Client, LocalCluster
from tests.cli.every_command import scenarios
from tests.cli.every_command.conftest import site  # noqa: F401 - a fixture
from tests.platforms import wine
from tests.support.waiting import block_until
from tests.support.windows import needs_linux

pytestmark = [pytest.mark.chaos, pytest.mark.usefixtures("wine_server")]

ALL = (*scenarios.ALL, scenarios.Scenario("serve --node-id n1"))
REFUSED = [each for each in ALL if needs_linux(each.command)]
SERVICES = [each for each in scenarios.SERVICES if each not in REFUSED]
OTHERS = [each for each in ALL if each not in (*REFUSED, *SERVICES)]


def for_each(some):
    return pytest.mark.parametrize("scenario", some, ids=lambda each: each.line[:40])


@for_each(REFUSED)
def test_a_command_that_needs_linux_says_so(site, scenario):  # noqa: F811
    site.choose_new_name()
    finished = wine.run("kvstore", *site.words(scenario.line))
    (message,) = finished.stderr.splitlines()
    assert (finished.returncode, finished.stdout) == (2, "")
    assert "do not run on Windows: run this command" in message


@for_each(OTHERS)
def test_any_other_command_works(site, scenario):  # noqa: F811
    with site.prepared_for(scenario):
        words = site.words(scenario.line.replace("job true", "job -- cmd /c exit"))
        finished = wine.run("kvstore", *words, typed="count")
        assert finished.returncode == scenario.code, finished.stderr
        assert "Traceback" not in finished.stderr
        if scenario.proof:
            command, expected = scenario.proof
            assert site.fill(expected) in site.run(["--output", "json", *site.words(command)]).text


def has_done_its_work(site, scenario) -> bool:  # noqa: F811
    if scenario.command == "dashboard":
        with suppress(OSError), closing(HTTPConnection(site.fill("127.0.0.1:{port}"))) as page:
            page.request("GET", "/")
            return b"<html" in page.getresponse().read()
        return False
    line = {
        "backup": "get m/k --at 0s --backup another-archive",
        "mirror": "get m/k --endpoints {standby}",
    }[scenario.command]
    return site.run(site.words(line)).code == 0


@for_each(SERVICES)
def test_a_service_does_its_work(site, scenario):  # noqa: F811
    site.run(site.words("delete-range --all --yes --endpoints {standby}"))
    site.run(["put", "m/k", "1"])
    with wine.started("kvstore", *site.words(scenario.line)) as process:
        block_until(lambda: process.poll() is not None or has_done_its_work(site, scenario))
        assert process.poll() is None, process.stderr.read()


def test_the_shell_keeps_the_backslashes_of_a_path(site, tmp_path):  # noqa: F811
    file = tmp_path / "out.jsonl"
    lines = f"put städte/köln 東京\nexport {wine.windows_path(file)} --prefix städte/\n"
    wine.output_of("kvstore", "shell", "--strict", typed=lines)
    assert file.exists()
    assert site.run(["get", "städte/köln"]).text == "東京"


def test_the_shell_stores_bytes_that_are_not_utf_8(site):  # noqa: F811
    wine.output_of("kvstore", "shell", "--strict", typed="put legacy caf\udce9\n")
    with Client(site.fill("{n1}")) as kv:
        assert kv.get("legacy") == b"caf\xe9"


def test_a_config_file_names_the_certificates_of_a_secure_cluster(tmp_path, monkeypatch):
    file = tmp_path / "client.toml"
    monkeypatch.delenv("KVSTORE_ENDPOINTS", raising=False)
    monkeypatch.setenv("KVSTORE_CLIENT_CONFIG", wine.windows_path(file))
    with LocalCluster(1, partitions=1, secure=True) as cluster:
        settings = f"endpoints = '{cluster.endpoints}'\r\n" + "".join(
            f"tls-{name} = '{wine.windows_path(Path(getattr(cluster.tls, name)))}'\r\n"
            for name in ("ca", "cert", "key")
        )
        file.write_text(settings.replace("'", '"'))
        assert "in single quotes" in wine.run("kvstore", "put", "k", "1").stderr
        file.write_text(settings)
        wine.output_of("kvstore", "put", "k", "1")
        wine.output_of("kvstore", "txn", "--then", "increment k")
        with Client(cluster.endpoints, tls=cluster.tls) as kv:
            assert kv.get("k") == b"2"


def test_the_fixtures_say_where_to_run_the_test(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("test_orders.py").write_text("def test_orders(kvstore_client): pass")
    finished = wine.run("python", "-m", "pytest", "test_orders.py")
    assert "run this command or test on Linux or in WSL" in finished.stdout
