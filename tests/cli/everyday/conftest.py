"""Two clusters of one node each, for the tests of `copy` and `edit`."""

import asyncio
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from kvstore import AsyncClient, Client, LocalCluster
from kvstore.client.admin.read_only import lift_read_only, set_read_only
from tests.conftest import Command

SMALL_LIMIT = 65536


@pytest.fixture(scope="module")
def plain() -> Iterator[LocalCluster]:
    with LocalCluster(1, partitions=4) as running:
        yield running


@pytest.fixture(scope="module")
def secure() -> Iterator[LocalCluster]:
    """A cluster with logins, and with a small limit on values."""
    settings = {"value_bytes_max": SMALL_LIMIT}
    with LocalCluster(1, partitions=2, secure=True, settings=settings) as running:
        yield running


@pytest.fixture
def kv(plain: LocalCluster) -> Iterator[Client[bytes]]:
    with Client(plain.endpoints, timeout_s=30) as client:
        client.delete_range(start=b"")
        yield client


@pytest.fixture
def kvstore(command: Command, plain: LocalCluster):
    """The command line with --endpoints, which a suggested command must repeat."""
    return lambda name, *words: command(name, "--endpoints", plain.endpoints, *words)


def login(cluster: LocalCluster, dashes: str = "--") -> list[str]:
    """Returns the options of the admin of a secure cluster."""
    return [f"{dashes}tls-{name}={getattr(cluster.tls, name)}" for name in ("ca", "cert", "key")]


def token_of_user(command: Command, cluster: LocalCluster, folder: Path, *rights: str) -> str:
    """Returns the file with the token of a new user who has `rights`."""
    at, name = ["--endpoints", cluster.endpoints, *login(cluster)], f"u{os.urandom(4).hex()}"
    for words in (
        ("role", "set", name, *rights),
        ("user", "add", name),
        ("user", "grant", name, name),
    ):
        assert command(*words, *at).code == 0
    (folder / name).write_bytes(command("user", "token", name, *at).out)
    return str(folder / name)


@contextmanager
def read_only(cluster: LocalCluster, prefix: bytes) -> Iterator[None]:
    async def call(function, **named) -> None:
        async with AsyncClient(cluster.endpoints, timeout_s=30) as client:
            await function(client, prefix, **named)

    asyncio.run(call(set_read_only, owner=b"owner", reason="it is a standby"))
    try:
        yield
    finally:
        asyncio.run(call(lift_read_only))


def paste(message: str, name: str, code: int = 0) -> None:
    """Runs the command `name` that ends a line of `message`, in a shell. Expects `code`."""
    (line,) = (each for each in message.splitlines() if f": kvstore {name} " in each)
    typed = line[line.rindex(f": kvstore {name} ") + 2 :]
    script = f'kvstore() {{ "$0" -m kvstore "$@"; }}; {typed}'
    finished = subprocess.run(["bash", "-c", script, sys.executable], check=False, timeout=120)
    assert finished.returncode == code
