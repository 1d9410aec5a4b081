"""The fast path reads shared options like other commands, or falls back to the full client."""

from __future__ import annotations

import os
from pathlib import Path

import pytest

from kvstore.cli import options as session
from kvstore.cli.commands import parser_of
from kvstore.cli.fast.short_call import NeedsFullClient
from kvstore.cli.fast.short_settings import SHARED_OPTIONS, read_shared_options, seed_nodes_of
from kvstore.security.login import new_token
from tests.conftest import Command
from tests.support.certs import Certs


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: Command) -> Path:
    """The user's config file; `command` has cleared the environment variables."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "kvstore").mkdir()
    return tmp_path / "kvstore" / "client.toml"


@pytest.fixture
def encrypted(tmp_path: Path) -> dict[str, str]:
    return {"endpoints": "127.0.0.1:1", "tls-ca": str(Certs(tmp_path).files().ca)}


def test_the_fast_path_knows_all_shared_options() -> None:
    assert [f"--{name}" for name in SHARED_OPTIONS] == list(session._SHARED_OPTIONS)


@pytest.mark.parametrize(
    "variables",
    [
        {},
        {"ENDPOINTS": "b:2", "OUTPUT": ""},
        {"TOKEN": "secret"},
        {"TOKEN": "secret", "TOKEN_FILE": "b.token"},
        {"TLS_CERT": "b.pem", "TLS_KEY": "b.key"},
    ],
    ids=str,
)
def test_variables_override_the_file_as_for_other_commands(
    file: Path, monkeypatch: pytest.MonkeyPatch, variables: dict[str, str]
) -> None:
    file.write_bytes(
        b'# production\r\nendpoints = "a:1"  # one\r\n\ntimeout=20\noutput = "json"\n'
        b'tls_ca = "ca #1.pem"\ntls-cert = "a.pem"\ntls-key = "a.key"\ntoken_file = "a.token"'
    )
    for name, text in variables.items():
        monkeypatch.setenv(f"KVSTORE_{name}", text)
    short, usual = read_shared_options({}), session.options_from_environment(parser_of(""))
    assert float(short.pop("timeout")) == usual.timeout_s
    for name in {*SHARED_OPTIONS, "token"} - {"timeout"}:
        assert short.get(name) == getattr(usual, name.replace("-", "_"))
    assert read_shared_options({"endpoints": "typed:3"})["endpoints"] == "typed:3"


@pytest.mark.parametrize(
    "text",
    [
        b"endpoints = 'a:1'",
        b'tls_ca = "C:\\\\ca.pem"',
        b'\xef\xbb\xbfendpoints = "a:1"',
        'endpoints = "a:1"'.encode("utf-16"),
        b'[other]\nendpoints = "a:1"',
        b'endpoint = "a:1"',
        b'token = "secret"',
        b'tls-ca = "a"\ntls_ca = "b"',
        b'tls_cert = "a.pem"',
        b'timeout = "500ms"',
    ],
)
def test_unusual_config_files_fall_back_to_the_full_client(file: Path, text: bytes) -> None:
    file.write_bytes(text)
    with pytest.raises(NeedsFullClient):
        read_shared_options({})


@pytest.mark.parametrize("name", ["TOKEN", "TLS_CA", "CLIENT_CONFIG", "ENDPOINT"])
def test_possibly_mistaken_variables_fall_back_to_the_full_client(
    name: str, file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(f"KVSTORE_{name}", "x")
    with pytest.raises(NeedsFullClient, match="other settings"):
        seed_nodes_of(read_shared_options({}))


def test_only_a_well_formed_token_is_sent(encrypted: dict[str, str]) -> None:
    token = new_token()
    assert seed_nodes_of(encrypted | {"token": f"{token}\n"}).token == token
    with pytest.raises(NeedsFullClient, match="no token"):
        seed_nodes_of(encrypted | {"token-file": encrypted["tls-ca"]})


def test_a_token_pipe_is_left_unread_for_the_full_client(encrypted: dict[str, str]) -> None:
    """As in `--token-file <(pass kvstore)`: it can be read only once."""
    reading, writing = os.pipe()
    with open(reading, "rb") as pipe:
        os.write(writing, b"secret")
        os.close(writing)
        with pytest.raises(NeedsFullClient):
            seed_nodes_of(encrypted | {"token-file": f"/dev/fd/{reading}"})
        assert pipe.read() == b"secret"
