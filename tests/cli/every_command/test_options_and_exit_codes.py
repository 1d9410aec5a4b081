"""Every option of every command has an effect or is reported, and every exit code says what was
applied. The cases come from the parser, so a new command or option is tested at once."""

import re
import shlex
from argparse import Action, Namespace
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import TextIO

import pytest

from kvstore import LocalCluster
from kvstore.cli.commands import COMMANDS, is_group, parser_of
from kvstore.cli.keys import transaction
from kvstore.cli.parser import Parser
from kvstore.cli.proof import verify
from kvstore.client.admin.access import UserManager
from kvstore.client.async_keys import AsyncKeys
from kvstore.console import printing
from kvstore.errors import ConfigurationError, OutcomeUnknown, PermissionDenied
from kvstore.local.health import HealthProbe
from kvstore.local.state import default_folder
from tests.cli.every_command import scenarios
from tests.cli.every_command.scenarios import Scenario
from tests.cli.every_command.site import Seen, Site

pytestmark = pytest.mark.process

UNUSABLE = "unusable"
"""Neither an address nor a file, so a command that heeds it must complain."""
TIMEOUT_S = 33.5
SHARED = {
    **dict.fromkeys(("--endpoints", "--tls-ca", "--tls-cert", "--tls-key"), UNUSABLE),
    "--token-file": UNUSABLE,
    "--timeout": str(TIMEOUT_S),
}


def for_each(some: tuple[Scenario, ...]) -> pytest.MarkDecorator:
    return pytest.mark.parametrize("scenario", some, ids=lambda each: each.line[:40])


def options_of(command: str) -> Iterator[tuple[Action, list[str]]]:
    """Yields each option of a command, with words that give it a valid value."""
    parser = parser_of(command)
    for action in parser._actions:
        name = action.option_strings[-1] if action.option_strings else "--help"
        if name == "--help":
            continue
        if action.nargs == 0:
            yield action, [name]
            continue
        for value in (*map(str, action.choices or ()), "7", "7s", "1", "exact-1-61"):
            with suppress(ConfigurationError):
                parser.convert_option(name, value, name)
                break
        else:
            pytest.fail(f"no sample value fits {name}")
        yield action, [name, value]


@contextmanager
def ending_at_use(action: Action) -> Iterator[None]:
    """Ends a command when it reads the value of an option."""
    read = Parser.read

    class Watched(Namespace):
        def __getattribute__(self, name: str) -> object:
            if name == action.dest:
                raise Seen
            return super().__getattribute__(name)

    def read_and_watch(parser: Parser, words: list[str]) -> Namespace:
        args = read(parser, words)
        return Watched(**vars(args)) if action.option_strings[-1] in args.typed_options else args

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Parser, "read", read_and_watch)
        yield


@contextmanager
def ending_at_timeout() -> Iterator[None]:
    """Ends a command when it passes TIMEOUT_S on."""

    def watched(original):
        def call(*arguments, **named):
            if TIMEOUT_S in (*arguments, *named.values()):
                raise Seen
            return original(*arguments, **named)

        return call

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(AsyncKeys, "__init__", watched(AsyncKeys.__init__))
        patch.setattr(HealthProbe, "is_serving", watched(HealthProbe.is_serving))
        patch.setattr("kvstore.cli.proof.verify._judge", watched(lambda *_: pytest.fail("lost")))
        yield


def is_noticed(site: Site, name: str, words: list[str], typed: str = "count") -> bool:
    """Returns whether the command uses or refuses the option `name`, or reports ignoring it."""
    report = re.compile(f"ignoring [^:]*{name}")
    result = site.run(
        words, until=lambda text: bool(report.search(text)), typed=typed, is_at_terminal=True
    )
    return result.code in (None, 2) or (result.code == 5 and UNUSABLE in result.text)


