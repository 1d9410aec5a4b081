"""What the audit log records, and that callers cannot forge log lines."""

from collections import Counter, OrderedDict
from collections.abc import Iterator
from types import SimpleNamespace

import pytest
import structlog
from structlog.testing import capture_logs

from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.security.access import new_token
from kvstore.security.caller import Caller
from kvstore.server.node.logs import configure_logging
from kvstore.server.service.auth import audit
from kvstore.server.service.auth.caller_context import CallerContext

ADA = CallerContext(Caller("host:1", user="ada"), object(), None, None)


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> Iterator[SimpleNamespace]:
    """A fresh audit log, whose time the test sets."""
    time = SimpleNamespace(now_s=0.0, monotonic=lambda: time.now_s)
    monkeypatch.setattr(audit, "time", time)
    monkeypatch.setattr(audit, "_repeats", OrderedDict())
    monkeypatch.setattr(audit, "_distinct", Counter())
    monkeypatch.setattr(audit, "_log", audit.new_logger())
    configuration = structlog.get_config()
    structlog.reset_defaults()
    yield time
    structlog.configure(**configuration)


def test_an_admin_call_names_what_it_changes_and_no_secret() -> None:
    token = pb.UserToken(user="bob", token_id="0" * 16, token_hash=b"secret")
    role = pb.Role(name="app", read_prefixes=[b"a/\xff"], is_admin=True)
    with capture_logs() as logs:
        audit.log_admin_call(ADA, "ChangeAccess", pb.ChangeAccessRequest(add_token=token))
        audit.log_admin_call(ADA, "ChangeAccess", pb.ChangeAccessRequest(set_role=role))
        audit.log_admin_call(
            ADA, "Reshape", pb.ReshapeRequest(change=pb.CHANGE_DRAIN, node_id="n2")
        )
    assert {(each["logger"], each["user"]) for each in logs} == {("kvstore.audit", "ada")}
    assert logs[0]["add_token.user"] == "bob"
    assert "secret" not in str(logs)
    assert (logs[1]["set_role.read_prefixes"], logs[1]["set_role.is_admin"]) == (["a/\\xff"], True)
    assert (logs[2]["change"], logs[2]["node_id"]) == ("CHANGE_DRAIN", "n2")


def test_every_refusal_is_counted_in_one_line_a_minute(clock: SimpleNamespace) -> None:
    with capture_logs() as logs:
        for second in range(300):
            clock.now_s = second
            audit.flush_refusals()
            if second < 70 or second == 299:
                audit.log_refusal(ADA, "Get", "may not read")
    assert [each.get("times", 1) for each in logs] == [1, 59, 10, 1]


def test_different_refusals_are_logged_up_to_a_limit_and_then_counted(
    clock: SimpleNamespace,
) -> None:
    with capture_logs() as logs:
        for number in range(1000):
            audit.log_refusal(ADA, "Get", "may not read", key=str(number))
        audit.flush_all_refusals()
        clock.now_s = 60.0
        audit.log_refusal(ADA, "Get", "may not read", key="later")
    assert [each["key"] for each in logs] == [*map(str, range(17)), "999", "later"]
    assert sum(each.get("times", 1) for each in logs) == 1001


def test_the_audit_log_is_written_at_any_log_level(capsys: pytest.CaptureFixture[str]) -> None:
    configure_logging("error", as_json=False)
    audit.log_login(ADA)
    assert "event=login logger=kvstore.audit user=ada" in capsys.readouterr().err


def test_refusals_of_anonymous_callers_from_one_host_do_not_hide_those_of_another() -> None:
    with capture_logs() as logs:
        for peer in ("a:1", "a:2", "b:1"):
            audit.log_refusal(
                CallerContext(Caller(peer), object(), None, None), "Get", "present a token"
            )
    assert [each["peer"] for each in logs] == ["a:1", "b:1"]


@pytest.mark.parametrize("as_json", [False, True])
def test_a_line_of_the_log_has_no_control_character_and_no_token(
    capsys: pytest.CaptureFixture[str], as_json: bool
) -> None:
    configure_logging("info", as_json=as_json)
    token = new_token()
    audit.log_refusal(ADA, "Get", f"a\u2028b\u202ec\rd\x1b[2Je\x85f\ng {token}")
    line = capsys.readouterr().err.removesuffix("\n")
    assert line.isprintable()
    assert "a\\u2028b\\u202ec" in line
    assert token[:-43] in line
    assert token[-43:] not in line
