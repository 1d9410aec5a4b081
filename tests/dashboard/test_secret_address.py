"""Only those who know the printed address see what the dashboard's login may see."""

import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvstore.cli.admin.dashboard import _make_secrets
from kvstore.cli.commands import parser_of
from kvstore.cli.options import Options
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.security.access import new_token
from tests.support.certs import Certs
from tests.support.waiting import block_until

pytestmark = pytest.mark.process


@contextmanager
def dashboard(folder: Path, *flags: str, **variables: str) -> Iterator[tuple[int, str]]:
    """Runs the command without a cluster, and yields its port and the path that it has printed.

    The browser only writes its address to the file `opened`.
    """
    port, silent = free_ports(HOST, 2)
    browser, output = folder / "browser", folder / "output"
    browser.write_text(f'#!/bin/sh\necho "$1" > {folder}/opened\n')
    browser.chmod(0o700)
    output.touch()
    output.chmod(0o644)
    words = "dashboard", f"--listen={HOST}:{port}", f"--endpoints={HOST}:{silent}", *flags
    environment = os.environ | {"BROWSER": str(browser), "DISPLAY": ":99"} | variables
    command = sys.executable, "-m", "kvstore", *words
    with (
        output.open("w") as file,
        subprocess.Popen(command, stdout=file, env=environment) as process,
    ):
        try:
            opened = folder / "opened"
            block_until(lambda: opened.exists() and opened.read_text(), "the browser has started")
            yield port, output.read_text().strip().partition(str(port))[2]
        finally:
            process.kill()


def request(port: int, path: str, method: str = "GET") -> tuple[int, str]:
    with closing(HTTPConnection(HOST, port, timeout=60)) as connection:
        connection.request(method, path)
        response = connection.getresponse()
        return response.status, response.read().decode()


@pytest.mark.parametrize("reason", ["token", "certificate"])
def test_the_page_needs_a_secret_that_other_users_cannot_find(tmp_path: Path, reason: str) -> None:
    (tmp_path / "certs").mkdir()
    tls = Certs(tmp_path / "certs").files("n1")
    variables = {
        "token": {"KVSTORE_TOKEN": new_token()},
        "certificate": {"KVSTORE_TLS_CERT": str(tls.cert), "KVSTORE_TLS_KEY": str(tls.key)},
    }[reason]
    with dashboard(tmp_path, f"--tls-ca={tls.ca}", **variables) as (port, root):
        assert re.fullmatch(r"/[\w-]{22}/", root)
        assert [request(port, root + page)[0] for page in ("", "main.js")] == [200, 200]
        for page in ("", "state", "hot?by=reads", "explain?key=a", "main.js"):
            for start in ("/", f"{root[:-2]}/", "/%C3%A4/"):
                assert request(port, start + page)[0] == 403
        assert request(port, "/change", "POST")[0] == 403
        assert (tmp_path / "output").stat().st_mode & 0o777 == 0o600

        # Other users see the browser's command line, so its address works only once.
        ticket = (tmp_path / "opened").read_text().strip().partition(str(port))[2]
        assert root[1:-1] not in ticket
        assert f'url={root}"' in request(port, ticket)[1]
        assert request(port, ticket)[0] == 403


def test_without_a_login_the_page_on_loopback_has_a_plain_address(tmp_path: Path) -> None:
    with dashboard(tmp_path) as (port, root):
        assert (root, request(port, "/")[0]) == ("/", 200)
        assert (tmp_path / "opened").read_text() == f"http://{HOST}:{port}/\n"


@pytest.mark.parametrize("listen", ["0.0.0.0:7070", "[::]:7070", "10.0.0.1:7070"])
def test_a_page_outside_loopback_needs_a_secret_even_without_a_login(listen: str) -> None:
    secrets = _make_secrets(Options(), parser_of("dashboard").read([f"--listen={listen}"]))
    assert secrets.path_below_root("/state") is None
    assert secrets.path_below_root(f"{secrets.link}state") == "/state"
