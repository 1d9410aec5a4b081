"""Points in time as people type them."""

import time
from datetime import date

import pytest

from kvstore.datatools.archive.names import format_time
from kvstore.parsing.times import parse_end_time, parse_time


@pytest.fixture(autouse=True)
def _in_central_europe():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "printed"),
    [
        ("2026-12-30", "2026-12-30 00:00:00.000+01:00"),
        ("2026-07-01 9:05", "2026-07-01 09:05:00.000+02:00"),
        ("2026-12-26T13:02:59Z", "2026-12-26 14:02:59.000+01:00"),
        ("2026-10-25 02:30:00.123+01:00", "2026-10-25 02:30:00.123+01:00"),
    ],
)
def test_a_time_is_local_unless_it_has_an_offset(text, printed):
    assert format_time(parse_time(text)) == printed


def test_a_time_of_day_is_today():
    assert parse_time("14:02") == parse_time(f"{date.today()} 14:02")


@pytest.mark.parametrize("text", ["90m", "90m ago", "1h30m", "1.5 hours ago", "5400000ms"])
def test_a_duration_counts_back_from_now(text, monkeypatch):
    monkeypatch.setattr(time, "time", lambda: 6000.0)
    assert parse_time(text) == 600_000


@pytest.mark.parametrize(("day", "how"), [("10-25", "occurs twice"), ("03-29", "was skipped")])
def test_a_local_time_at_a_change_of_the_clocks_is_refused_with_both_readings(day, how):
    with pytest.raises(ValueError, match=rf"'2026.*\+0\d:00' or '2026.*\+0\d:00'.*{how}"):
        parse_time(f"2026-{day} 02:30")


@pytest.mark.parametrize("text", ["", "10", "1402", "14.02", "1M", "1 month ago", "25:00", "-5m"])
def test_a_time_that_could_be_misread_is_refused(text):
    with pytest.raises(ValueError, match="a time such as"):
        parse_time(text)


@pytest.mark.parametrize(
    ("text", "added_ms"),
    [
        ("2020-01-01 14:02:59", 999),
        ("2020-01-01 14:02:59.000+01:00", 0),
        ("2020-01-01 14:02+01:00", 0),
        ("2999-01-01 14:02:59", 0),
    ],
)
def test_an_end_without_milliseconds_includes_its_second(text, added_ms):
    assert parse_end_time(text) == parse_time(text) + added_ms


@pytest.mark.parametrize("zone", [None, "", "America/NewYork"])
def test_without_a_valid_zone_commands_refuse_a_clock_time(zone, command, monkeypatch, tmp_path):
    monkeypatch.setenv("TZ", zone or "")
    time.tzset()
    if zone is None:
        monkeypatch.delenv("TZ")
        monkeypatch.setattr("kvstore.parsing.times._SYSTEM_ZONE", tmp_path / "absent")
    words = "key", f"--backup={tmp_path}"
    for option in ("--since", "--until"):
        refusal = command("undo", *words, option, "14:02").err
        for example in ("10m", "14:02-05:00"):
            assert example in refusal
            assert "no continuous backup" in command("undo", *words, "--since", example).err
    for line in (("get", *words, "--at"), ("history", *words, "--since"), ("restore", "x", "--at")):
        assert "TZ names no time zone" in command(*line, "14:02").err


@pytest.mark.parametrize("zone", ["UTC", "GMT0BST,M3.5.0,M10.5.0", "EST5"])
def test_any_chosen_zone_allows_a_clock_time(zone, monkeypatch):
    monkeypatch.setenv("TZ", zone)
    time.tzset()
    assert parse_time("14:02", needs_zone=True) == parse_time("14:02")
