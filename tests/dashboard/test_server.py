"""The dashboard server serves its own page, and rejects requests from other sites."""

import json
import re
import socket
import time
from collections.abc import Iterator
from http.client import HTTPConnection
from pathlib import Path

import pytest

from kvstore.dashboard import server
from kvstore.dashboard.guards import Secrets
from kvstore.errors import ConfigurationError
from kvstore.local.ports import free_ports
from tests.dashboard.canned import CannedClient, served
from tests.dashboard.clusters import cluster_of

SECRET = "a-secret"
CHANGE = json.dumps({"change": "drain", "node": "n2"}).encode()


@pytest.fixture(scope="module")
def canned() -> CannedClient:
    return CannedClient(cluster_of())


@pytest.fixture(scope="module")
def port(canned: CannedClient) -> Iterator[int]:
    (found,) = free_ports("127.0.0.1", 1)
    with served(canned, f"127.0.0.1:{found}", Secrets(changes=SECRET)):
        yield found


def http_request(
    port: int, method: str, path: str, body: bytes | None = None, **headers: str
) -> tuple[int, dict[str, str], bytes]:
    """Sends an HTTP request, and returns the status, headers and body of the response."""
    connection = HTTPConnection("127.0.0.1", port, timeout=10)
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    try:
        connection.request(method, path, body, named)
        response = connection.getresponse()
        return response.status, dict(response.getheaders()), response.read()
    finally:
        connection.close()


def test_the_content_security_policy_forbids_external_resources(port: int) -> None:
    status, headers, body = http_request(port, "GET", "/")
    assert status == 200
    assert b"<h1" in body
    policy = headers["Content-Security-Policy"]
    assert "default-src 'none'" in policy
    assert "unsafe" not in policy
    assert headers["X-Content-Type-Options"] == "nosniff"


@pytest.mark.parametrize(
    ("path", "headers", "expected"),
    [
        ("/state", {"Host": "localhost:8080"}, 200),  # through a tunnel
        ("/state", {"Host": "[::1]:7070"}, 200),
        ("/state", {"Host": "rebound.example:7070"}, 421),
        ("/", {"Host": "rebound.example"}, 421),
        ("/state", {"Origin": "http://elsewhere.example"}, 403),
        ("/state", {"Origin": "null"}, 403),
        ("/state", {"Sec_Fetch_Site": "cross-site", "Sec_Fetch_Mode": "cors"}, 403),
        ("/state", {"Sec_Fetch_Site": "same-site", "Sec_Fetch_Mode": "no-cors"}, 403),
        ("/", {"Sec_Fetch_Site": "cross-site", "Sec_Fetch_Mode": "navigate"}, 200),  # a link
    ],
)
def test_cross_site_requests_are_rejected(
    port: int, path: str, headers: dict[str, str], expected: int
) -> None:
    assert http_request(port, "GET", path, **headers)[0] == expected


def test_changes_need_the_secret_and_the_same_origin(port: int, canned: CannedClient) -> None:
    origin = f"http://127.0.0.1:{port}"
    for headers in (
        {},
        {"Origin": origin},
        {"Origin": origin, "X_Kvstore_Secret": "guessed"},
        {"X_Kvstore_Secret": SECRET},
        {"Origin": "http://elsewhere.example", "X_Kvstore_Secret": SECRET},
    ):
        assert http_request(port, "POST", "/change", CHANGE, **headers)[0] == 403
    assert canned.changes == []
    entitled = {"Origin": origin, "X_Kvstore_Secret": SECRET}
    assert http_request(port, "POST", "/change", CHANGE, **entitled)[0] == 200
    assert canned.changes == [("drain", "n2")]
    removal = b'{"change": "remove-dead", "node": "n2"}'
    assert http_request(port, "POST", "/change", removal, **entitled)[0] == 422
    assert http_request(port, "POST", "/change", b"[]", **entitled)[0] == 400
    assert canned.changes == [("drain", "n2")]


def test_changes_are_refused_without_allow_changes() -> None:
    canned = CannedClient(cluster_of())
    (port,) = free_ports("127.0.0.1", 1)
    with served(canned, f"127.0.0.1:{port}"):
        headers = {"Origin": f"http://127.0.0.1:{port}", "X_Kvstore_Secret": ""}
        status, _, body = http_request(port, "POST", "/change", CHANGE, **headers)
    assert status == 403
    assert b"--allow-changes" in body
    assert canned.changes == []


@pytest.mark.parametrize(
    ("request_", "expected"),
    [
        (b"GET /../pyproject.toml HTTP/1.1\r\nHost: localhost\r\n\r\n", b"404"),
        (b"GET /picture.py HTTP/1.1\r\nHost: localhost\r\n\r\n", b"404"),
        (b"PUT / HTTP/1.1\r\nHost: localhost\r\n\r\n", b"405"),
        (b"GET / HTTP/1.1\r\n\r\n", b"421"),
        (b"GET / HTTP/1.1\r\nHost: localhost\r\nHost: elsewhere\r\n\r\n", b"400"),
        (b"GET / HTTP/1.1\r\nHost: localhost\r\nOrigin: a\r\nOrigin: b\r\n\r\n", b"400"),
        (b"nonsense\r\n\r\n", b"400"),
        (b"GET /" + b"x" * 70_000 + b" HTTP/1.1\r\n\r\n", b"431"),
        (b"POST /change HTTP/1.1\r\nHost: localhost\r\nContent-Length: 9999999\r\n\r\n", b"413"),
        (b"POST /change HTTP/1.1\r\nHost: localhost\r\nContent-Length: x\r\n\r\n", b"400"),
    ],
)
def test_malformed_or_unsupported_requests_are_refused(
    port: int, request_: bytes, expected: bytes
) -> None:
    with socket.create_connection(("127.0.0.1", port), timeout=10) as connection:
        connection.sendall(request_)
        assert connection.recv(100).split(b" ")[1] == expected


def test_all_pages_share_one_poll(port: int, canned: CannedClient) -> None:
    before, began_s = canned.polls, time.monotonic()
    for _ in range(50):
        assert http_request(port, "GET", "/state")[0] == 200
        assert http_request(port, "GET", "/hot?by=writes")[0] == 200
    assert canned.polls <= before + 3 + (time.monotonic() - began_s)  # polls are 2 s apart


def test_a_page_that_is_up_to_date_gets_no_content(port: int) -> None:
    number = json.loads(http_request(port, "GET", "/state")[2])["number"]
    statuses = {http_request(port, "GET", f"/state?after={number + ahead}")[0] for ahead in (0, 1)}
    assert statuses == {200, 204}


def test_the_next_free_port_is_used_if_the_default_is_taken(
    port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "DEFAULT_LISTEN", f"127.0.0.1:{port}")
    with served(CannedClient(cluster_of())) as address:
        found = int(address.rstrip("/").rpartition(":")[2])
        assert port < found < port + 20
        assert http_request(found, "GET", "/")[0] == 200


def test_a_port_in_use_is_reported(port: int) -> None:
    with (
        pytest.raises(ConfigurationError, match=f"--listen 127.0.0.1:{port}"),
        served(CannedClient(cluster_of()), f"127.0.0.1:{port}"),
    ):
        pass


def test_the_scripts_use_no_html_injection_sinks() -> None:
    page = Path(__file__).parents[2] / "kvstore" / "dashboard" / "page"
    scripts = "".join(file.read_text() for file in page.glob("*.js"))
    assert not re.findall(
        r"innerHTML|outerHTML|insertAdjacentHTML|document\.write|\beval\(", scripts
    )
