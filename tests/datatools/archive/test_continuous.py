"""A continuous backup of a real cluster into a directory, and restores from it."""

import asyncio
import errno
import os
import resource
import shutil
import signal
import subprocess
import sys
import time
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path
from unittest.mock import AsyncMock, patch
from urllib.request import ProxyHandler, build_opener

import pytest

from kvstore import AsyncClient, Client, Fenced, LocalCluster
from kvstore.cli.backups import restore_jobs
from kvstore.cli.backups.backup_jobs import write_backup
from kvstore.client.admin.following import changed_keys, increments
from kvstore.datatools.archive import recorder as recorder_module
from kvstore.datatools.archive.names import Cause, format_time
from kvstore.datatools.archive.recorder import Recorder, Schedule
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.archive.timeline import Gap, Period, Timeline
from kvstore.errors import ConfigurationError
from kvstore.local.plan import HOST
from kvstore.local.ports import free_ports
from kvstore.security.tls import Tls
from kvstore.server.node.clocks_file import load_clocks, save_clocks
from kvstore.system.real import SystemFileSystem
from tests.conftest import error_line
from tests.datatools.archive.conftest import (
    TIMEOUT_S,
    at,
    await_mark,
    backing_up,
    end_ms,
    eventually,
    increments_in,
    listed,
    now_ms,
    recording_into,
    spans_of,
    state_at,
    time_of,
)
from tests.support.waiting import block_until

pytestmark = [pytest.mark.process, pytest.mark.timeout(600)]


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    return tmp_path / "archive"


def metric(port: int, name: str) -> float:
    with build_opener(ProxyHandler({})).open(f"http://{HOST}:{port}/metrics") as response:
        samples = dict(line.split()[:2] for line in response.read().decode().splitlines())
    return float(samples[f"kvstore_backup_{name}"])


def test_a_restore_gives_the_state_of_the_chosen_time(
    command, source, target, at_source, at_target, folder
):
    source.put_many({"in the base": "1", "changed": "1", "deleted": "1"})
    source.put("old session", "1", ttl=3600)
    with backing_up(folder, *at_source) as backup:
        source.put("changed", "2")
        source.delete("deleted")
        source.put("new session", "2", ttl=600)
        with source.lock("lock", ttl=600) as lock:
            fence = lock.fence
        expected, then = {**dict(source.scan()), b"tick": b""}, await_mark(folder, source)
        source.delete_range(start="")
        await_mark(folder, source)
    assert backup.returncode == 0
    restored = command("restore", str(folder), "--at", then, "--verify", *at_target)
    assert restored.code == 0, restored.err
    assert dict(target.scan()) == expected
    assert 3000 < target.ttl("old session") < 3600
    assert 300 < target.ttl("new session") < 600
    with pytest.raises(Fenced):
        target.put("changed", "late", fence=fence)
    assert [each["kind"] for each in listed(command, folder)] == ["restorable"]
    assert command("restore", str(folder), "--check").code == 0
    for outside in ("2020-01-01 00:00:00", "2999-01-01T00:00:00Z"):
        refused = command("restore", str(folder), "--at", outside, *at_target)
        assert "cannot be restored" in error_line(refused)


def test_a_restore_says_that_the_backup_ends_before_the_chosen_time(command, recorded):
    warning = f"the backup ends at {format_time(end_ms(recorded))}"
    for later_ms in (0, 30_000):
        time_text = format_time(end_ms(recorded) + later_ms)
        checked = command("restore", str(recorded), "--check", "--at", time_text)
        assert (checked.code, warning in checked.err) == (0, later_ms > 0)


def test_verify_notices_another_value_of_a_key_with_a_ttl(
    command, source, target, at_source, at_target, tmp_path, monkeypatch
):
    async def overwrite_and_summarize(client, advance):
        await client.put("session", "other", ttl=3600)
        return await summarize(client, advance)

    summarize = restore_jobs.summarize_cluster
    monkeypatch.setattr(restore_jobs, "summarize_cluster", overwrite_and_summarize)
    source.put("session", "1", ttl=3600)
    assert command("backup", str(tmp_path / "file"), *at_source).code == 0
    assert command("restore", str(tmp_path / "file"), "--verify", *at_target).code == 1


