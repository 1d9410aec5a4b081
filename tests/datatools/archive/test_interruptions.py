"""Each command of the runbooks is interrupted after each of its calls, and is then repeated."""

from itertools import count
from typing import NamedTuple
from unittest.mock import patch

import pytest

from kvstore import ReadOnly
from kvstore.client.admin.access import UserManager
from kvstore.client.admin.read_only import read_only_prefixes
from kvstore.codec.limits import KEY_BYTES_MAX
from kvstore.codec.read_only import REASON_BYTES_MAX
from kvstore.codec.routing import partition_for
from kvstore.datatools.archive import replace
from kvstore.datatools.archive.names import format_time
from kvstore.datatools.history import undo
from tests.datatools.archive.simulated import World, simulated_world
from tests.datatools.archive.standby import SAVED, standby_with_increment

LONG = b"long/" * 120
PARTS = 5


class Stop(NamedTuple):
    """The signal, and the first of the calls after which one case of a test sends it."""

    kill: bool
    first: int

    def __str__(self) -> str:
        return f"{'SIGKILL' if self.kill else 'SIGINT'} {self.first}"


@pytest.fixture(params=[Stop(k, 1 + n) for k in (True, False) for n in range(PARTS)], ids=str)
def stop(request):
    return request.param


@pytest.fixture
def world(command, monkeypatch, tmp_path):
    with simulated_world(command, monkeypatch, tmp_path) as world:
        yield world


def good(prefix: bytes = b"") -> dict[bytes, bytes]:
    return {b"%b%d" % (prefix, number): b"good" for number in range(6)}


def bad(prefix: bytes = b"") -> dict[bytes, bytes]:
    return {b"%b%d" % (prefix, number): b"bad" for number in range(3, 9)}


def set_keys(world: World, keys: dict[bytes, bytes], site="a") -> None:
    async def write(kv):
        await kv.delete_range(start="")
        await kv.put_many(keys)

    world.call(write, site)


def interruptions(world: World, words, stop: Stop, prepare):
    """Yields after each run of the command, which gets further than the run before."""
    for call in count(stop.first, PARTS):
        prepare()
        world.interrupt(words, call, kill=stop.kill)
        has_ended = world.calls < call
        yield
        if has_ended:
            assert call > stop.first or stop.first > 1
            return


def succeeds(world: World, *words) -> bytes:
    finished = world.run(*words)
    assert finished.code == 0, finished.err
    return finished.out


def saved_file(world: World, keys: dict[bytes, bytes]):
    set_keys(world, keys)
    succeeds(world, "backup", file := world.folder / "a.backup")
    return file


def test_a_backup_is_repeated(world, stop):
    set_keys(world, good())
    words = "backup", (file := world.folder / "a.backup")
    for _ in interruptions(world, words, stop, lambda: file.unlink(missing_ok=True)):
        if not file.exists():
            succeeds(world, *words)
        assert b"6 records" in succeeds(world, "restore", file, "--check")


@pytest.mark.parametrize("source", ["a cluster", "a standby"])
def test_a_restore_and_its_resumption_are_resumed(world, stop, source):
    expected = SAVED if source == "a standby" else good() | {b"session": b"1"}
    set_keys(world, standby_with_increment() if source == "a standby" else good())
    if source == "a cluster":
        world.call(lambda kv: kv.put("session", "1", ttl=100_000))
    succeeds(world, "backup", file := world.folder / "a.backup")
    words = "restore", file, "--verify", "--endpoints", "b"
    for _ in interruptions(world, words, stop, lambda: set_keys(world, {}, "b")):
        world.interrupt([*words, "--resume"], world.calls, kill=stop.kill)
        succeeds(world, *words, "--resume")
        assert world.contents("b") == expected


def test_resuming_leaves_a_running_standby_alone(world):
    file = saved_file(world, standby_with_increment())
    set_keys(world, later := standby_with_increment(mark={0: 2}), "b")
    assert world.run("restore", file, "--resume", "--endpoints", "b").code == 5
    assert world.contents("b") == later


def test_a_restore_of_users_is_repeated(world, stop):
    async def remove_users(kv):
        for name in (await UserManager(kv).export()).users:
            await UserManager(kv).remove(name)

    for name in (names := ["ada", "bob"]):
        world.call(lambda kv: UserManager(kv).add(name))  # noqa: B023
    words = "restore", saved_file(world, {}), "--users-only", "--endpoints", "b"
    for _ in interruptions(world, words, stop, lambda: world.call(remove_users, "b")):
        said = succeeds(world, *words)
        assert list(world.call(lambda kv: UserManager(kv).export(), "b").users) == names
    assert b"the cluster already has all users and roles of" in said


def check_replace(world, stop, prefix, selection, is_selected=lambda _key: True):
    words = "restore", saved_file(world, good(prefix)), "--replace", "--yes", *selection
    expected = {k: v for k, v in bad(prefix).items() if not is_selected(k)}
    expected |= {k: v for k, v in good(prefix).items() if is_selected(k)}
    for _ in interruptions(world, words, stop, lambda: set_keys(world, bad(prefix))):
        for each in world.call(read_only_prefixes):
            assert len(each.reason.encode()) < REASON_BYTES_MAX
        succeeds(world, *words)
        assert (world.contents(), world.call(read_only_prefixes)) == (expected, [])