def test_every_command_has_a_scenario() -> None:
    commands = {name for name in COMMANDS if not is_group(name)}
    assert commands - {each.command for each in scenarios.ALL} == {"serve"}


@for_each(scenarios.READS)
def test_a_scenario_works_without_further_options(site: Site, scenario: Scenario) -> None:
    """Otherwise its error would count as the refusal of every option."""
    with site.prepared_for(scenario):
        result = site.run(site.words(scenario.line))
    assert result.code == scenario.code, result.text


@for_each(scenarios.ALL)
def test_every_option_is_used_or_reported(site: Site, scenario: Scenario) -> None:
    ignored = []
    with site.prepared_for(scenario):
        for action, option in options_of(scenario.command):
            name = option[0]
            if name in (*scenario.line.split(), *scenario.moot, "--output"):
                continue
            if name in SHARED:
                option[1] = SHARED[name]
            if scenario.command == "chaos":
                site.choose_new_name()  # for an empty folder
            line = site.words(scenario.line)
            places = {"after the name": ([*line, *option], "count")}
            if scenario.command != "chaos" or name != "--timeout":
                places["in the shell"] = (["shell"], shlex.join([*line, *option]))
            if name in SHARED:
                places["before the name"] = ([*option, *line], "count")
            if name == "--endpoints":
                places["of the shell"] = (["shell", *option], shlex.join(line))
            with ending_at_timeout() if name in SHARED else ending_at_use(action):
                ignored += [
                    f"{name} {place}"
                    for place, (words, typed) in places.items()
                    if not is_noticed(site, name, words, typed)
                ]
    assert ignored == []


@pytest.mark.parametrize(("output", "mark"), [("json", r'(?m)(^|\[2K)\{"'), ("table", "─")])
@for_each(scenarios.ALL)
def test_every_command_prints_the_format_or_says_that_it_cannot(
    site: Site, scenario: Scenario, output: str, mark: str
) -> None:
    if scenario.code == 6:
        pytest.skip("a failed condition has no result")
    enough = re.compile(f"{mark}|ignoring --output")
    with site.prepared_for(scenario):
        words = ["--output", output, *site.words(scenario.line)]
        result = site.run(words, until=lambda text: bool(enough.search(text)), is_at_terminal=True)
    assert result.code is None, result.text


