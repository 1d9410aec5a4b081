"""Fixtures, local clusters and our own tests work for a user who has the client settings of another
cluster, and never call that cluster."""

import re
import shlex
import socket
import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from kvstore import Client
from tests.support.surroundings import settings_of_another_cluster

pytestmark = pytest.mark.process
pytest_plugins = ["pytester"]

ROOT = Path(__file__).parents[2]
ONE_NODE = """
@pytest.fixture(scope="session")
def kvstore_cluster_options():
    return {"nodes": 1, "partitions": 1}
"""


@pytest.fixture(autouse=True)
def another_cluster(tmp_path):
    with settings_of_another_cluster(tmp_path):
        yield


def test_the_fixtures_serve_a_gateway_and_a_client_that_is_created_at_import(pytester, monkeypatch):
    page = (ROOT / "docs/use/testing-your-code.md").read_text()
    conftest = re.search(r"created at import\n.*?```python\n(.*?)```", page, re.DOTALL)[1]
    pytester.makeconftest(conftest + ONE_NODE)
    pytester.makepyfile(
        shop="from kvstore import Client\nkv = Client.from_env(timeout_s=20)",
        test_shop=r"""
        import socket, urllib.parse, pytest

        @pytest.mark.parametrize("again", [False, True])
        def test_shop(shop, kvstore_client, again):
            assert shop.kv.increment("visits") == 1
            assert kvstore_client.get("visits") == b"1"

        def test_gateway(kvstore_redis_url):
            url = urllib.parse.urlsplit(kvstore_redis_url)
            with socket.create_connection((url.hostname, url.port)) as connection:
                connection.sendall(b"INCR visits\r\n")
                assert connection.recv(100) == b":1\r\n"
        """,
    )
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    pytester.runpytest_subprocess("-p", "kvstore.testing.plugin").assert_outcomes(passed=3)


def test_a_local_cluster_serves_and_says_how_other_commands_reach_it(command, tmp_path):
    folder = ("--data-dir", str(tmp_path / "local"))
    shape = ("--nodes", "1", "--partitions", "1", "--base-port", "0")
    services = ("--redis-port", "0", "--http-port", "0", "--backup")
    try:
        up = command("local", "up", *shape, *services, *folder)
        assert up.code == 0, up.err
        assert "your settings send other commands to" in up.err
        advice = re.findall(r"for other commands: (.*)", up.err)
        put = f"{shlex.quote(sys.executable)} -m kvstore put greeting hello --timeout 20"
        subprocess.run("\n".join([*advice, put]), shell=True, check=True)
        with Client(up.out.decode().strip(), timeout_s=20) as kv:
            assert kv.get("greeting") == b"hello"
        http = urlsplit(re.search(r"http://\S+", up.err)[0])
        with socket.create_connection((http.hostname, http.port)) as connection:
            connection.sendall(b"GET /v1/kv/greeting HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert connection.recv(100).startswith(b"HTTP/1.1 200")
    finally:
        command("local", "down", "--delete-data", *folder)


def test_a_local_backup_does_not_get_the_timeout_for_another_cluster(
    command, tmp_path, monkeypatch
):
    monkeypatch.setenv("KVSTORE_TIMEOUT", "1ms")
    folder = ("--data-dir", str(tmp_path / "local"))
    shape = ("--nodes", "1", "--partitions", "1", "--base-port", "0")
    try:
        assert command("local", "up", *shape, "--backup", *folder).code == 0
    finally:
        command("local", "down", "--delete-data", *folder)


def test_the_demo_passes(tmp_path):
    (tmp_path / "rows.csv").write_text("key,value\ngreeting,hello\n")
    demo = shlex.join(["bash", str(ROOT / "examples/demo.sh"), str(tmp_path / "rows.csv")])
    path = shlex.quote(str(Path(sys.executable).parent))
    subprocess.run(f'PATH={path}:"$PATH" {demo}', shell=True, check=True)


def test_our_own_tests_see_none_of_the_settings():
    program = """
import tests.conftest
from kvstore.cli.commands import parser_of
from kvstore.cli.options import Options, options_from_environment
assert options_from_environment(parser_of("")) == Options()
"""
    subprocess.run([sys.executable, "-c", program], cwd=ROOT, check=True)
