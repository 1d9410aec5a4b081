"""URLs and options of an import from Redis. No error shows a password."""

import pytest

from kvstore.cli.files import transfer
from kvstore.datatools.from_redis.address import parse_url
from tests.conftest import Command, error_line


def test_a_url_names_the_server_the_login_and_a_database(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("REDISCLI_AUTH", "from the environment")
    full = parse_url("rediss://ada:p%40ss@[::1]:7000/3?ssl_ca_certs=ca.pem")
    assert (str(full), full.user, full.password, full.database) == (
        "[::1]:7000",
        b"ada",
        b"p@ss",
        3,
    )
    assert full.tls_files == {"ssl_ca_certs": "ca.pem"}
    assert "p@ss" not in repr(full)
    plain = parse_url("valkey://localhost/")
    assert (plain.port, plain.database, plain.tls_files) == (6379, None, None)
    assert plain.password == b"from the environment"


@pytest.mark.parametrize(
    "url",
    [
        "redis://:secret@",
        "redis:/:secret@localhost",
        "reddis://:secret@localhost",
        "redis://:secret@localhost:port",
        "redis://:secret@localhost/first",
        "redis://:secret@[::1",
        "redis://localhost:1/secret@localhost",
        "redis://localhost:1#secret@localhost",
        "redis://localhost:1?secret@localhost",
        "redis://localhost:1?password=secret",
        "redis://:secret@localhost:1?ssl_ca_certs=ca.pem",
    ],
)
def test_a_wrong_url_is_refused_without_quoting_it(command: Command, url: str) -> None:
    finished = command("import", url)
    assert finished.code == 2
    assert "URL" in error_line(finished)
    assert "secret" not in finished.err


@pytest.mark.parametrize(
    ("line", "error"),
    [
        ("redis://localhost:1 --dry-run", "--dry-run is for files"),
        ("redis://localhost:1 --no-quotes", "are for files"),
        ("redis://localhost:1 --prefix=", "--prefix is empty"),
        ("rows.csv --verify", "need a redis:// URL"),
        ("rows.csv --prefix a/", "need a redis:// URL"),
    ],
)
def test_options_of_files_and_of_redis_do_not_mix(command: Command, line: str, error: str) -> None:
    assert error in error_line(command("import", *line.split()))


def test_a_missing_extra_is_named(command: Command, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transfer, "find_spec", lambda _name: None)
    assert "install redis msgpack" in error_line(command("import", "redis://localhost:1"))