def test_a_killed_backup_continues_with_the_writes_that_it_missed(
    source, at_source, folder, tmp_path
):
    for number in range(3):
        with backing_up(folder, *at_source) as backup:
            source.put_many({f"{number}/{each}": "before" for each in range(2000)})
            backup.send_signal(signal.SIGKILL)
        source.put(f"{number}/0", "while it was down")
        source.delete(f"{number}/1")
    with backing_up(folder, *at_source):
        await_mark(folder, source)
    assert state_at(folder, None, tmp_path / "state") == dict(source.scan())
    assert len(list(folder.glob("bases/*"))) == 1
    assert not list(folder.glob("partial/*"))


@pytest.mark.skipif(not hasattr(resource, "prlimit"), reason="needs Linux")
def test_a_backup_continues_once_its_files_and_its_log_can_grow_again(
    source, at_source, folder, tmp_path
):
    (port,) = free_ports(HOST, 1)
    flags = f"--metrics-listen={HOST}:{port}", *at_source
    with (tmp_path / "log").open("w") as log, backing_up(folder, *flags, stderr=log) as backup:
        _soft, hard = resource.prlimit(backup.pid, resource.RLIMIT_FSIZE)
        resource.prlimit(backup.pid, resource.RLIMIT_FSIZE, (100, hard))
        source.put("large", os.urandom(500_000))
        block_until(lambda: metric(port, "failures_total") >= 4)
        resource.prlimit(backup.pid, resource.RLIMIT_FSIZE, (hard, hard))
        await_mark(folder, source)
    assert state_at(folder, None, tmp_path / "state") == dict(source.scan())
    assert not list(folder.glob("partial/*"))


def test_a_second_backup_or_another_cluster_is_refused(command, at_source, at_target, folder):
    with backing_up(folder, *at_source):
        second = command("backup", "--continuous", str(folder), *at_source)
        assert "another kvstore backup writes" in error_line(second)
        assert second.code == 3, "a supervisor should try again"
    files = sorted(folder.rglob("*"))
    other = command("backup", "--continuous", str(folder), *at_target)
    assert (other.code, "may be the last copy of its data" in error_line(other)) == (2, True)
    assert sorted(folder.rglob("*")) == files


@pytest.mark.parametrize("keep", ["30", "30.", "1e1"])
def test_keep_needs_a_unit_because_30_might_mean_days_or_files(command, tmp_path, keep):
    refused = command("backup", "--continuous", str(tmp_path / "archive"), "--keep", keep)
    assert "with a unit" in refused.err
    assert (refused.code, os.listdir(tmp_path)) == (2, [])


def test_a_killed_restore_leaves_no_temporary_copy(tmp_path):
    line = (sys.executable, "-m", "kvstore", "restore", "--check", "-")
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(line, stdin=subprocess.PIPE, env=environment) as restore:
        os.write(restore.stdin.fileno(), b"K")  # it then waits for the rest of the header
        block_until(lambda: list(tmp_path.glob("*/standard-input")))
        restore.kill()
        restore.wait()
    block_until(lambda: not os.listdir(tmp_path))


def test_the_metrics_show_a_small_age_while_the_cluster_is_idle(at_source, folder):
    (port,) = free_ports(HOST, 1)
    with backing_up(folder, f"--metrics-listen={HOST}:{port}", *at_source):
        block_until(lambda: metric(port, "base_age_seconds") > 2 > 1 > metric(port, "age_seconds"))
        assert metric(port, "written_bytes_total") > 0


def test_old_files_go_and_every_listed_time_can_be_restored(
    command, source, at_source, folder, tmp_path
):
    source.put("first", "1")
    with backing_up(folder, "--keep=2s", *at_source):
        first = [*folder.glob("bases/*"), *increments_in(folder)]
        block_until(lambda: source.increment("count") and not any(each.exists() for each in first))
    (period,) = spans_of(folder)
    assert period.end_ms - period.start_ms > 1000
    times = [period.start_ms, *map(time_of, increments_in(folder)), period.end_ms]
    states = [state_at(folder, at, tmp_path / "state") for at in times if at >= period.start_ms]
    assert all(state[b"first"] == b"1" for state in states)
    with pytest.raises(ConfigurationError, match="cannot be restored"):
        state_at(folder, period.start_ms - 1, tmp_path / "state")
    assert command("restore", str(folder), "--check").code == 0