@pytest.mark.parametrize(
    "line", ["get k", "put k v", "delete k", "increment k", "append k v", "touch k --ttl 1"]
)
def test_every_option_within_a_transaction_changes_the_operation_or_is_reported(
    line: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sys.stderr.isatty", lambda: True)
    assert len(transaction._OPERATIONS) == 6
    plain = transaction._parse_operation("then", line)
    for _action, option in options_of(line.split(maxsplit=1)[0]):
        with suppress(ConfigurationError):
            changed = transaction._parse_operation("then", f"{line} {shlex.join(option)}")
            assert changed != plain or option[0] in capsys.readouterr().err, option


@pytest.mark.parametrize("name", ["--tls-ca", "--tls-cert", "--tls-key"])
def test_a_node_does_not_start_without_the_tls_files_before_its_name(site: Site, name: str) -> None:
    result = site.run([name, "file", "serve"])
    assert (result.code, "put it after serve" in result.text) == (2, True)


def test_a_node_reports_the_other_options_before_its_name(site: Site) -> None:
    assert (
        "ignoring --endpoints, --timeout: "
        in site.run(["--endpoints", "a:1", "--timeout", "5", "serve"], is_at_terminal=True).text
    )


@pytest.mark.parametrize("line", ["--endpoints {n1} chaos", "shell --endpoints {n1}"])
def test_chaos_uses_the_endpoints_that_are_typed_elsewhere(
    site: Site, monkeypatch: pytest.MonkeyPatch, line: str
) -> None:
    found = []
    monkeypatch.setattr("kvstore.cli.proof.chaos_run.run_chaos", lambda args, _: found.append(args))
    site.run(site.words(line), typed="chaos")
    assert [each.endpoints for each in found] == site.words("{n1}")


@pytest.fixture
def as_default_cluster(site: Site, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes the site's cluster the one that commands mean without --data-dir and --backup."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    default_folder().parent.mkdir()
    default_folder().symlink_to(site.fill("{folder}"))


@pytest.mark.usefixtures("as_default_cluster")
def test_a_local_command_refuses_other_endpoints_unless_its_folder_is_named(site: Site) -> None:
    refused = site.run(
        site.words("local down --delete-data --endpoints {standby}"), is_at_terminal=True
    )
    assert (refused.code, "ignoring" in refused.text) == (2, False)
    assert site.run(site.words("local status --data-dir {folder} --endpoints {standby}")).code == 0
    port = site.fill("{n1}").partition(":")[2]
    for host in ("127.0.0.1", "localhost", "0.0.0.0"):
        assert site.run(["local", "status", "--endpoints", f"{host}:{port}"]).code == 0


@pytest.mark.usefixtures("as_default_cluster")
@pytest.mark.parametrize("line", ["history k", "get k --at '0s ago'"])
def test_the_local_backup_does_not_answer_for_another_cluster_that_is_down(
    site: Site, line: str
) -> None:
    site.run(["put", "k", "1"])
    result = site.run(site.words(f"{line} --endpoints 127.0.0.1:{{port}}"))
    assert (result.code, "backup of another cluster" in result.text) == (2, True)
    assert site.run(site.words(f"{line} --endpoints {{n1}}")).code == 0


def test_empty_endpoints_do_not_replace_those_before_the_name(site: Site) -> None:
    site.run(["put", "only-here", "1"])
    result = site.run(site.words("--endpoints {standby} delete only-here --endpoints ''"))
    assert (result.code, site.run(["get", "only-here"]).text) == (2, "1")


def test_a_key_without_a_certificate_in_the_environment_fails_no_command(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVSTORE_TLS_KEY", "left-over.key")
    assert site.run(["count", "--prefix", "none/"]) == (0, "0\n")


@pytest.mark.parametrize(
    "line",
    [
        "delete-range --prefix other/ --prefix k",
        "put k 2 --if-value 0 --if-value 1",
        "txn --then 'delete k --if-value 0 --if-value 1'",
        "recover --lost n1 --lost n2",
    ],
)
def test_a_second_value_is_refused_if_the_first_selects_or_guards_data(
    site: Site, line: str
) -> None:
    site.run(["put", "k", "1"])
    result = site.run(site.words(line))
    assert (result.code, "is given twice" in result.text) == (2, True)
    assert site.run(["get", "k"]).text == "1"


@pytest.mark.parametrize(
    ("line", "report"),
    [
        ("--timeout 1ms verify history.jsonl", "--timeout: to limit the check"),
        ("--endpoints {n1} local status --data-dir {folder}", "--endpoints: a local cluster"),
        ("exists k --quiet --output json", "--output: --quiet prints nothing"),
        ("certs create for-{new} --users ada --hosts a", "--hosts: only"),
        ("txn --then 'get k' --else 'get k'", "--else: without --if"),
    ],
)
def test_a_harmless_option_without_effect_is_reported_only_at_a_terminal(
    site: Site, line: str, report: str
) -> None:
    site.run(["put", "k", "1"])
    for is_at_terminal in (True, False):
        site.choose_new_name()
        result = site.run(site.words(line), is_at_terminal=is_at_terminal)
        assert (result.code, f"ignoring {report}" in result.text) == (0, is_at_terminal), (
            result.text
        )


def test_the_last_value_of_a_repeated_option_wins_without_a_report(site: Site) -> None:
    words = site.words("--output json count --prefix none/ --output simple")
    assert site.run(words, is_at_terminal=True) == (0, "0\n")


def test_only_the_timeout_after_its_name_limits_verify(
    site: Site, monkeypatch: pytest.MonkeyPatch
) -> None:
    limits, judge = [], verify._judge
    monkeypatch.setattr(verify, "_judge", lambda *given: limits.append(given[1]) or judge(*given))
    site.run(site.words("--timeout 0.2 verify history.jsonl"))
    site.run(site.words("--timeout 0.2 verify history.jsonl --timeout 30"))
    assert limits == [verify.JUDGE_S_MAX, 30]


def test_a_command_of_the_shell_may_name_other_endpoints(site: Site) -> None:
    typed = site.fill("count --prefix none/ --endpoints {standby}")
    assert site.run(site.words("shell --endpoints {n1}"), typed=typed) == (0, "0\n")


# --- exit codes


@pytest.fixture
def full() -> Iterator[TextIO]:
    """Standard output on a full disk."""
    if not Path("/dev/full").exists():
        pytest.skip("there is no device that is always full")
    with printing._text_stream(printing._RawStdout("/dev/full", "wb"), None) as stream:
        yield stream


def shown(site: Site, line: str) -> str:
    return site.run([*site.words(line), "--output", "json"]).text


@for_each(scenarios.WRITES)
def test_the_exit_code_says_what_was_applied_if_the_output_is_lost(
    site: Site, scenario: Scenario, full: TextIO
) -> None:
    with site.prepared_for(scenario):
        result = site.run(
            ["--output", "json", *site.words(scenario.line)], output=full, is_at_terminal=True
        )
        has_result = "ignoring --output" not in result.text
        assert result.code == (scenario.code or (8 if has_result else 0)), result.text
        assert ("kvstore: done, but" in result.text) == (result.code == 8)
        command, expected = scenario.proof
        assert site.fill(expected) in shown(site, command)


@for_each(scenarios.NEW_TOKENS)
def test_a_token_that_cannot_be_written_changes_no_token(
    site: Site, scenario: Scenario, full: TextIO
) -> None:
    with site.prepared_for(scenario):
        users = shown(site, "user list")
        assert site.run(site.words(scenario.line), output=full).code == 2
        assert shown(site, "user list") == users


@pytest.mark.parametrize(
    ("error", "code", "advice"),
    [(PermissionDenied, 5, "the printed token is not valid"), (OutcomeUnknown, 4, "may be valid")],
)
def test_a_rotation_that_fails_after_printing_says_what_the_token_is_worth(
    site: Site, monkeypatch: pytest.MonkeyPatch, error: type[Exception], code: int, advice: str
) -> None:
    async def fail(*_arguments: object) -> None:
        raise error("the change has failed")

    scenario = scenarios.NEW_TOKENS[-1]
    with site.prepared_for(scenario), monkeypatch.context() as patch:
        patch.setattr(UserManager, "_change", fail)
        result = site.run(site.words(scenario.line))
    assert result.code == code
    assert re.findall("the printed token is not valid|may be valid", result.text) == [advice]


def test_a_mirror_whose_output_is_lost_does_not_claim_to_be_done(site: Site, full: TextIO) -> None:
    mirror = "mirror --to {standby} --prefix lost/ --writable"
    assert site.run(site.words(mirror), output=full).code == 4


def test_a_recovery_whose_output_is_lost_leaves_no_node_frozen(site: Site, full: TextIO) -> None:
    with LocalCluster(2, partitions=1, replicas=2) as cluster:
        cluster.kill("n2")
        at_n1 = ["--endpoints", cluster.addresses["n1"]]
        result = site.run(["recover", "--lost", "n2", "--yes", *at_n1], output=full)
        assert (result.code, "nodes that stay: n1" in result.text) == (8, True)
        assert site.run(["put", "k", "1", *at_n1]).code == 0


def test_a_benchmark_first_names_the_keys_that_it_overwrites(site: Site) -> None:
    assert "under bench/" in site.run(["bench", "get"], until=lambda text: "\n" in text).text
