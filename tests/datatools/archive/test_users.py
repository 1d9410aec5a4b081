"""A continuous backup restores the users and roles of the chosen time, or says that it cannot."""

from dataclasses import replace

import pytest

from kvstore.backup.reader import BackupReader
from kvstore.backup.writer import BackupEncoder
from kvstore.cli.backups.restore_source import state_at
from kvstore.datatools.archive.locations import open_store
from kvstore.datatools.archive.names import Increment, format_time
from kvstore.datatools.archive.rebuild import rebuild
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.datatools.archive.tail import Tail
from kvstore.datatools.archive.timeline import Timeline
from kvstore.datatools.archive.users import UsersWriter
from kvstore.security.access import Access, User
from tests.datatools.archive.conftest import await_mark, backing_up, now_ms
from tests.datatools.archive.test_files import Archive
from tests.support.waiting import block_until


def users_at(location, at_ms, scratch):
    """Returns the names of the restored users, and whether they are known to be current."""
    with open_store(location) as store:
        _mark, _until_ms, found = rebuild(Timeline(store), at_ms, scratch)
    with BackupReader.open(scratch) as reader:
        return list(reader.users.users) if reader.users else None, found.is_current


class Backup(Archive):
    """An archive with a base, whose writer has found the user ada at second 2."""

    def __init__(self, folder):
        super().__init__(folder)
        self.tail = Tail()
        self.writer = UsersWriter(DirectoryStore(folder), self.tail, lambda: self._number)
        self.add_base({})
        self.sees("ada")

    def sees(self, name, *, after_s=0):
        for _ in range(after_s):
            self.add_increment({})
        self.tail.increment = Increment(self._number, 1, 1000 * self._number, 0)
        self.writer.record(Access(1, [], [User(name, (), ())]), 1000 * self._number)

    def at(self, second):
        return users_at(self.folder, second and round(1000 * second), self.folder / "state")

    def timeline(self):
        return Timeline(DirectoryStore(self.folder))

    def files(self):
        return sorted(self.folder.glob("users/*"))


@pytest.fixture
def backup(tmp_path):
    return Backup(tmp_path)


def test_each_time_has_its_users_and_only_changes_are_written(backup):
    for name in ("ada", "bob", "bob"):
        backup.sees(name, after_s=1)
    assert backup.at(3.9) == (["ada"], True)
    assert backup.at(4) == backup.at(None) == (["bob"], True)
    assert len(backup.files()) == 2


def test_users_are_not_current_while_they_cannot_be_read(backup):
    backup.writer.record_gap()
    backup.sees("ada", after_s=2)
    assert (backup.at(3), backup.at(4)) == ((["ada"], False), (["ada"], True))


def test_the_time_of_a_change_during_a_long_pause_is_unknown(backup):
    backup.sees("bob", after_s=11)
    assert (backup.at(12), backup.at(13)) == ((["ada"], False), (["bob"], True))


def test_a_restore_names_the_time_of_the_users_if_a_later_process_recorded_none(backup, command):
    backup.add_increment({}, writer=2)
    checked = command("restore", str(backup.folder), "--check", "--at", format_time(3000))
    assert f"the users and roles are those of {format_time(2000)}" in checked.err


@pytest.mark.parametrize("has_later_base", [False, True])
def test_a_restore_names_the_last_time_at_which_the_users_were_read(
    backup, command, has_later_base
):
    if has_later_base:
        backup.add_base({})
    backup.sees("ada", after_s=5)
    backup.writer.record_gap()
    checked = command("restore", str(backup.folder), "--check", "--at", format_time(60_000))
    assert f"those of {format_time(1000 * backup._number + 1)}" in checked.err


def test_the_gap_of_a_much_later_process_confirms_no_users(backup, command):
    backup.add_increment({}, writer=2)
    UsersWriter(DirectoryStore(backup.folder), Tail.load(backup.timeline())).record_gap()
    checked = command("restore", str(backup.folder), "--check", "--at", format_time(4000))
    assert f"the users and roles are those of {format_time(2000)}" in checked.err


def test_a_backup_of_an_idle_cluster_still_records_users_after_the_loss_of_its_head(backup):
    for number, (writer, name) in enumerate([(5, "eve"), (0, "bob")], 1):
        tail = Tail.load(backup.timeline())
        tail.writer = writer or tail.writer  # the lost head had counted some restarts
        users = Access(1 + number, [], [User(name, (), ())])
        UsersWriter(DirectoryStore(backup.folder), tail).record(users, 2000 + 100 * number)
    assert backup.at(None) == (["bob"], True)


def test_users_are_not_current_under_a_later_process_with_a_lower_number(backup):
    backup.tail.writer = 5
    backup.sees("bob")
    backup.add_increment({}, writer=2)
    assert backup.at(None) == (["bob"], False)


def test_deleting_old_files_keeps_the_users_that_are_still_needed(backup):
    backup.sees("bob", after_s=1)
    backup.add_base({})
    backup.sees("eve", after_s=1)
    backup.delete_old_files(now_s=100, keep_s=10)
    assert len(backup.files()) == 2
    assert (backup.at(4), backup.at(5)) == ((["bob"], True), (["eve"], True))


def test_damaged_users_are_reported_and_not_restored(backup, command):
    (file,) = backup.files()
    file.write_bytes(file.read_bytes().replace(b"ada", b"eve"))
    assert backup.at(None) == (None, False)
    assert f"{file} is damaged" in command("restore", str(backup.folder), "--check").err


def test_a_damaged_file_loses_only_its_own_change(backup):
    backup.sees("bob", after_s=1)
    backup.sees("eve", after_s=1)
    backup.files()[-1].write_bytes(b"x")
    assert backup.at(None) == (["bob"], False)


def test_a_missing_file_brings_back_no_user_that_a_later_base_lacks(backup, monkeypatch):
    write_header, nobody = BackupEncoder.write_header, Access(2, [], [])

    def with_users(encoder, header):
        return write_header(encoder, replace(header, has_users=True), nobody)

    with monkeypatch.context() as patch:
        patch.setattr(BackupEncoder, "write_header", with_users)
        backup.add_base({})
    assert backup.at(None) == ([], False)


def test_a_resumed_restore_gets_the_users_that_changed_after_the_last_keys(backup):
    backup.writer.record(Access(2, [], []), 2500)
    with state_at(backup.folder, None, needs_users=True) as source:
        assert "--at" not in source.arguments


def check_that_users_are_followed(command, location, source, at_source, scratch):
    with backing_up(location, *at_source):
        assert command("user", "add", "ada", *at_source).code == 0
        block_until(lambda: users_at(location, None, scratch) == (["ada"], True))
        then_ms = now_ms()
        await_mark(location, source)
    assert command("user", "remove", "ada", *at_source).code == 0
    with backing_up(location, *at_source):
        block_until(lambda: users_at(location, None, scratch) == ([], True))
    assert users_at(location, then_ms, scratch) == (["ada"], True)


@pytest.mark.process
@pytest.mark.timeout(600)
def test_a_running_backup_follows_the_users(command, source, at_source, tmp_path):
    check_that_users_are_followed(command, tmp_path / "dir", source, at_source, tmp_path / "state")