@pytest.mark.parametrize(("given", "kept_s"), [("2s", 3600), ("2h", 7200)])
async def test_a_start_without_keep_takes_the_longer_of_the_default_and_the_last_period(
    clusters, at_source, folder, given, kept_s
):
    with backing_up(folder, f"--keep={given}", *at_source):
        block_until((folder / "keep-seconds.txt").exists)
    async with AsyncClient(clusters[0].endpoints, timeout_s=TIMEOUT_S) as kv:
        default = Schedule(1, 3600, is_keep_given=False)
        recorder = Recorder(kv, DirectoryStore(folder), default, AsyncMock(), print, now_ms)
        await recorder._load_tail()
    assert recorder._schedule.keep_s == kept_s


@pytest.fixture(scope="module")
def recorded(clusters, tmp_path_factory) -> Path:
    """An archive with one base and several increments."""
    folder = tmp_path_factory.mktemp("recorded")
    with (
        Client(clusters[0].endpoints, timeout_s=TIMEOUT_S) as kv,
        backing_up(folder, *at(clusters[0])),
    ):
        while len(increments_in(folder)) < 7:
            kv.increment("count")
            await_mark(folder, kv)
    return folder


def flip_a_bit(path: Path) -> None:
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)


def truncate(path: Path) -> None:
    path.write_bytes(path.read_bytes()[:-1])


@pytest.mark.parametrize("harm", [flip_a_bit, truncate, Path.unlink])
@pytest.mark.parametrize("victim", ["base", "middle", "newest"])
def test_a_damaged_or_missing_file_is_named_and_nothing_is_restored(
    command, recorded, target, at_target, folder, tmp_path, harm, victim
):
    shutil.copytree(recorded, folder)
    files = increments_in(folder)
    path = {"base": next(folder.glob("bases/*")), "middle": files[-3]}.get(victim, files[-1])
    harm(path)
    name = str(path).rpartition("/")[2][:12]
    restored = command("restore", str(folder), *at_target)
    assert (restored.code, name in restored.err, target.count()) == (2, True, 0)
    checked = command("restore", str(folder), "--check")
    assert (checked.code, name in checked.err) == (1, True)
    periods = [each for each in listed(command, folder) if each["kind"] == "restorable"]
    assert len(periods) == (victim != "base")
    for period in periods:
        for end in ("from", "to"):
            assert command("restore", str(folder), "--check", "--at", period[end]).code == 0


def test_a_missing_older_base_is_named_even_after_a_restart(command, recorded, at_source, folder):
    shutil.copytree(recorded, folder)
    (base,) = folder.glob("bases/*")
    base.unlink()
    with backing_up(folder, *at_source):
        pass
    checked = command("restore", str(folder), "--check")
    assert (checked.code, f"{base.name[:12]}-*.backup is missing" in checked.err) == (1, True)


def test_a_backup_whose_newest_file_is_damaged_begins_a_new_chain(
    command, recorded, source, at_source, folder, tmp_path
):
    shutil.copytree(recorded, folder)
    flip_a_bit(increments_in(folder)[-1])
    source.put("later", "1")
    with backing_up(folder, *at_source):
        await_mark(folder, source)
    assert [each["kind"] for each in listed(command, folder)] == ["restorable", "gap", "restorable"]
    assert state_at(folder, None, tmp_path / "state") == dict(source.scan())


def test_a_recovery_leaves_a_gap_and_keeps_the_states_before_it(command, folder, tmp_path):
    with (
        LocalCluster(nodes=1, partitions=2) as cluster,
        Client(cluster.endpoints, timeout_s=TIMEOUT_S) as kv,
        backing_up(folder, *at(cluster), stderr=subprocess.DEVNULL),
    ):
        kv.put("key", "before")
        await_mark(folder, kv)
        assert command("recover", "--rolled-back", "--yes", *at(cluster)).code == 0
        kv.put("key", "after")
        block_until(lambda: len(spans_of(folder)) == 3)
        await_mark(folder, kv)
    before, gap, _after = spans_of(folder)
    assert gap.reason == Cause.RECOVERY.explanation
    assert state_at(folder, before.end_ms, tmp_path / "state")[b"key"] == b"before"
    assert state_at(folder, None, tmp_path / "state")[b"key"] == b"after"
    with pytest.raises(ConfigurationError, match=format_time(before.end_ms)[:19]):
        state_at(folder, gap.end_ms - 1, tmp_path / "state")


