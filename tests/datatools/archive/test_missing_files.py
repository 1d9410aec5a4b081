"""The check of a continuous backup notices each missing file that a restore could need."""

from contextlib import contextmanager

import pytest

from kvstore.backup.reader import BackupReader
from kvstore.cli.backups.restore_source import state_at
from kvstore.client.admin.access import UserManager
from kvstore.codec.record import record_value
from kvstore.errors import ConfigurationError
from tests.datatools.archive.simulated import World, simulated_world


@pytest.fixture
def world(command, monkeypatch, tmp_path):
    with simulated_world(command, monkeypatch, tmp_path, partitions=1) as world:
        yield world


@contextmanager
def paused(world: World):
    """Keeps the backup from seeing the steps of a change."""
    if world.backup:
        world.backup.loop.pause()
    yield
    if world.backup:
        world.backup.loop.resume()


def replace_user(world: World, old: str | None, new: str) -> None:
    async def change(kv):
        await UserManager(kv).add(new)
        await kv.put("user", new)
        if old:
            await UserManager(kv).remove(old)

    with paused(world):
        world.call(change)
    world.sites.wait(3)


def users_of(world: World, site: str) -> list[str]:
    return list(world.call(lambda kv: UserManager(kv).export(), site).users)


def restores(world: World, times: list[int | None]) -> list:
    """Returns the keys and the users that each of `times` gives, or None if it is refused."""

    def restore(at_ms):
        try:
            with (
                state_at(world.archive, at_ms, needs_users=True) as source,
                BackupReader.open(source.file) as reader,
            ):
                rows = [(key, record_value(each)) for rows in reader.chunks() for key, each in rows]
                return rows, list(reader.users.users)
        except ConfigurationError:
            return None

    return list(map(restore, times))


@pytest.mark.parametrize("keep_s", [3600, 14], ids=["all files", "after old files went"])
def test_without_any_one_file_the_check_fails_or_all_restores_are_unchanged(world, keep_s):
    names, times = ["ada", "bob", "cem", "dan", "eve", "fay", "gus"], []
    world.start_backup(keep_s=keep_s)
    world.await_backup()
    for old, new in zip([None, *names], names, strict=False):
        if new == "dan":
            world.stop_backup(kill=True)
            replace_user(world, old, new)
            world.start_backup(keep_s=keep_s)
        elif new == "fay":
            world.recover()
        replace_user(world, None if new == "dan" else old, new)
        world.await_backup()
        times.append(world.now_ms() - 600)
    world.stop_backup()
    times = [at for at in times if at >= world.periods()[0].start_ms] + [None]
    assert (len(times) > len(names)) == (keep_s == 3600)
    assert world.run("restore", world.archive, "--check").code == 0
    whole = restores(world, times)
    assert all(rows == [(b"user", users[0].encode())] for rows, users in whole)

    for path in [each for each in sorted(world.archive.rglob("*")) if each.is_file()]:
        path.rename(aside := world.folder / "aside")
        checked, found = world.run("restore", world.archive, "--check"), restores(world, times)
        assert checked.code == 1 or found == whole, path
        assert checked.code == 1 or "users" not in path.name, path
        assert all(each in (None, old) for each, old in zip(found, whole, strict=True)), path
        aside.rename(path)


@pytest.fixture
def without_newest_users(world):
    """The backup has recorded that bob replaced ada, and that file is gone."""
    replace_user(world, None, "ada")
    world.start_backup()
    world.await_backup()
    world.sites.wait(3)
    replace_user(world, "ada", "bob")
    (path := max(world.archive.glob("users/*.users"))).unlink()
    return path


@pytest.mark.parametrize(("choice", "users"), [(0, ["ada"]), (-1, [])])
def test_a_restore_revives_no_user_unless_it_is_told_to(world, without_newest_users, choice, users):
    world.stop_backup()
    refused = world.run("restore", world.archive, "--endpoints", "b")
    assert (refused.code, without_newest_users.name in refused.err) == (2, True)
    assert (users_of(world, "b"), world.contents("b")) == ([], {})
    assert world.run_suggested(refused.err, choice).code == 0
    assert users_of(world, "b") == users
    assert world.contents("b") == ({b"user": b"bob"} if choice else {})


def test_a_damaged_index_is_named_and_a_running_backup_replaces_a_missing_one(world):
    world.start_backup()
    world.await_backup()
    index = world.archive / "users.json"
    index.write_bytes(index.read_bytes().replace(b"users/0", b"users/1"))
    assert f"{index} is damaged" in world.run("restore", world.archive, "--check").err
    index.unlink()
    world.sites.wait(70)
    assert world.run("restore", world.archive, "--check").code == 0


@pytest.mark.parametrize("restarts", [False, True])
def test_a_backup_stores_the_users_again_and_still_names_the_missing_file(
    world, without_newest_users, restarts
):
    if restarts:
        world.stop_backup(kill=True)
        world.start_backup()
    world.sites.wait(70)
    checked = world.run("restore", world.archive, "--check")
    assert (checked.code, without_newest_users.name in checked.err) == (1, True)
    assert world.run("restore", world.archive, "--users-only", "--endpoints", "b").code == 0
    assert users_of(world, "b") == ["bob"]
