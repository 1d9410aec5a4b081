"""A command or an option that a message suggests works as printed."""

import ast
import re
import shlex
import subprocess
from functools import cache
from pathlib import Path

import pytest

import kvstore
from kvstore.cli.commands import COMMANDS, find_command, is_group, parser_of
from kvstore.cli.options import given_options
from kvstore.cli.suggestions import for_this_cluster
from kvstore.codec.text import path_argument, prefix_option
from kvstore.console.terminal import wrapped
from kvstore.datatools.mirror.claims import Diverged
from tests.conftest import error_line

AWKWARD = ["a b", "it's", 'say "x"', "$HOME", "a;b", "--all", "tab\there", "é!", "{tag}/", "a\\b"]
CLUSTER = ["--endpoints", "db:7001,db:7002", "--tls-ca", "my ca.pem", "--token-file", "it's.token"]

_NAMES = "|".join(sorted(COMMANDS, key=len, reverse=True))
_VALUE = r"(?:[^ a-z`-]|[a-z]\S*(?= --))[^ `]*"
COMMAND = re.compile(
    rf"kvstore ({_NAMES})(?![\w-])((?:‹\w+›| --[a-z‹][^ `]*(?<![,.;:])| {_VALUE})*)"
)
"""Matches a command up to the next word of the sentence. ‹NAME› stands for an inserted value."""
QUOTED = {"path_argument", "prefix_option", "instead_of_pattern", "to_shell_word", "quote"}
"""Functions that quote for a shell."""
NEED_NO_QUOTES = {
    # Options that were quoted before.
    *("connection_options", "cluster", "arguments", "source", "scope", "options", "force", "flag"),
    # Names of nodes and users, addresses, numbers, and the like.
    *("name", "dead", "node_id", "user", "foreign", "partitions", "format_ranges"),
    *("cursor", "words"),
}


def text_of(node):
    """Returns a string of the source, with the name of each inserted value or function in ‹›."""
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.JoinedStr(values=parts):
            return "".join(map(text_of, parts))
        case ast.FormattedValue(value=value):
            name = re.match(r"[\w.]*", ast.unparse(value))[0].rpartition(".")[2]
            return f"‹{name or 'expression'}›"
    return ""


@cache
def suggestions():
    """Returns the place, the name and the further words of each command in a string."""
    root, found = Path(kvstore.__file__).parent, set()
    for file in root.rglob("*.py"):
        if "kvstore " not in (source := file.read_text()):
            continue
        for node in ast.walk(ast.parse(source)):
            for line in text_of(node).splitlines():
                for name, words in COMMAND.findall(line):
                    # A full stop, a pipe or a comment ends the command, and so does --.
                    own = re.split(r"[.,;:)] | [|&#(]| -- ", f"{words} ")[0]
                    found.add((f"{file.relative_to(root)}:{node.lineno}", name, own))
    assert len(found) > 200
    return sorted(found)


def test_each_option_of_a_suggested_command_exists():
    unknown = [
        (place, name, option)
        for place, name, words in suggestions()
        for option in re.findall(r"(?<= )--[a-z][a-z-]*", words.partition("'")[0])
        if not (is_group(name) or parser_of(name).has_option(option))
    ]
    assert unknown == []


def test_each_value_in_a_suggested_command_is_quoted():
    raw = [
        (place, value)
        for place, _name, words in suggestions()
        for value in re.findall(r"‹(\w+)›", words)
        if value not in QUOTED | NEED_NO_QUOTES
    ]
    assert raw == []


def pasted(line):
    """Returns what a command gets from a shell to which `line` is pasted."""
    script = f"kvstore() {{ printf '%s\\0' \"$@\"; }}; {line}"
    words = subprocess.check_output(["bash", "-c", script], text=True).split("\0")[:-1]
    name, rest = find_command(words)
    return parser_of(name).read(rest)


@pytest.mark.parametrize("word", AWKWARD)
def test_a_suggested_prefix_or_path_arrives_whole(word):
    args = pasted(f"kvstore restore {path_argument(word)}{prefix_option(word.encode())}")
    assert (args.file, args.prefix) == (Path(word), word.encode())


@pytest.mark.parametrize("prefix", [*AWKWARD, ""])
def test_the_advice_for_a_pattern_selects_its_keys(kvstore, prefix):
    pattern = f"{prefix}*"
    for words, advice in [
        (("get", "--", pattern), r"kvstore scan (.*) lists keys"),
        (("count", f"--prefix={pattern}"), r"did you mean (.*)\?"),
    ]:
        option = re.search(advice, kvstore(*words).err)[1]
        assert pasted(f"kvstore scan {option}").prefix == prefix.encode()


