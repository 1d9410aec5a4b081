"""Starts `kvstore redis` as a process, and talks to it."""

import json
import socket
import ssl
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, TextIO
from urllib.error import HTTPError
from urllib.request import ProxyHandler, build_opener

from kvstore.local.plan import HOST
from tests.support.warm_commands import start_command


class InlineConnection:
    """A connection that sends inline commands, and reads the first line of each reply."""

    def __init__(self, file: Any, connection: socket.socket | None = None) -> None:
        self.file, self.socket = file, connection

    def __call__(self, request: str) -> str:
        self.file.write(f"{request}\r\n".encode())
        self.file.flush()
        return self.next()

    def next(self) -> str:
        return self.file.readline().decode().strip()


@contextmanager
def connected(port: int, ca: Path | None = None, host: str = HOST) -> Iterator[InlineConnection]:
    connection = socket.create_connection((host, port), timeout=120)
    if ca is not None:
        context = ssl.create_default_context(cafile=ca)
        context.check_hostname = False
        connection = context.wrap_socket(connection)
    with connection, connection.makefile("rwb") as file:
        yield InlineConnection(file, connection)


@contextmanager
def started(*flags: str) -> Iterator[subprocess.Popen[str]]:
    words = ["redis", "--log-json", "--timeout=60", *flags]
    with start_command(*words, stderr=subprocess.PIPE, text=True) as process:
        try:
            yield process
        finally:
            process.kill()


@contextmanager
def gateway(*flags: str) -> Iterator[tuple[subprocess.Popen[str], int]]:
    with started(*flags) as process:
        yield process, _port_in(process.stderr)


def _port_in(log: TextIO) -> int:
    """Reads a gateway's log until the gateway serves. Fails with the message of a failed start."""
    for line in log:
        assert line.startswith("{"), f"the gateway has printed: {line}"
        if (event := json.loads(line))["event"] == "the gateway serves":
            return event["port"]
    raise AssertionError("the gateway has exited without a message")


def readiness(port: int, host: str = HOST, path: str = "readyz") -> str:
    """Returns the text of /readyz, or of another page beside it."""
    try:
        page = build_opener(ProxyHandler({})).open(f"http://{host}:{port}/{path}", timeout=120)
    except HTTPError as refusal:
        page = refusal
    with page:
        return page.read().decode().strip()
