"""`kvstore user` and `kvstore role` on a cluster without authentication, as before --auth on."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from kvstore.local import LocalCluster
from kvstore.security.access import new_token
from tests.conftest import Command, error_line

pytestmark = pytest.mark.process


def test_a_role_with_a_pattern_for_a_prefix_gets_advice(at_cluster: Command) -> None:
    made = at_cluster("role", "set", "cli-star", "--read", "*", "--write", "cli/*")
    assert at_cluster("role", "remove", "cli-star").code == made.code == 0
    assert made.err.splitlines()[1:] == [
        "kvstore: * in * is no pattern; did you mean --read-all?",
        "kvstore: * in cli/* is no pattern; did you mean --write cli/?",
    ]


def test_users_and_roles_are_created_listed_and_removed(at_cluster: Command) -> None:
    made = at_cluster("role", "set", "cli-app", "--read", "cli/", "--read-all", "--write", "cli/")
    assert made.err == "kvstore: role cli-app may read cli/… (all) and write cli/…\n"
    assert at_cluster("user", "add", "cli-ann").err == "kvstore: added user cli-ann\n"
    assert at_cluster("user", "grant", "cli-ann", "cli-app").code == 0
    first = at_cluster("user", "token", "cli-ann").out.decode().strip()
    second = json.loads(at_cluster("user", "token", "cli-ann", "--output", "json").out)["token"]
    ids = [token.split("_")[1] for token in (first, second)]
    users = json.loads(at_cluster("user", "list", "--output", "json").out)["users"]
    assert {"user": "cli-ann", "roles": ["cli-app"], "tokens": ids} in users
    roles = json.loads(at_cluster("role", "list", "--output", "json").out)["roles"]
    role = {"role": "cli-app", "read": ["cli/", ""], "write": ["cli/"], "admin": False}
    assert role in roles
    assert (
        f"cli-ann roles=cli-app tokens={ids[0]},{ids[1]}" in at_cluster("user", "list").out.decode()
    )
    assert (
        "cli-app read=cli/…,(all) write=cli/… admin=no" in at_cluster("role", "list").out.decode()
    )

    assert at_cluster("user", "token", "cli-ann", "--revoke", ids[0]).out == b""
    assert ids[0].encode() not in at_cluster("user", "list").out
    for words in (("user", "revoke", "cli-ann", "cli-app"), ("role", "remove", "cli-app")):
        first, repeated = at_cluster(*words), at_cluster(*words)
        assert (first.code, "nothing was changed" in first.err) == (0, False)
        assert (repeated.code, "nothing was changed" in repeated.err) == (0, True)
    assert at_cluster("user", "remove", "cli-ann").code == 0
    assert b"cli-ann" not in at_cluster("user", "list").out


def test_an_unknown_user_or_invalid_name_is_a_one_line_error(at_cluster: Command) -> None:
    assert "there is no user 'nobody'" in error_line(at_cluster("user", "token", "nobody"))
    assert "a name has 1 to 64" in error_line(at_cluster("user", "add", "a b"))
    assert "a name has 1 to 64" in error_line(at_cluster("role", "set", "a/b"))


def test_a_mistyped_revocation_fails_and_a_whole_token_is_revoked(at_cluster: Command) -> None:
    assert at_cluster("user", "add", "cli-bob").code == 0
    token = at_cluster("user", "token", "cli-bob").out.decode().strip()
    token_id = token.split("_")[1]
    for words in (
        ("user", "token", "cli-bob", "--revoke", token_id[:-1]),
        ("user", "token", "cli-bob", "--revoke", token[:-1]),
        ("user", "token", "cli-bobb", "--revoke", token_id),
        ("user", "token", "cli-bob", "--revoke", " "),
        ("user", "revoke", "cli-bob", token_id),
    ):
        refused = at_cluster(*words)
        assert refused.code == 5
        assert error_line(refused).startswith("nothing was re")
        assert token[-43:-1] not in refused.err
    assert token_id.encode() in at_cluster("user", "list").out
    revoked = at_cluster("user", "token", "cli-bob", "--revoke", token)
    assert revoked.err == f"kvstore: token {token_id} of cli-bob revoked\n"
    assert token_id.encode() not in at_cluster("user", "list").out
    assert at_cluster("user", "remove", "cli-bob").code == 0


def test_a_script_that_takes_rights_away_can_be_repeated_after_any_of_its_lines(
    at_cluster: Command,
) -> None:
    for line in ("user add cli-kim", "role set cli-intern", "user grant cli-kim cli-intern"):
        assert at_cluster(*line.split()).code == 0
    assert "cli-kim exists already" in error_line(at_cluster("user", "add", "cli-kim"))
    token, _other = (at_cluster("user", "token", "cli-kim").out.decode().strip() for _ in range(2))
    script = [
        f"user token cli-kim --revoke {token}",
        "user token cli-kim --revoke all",
        "user revoke cli-kim cli-intern",
        "role remove cli-intern",
        "user remove cli-kim",
    ]
    for line in script[1:]:  # a typo changes nothing, and the message has the right name
        words = line.split()
        mistyped = at_cluster(*words[:2], f"{words[2]}m", *words[3:])
        assert (mistyped.code, f"did you mean {words[2]}?" in error_line(mistyped)) == (0, True)
    for count in range(1, len(script) + 1):
        results = [at_cluster(*line.split()) for line in script[:count]]
        outcomes = [(each.code, "nothing was changed" in error_line(each)) for each in results]
        assert outcomes == [(0, True)] * (count - 1) + [(0, False)]
    repeated = at_cluster("user", "remove", "cli-kim", "--output=json")
    assert (repeated.code, json.loads(repeated.out)) == (0, {"user": "cli-kim", "changed": False})


def test_revoking_all_tokens_can_be_repeated_and_says_what_it_has_changed(
    at_cluster: Command,
) -> None:
    revoke = "user", "token", "cli-eve", "--revoke", "all"
    at_cluster("user", "add", "cli-eve")
    at_cluster("user", "token", "cli-eve")
    first, second = at_cluster(*revoke), at_cluster(*revoke)
    assert (first.code, error_line(first)) == (0, "all tokens of cli-eve revoked")
    assert (second.code, error_line(second)) == (0, "nothing was changed: cli-eve has no tokens")
    assert at_cluster(*revoke, "--output=json").out == b'{"user": "cli-eve", "changed": false}\n'
    assert at_cluster("user", "remove", "cli-eve").code == 0


def test_an_empty_token_file_or_a_token_given_as_a_file_name_is_explained(
    at_cluster: Command, tmp_path: Path
) -> None:
    token, empty = new_token(), tmp_path / "empty.token"
    empty.touch()
    assert "is empty" in error_line(at_cluster("get", "a", "--token-file", str(empty)))
    message = error_line(at_cluster("get", "a", "--token-file", token))
    assert "this is a token, not the name of a file" in message
    assert token[-43:] not in message


@pytest.mark.parametrize("words", ["user revoke bob", "user token", "user remove", "role remove"])
def test_a_token_given_as_a_name_is_not_echoed(at_cluster: Command, words: str) -> None:
    token = new_token()
    refused = at_cluster(*words.split(), token)
    assert (refused.code, token[-20:-5] in refused.err) == (5, False)
    assert "--revoke TOKEN" in error_line(refused)


def test_a_malformed_token_is_not_echoed(
    at_cluster: Command, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("KVSTORE_TOKEN", "hunter2")
    message = error_line(at_cluster("get", "a"))
    assert "the token is malformed" in message
    assert "hunter2" not in message
    monkeypatch.delenv("KVSTORE_TOKEN")
    assert "cannot be read" in error_line(at_cluster("get", "a", "--token-file", "/nowhere"))


@pytest.mark.skipif(not Path("/dev/full").exists(), reason="there is no device that is always full")
def test_a_token_that_could_not_be_printed_is_revoked(
    at_cluster: Command, cluster: LocalCluster
) -> None:
    """Nobody has received it, and such tokens would soon use up the user's token limit."""
    assert at_cluster("user", "add", "cli-eve").code == 0
    words = [sys.executable, "-m", "kvstore", "--endpoints", cluster.endpoints]
    with open("/dev/full", "wb") as full:
        lost = subprocess.run(
            [*words, "user", "token", "cli-eve"], stdout=full, stderr=subprocess.PIPE, check=False
        )
    assert lost.returncode == 2
    assert b"was revoked" in lost.stderr
    assert "cli-eve roles=- tokens=-" in at_cluster("user", "list").out.decode()
    assert at_cluster("user", "remove", "cli-eve").code == 0


@pytest.mark.parametrize(
    ("flags", "before", "after"),
    [((), 0o644, 0o600), (("--revoke-others", "--output=json"), 0o666, 0o600), ((), 0o640, 0o640)],
)
def test_the_file_of_a_token_is_closed_to_other_users(
    at_cluster: Command, cluster: LocalCluster, tmp_path: Path, flags, before: int, after: int
) -> None:
    assert at_cluster("user", "add", "cli-fay").code == 0
    file = tmp_path / "app.env"
    file.write_text("TOKEN=")
    file.chmod(before)
    words = [sys.executable, "-m", "kvstore", "--endpoints", cluster.endpoints, "user", "token"]
    with file.open("a") as output:
        subprocess.run([*words, "cli-fay", *flags], stdout=output, check=True)
    assert ("kvstore_" in file.read_text(), file.stat().st_mode & 0o777) == (True, after)
    assert at_cluster("user", "remove", "cli-fay").code == 0
