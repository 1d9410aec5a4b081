"""A restore revives no key that has expired, ends no live session, and leaves locks alone."""

import json
import time
from itertools import product
from types import SimpleNamespace

import pytest

from kvstore.cli.backups.restore_source import Source, age_of
from kvstore.datatools.bulk import ttls
from kvstore.datatools.bulk.rows import Update
from kvstore.datatools.mirror import stored_increment
from kvstore.datatools.mirror.state import MirrorState

pytestmark = [pytest.mark.process, pytest.mark.timeout(300)]

HOUR_S = 3600
REPLACE = ("--replace", "--all", "--yes")


@pytest.fixture
def back_up(command, at_source, tmp_path, monkeypatch):
    """Takes a backup that restores will find two hours old, and returns its path."""

    def run():
        assert command("backup", str(tmp_path / "a.backup"), *at_source).code == 0
        later = SimpleNamespace(
            time_ns=lambda: time.time_ns() + 2 * HOUR_S * 10**9, monotonic=time.monotonic
        )
        monkeypatch.setattr(ttls, "time", later)
        return str(tmp_path / "a.backup")

    return run


def state(kv):
    """Returns each key's value, and its TTL in hours."""
    return {key.decode(): (value, round((kv.ttl(key) or 0) / HOUR_S)) for key, value in kv.scan()}


@pytest.mark.parametrize(
    ("flags", "hours"),
    [
        (["--verify"], {"lasting": 0, "valid": 3}),
        (["--verify", "--resume"], {"lasting": 0, "valid": 3}),
        (["--all"], {"lasting": 0, "valid": 3}),
        (["--verify", "--keep-ttls"], {"lasting": 0, "valid": 5, "ended": 1}),
        ([*REPLACE, "--keep-ttls"], {"lasting": 0, "valid": 5, "ended": 1}),
    ],
    ids="".join,
)
def test_the_age_of_a_backup_counts_against_its_ttls(
    command, source, target, at_target, back_up, flags, hours
):
    for key, ttl in {"lasting": None, "valid": 5 * HOUR_S, "ended": HOUR_S}.items():
        source.put(key, "1", ttl=ttl)
    finished = command("restore", back_up(), *flags, "--output=json", *at_target)
    assert finished.code == 0, finished.err
    assert state(target) == {key: (b"1", left) for key, left in hours.items()}
    assert ("1 key of the backup expired" in finished.err) == ("ended" not in hours)
    if "--verify" in flags:
        assert json.loads(finished.out)["expired"] == 3 - len(hours)


@pytest.mark.parametrize("flags", [("--verify",), REPLACE], ids="".join)
def test_the_age_also_counts_against_the_increment_that_a_standby_had_yet_to_apply(
    command, source, target, at_target, back_up, flags
):
    hours = {b"lasting": 0, b"valid": 5, b"ended": 1}
    updates = [Update(key, b"new", 1000 * HOUR_S * each) for key, each in hours.items()]
    standby = MirrorState(owner="mirror", source="c1", copy_from=None, mark={0: 1}, stored_chunks=1)
    source.put_many(dict.fromkeys(hours, "old"))
    source.put(".kvstore-mirror", standby.encode())
    source.put(".kvstore-mirror/9000000000000", stored_increment._encode(updates))
    assert command("restore", back_up(), *flags, *at_target).code == 0
    assert state(target) == {"lasting": (b"new", 0), "valid": (b"new", 3)}


def test_the_time_in_which_a_cluster_was_idle_does_not_count_twice(tmp_path):
    """The TTLs in a state of a continuous backup already lack the time since the last change."""
    last_change = SimpleNamespace(taken_ms=1000)
    idle = Source(tmp_path, "", until_ms=5000)
    assert age_of(idle, last_change, SimpleNamespace(keep_ttls=False)).time_ms == 5000


def test_a_clock_that_is_behind_the_backup_lengthens_no_ttl():
    age = ttls.BackupAge(time.time_ns() // 1_000_000 + 1000 * HOUR_S)
    assert (age.has_ended(1), age.left_ms(5000)) == (False, 5000)


def test_replace_keeps_only_the_renewals_of_the_saved_value(command, source, at_source, back_up):
    """Enumerates the hours in the backup, and the value and the hours in the cluster."""
    cases = list(product((0, 1, 5), (None, b"saved", b"other"), (0, 1, 9)))
    for case in cases:
        source.put(str(case), "saved", ttl=case[0] * HOUR_S or None)
    file, expected = back_up(), {}
    for case in cases:
        saved, value, now = case
        if value is None:
            source.delete(str(case))
        else:
            source.put(str(case), value, ttl=now * HOUR_S or None)
        if saved and now and value == b"saved" and now > saved - 2:
            expected[str(case)] = b"saved", now
        elif saved != 1:
            expected[str(case)] = b"saved", saved and saved - 2
    assert command("restore", file, *REPLACE, *at_source).code == 0
    assert state(source) == expected


def test_a_lock_is_neither_restored_nor_taken_from_its_holder(command, source, at_source, back_up):
    long = {"ttl": 5 * HOUR_S}
    with source.lock("released", **long), source.lock("passed-on", **long):
        file = back_up()
    with source.lock("passed-on", **long) as passed_on, source.lock("new", **long) as new:
        assert command("restore", file, *REPLACE, *at_source).code == 0
        with source.lock("released", timeout_s=30):
            pass
        for name, held in ("passed-on", passed_on), ("new", new):
            source.put("guarded", name, fence=held.fence)
            assert name.encode() in set(source.scan_keys())
