"""Settings that could be silently ignored or misinterpreted."""

import codecs
from pathlib import Path

import pytest

from kvstore.errors import ConfigurationError
from kvstore.parsing.misspelt import unknown_variables
from kvstore.parsing.values import split_list
from kvstore.server.node.settings.settings import NodeSettings
from kvstore.server.node.settings.settings_fields import parse_nodes
from kvstore.server.node.settings.settings_sources import load_settings
from kvstore.system.machine import expand_home

OWN: dict[str, object] = {"node_id": "n1", "listen": "h:1", "initial_nodes": "n1=h:1"}


@pytest.fixture(autouse=True)
def _home(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("HOME", "/home/ada")
    monkeypatch.chdir(tmp_path)


# Variables


@pytest.mark.parametrize(
    ("variable", "hint"),
    [
        ("KVSTORE_PARTITION", ": did you mean KVSTORE_PARTITIONS?"),
        ("KVSTORE_NODE_NAME", ": did you mean KVSTORE_NODE_ID?"),
        ("KVSTORE_ENDPOINT", ": did you mean KVSTORE_ENDPOINTS?"),
        ("KVSTORE_XYZZY", ""),
    ],
)
def test_an_unknown_variable_is_reported_with_the_closest_match(variable: str, hint: str) -> None:
    (sentence,) = unknown_variables({variable: "100"}, NodeSettings.model_fields)
    assert sentence == f"{variable} is not a setting, and is ignored{hint}"


@pytest.mark.parametrize(
    "variable",
    [
        "PATH=/bin",
        "KVSTORE_PARTITIONS=4",
        "KVSTORE_ENDPOINTS=h:1",
        "KVSTORE_CONFIG=/etc/kvstore.toml",
        "KVSTORE_NET=172.28.70",
        "KVSTORE_FORM=compiled",
        "KVSTORE_MORE=2",
        "KVSTORE_REDIS_TIMEOUT=60s",
        "KVSTORE_CHAOS_ROUNDS=3",
        "KVSTORE_SERVICE_HOST=10.0.0.1",
        "KVSTORE_SERVICE_PORT=7001",
        "KVSTORE_SERVICE_PORT_GRPC=7001",
        "KVSTORE_PORT=tcp://10.0.0.1:7001",
        "KVSTORE_PORT_7001_TCP=tcp://10.0.0.1:7001",
        "KVSTORE_PORT_7001_TCP_ADDR=10.0.0.1",
        "KVSTORE_N1_SERVICE_HOST=10.0.0.1",
        "KVSTORE_N1_PORT_7001_TCP_PROTO=tcp",
        "KVSTORE_NAME=/web/kvstore",
    ],
)
def test_variables_of_the_cli_tests_and_containers_are_not_reported_as_unknown(
    variable: str,
) -> None:
    name, _, value = variable.partition("=")
    assert not list(unknown_variables({name: value}, NodeSettings.model_fields))


def test_a_trailing_carriage_return_is_stripped_from_variables(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """`docker run --env-file` passes on the line endings of a Windows file."""
    for name, value in {**OWN, "data_dir": "/data", "partitions": "3"}.items():
        monkeypatch.setenv(f"KVSTORE_{name.upper()}", f"{value}\r")
    settings = load_settings({})
    assert (settings.node_id, settings.listen, settings.partitions) == ("n1", "h:1", 3)
    assert (settings.data_dir, settings.initial_nodes) == (Path("/data"), {"n1": "h:1"})


# Lists


@pytest.mark.parametrize("text", ["a,b", "a, b", "a;b", "a b", " a ,b, ", "a\nb\n", "a,,b"])
def test_lists_accept_any_mix_of_commas_semicolons_and_spaces(text: str) -> None:
    assert split_list(text) == ["a", "b"]


@pytest.mark.parametrize(
    "text", ["n1=h:1,n2=h:2", "n1=h:1; n2=h:2;", "n1=h:1 n2=h:2", "n1 = h:1,\nn2 = h:2,"]
)
def test_node_lists_accept_the_same_separators(text: str) -> None:
    assert parse_nodes(text) == {"n1": "h:1", "n2": "h:2"}


# The home directory


@pytest.mark.parametrize("path", ["~/data", "$HOME/data", "${HOME}/data"])
def test_the_data_directory_may_begin_with_the_home_directory(path: str) -> None:
    """Shells do not expand `--data-dir=~/data`, and nothing expands the paths in a config file."""
    assert load_settings({**OWN, "data_dir": path}).data_dir == Path("/home/ada/data")


def test_an_existing_folder_named_tilde_is_not_expanded() -> None:
    Path("~/data").mkdir(parents=True)
    assert load_settings({**OWN, "data_dir": "~/data"}).data_dir == Path("~/data")


def test_the_home_directory_of_an_unknown_user_is_an_error() -> None:
    with pytest.raises(ConfigurationError, match="there is no user nobody-of-that-name"):
        expand_home(Path("~nobody-of-that-name/data"))


# The config file


@pytest.mark.parametrize(
    ("mark", "encoding"),
    [
        (b"", "utf-8"),
        (codecs.BOM_UTF8, "utf-8"),
        (codecs.BOM_UTF16_LE, "utf-16-le"),
        (codecs.BOM_UTF16_BE, "utf-16-be"),
        (b"", "utf-16-le"),
    ],
)
def test_the_config_file_may_be_utf_8_or_utf_16_with_or_without_a_bom(
    mark: bytes, encoding: str
) -> None:
    file = Path("node.toml")
    file.write_bytes(mark + '# n1\r\ndata_dir = "/données"\r\npartitions = 3\r\n'.encode(encoding))
    settings = load_settings(OWN, file)
    assert (settings.data_dir, settings.partitions) == (Path("/données"), 3)


def test_a_config_file_in_another_encoding_is_refused() -> None:
    Path("node.toml").write_bytes('data_dir = "/données"'.encode("latin-1"))
    with pytest.raises(ConfigurationError, match=r"node\.toml is not UTF-8"):
        load_settings(OWN, Path("node.toml"))


def test_the_config_file_accepts_dashed_names_and_an_array_of_nodes() -> None:
    text = 'data-dir = "/data"\ninitial-nodes = ["n1=h:1", "n2=h:2"]\n'
    Path("node.toml").write_text(text)
    settings = load_settings({"node_id": "n1", "listen": "h:1"}, Path("node.toml"))
    assert (settings.data_dir, list(settings.initial_nodes)) == (Path("/data"), ["n1", "n2"])


def test_a_setting_given_with_both_dashes_and_underscores_is_refused() -> None:
    Path("node.toml").write_text('data-dir = "/a"\ndata_dir = "/b"\n')
    with pytest.raises(ConfigurationError, match="has data_dir twice"):
        load_settings(OWN, Path("node.toml"))


def test_an_unknown_name_in_the_config_file_is_reported_with_the_closest_match() -> None:
    Path("node.toml").write_text("partition = 3\n")
    with pytest.raises(
        ConfigurationError, match=r"partition is not a setting: did you mean partitions\?"
    ):
        load_settings({**OWN, "data_dir": "/data"}, Path("node.toml"))


# Spellings


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ('log_level = "INFO"', "info"),
        ('log_level = "Warn"', "warning"),
        ("auth = false", "off"),
        ("traces = true", "on"),
        ('traces = "True"', "on"),
        ("tls = false", "off"),
        ("tls_version_min = 1.2", "1.2"),
        ('tls_version_min = "TLSv1.2"', "1.2"),
        ('memory_bytes = "512Mi"', 512 << 20),
        ("zone = 2", "2"),
    ],
)
def test_a_setting_may_be_spelt_as_in_other_programs(line: str, expected: object) -> None:
    Path("node.toml").write_text(line)
    settings = load_settings({**OWN, "data_dir": "data"}, Path("node.toml"))
    assert getattr(settings, line.partition(" ")[0]) == expected


@pytest.mark.parametrize("line", ["tls = true", "auth = 2", 'log_level = "loud"'])
def test_a_choice_that_cannot_be_met_is_refused(line: str) -> None:
    Path("node.toml").write_text(line)
    with pytest.raises(ConfigurationError, match=line.partition(" ")[0].replace("_", "-")):
        load_settings({**OWN, "data_dir": "data"}, Path("node.toml"))
