"""Puts, watches and restarts behind nginx, HAProxy and a Node.js proxy that compresses."""

import gzip
import os
import shutil
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from http.client import HTTPConnection
from itertools import count
from pathlib import Path
from threading import Event

import pytest

from kvstore import Client, LocalCluster
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from tests.http.support import TIMEOUT_S, Gateway, Http, basic, code_of, load, run_gateway
from tests.proxies.programs import NODE_MODULES
from tests.proxies.rig import HAPROXY
from tests.support.nginx import NGINX, nginx
from tests.support.waiting import block_until

pytestmark = pytest.mark.process

WRITERS = 8


@contextmanager
def listening(command: list[object], port: int, **environment: str) -> Iterator[None]:
    def is_listening() -> bool:
        assert process.poll() is None
        with suppress(ConnectionError), Http(port).connect():
            return True
        return False

    with subprocess.Popen(list(map(str, command)), env=os.environ | environment) as process:
        try:
            block_until(is_listening)
            yield
        finally:
            process.kill()


@contextmanager
def behind_nginx(folder: Path, port: int, gateways: list[int], more: str = "") -> Iterator[None]:
    """The manual's nginx, which here also reuses its connections."""
    if NGINX is None:
        pytest.skip("there is no nginx")
    location = code_of("nginx", Http(0)).replace(
        f"{HOST}:0;", 'kv; proxy_set_header Connection "";'
    )
    upstream = f"upstream kv {{ server {HOST}:{gateways[0]}; keepalive {WRITERS}; }}"
    server = f"server {{ listen {HOST}:{port}; {more} {location} }}"
    with nginx(folder, http=f"access_log off; gzip on; gzip_types *; {upstream} {server}"):
        yield


@contextmanager
def behind_haproxy(folder: Path, port: int, gateways: list[int]) -> Iterator[None]:
    """The manual's HAProxy, without the health checks that would take a gateway out early."""
    if HAPROXY is None:
        pytest.skip("there is no haproxy")
    config = code_of("haproxy", Http(0)).replace("10.0.0.10:0", f"{HOST}:{port}")
    for number, gateway in enumerate(gateways, 11):
        config = config.replace(f"10.0.0.{number}:0 check port 7014", f"{HOST}:{gateway}")
    (file := folder / "haproxy.cfg").write_text(config)
    with listening([HAPROXY, "-q", "-db", "-f", file], port):
        yield


@contextmanager
def behind_node(_folder: Path, port: int, gateways: list[int]) -> Iterator[None]:
    if not (shutil.which("node") and (NODE_MODULES / "compression").exists()):
        pytest.skip("needs Node.js, http-proxy and compression: tests/install_programs.sh")
    script = Path(__file__).with_name("compressing_proxy.js")
    with listening(
        ["node", script, port, Http(gateways[0]).url], port, NODE_PATH=str(NODE_MODULES)
    ):
        yield


class Writers:
    """Clients that put new keys without a pause, each on one connection."""

    def __init__(self, proxy: Http) -> None:
        self.statuses: dict[str, int] = {}
        self.stop = Event()
        self._proxy = proxy

    def write(self, writer: int) -> None:
        with closing(HTTPConnection(HOST, self._proxy.port, timeout=TIMEOUT_S)) as connection:
            for key in (f"load/{writer}/{number}" for number in count()):
                connection.request("PUT", f"/v1/kv/{key}", b"x")
                response = connection.getresponse()
                response.read()
                self.statuses[key] = response.status
                if self.stop.wait(0 if response.status == 204 else 0.05):
                    return

    def stored(self) -> set[str]:
        return {key for key, status in self.statuses.copy().items() if status == 204}

    def wait_for_puts(self) -> None:
        goal = len(self.stored()) + 100
        block_until(lambda: len(self.stored()) >= goal)


@pytest.mark.parametrize("behind", [behind_nginx, behind_haproxy, behind_node])
def test_a_restart_under_load_loses_no_response_and_a_watch_starts_over(
    node: LocalCluster, kv: Client, gateway: Gateway, tmp_path: Path, behind: Callable
) -> None:
    with ThreadPoolExecutor(WRITERS) as pool, ExitStack() as stack:
        first = stack.enter_context(run_gateway(node.endpoints))
        proxy = Http(*free_ports(HOST, 1))
        stack.enter_context(behind(tmp_path, proxy.port, [first.http.port, gateway.http.port]))
        while True:  # HAProxy may choose the other gateway
            events = stack.enter_context(proxy.watch("app/", Accept_Encoding="gzip"))
            assert load(events) == {}
            if first.metric("watches"):
                break
        assert proxy.key("PUT", "app/a", iter([b"in ", b"chunks"])).status == 204
        assert next(events)[1]["value"] == "in chunks"

        writers = Writers(proxy)
        stack.callback(writers.stop.set)
        running = [pool.submit(writers.write, number) for number in range(WRITERS)]
        writers.wait_for_puts()
        first.process.terminate()
        assert [(name, data["status"]) for name, data in events] == [("problem", 503)]
        assert first.process.wait(TIMEOUT_S) == 0
        stack.enter_context(run_gateway(node.endpoints, port=first.http.port))
        writers.wait_for_puts()
        writers.stop.set()
        for each in running:
            each.result()
        with proxy.watch("load/", Accept_Encoding="gzip") as events:
            assert load(events).keys() == writers.stored()

    failed = [status for status in writers.statuses.values() if status != 204]
    if behind is behind_nginx:
        unsent = (tmp_path / "errors.log").read_text().count("connect() failed")
        assert failed == [502] * unsent
    else:
        assert set(failed) <= (set() if behind is behind_haproxy else {503})


def test_the_node_proxy_compresses_a_listing(http: Http, tmp_path: Path) -> None:
    proxy = Http(*free_ports(HOST, 1))
    with behind_node(tmp_path, proxy.port, [http.port]):
        assert b"items" in gzip.decompress(proxy("GET", "/v1/kv", Accept_Encoding="gzip").body)


def test_the_password_of_a_proxy_does_not_concern_the_gateway(http: Http, tmp_path: Path) -> None:
    (passwords := tmp_path / "passwords").write_text("ada:{PLAIN}secret\n")
    proxy = Http(*free_ports(HOST, 1))
    login = f"auth_basic kv; auth_basic_user_file {passwords};"
    with behind_nginx(tmp_path, proxy.port, [http.port], login):
        assert proxy.key("PUT", "a", Authorization=basic("wrong")).status == 401
        assert proxy.key("PUT", "a", Authorization=basic("secret")).status == 204