def test_an_outage_of_an_hour_loses_no_change(folder, tmp_path):
    with (
        LocalCluster(nodes=1, partitions=2) as cluster,
        Client(cluster.endpoints, timeout_s=TIMEOUT_S) as kv,
        backing_up(folder, *at(cluster), stderr=subprocess.DEVNULL),
    ):
        kv.put("token", "x", ttl=600)
        await_mark(folder, kv)
        kv.put("session", "x", ttl=7200)
        cluster.kill("n1")
        (path,) = cluster.data_dir.glob("**/log/clocks")
        files, log_folder = SystemFileSystem(), str(path.parent)
        an_hour_older = {
            group: each._replace(offset_ms=each.offset_ms - 3_600_000)
            for group, each in load_clocks(files, log_folder).items()
        }
        assert save_clocks(files, log_folder, an_hour_older)
        cluster.start("n1")
        assert kv.get("token") is None
        await_mark(folder, kv)
        assert state_at(folder, None, tmp_path / "state") == dict(kv.scan())
    assert len(list(folder.glob("bases/*"))) == 1  # a break of the chain would need another


class FillingStore(DirectoryStore):
    """A directory whose disk can be full, and whose renames can succeed without saying so."""

    is_full = loses_replies = False

    def publish(self, draft, name):
        if self.is_full:
            raise OSError(errno.ENOSPC, "No space left on device", self.root)
        super().publish(draft, name)
        if self.loses_replies:
            raise OSError(errno.EIO, "no reply", self.root)


@asynccontextmanager
async def recording(cluster: LocalCluster, folder: Path, clock=now_ms):
    """Runs a recorder in this process. Yields a client, the store, and the recorder."""
    store = FillingStore(folder)
    async with recording_into(cluster, store, clock) as (kv, recorder):
        yield kv, store, recorder


@pytest.mark.parametrize(("outage_s_min", "failing"), [(3600, {}), (0, {("base", "storage"): 1})])
async def test_the_retry_of_a_base_counts_as_failing_only_after_a_long_outage(
    clusters, folder, monkeypatch, outage_s_min, failing
):
    async def write_base(*arguments, **options):
        seen.append(recorders[0].metrics().failing)
        if len(seen) == 1:
            raise OSError(errno.EIO, "no reply")
        await write_backup(*arguments, **options)

    def create_recorder(*arguments):
        recorders.append(Recorder(*arguments))
        return recorders[0]

    seen, recorders = [], []
    monkeypatch.setattr(recorder_module, "_BASE_RETRY_S_MAX", outage_s_min)
    monkeypatch.setattr("tests.datatools.archive.conftest.write_backup", write_base)
    monkeypatch.setattr("tests.datatools.archive.conftest.Recorder", create_recorder)
    async with recording(clusters[0], folder):
        assert seen[1] == failing


@pytest.mark.parametrize("fault", ["is_full", "loses_replies"])
async def test_no_write_is_lost_while_files_cannot_be_stored(
    clusters, source, folder, tmp_path, fault
):
    async with recording(clusters[0], folder) as (kv, store, recorder):
        setattr(store, fault, True)
        await kv.put("first", "1")
        await eventually(lambda: recorder.metrics().failures_total >= 3)
        cause = "storage_full" if fault == "is_full" else "storage"
        await eventually(lambda: ("increment", cause) in recorder.metrics().failing)
        await kv.put("second", "2")
        setattr(store, fault, False)
        await asyncio.to_thread(await_mark, folder, source)
        await eventually(lambda: not recorder.metrics().failing)
    assert state_at(folder, None, tmp_path / "state") == dict(source.scan())
    assert not list(folder.glob("partial/*"))


@pytest.mark.parametrize("has_base", [False, True])
async def test_a_restart_does_not_reset_the_age_of_a_backup_that_needs_a_base(
    clusters, recorded, folder, has_base
):
    shutil.copytree(recorded, folder)
    (increments_in(folder)[-1] if has_base else next(folder.glob("bases/*"))).unlink()
    async with AsyncClient(clusters[0].endpoints, timeout_s=TIMEOUT_S) as kv:
        store, schedule = DirectoryStore(folder), Schedule(1, 3600)
        recorder = Recorder(kv, store, schedule, AsyncMock(), print, lambda: now_ms() + 3_600_000)
        await recorder._load_tail()
    assert recorder.metrics().age_seconds > 3600


