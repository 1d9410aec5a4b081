"""Options that stand in the user's file."""

from __future__ import annotations

from pathlib import Path

import pytest

from kvstore.cli.commands import parser_of
from kvstore.cli.options import Options, options_from_environment
from tests.conftest import Command, one_sentence


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: Command) -> Path:
    """Where the file is looked for; `command` has cleared the variables."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "kvstore").mkdir()
    return tmp_path / "kvstore" / "client.toml"


def found() -> Options:
    return options_from_environment(parser_of(""))


def test_the_file_has_what_nobody_types(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    assert found() == Options()
    file.write_text(
        'endpoints = "10.0.0.1:7001"\ntimeout = "2m"\ntls_ca = "/etc/kvstore/ca.pem"\n'
        'tls-cert = "a.pem"\ntls-key = "a.key"\ntoken_file = "a.token"\n'
    )
    options = found()
    assert (options.endpoints, options.timeout_s) == ("10.0.0.1:7001", 120)
    assert (options.tls_ca, *options.cert_and_key) == ("/etc/kvstore/ca.pem", "a.pem", "a.key")
    assert options.token_file == "a.token"
    monkeypatch.setenv("KVSTORE_ENDPOINTS", "10.0.0.2:7001")
    monkeypatch.setenv("KVSTORE_TLS_CERT", "b.pem")
    monkeypatch.setenv("KVSTORE_TOKEN", "secret")
    options = found()
    assert options.endpoints == "10.0.0.2:7001"
    assert options.cert_and_key == ("b.pem", None)
    assert (options.token_file, options.token) == (None, "secret")


def test_another_file_can_be_named(
    file: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file.write_text('endpoints = "10.0.0.1:7001"')
    (tmp_path / "other.toml").write_text('endpoints = "10.0.0.9:7001"')
    monkeypatch.setenv("KVSTORE_CLIENT_CONFIG", str(tmp_path / "other.toml"))
    assert found().endpoints == "10.0.0.9:7001"


@pytest.mark.parametrize(
    ("text", "said"),
    [
        ("endpoint = 'a:1'", "client.toml has unknown option endpoint; valid: endpoints, timeout,"),
        ("timeout = 'soon'", "client.toml is 'soon'; it must be "),
        ("timeout", "client.toml is not TOML"),
    ],
)
def test_a_mistake_in_it_is_named(file: Path, command: Command, text: str, said: str) -> None:
    file.write_text(text)
    finished = command("get", "a")
    assert finished.code == 2
    assert said in one_sentence(finished)


def test_a_file_that_was_named_has_to_be_there(
    command: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVSTORE_CLIENT_CONFIG", "/nowhere/client.toml")
    assert "/nowhere/client.toml: No such file" in one_sentence(command("get", "a"))
