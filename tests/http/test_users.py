"""A request has the rights of its token, and the gateway has none."""

import asyncio
import socket
import ssl
import subprocess
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack, suppress
from dataclasses import replace
from pathlib import Path

import pytest

from benchmarks.support.procfs import peak_bytes
from kvstore import AsyncClient, LocalCluster
from kvstore.cli.options import Options
from kvstore.cli.process import http_process
from kvstore.client.transport import map_refresh
from kvstore.security.access import new_token
from kvstore.security.wrong_tokens import DELAY_S_MIN
from tests.conftest import Command
from tests.http.support import Gateway, Http, basic, head, load, needs, run_gateway
from tests.http.terraform import Terraform, needs_terraform
from tests.support.linux import needs_proc
from tests.support.waiting import block_until

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def secured() -> Iterator[LocalCluster]:
    with LocalCluster(nodes=1, partitions=2, secure=True) as cluster:
        yield cluster


def as_admin(cluster: LocalCluster) -> list[str]:
    return [f"--tls-{name}={getattr(cluster.tls, name)}" for name in ("ca", "cert", "key")]


def with_https(cluster: LocalCluster) -> list[str]:
    certs = cluster.data_dir / "certs"
    return [f"--listen-tls-cert={certs}/n1.pem", f"--listen-tls-key={certs}/n1.key"]


@pytest.fixture(scope="module")
def gateway(secured: LocalCluster) -> Iterator[Gateway]:
    """A gateway with HTTPS, which was given the admin's certificate."""
    with run_gateway(secured.endpoints, *as_admin(secured), *with_https(secured)) as running:
        running.http.tls = ssl.create_default_context(cafile=secured.tls.ca)
        running.http.tls.check_hostname = False
        yield running


@pytest.fixture
def admin(command: Command, secured: LocalCluster) -> Callable[[str], str]:
    def run(line: str) -> str:
        flags = f"--endpoints={secured.endpoints}", "--timeout=60", *as_admin(secured)
        finished = command(*line.split(), *flags)
        assert finished.code == 0, finished.err
        return finished.out.decode().strip()

    return run


@pytest.fixture(params=["bearer", "basic"])
def ada(gateway: Gateway, admin: Callable[[str], str], request: pytest.FixtureRequest) -> Http:
    admin("role set app --read r/ --write w/ --read rw/ --write rw/")
    admin("user add ada")
    admin("user grant ada app")
    return replace(gateway.http, token=admin("user token ada"), is_basic=request.param == "basic")


def statuses(http: Http, prefix: str) -> tuple[set[int], set[int]]:
    """Tries each way to read and to write under `prefix`."""
    key = {"key": f"{prefix}a"}
    reads = [http.key("GET", **key), http("GET", f"/v1/kv?prefix={prefix}")]
    reads.append(http.txn({"if": [{**key, "value": "1"}]}))
    with http.open("GET", f"/v1/watch?prefix={prefix}") as watch:
        reads.append(watch)
    writes = [http.key("PUT", **key), http.key("DELETE", **key), http.txn({"delete": [key]})]
    return {each.status for each in reads}, {each.status for each in writes}


@needs("curl")
def test_curl_works_over_https_although_it_offers_http_2(gateway: Gateway) -> None:
    url = gateway.http.url.replace("http:", "https:") + "/openapi.json"
    assert b'"openapi"' in subprocess.check_output(["curl", "-ksS", "--noproxy", "*", url])


def test_a_user_can_do_exactly_what_its_role_allows(ada: Http, gateway: Gateway) -> None:
    read, written, denied = {200, 404, 412}, {204}, {403}
    assert statuses(ada, "rw/") == (read, written)
    assert statuses(ada, "r/") == (read, denied)
    assert statuses(ada, "w/") == (denied, written)
    assert statuses(ada, "") == (denied, denied)
    assert statuses(gateway.http, "rw/") == ({401}, {401})


def test_a_revoked_token_ends_its_watch(ada: Http, admin: Callable[[str], str]) -> None:
    with ada.watch("r/") as events:
        load(events)
        admin("user token ada --revoke-others")
        assert [(name, data["status"]) for name, data in events] == [("problem", 401)]
    refused = ada.key("GET", "r/a")
    assert (refused.status, refused.headers["WWW-Authenticate"]) == (401, "Bearer")


