"""Starts `kvstore http` as a process, and talks to it."""

import base64
import http.client
import json
import re
import shutil
import socket
import ssl
import subprocess
import zlib
from collections.abc import Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlencode

import pytest

from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from tests.support.waiting import block_until
from tests.support.warm_commands import start_command

ROOT = Path(__file__).parents[2]
TIMEOUT_S = 120
Events = Iterator[tuple[str, Any]]


def needs(program: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not shutil.which(program), reason=f"there is no {program}")


@dataclass
class Reply:
    status: int
    headers: http.client.HTTPMessage
    body: bytes

    @property
    def json(self) -> Any:
        return json.loads(self.body)


@dataclass
class Http:
    """A client that opens one connection for each request."""

    port: int
    token: str | None = None
    tls: ssl.SSLContext | None = None
    is_basic: bool = False
    """Whether the token is sent as a password."""

    @property
    def url(self) -> str:
        return f"http://{HOST}:{self.port}"

    def connect(self) -> socket.socket:
        connection = socket.create_connection((HOST, self.port), TIMEOUT_S)
        return self.tls.wrap_socket(connection) if self.tls else connection

    @contextmanager
    def open(
        self, method: str, target: str, body: Any = None, **headers: str
    ) -> Iterator[http.client.HTTPResponse]:
        named = {name.replace("_", "-"): value for name, value in headers.items()}
        if self.token:
            named["Authorization"] = basic(self.token) if self.is_basic else f"Bearer {self.token}"
        with closing(http.client.HTTPConnection(HOST, self.port)) as connection:
            connection.sock = self.connect()
            connection.request(method, target, body, named)
            with connection.getresponse() as response:
                yield response

    def __call__(self, method: str, target: str, body: Any = None, **headers: str) -> Reply:
        with self.open(method, target, body, **headers) as response:
            return Reply(response.status, response.headers, response.read())

    def key(self, method: str, key: bytes | str, body: Any = None, **headers: str) -> Reply:
        return self(method, f"/v1/key?{urlencode({'key': key})}", body, **headers)

    def txn(self, transaction: object) -> Reply:
        return self("POST", "/v1/txn", json.dumps(transaction))

    def pages(self, **parameters: object) -> Iterator[list[Any]]:
        while parameters.get("cursor", True):
            page = self("GET", f"/v1/kv?{urlencode(parameters)}").json
            yield page["items"]
            parameters["cursor"] = page["cursor"]

    @contextmanager
    def watch(self, prefix: str, **headers: str) -> Iterator[Events]:
        with self.open("GET", f"/v1/watch?{urlencode({'prefix': prefix})}", **headers) as response:
            assert response.status == 200, response.read()
            yield _events(response)


def basic(password: str) -> str:
    return "Basic " + base64.b64encode(f"ada:{password}".encode()).decode()


def code_of(language: str, http: Http) -> str:
    """Returns the manual's examples in `language`, changed to use the port of `http`."""
    page = (ROOT / "docs/use/http.md").read_text()
    blocks = re.findall(rf"```{language}\n(.*?)```", page, re.DOTALL)
    return "".join(each for each in blocks if ":7080" in each).replace(":7080", f":{http.port}")


def _decompressed_lines(response: http.client.HTTPResponse) -> Iterator[bytes]:
    decompressor, rest = zlib.decompressobj(wbits=31), b""
    while data := response.read1():
        *lines, rest = (rest + decompressor.decompress(data)).split(b"\n")
        yield from (line + b"\n" for line in lines)


def _events(response: http.client.HTTPResponse) -> Events:
    fields = {}
    is_compressed = response.headers["Content-Encoding"] == "gzip"
    for line in _decompressed_lines(response) if is_compressed else response:
        if line == b"\n" and fields:
            assert fields.keys() == {b"event", b"data"}, "an event has no id"
            yield fields.pop(b"event").decode().strip(), json.loads(fields.pop(b"data"))
        elif not line.startswith((b":", b"\n")):
            name, _, fields[name] = line.partition(b": ")


def load(events: Events) -> dict[str, Any]:
    """Reads a watch from `reset` to `synced`, and returns the keys and values."""
    assert next(events) == ("reset", {})
    return {data["key"]: data["value"] for _, data in iter(events.__next__, ("synced", {}))}


def to_bytes(text: str | dict[str, str]) -> bytes:
    return text.encode() if isinstance(text, str) else base64.b64decode(text["base64"])


def head(line: str, *headers: str) -> bytes:
    return "\r\n".join((f"{line} HTTP/1.1", "Host: localhost", *headers, "", "")).encode()


def read_to_end(connection: socket.socket) -> bytes:
    received = b""
    try:
        while data := connection.recv(1 << 16):
            received += data
    except ConnectionResetError:
        pass
    return received


@dataclass
class Gateway:
    process: subprocess.Popen[bytes]
    http: Http
    monitoring: Http
    log: Path

    def metric(self, name: str) -> float:
        lines = self.monitoring("GET", "/metrics").body.decode().splitlines()
        return float(dict(line.rsplit(" ", 1) for line in lines)[f"kvstore_http_{name}"])


@contextmanager
def run_gateway(endpoints: str, *flags: str, port: int | None = None) -> Iterator[Gateway]:
    """Runs a gateway, and checks at the end that it has logged no error."""
    free = [each for each in free_ports(HOST, 2) if each != port]
    port, metrics_port = port or free[1], free[0]
    command = ["http", f"--endpoints={endpoints}", "--timeout=60"]
    command += [f"--listen={HOST}:{port}", f"--metrics-listen={HOST}:{metrics_port}", *flags]
    with (
        TemporaryDirectory() as folder,
        (log := Path(folder, "log")).open("wb") as file,
        start_command(*command, stderr=file) as process,
    ):
        try:
            block_until(lambda: "the gateway serves" in log.read_text() or process.poll())
            yield Gateway(process, Http(port), Http(metrics_port), log)
        finally:
            process.kill()
            lines = log.read_text().splitlines()
            usual = ("level=info", "level=warning")
            assert all(any(each in line for each in usual) for line in lines), "\n".join(lines[:60])
