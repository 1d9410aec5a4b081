"""A node's table of callers is bounded, and a name travels unchanged."""

import socket
import sys
from types import SimpleNamespace

import pytest

from kvstore import AsyncClient, InvalidArgument
from kvstore.net import user_agent
from kvstore.server.service import callers


def call(tracker, agent, peer="[::1]:4000"):
    context = SimpleNamespace(headers={"user-agent": agent}, peer=lambda: peer)
    return tracker.record_call(context, 10)


def test_a_hundred_thousand_names_displace_no_busy_caller_and_lose_no_call():
    now = SimpleNamespace(s=0.0)
    tracker = callers.CallerTracker(lambda: now.s)
    for number in range(100_000):
        now.s = number / 2000
        call(tracker, "busy" if number % 100 == 0 else f"{number} {'x' * 2000}")
    rows = [each for _, loads in tracker._periods for each in loads]
    assert len(rows) <= callers.PERIODS * callers.CALLERS_MAX
    assert max(len(agent) for agent, _user, _address in rows) == user_agent.AGENT_MAX
    report = {each.program: each for each in tracker.report(None).callers}
    assert len(report) == callers.REPORTED_MAX + 1
    assert (report["busy"].calls, report["busy"].address) == (1000, "::1")
    assert sum(each.calls for each in report.values()) == 100_000


def test_the_first_call_after_a_quiet_hour_is_reported_alone():
    now = SimpleNamespace(s=0.0)
    tracker = callers.CallerTracker(lambda: now.s)
    call(tracker, "early")
    now.s = 3600
    call(tracker, "late")
    assert [each.program for each in tracker.report(None).callers] == ["late"]


@pytest.mark.parametrize("name", ["billing", "a b@c", "100%41", "請求" * 32, "\x1b[2J\r\n<b>"])
def test_a_name_arrives_as_it_was_given_in_a_header_of_plain_text(name):
    header = user_agent.user_agent(name)
    assert header.isascii()
    assert header.isprintable()
    found = user_agent.parse_user_agent(header[: user_agent.AGENT_MAX])
    assert found == (name, socket.gethostname())


@pytest.mark.parametrize(
    ("module", "argv", "name"),
    [
        (None, ["/srv/jobs/billing.py", "--password=secret"], "billing.py"),
        ("celery.__main__", ["/lib/celery/__main__.py"], "celery"),
        (None, ["-c"], "python"),
        (None, [], "python"),
    ],
)
def test_the_default_name_is_that_of_the_script_or_module(monkeypatch, module, argv, name):
    spec = module and SimpleNamespace(name=module)
    monkeypatch.setitem(sys.modules, "__main__", SimpleNamespace(__spec__=spec))
    monkeypatch.setattr(sys, "argv", argv)
    assert user_agent.this_program() == name


@pytest.mark.parametrize("name", ["", " ", b"billing", 7])
def test_a_name_must_be_text(name):
    with pytest.raises(InvalidArgument, match="name is"):
        AsyncClient(name=name)