def test_a_wrong_password_is_refused_and_never_logged(
    gateway: Gateway, secured: LocalCluster
) -> None:
    passwords = "of-the-proxy", new_token()[:-1], new_token()
    for password in passwords:
        began_s = time.monotonic()
        refused = gateway.http.key("GET", "r/a", Authorization=basic(password))
        assert (refused.status, refused.headers.get_all("WWW-Authenticate")) == (401, ["Bearer"])
        assert password.encode() not in refused.body
    assert time.monotonic() - began_s >= DELAY_S_MIN
    logs = gateway.log.read_text() + secured.logs("n1")
    assert not any(each[-12:] in logs or basic(each)[6:] in logs for each in passwords)


def test_the_health_checks_of_readiness_need_no_login(secured: LocalCluster) -> None:
    async def check() -> list[bool]:
        options = Options(endpoints=secured.endpoints, tls_ca=str(secured.tls.ca))
        async with AsyncExitStack() as stack:
            return await asyncio.gather(*http_process._health_checks(options, stack)())

    block_until(lambda: asyncio.run(check()) == [True])
    assert "Health/Check" not in secured.logs("n1")


def test_a_new_login_fetches_one_map(node: LocalCluster, monkeypatch: pytest.MonkeyPatch) -> None:
    async def partitions() -> int:
        async with AsyncClient(node.endpoints, timeout_s=60) as client:
            return len((await http_process._first_map(client)).partitions)

    monkeypatch.setattr(map_refresh, "INTERVAL_S_MIN", 3600)
    assert asyncio.run(partitions()) > 0


@needs_terraform
def test_terraform_keeps_its_state_with_a_token_as_password(
    secured: LocalCluster, admin: Callable[[str], str], tmp_path: Path
) -> None:
    for line in ("role set tf --read tf/ --write tf/", "user add tf", "user grant tf tf"):
        admin(line)
    token = admin("user token tf")
    with run_gateway(secured.endpoints, f"--tls-ca={secured.tls.ca}") as gateway:
        http = replace(gateway.http, token=token)
        Terraform(tmp_path, http, 'output "colour" { value = "blue" }').run("apply -auto-approve")
        state = http.key("GET", "tf/state").json
    assert state["outputs"]["colour"]["value"] == "blue"


@needs_proc
@pytest.mark.parametrize("clients", [100, pytest.param(1000, marks=pytest.mark.chaos)])
def test_https_uploads_take_the_memory_that_the_manual_states(
    node: LocalCluster, secured: LocalCluster, gateway: Gateway, clients: int
) -> None:
    def put(connection: socket.socket) -> bytes:
        with suppress(OSError):
            connection.sendall(request)
            return connection.recv(12)
        return b""

    request = head("PUT /v1/kv/a", f"Content-Length: {1 << 20}") + bytes(1 << 20)
    with ThreadPoolExecutor(clients) as pool, ExitStack() as stack:
        own = stack.enter_context(run_gateway(node.endpoints, *with_https(secured)))
        http = replace(own.http, tls=gateway.http.tls)
        connections = [stack.enter_context(http.connect()) for _ in range(clients)]
        assert b"HTTP/1.1 204" in list(pool.map(put, connections))
        peak_mib = peak_bytes(own.process.pid) >> 20
    print(f"peak memory: {peak_mib} MiB")
    assert peak_mib < 300 + 0.75 * clients


@needs_proc
@pytest.mark.parametrize("tokens", [64, pytest.param(500, marks=pytest.mark.chaos)])
def test_a_user_is_served_among_wrong_tokens(ada: Http, gateway: Gateway, tokens: int) -> None:
    assert ada.key("GET", "r/a").status == 404
    logins = gateway.metric("logins")
    with ExitStack() as stack:
        strangers = []
        for _ in range(tokens):
            strangers.append(stack.enter_context(gateway.http.connect()))
            login = basic(new_token()) if ada.is_basic else f"Bearer {new_token()}"
            strangers[-1].sendall(head("GET /v1/kv/r/a", f"Authorization: {login}"))
        assert ada.key("GET", "r/a").status == 404
        assert {each.recv(12) for each in strangers} - {b"HTTP/1.1 503"} == {b"HTTP/1.1 401"}
    assert gateway.metric("logins") == logins
    assert peak_bytes(gateway.process.pid) < 300 << 20