def test_a_restore_of_all_keys_is_repeated(world, stop):
    check_replace(world, stop, b"", ["--all"])


def test_a_restore_of_a_prefix_is_repeated(world, stop):
    check_replace(world, stop, b"app/", ["--prefix", "app/"])


def test_a_restore_of_a_long_prefix_is_repeated(world, stop):
    check_replace(world, stop, LONG, ["--prefix", LONG.decode()])


def test_a_refill_is_repeated(world, stop):
    check_replace(world, stop, b"", ["--partitions", "1"], lambda key: partition_for(key, 2) == 1)


def interrupt_while_read_only(world: World, *words) -> None:
    with patch.object(replace, "_write_all", side_effect=KeyboardInterrupt):
        assert world.run(*words).code == 130


def test_a_refill_of_hundreds_of_partitions_is_repeated(command, monkeypatch, tmp_path):
    with simulated_world(command, monkeypatch, tmp_path, partitions=300) as world:
        set_keys(world, good(), "b")
        succeeds(world, "backup", file := tmp_path / "a.backup", "--endpoints", "b")
        words = "restore", file, "--replace", "--yes", "--partitions"
        even = ",".join(map(str, range(0, 300, 2)))
        interrupt_while_read_only(world, *words, even)
        with pytest.raises(ReadOnly, match=r"give up with kvstore promote --force$"):
            world.call(lambda kv: kv.put("0", "refused"))
        assert "is read-only" in world.run(*words, even.replace("298", "299")).err
        succeeds(world, *words, even)
        assert list(world.contents()) == [k for k in good() if partition_for(k, 300) % 2 == 0]


@pytest.mark.parametrize("spare_bytes", [1, 16, 30])
def test_a_prefix_without_room_for_the_name_of_a_run_is_refused_at_once(world, spare_bytes):
    prefix = b"x" * (KEY_BYTES_MAX - spare_bytes)
    file = saved_file(world, good(prefix))
    set_keys(world, {})
    refused = world.run("restore", file, "--replace", "--yes", "--prefix", prefix.decode())
    assert (refused.code, "give a shorter --prefix" in refused.err) == (5, True)
    assert world.call(read_only_prefixes) == []


def test_a_restore_that_only_adds_is_repeated(world, stop):
    world.call(lambda kv: kv.put_many(good(b"app/"), ttl=100_000))
    succeeds(world, "backup", file := world.folder / "a.backup")
    words = "restore", file, "--prefix", "app/", "--keep-ttls"
    for _ in interruptions(world, words, stop, lambda: set_keys(world, {})):
        succeeds(world, *words)
        assert (world.contents(), world.call(read_only_prefixes)) == (good(b"app/"), [])


@pytest.mark.parametrize("at", [[], ["--at", "20s"]], ids=["the newest state", "a relative time"])
def test_a_repeated_restore_takes_the_same_state_of_a_continuous_backup(world, at):
    set_keys(world, good())
    world.start_backup()
    world.sites.wait(30)
    world.stop_backup()
    set_keys(world, bad())
    words = "restore", world.archive, "--replace", "--all", "--yes", *at
    interrupt_while_read_only(world, *words)
    world.start_backup()
    world.sites.wait(30)
    succeeds(world, *words)
    assert world.contents() == good()


def test_another_time_takes_over_an_interrupted_restore(world):
    set_keys(world, good(b"old/"))
    world.start_backup()
    world.await_backup()
    words = "restore", world.archive, "--replace", "--all", "--yes", "--at"
    earlier = format_time(world.periods()[-1].end_ms)
    set_keys(world, good())
    world.sites.wait(2)
    later = format_time(world.periods()[-1].end_ms)
    set_keys(world, bad())
    interrupt_while_read_only(world, *words, later)
    succeeds(world, *words, earlier)
    assert world.contents() == good(b"old/")


def test_a_resumed_restore_of_another_state_says_how_to_get_the_same(world):
    set_keys(world, good())
    world.start_backup()
    world.await_backup()
    words = "restore", world.archive, "--endpoints", "b"
    succeeds(world, *words)
    set_keys(world, bad())
    world.sites.wait(2)
    refused = world.run(*words, "--resume")
    assert (refused.code, "give the time that it printed as --at" in refused.err) == (5, True)


@pytest.mark.parametrize("batches", [[], ["--in-batches"]], ids=["at once", "in batches"])
def test_an_undo_is_repeated_and_keeps_later_writes(world, monkeypatch, stop, batches):
    def make_mistake():
        set_keys(world, good())
        world.sites.wait(1.5)
        since_ms = world.periods()[-1].end_ms + 1
        set_keys(world, bad())
        world.sites.wait(1.5)
        until_ms = world.periods()[-1].end_ms
        words[-2:] = f"--since={format_time(since_ms)}", f"--until={format_time(until_ms)}"

    monkeypatch.setattr(undo, "_KEYS_AT_ONCE", 5)
    world.start_backup(keep_s=60)
    world.await_backup()
    words = ["undo", "--all", "--backup", world.archive, "--skip-changed", "--yes", *batches, 0, 0]
    for _ in interruptions(world, words, stop, make_mistake):
        world.call(lambda kv: kv.put("4", "later", timeout_s=60))
        succeeds(world, *words)
        assert world.contents() == good() | {b"4": b"later"}