async def test_a_running_backup_notices_at_once_that_its_base_was_deleted(
    clusters, source, folder, tmp_path, monkeypatch
):
    monkeypatch.setattr(recorder_module, "BEAT_S", 0.05)
    source.put("key", "value")
    async with recording(clusters[0], folder) as (_kv, store, recorder):
        await eventually(lambda: (head := Timeline(store).head) and head.base)
        (base,) = folder.glob("bases/*.backup")
        base.unlink()
        await eventually(lambda: recorder.metrics().failures_total)
        await eventually(lambda: any(folder.glob("bases/*.backup")))
    assert state_at(folder, None, tmp_path / "state") == {b"key": b"value"}


async def test_an_idle_cluster_gets_no_snapshot_and_its_backup_no_file(
    clusters, source, folder, monkeypatch
):
    async with recording(clusters[0], folder):
        take_snapshot = AsyncMock(wraps=increments.take_snapshot)
        monkeypatch.setattr(increments, "take_snapshot", take_snapshot)
        files, since_ms = sorted(folder.glob("[bi]*/**/*")), now_ms()
        await eventually(lambda: end_ms(folder) > since_ms + 1000)
        assert sorted(folder.glob("[bi]*/**/*")) == files
        take_snapshot.assert_not_called()


async def test_more_changes_than_can_be_noted_lead_to_a_gap_and_a_new_base(
    clusters, source, folder, tmp_path, monkeypatch
):
    monkeypatch.setattr(changed_keys, "BYTES_MAX", 10_000)
    async with recording(clusters[0], folder) as (kv, _store, _recorder):
        await kv.put_many({f"{{one}}{number}": "v" for number in range(500)})
        await eventually(lambda: len(spans_of(folder)) == 3)
    assert spans_of(folder)[1].reason == Cause.HISTORY.explanation
    assert state_at(folder, None, tmp_path / "state") == dict(source.scan())


@pytest.mark.parametrize(("step_ms", "cause"), [(60_000, Cause.STALL), (-60_000, Cause.CLOCK)])
async def test_a_time_that_the_backup_has_not_seen_is_a_gap(
    clusters, source, folder, tmp_path, step_ms, cause
):
    offset_ms = 0
    async with recording(clusters[0], folder, lambda: now_ms() + offset_ms):
        source.put("key", "1")  # blocks the recorder, which next sees a change and another time
        time.sleep(0.2)  # noqa: ASYNC251
        offset_ms = step_ms
        await eventually(lambda: source.put("key", "1") and len(spans_of(folder)) == 3)
    assert [type(each) for each in spans_of(folder)] == [Period, Gap, Period]
    assert spans_of(folder)[1].reason == cause.explanation
    assert state_at(folder, None, tmp_path / "state") == {b"key": b"1"}


async def test_an_idle_cluster_gets_a_mark_when_the_clock_jumps(clusters, source, folder):
    offset_ms = 0
    async with recording(clusters[0], folder, lambda: now_ms() + offset_ms):
        offset_ms = 60_000
        await eventually(lambda: time_of(increments_in(folder)[-1]) > now_ms())


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_a_clock_that_was_behind_while_the_cluster_was_idle_hides_no_earlier_state(
    clusters, source, folder, tmp_path, is_restarted
):
    source.put("key", "old")
    async with recording(clusters[0], folder):
        at_ms = end_ms(folder)
    source.put("key", "new")
    behind_ms = 3_600_000
    async with recording(clusters[0], folder, lambda: now_ms() - behind_ms):
        await eventually(lambda: len(list(folder.glob("bases/*"))) == 2)
        if not is_restarted:
            behind_ms, since_ms = 0, now_ms()
            await eventually(lambda: end_ms(folder) > since_ms)
    async with recording(clusters[0], folder):
        since_ms = now_ms()
        await eventually(lambda: end_ms(folder) > since_ms)
    assert state_at(folder, at_ms, tmp_path / "state") == {b"key": b"old"}


async def test_a_pause_is_no_gap_if_the_cluster_was_idle(clusters, source, folder, monkeypatch):
    monkeypatch.setattr(Schedule, "stall_ms", 1_800_000)
    async with recording(clusters[0], folder):
        pass
    # The wall clock and the partitions' clocks agree that an hour has passed.
    write_increment = recorder_module.write_increment

    async def an_hour_later(*arguments):
        mark = await write_increment(*arguments)
        return replace(mark, clocks_ms=tuple(each + 3_600_000 for each in mark.clocks_ms))

    monkeypatch.setattr(recorder_module, "write_increment", an_hour_later)
    async with recording(clusters[0], folder, lambda: now_ms() + 3_600_000):
        await eventually(lambda: end_ms(folder) > now_ms())
    assert Cause.STALL not in next(e for e in increments_in(folder) if time_of(e) > now_ms()).name


