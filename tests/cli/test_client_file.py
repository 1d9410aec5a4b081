"""Options from the user's config file, client.toml."""

from pathlib import Path

import pytest

from kvstore.cli.commands import parser_of
from kvstore.cli.options import Options, options_from_environment
from tests.conftest import Command, error_line


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, command: Command) -> Path:
    """The default path of the config file; `command` has cleared the environment variables."""
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    (tmp_path / "kvstore").mkdir()
    return tmp_path / "kvstore" / "client.toml"


def found() -> Options:
    return options_from_environment(parser_of(""))


def test_the_file_supplies_options_and_variables_override_it(
    file: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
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


def test_a_variable_selects_another_config_file(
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
        (r'tls-ca = "C:\Users\ca.pem"', "put a path with backslashes in single quotes"),
        (r'tls-ca = "C:\certs\ca.pem"', "put a path with backslashes in single quotes"),
    ],
)
def test_an_error_in_the_config_file_is_reported(
    file: Path, command: Command, text: str, said: str
) -> None:
    file.write_text(text)
    finished = command("get", "a")
    assert finished.code == 2
    assert said in error_line(finished)


def test_an_explicitly_named_config_file_must_exist(
    command: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVSTORE_CLIENT_CONFIG", "/nowhere/client.toml")
    assert "/nowhere/client.toml: No such file" in error_line(command("get", "a"))


def test_endpoints_may_be_a_list(file: Path) -> None:
    file.write_text('endpoints = [\n  "a:7001",\n  "b:7001",\n]\ntimeout = 2.5\n')
    assert (found().endpoints, found().timeout_s) == ("a:7001,b:7001", 2.5)


@pytest.mark.parametrize(
    "line", ["endpoints = []", 'endpoints = [{host = "a"}]', "tls_ca = false", 'tls_ca = ["a"]']
)
def test_a_value_of_another_type_is_refused(file: Path, command: Command, line: str) -> None:
    file.write_text(line)
    assert "must be text in double quotes" in error_line(command("count"))


def test_a_key_can_be_given_for_a_certificate_from_a_weaker_source() -> None:
    weaker = Options(tls_cert="a.pem", tls_key="old.key")
    assert Options(tls_key="a.key").with_defaults(weaker).cert_and_key == ("a.pem", "a.key")


def test_a_certificate_takes_the_key_of_a_weaker_source_unless_that_is_for_another() -> None:
    given = Options(tls_cert="a.pem")
    assert given.with_defaults(Options(tls_key="a.key")).tls_key == "a.key"
    assert given.with_defaults(Options(tls_cert="old.pem", tls_key="old.key")).tls_key is None
