"""A request has the rights of its token, and the gateway has none."""

from __future__ import annotations

import ssl
import subprocess
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from dataclasses import replace

import pytest

from benchmarks.support.procfs import peak_bytes
from kvstore import LocalCluster
from kvstore.security.login import new_token
from tests.conftest import Command
from tests.http.support import Gateway, Http, head, load, needs, run_gateway
from tests.support.linux import needs_proc

pytestmark = pytest.mark.process


@pytest.fixture(scope="module")
def secured() -> Iterator[LocalCluster]:
    with LocalCluster(nodes=1, partitions=2, secure=True) as cluster:
        yield cluster


def as_admin(cluster: LocalCluster) -> list[str]:
    return [f"--tls-{name}={getattr(cluster.tls, name)}" for name in ("ca", "cert", "key")]


@pytest.fixture(scope="module")
def gateway(secured: LocalCluster) -> Iterator[Gateway]:
    """A gateway with HTTPS, which was given the admin's certificate."""
    certs = secured.data_dir / "certs"
    https = f"--listen-tls-cert={certs}/n1.pem", f"--listen-tls-key={certs}/n1.key"
    with run_gateway(secured.endpoints, *as_admin(secured), *https) as running:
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


@pytest.fixture
def ada(gateway: Gateway, admin: Callable[[str], str]) -> Http:
    admin("role set app --read r/ --write w/ --read rw/ --write rw/")
    admin("user add ada")
    admin("user grant ada app")
    return replace(gateway.http, token=admin("user token ada"))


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


@needs_proc
@pytest.mark.parametrize("tokens", [64, pytest.param(500, marks=pytest.mark.chaos)])
def test_a_user_is_served_among_wrong_tokens(ada: Http, gateway: Gateway, tokens: int) -> None:
    assert ada.key("GET", "r/a").status == 404
    logins = gateway.metric("logins")
    with ExitStack() as stack:
        strangers = []
        for _ in range(tokens):
            strangers.append(stack.enter_context(gateway.http.connect()))
            strangers[-1].sendall(head("GET /v1/kv/r/a", f"Authorization: Bearer {new_token()}"))
        assert ada.key("GET", "r/a").status == 404
        assert {each.recv(12) for each in strangers} - {b"HTTP/1.1 503"} == {b"HTTP/1.1 401"}
    assert gateway.metric("logins") == logins
    assert peak_bytes(gateway.process.pid) < 300 << 20