@pytest.mark.parametrize("word", [each for each in AWKWARD if each != "--all"])
def test_the_advice_for_an_extra_argument_keeps_it_whole(command, word):
    for name, taken in (("scan", "prefix"), ("txn", "then")):
        option = re.search(r"; write (.*) \(see", error_line(command(name, word)))[1]
        assert getattr(pasted(f"kvstore {name} {option}"), taken) in (word.encode(), [word])


@pytest.mark.parametrize(
    ("sentence", "suggested"),
    [
        ("it answers. {} empties it first", "kvstore node drain n4"),
        ("it holds 3 partitions: {} empties it", "kvstore node drain n4 --wait"),
        ("add a node, and then {}.", "kvstore node remove db-2.example --dead"),
        ("To allow writes again: {}", "kvstore promote --force --prefix 'it'\"'\"'s, a'"),
        ("give up with {}.", "kvstore promote --force --prefix app/"),
        ("run `{}` first", "kvstore recover --rolled-back"),
        ("see {}", "kvstore status --output table"),
    ],
)
def test_a_command_that_a_node_suggests_gets_the_typed_cluster(sentence, suggested):
    args = parser_of("status").read(CLUSTER)
    completed = for_this_cluster(sentence.format(suggested), args)
    assert completed == sentence.format(f"{suggested} {shlex.join(CLUSTER)}")
    assert for_this_cluster(completed, args) == completed


@pytest.mark.parametrize(
    "text",
    [
        "kvstore user token makes them",
        "`kvstore recover` has frozen it",
        "kvstore promote --force is lifting that",
    ],
)
def test_a_statement_about_a_command_gets_no_options(text):
    assert for_this_cluster(text, parser_of("status").read(CLUSTER)) == text


def test_the_command_in_an_error_goes_to_the_same_cluster(command, monkeypatch):
    def refuse(*_arguments):
        raise kvstore.InvalidArgument("n4 answers. kvstore node drain n4 empties it first")

    monkeypatch.setattr("kvstore.cli.options.Options.run", refuse)
    error = error_line(command("node", "remove", "n4", "--dead", *CLUSTER))
    suggested = pasted(re.search("(kvstore .*) empties", error)[1])
    assert given_options(suggested) == given_options(parser_of("status").read(CLUSTER))


@pytest.mark.parametrize("name", ["mirror", "switchover"])
@pytest.mark.parametrize(
    ("message", "side", "prefix"),
    [
        ("source: it is a standby: run `kvstore promote` here first", "source", b"my app/"),
        ("target: its promotion has begun, which `kvstore promote` finishes", "target", b"my app/"),
        ("target: end that mirroring with `kvstore promote --all`", "target", b""),
        ("give up with `kvstore promote --force --prefix a/` on the source", "source", b"a/"),
        (f"source: {Diverged('a key differs', [])}", "target", b"my app/"),
    ],
)
def test_a_command_in_an_error_about_two_clusters_goes_to_the_right_one(
    command, monkeypatch, name, message, side, prefix
):
    def refuse(*_arguments):
        raise kvstore.InvalidArgument(message)

    monkeypatch.setattr("kvstore.cli.options.Options.run_bulk", refuse)
    to = ["--to", "b:7001", "--to-tls-ca", "b ca.pem", "--to-tls-cert", "b.pem"]
    typed = {
        "source": CLUSTER,
        "target": ["--endpoints", *(x.replace("-to-", "-") for x in to[1:])],
    }
    error = error_line(command(name, "--prefix", "my app/", *CLUSTER, *to))
    suggested = pasted(re.search("`(kvstore promote.*?)`", error)[1])
    assert given_options(suggested) == given_options(parser_of("status").read(typed[side]))
    assert suggested.prefix == prefix


@pytest.mark.parametrize("name", ["get", "ttl", "delete"])
def test_the_scan_for_a_pattern_goes_to_the_same_cluster(command, background, name):
    words = name, "user/*", "--endpoints", ",".join(background.cluster.endpoints)
    suggested = pasted(re.search("(kvstore scan .*) lists keys", command(*words).err)[1])
    assert (suggested.prefix, given_options(suggested).endpoints) == (b"user/", words[-1])


def test_a_watch_resumes_on_the_same_cluster_and_in_the_same_format(command, background):
    endpoints = ",".join(background.cluster.endpoints)
    said = command("watch", "--limit=0", "--endpoints", endpoints, "--output=json").err
    options = given_options(pasted(said.partition("to resume: ")[2]))
    assert (options.endpoints, options.output) == (endpoints, "json")


def test_a_narrow_terminal_does_not_separate_a_command_from_its_options(monkeypatch):
    monkeypatch.setenv("COLUMNS", "30")
    suggested = f"kvstore promote --force --prefix 'a: b' {shlex.join(CLUSTER)}"
    assert wrapped(f"To allow writes again: {suggested}")[-1].strip() == suggested