def test_the_backup_of_a_cluster_that_has_moved_warns_and_ages(command, folder, tmp_path):
    (port,), log = free_ports(HOST, 1), tmp_path / "backup.log"
    with (
        LocalCluster(nodes=1, partitions=1) as old,
        LocalCluster(nodes=1, partitions=2) as new,
        log.open("w") as stderr,
        backing_up(folder, *at(old), f"--metrics-listen={HOST}:{port}", stderr=stderr),
    ):
        assert command("switchover", *at(old), "--to", new.endpoints).code == 0
        block_until(lambda: "no longer protects any key" in log.read_text())
        warned_ms = now_ms()
        block_until(lambda: metric(port, "age_seconds") > 3)
        assert end_ms(folder) < warned_ms + 2000


async def test_no_time_after_a_switchover_is_offered(folder, tmp_path, monkeypatch):
    """The former cluster still expires keys, gets bases that are due, and outlives restarts."""
    ahead_ms = 0

    def clock_ms() -> int:
        return now_ms() + ahead_ms

    async def await_rounds(recorder: Recorder) -> None:
        await eventually(lambda: ("increment", "switchover") in recorder.metrics().failing)
        with patch.object(recorder, "_follow_cluster", wraps=recorder._follow_cluster) as follow:
            await eventually(lambda: follow.await_count > 10)

    monkeypatch.setattr(Schedule, "stall_ms", 600_000)
    with LocalCluster(nodes=1, partitions=1) as old, LocalCluster(nodes=1, partitions=1) as new:
        async with recording(old, folder, clock_ms) as (kv, _store, recorder):
            for seconds in range(1, 120):
                await kv.put(f"session/{seconds}", "1", ttl=seconds)
            await kv.put("last write", "1")
            await asyncio.to_thread(run_kvstore, "switchover", *at(old), "--to", new.endpoints)
            with patch.object(recorder, "_extend_archive", wraps=recorder._extend_archive) as late:
                await await_rounds(recorder)
            assert late.await_count <= 2, "the round under way, and the last mark"
            files, sessions = increments_in(folder), await kv.count()
            while await kv.count() >= sessions - 1 > 5:
                await asyncio.sleep(0.1)
            await await_rounds(recorder)
            ahead_ms = 2 * 86_400_000
            await await_rounds(recorder)
        async with recording(old, folder, clock_ms) as (_kv, _store, recorder):
            await await_rounds(recorder)
    assert increments_in(folder) == files
    assert spans_of(folder)[-1].end_ms < now_ms()
    assert b"last write" in state_at(folder, None, tmp_path / "state")


def run_kvstore(*words: str) -> subprocess.CompletedProcess:
    line = sys.executable, "-P", "-m", "kvstore", *words
    return subprocess.run(line, check=True, stdout=subprocess.PIPE)


async def test_a_backup_says_that_its_token_is_revoked_and_goes_on_with_a_new_one(
    folder, tmp_path, capsys
):
    token_file = tmp_path / "token"
    with LocalCluster(nodes=1, partitions=1, secure=True) as cluster:
        tls = cluster.tls
        admin = f"--tls-ca={tls.ca}", f"--tls-cert={tls.cert}", f"--tls-key={tls.key}", *at(cluster)

        async def manage_user(*words: str) -> bytes:
            done = await asyncio.to_thread(run_kvstore, "user", *words, *admin)
            return done.stdout

        await manage_user("add", "backup")
        await manage_user("grant", "backup", "admin")
        token_file.write_bytes(await manage_user("token", "backup"))
        login = {"tls": Tls(ca=tls.ca), "token": token_file}
        async with recording_into(cluster, DirectoryStore(folder), **login) as (kv, recorder):
            token = await manage_user("token", "backup", "--revoke-others")
            await eventually(lambda: ("increment", "login") in recorder.metrics().failing)
            (tmp_path / "new").write_bytes(token)
            (tmp_path / "new").rename(token_file)
            await eventually(lambda: not recorder.metrics().failing)
            await kv.put("later", "1")
            await eventually(lambda: b"later" in state_at(folder, None, tmp_path / "state"))
    assert "Create a new one with kvstore user token" in capsys.readouterr().out
