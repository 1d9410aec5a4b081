"""The page in a browser that reaches it over a network, or through a forwarded port."""

import select
import socket
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path
from socketserver import BaseRequestHandler, ThreadingTCPServer
from threading import Thread
from urllib.parse import urlsplit

import pytest

from kvstore.dashboard.guards import Secrets
from kvstore.local.ports import free_ports
from tests.dashboard.browsing import (
    confirm_first_change,
    dashboard,
    look_up,
    wait_for_headline,
    wait_for_text,
)
from tests.dashboard.canned import CannedClient, served
from tests.dashboard.clusters import cluster_of
from tests.network.hosts import Hosts, entered, skip_without_hosts
from tools.browser import Browser, Page

pytestmark = pytest.mark.process


def use_every_part(page: Page, host: str) -> None:
    """Checks that the page reads and changes the cluster, and talks to no other `host`."""
    wait_for_headline(page, "All is well", 60)
    look_up(page, "key")
    wait_for_text(page, "#explained", "is in partition")
    confirm_first_change(page)
    wait_for_text(page, "#changed", "Rebalancing is paused")
    assert {urlsplit(address).netloc for address in page.asked} == {host}
    # Outside loopback, browsers ignore this header of an unencrypted page, and say so.
    assert [each for each in page.complaints if "Cross-Origin-Opener-Policy" not in each] == []


def status_of(address: str, path: str, **headers: str) -> int:
    with closing(HTTPConnection(address, timeout=60)) as connection:
        connection.request("GET", path, headers=headers)
        return connection.getresponse().status


@contextmanager
def forwarded(to_port: int) -> Iterator[int]:
    """Yields a port that passes bytes to and from `to_port`, as `ssh -L` does."""

    class Forwarder(BaseRequestHandler):
        def handle(self) -> None:
            with suppress(OSError), socket.create_connection(("127.0.0.1", to_port)) as far:
                other = {self.request: far, far: self.request}
                while data := (ready := select.select([*other], [], [])[0][0]).recv(1 << 16):
                    other[ready].sendall(data)

    with ThreadingTCPServer(("127.0.0.1", 0), Forwarder) as server:
        Thread(target=server.serve_forever, args=(0.05,)).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@pytest.mark.parametrize(
    ("name", "root"), [("127.0.0.1", ""), ("localhost", "/root"), ("bastion.localhost", "/root")]
)
def test_the_page_works_behind_a_forwarded_port(browser: Browser, name: str, root: str) -> None:
    (port,) = free_ports("127.0.0.1", 1)
    secrets = Secrets(root=root, changes="changes", ticket="/ticket")
    with (
        forwarded(port) as near,
        served(CannedClient(cluster_of()), f"127.0.0.1:{port}", secrets),
        browser.open(f"http://{name}:{near}/ticket") as page,
    ):
        use_every_part(page, f"{name}:{near}")


@pytest.mark.parametrize(("wildcard", "loopback"), [("0.0.0.0", "127.0.0.1"), ("[::]", "[::1]")])
def test_the_address_of_a_page_on_all_interfaces_works_as_printed(
    tmp_path: Path, wildcard: str, loopback: str
) -> None:
    skip_without_hosts()
    with Hosts(tmp_path) as hosts:
        hosts.add_host("far")
        if "::" in wildcard and not Path("/proc/net/if_inet6").exists():
            pytest.skip("needs IPv6")
        place = {"listen": f"{wildcard}:7070", "prefix": hosts["far"].command_prefix}
        with dashboard("127.0.0.1:7001", **place) as (_, address), entered(hosts["far"]):
            printed = urlsplit(address)
            assert printed.netloc == f"{loopback}:7070"
            assert status_of(printed.netloc, printed.path) == 200


def test_a_page_outside_loopback_serves_other_machines_that_have_its_secret(
    browser: Browser, tmp_path: Path
) -> None:
    skip_without_hosts()
    with Hosts(tmp_path) as hosts:
        cluster, far = hosts.cluster(1, partitions=1), hosts["n1"]
        place = {"listen": "0.0.0.0:7070", "prefix": far.command_prefix}
        with dashboard(cluster.endpoints, **place) as (command, address):
            assert "from another machine" in command.stderr.readline()
            host, root = f"{far.address}:7070", urlsplit(address).path
            assert status_of(host, f"{root}main.js", Host="its-name.test:7070") == 200
            assert status_of(host, f"{root}state", Origin="http://elsewhere.test") == 403
            for path in ("/", "/state", "/hot?by=reads", "/explain?key=a"):
                assert status_of(host, path) == status_of(host, path, Host="rebound.test") == 403
            with browser.open(urlsplit(address)._replace(netloc=host).geturl()) as page:
                use_every_part(page, host)
