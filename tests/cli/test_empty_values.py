"""No command silently accepts the empty value that an unset variable leaves behind."""

import re

import pytest

from kvstore.cli.commands import COMMANDS, parser_of
from kvstore.cli.parser import argument_bytes
from kvstore.errors import ConfigurationError
from tests.conftest import error_line

MAY_BE_EMPTY = {
    ("put", "--value"): "a value may be empty",
    ("append", "--value"): "a suffix may be empty",
    ("put", "--if-value"): "the stored value may be empty",
    ("delete", "--if-value"): "the stored value may be empty",
    ("touch", "--if-value"): "the stored value may be empty",
}
MEANS_NONE = re.compile(
    "--(to-)?(tls-(ca|cert|key)|token-file)|--(advertise|join|metrics-listen|zone)"
)
"""Options that templates leave empty on purpose."""


def is_refused(parser, words):
    """Whether the parser rejects the empty word. Without an objection to it, the parser may still
    miss an argument."""
    try:
        parser.read(words)
    except ConfigurationError as problem:
        return "is empty" in str(problem) or "is ''" in str(problem)
    return False


def test_every_option_of_every_command_refuses_an_empty_value():
    accepting = set()
    for name in ("", *COMMANDS):
        parser = parser_of(name)
        for action in parser._actions:
            for option in action.option_strings if action.nargs != 0 else ():
                if not (is_refused(parser, [option, ""]) and is_refused(parser, [f"{option}="])):
                    accepting.add((name, option))
    assert {each for each in accepting if not MEANS_NONE.fullmatch(each[1])} == MAY_BE_EMPTY.keys()


def test_so_does_every_argument_but_a_key_or_value():
    for name in COMMANDS:
        parser = parser_of(name)
        arguments = [each for each in parser._actions if not each.option_strings]
        for at, action in enumerate(arguments):
            if action.type is not argument_bytes and action.nargs in (None, "?"):
                assert is_refused(parser, ["x"] * at + [""]), (name, action.dest)


@pytest.mark.parametrize("name", ["get", "exists", "ttl", "delete", "watch", "locate"])
def test_an_empty_key_is_refused(kvstore, name):
    assert kvstore(name, "").code == 5


@pytest.mark.parametrize("name", ["TLS_CA", "TLS_CERT", "TLS_KEY", "TOKEN", "TOKEN_FILE"])
def test_credentials_may_be_empty(kvstore, monkeypatch, name):
    monkeypatch.setenv(f"KVSTORE_{name}", "")
    for words in (("put", "a", "1"), ("count",), ("count", "--tls-ca=", "--token-file", "")):
        finished = kvstore(*words)
        assert (finished.code, finished.err) == (0, "")


@pytest.mark.parametrize("name", ["ENDPOINTS", "CLIENT_CONFIG"])
def test_an_empty_variable_does_not_select_the_default_cluster(kvstore, monkeypatch, name):
    monkeypatch.delenv("KVSTORE_ENDPOINTS")
    monkeypatch.setenv(f"KVSTORE_{name}", "")
    refused = kvstore("get", "a")
    assert refused.code == 2
    assert error_line(refused).startswith(f"KVSTORE_{name} is empty")


def test_a_harmless_or_overridden_variable_may_be_empty(kvstore, background, monkeypatch):
    for name in ("ENDPOINTS", "OUTPUT", "CLIENT_CONFIG"):
        monkeypatch.setenv(f"KVSTORE_{name}", "")
    endpoints = ",".join(background.cluster.endpoints)
    assert kvstore("put", "a", "1", "--endpoints", endpoints).err == ""


def test_an_empty_prefix_deletes_nothing(kvstore):
    kvstore("put", "a", "1")
    refused = kvstore("delete-range", "--prefix", "", "--yes")
    assert (refused.code, kvstore("count").out) == (2, b"1\n")
    assert "--all" in error_line(refused)


def test_all_stands_for_the_empty_prefix(kvstore):
    for name in ("scan", "count", "watch", "delete-range", "mirror", "promote", "switchover"):
        assert parser_of(name).read(["--all"]).prefix == b""
    for name in ("export", "restore"):
        assert parser_of(name).read(["file", "--all"]).prefix == b""
    kvstore("put", "a", "1")
    assert "excludes" in error_line(kvstore("delete-range", "--prefix", "b", "--all", "--yes"))
    assert "needs --yes" in error_line(kvstore("delete-range", "--all"))
    assert kvstore("delete-range", "--all", "--yes").out == b"deleted 1 key\n"


def test_an_unquoted_empty_variable_makes_an_option_take_the_next_one(kvstore):
    assert "write --prefix=--yes" in error_line(kvstore("delete-range", "--prefix", "--yes"))
    assert kvstore("delete-range", "--prefix=--yes").code == 0
