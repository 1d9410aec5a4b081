"""Which copy a recovery keeps if two older volumes have gone on without the newest one."""

import asyncio
from contextlib import contextmanager

import pytest

from kvstore import InvalidArgument, OutcomeUnknown
from kvstore.client.admin.access import UserManager
from kvstore.client.admin.recovery.lost_keys import find_lost_writes
from kvstore.client.admin.recovery.steps import SET_ASIDE, THAW
from kvstore.client.admin.recovery.survivors import RecoveryCalls
from kvstore.client.txn.large import pieces
from kvstore.codec.command import OperationKind
from kvstore.codec.record import record_value
from kvstore.datatools.archive.replace import Replacement
from kvstore.datatools.archive.table import backup_table
from kvstore.server.control.intent_resolver import IntentResolver
from kvstore.server.node.datadir.checksummed_file import decode_with_checksum, encode_with_checksum
from kvstore.server.node.outdated.files import WATERMARKS_NAME
from kvstore.server.node.recovery.copies import CopyReader
from tests.simulation.careless.site import a_site
from tests.simulation.outdated.volumes import (
    SAVED_S,
    a_recovery,
    files_set_aside,
    get,
    is_asked,
    is_left_behind,
    keys_set_aside,
    put,
    recover_from_rollback,
    roll_back,
    snapshot,
    start_with_old_value,
)
from tests.simulation.stage import has_step

WATERMARKS = f"/data/log/{WATERMARKS_NAME}"


@contextmanager
def older_volumes_serve(before=None, between=None, partitions=1, new="new"):
    """Yields a site on which n2 and n3 serve without the value "new", and n1 is down.

    `before` runs before the snapshots of their volumes, and `between` after them.
    """
    with a_site(partitions=partitions) as site:
        start_with_old_value(site)
        newest, *older = site.machines
        if before:
            site.admin.run(before(site.admin.kv))
            site.wait(SAVED_S)
        volumes = [snapshot(each) for each in older]
        if between:
            site.admin.run(between(site.admin.kv))
        put(site, new) if new else site.wait(SAVED_S)
        site.stop(newest)
        site.wait(0.1)  # until its last messages are gone
        for machine, volume in zip(older, volumes, strict=True):
            roll_back(machine, volume)
        site.start(*older)
        site.admin = site.program(timeout_s=30)
        site.wait(SAVED_S)
        assert get(site) == "old"
        yield site


def start_newest(site):
    newest = site.machines[0]
    newest.start()
    site.until(lambda: is_left_behind(newest))


def recover_with_newest(site, keep="older"):
    """Recovers with `--keep`, which counts only if both branches were written."""
    start_newest(site)
    return recover_from_rollback(site, keep=keep)


def lost_writes(site):
    """Returns what the command says that each choice loses."""
    program = site.program(timeout_s=30)
    recovery = a_recovery(program)
    survey = program.run(recovery.survey())
    found = program.run(find_lost_writes(recovery.calls, survey, recovery.plan(survey), print))
    return {keep.value: each for keep, each in found.items()}


def remove_notes_of_writes(machine):
    """Leaves the file as release 0.15.0 writes it."""
    fields = decode_with_checksum(machine.files.contents(WATERMARKS))
    old = {name: fields[name] for name in ("runs", "served_run", "peers")}
    machine.files.replace(WATERMARKS, encode_with_checksum(old))


async def write_in_a_transaction(kv):
    async def write(txn):
        for number in range(8):
            txn.put(f"after-{number}", "")

    await kv.run(write)


def test_a_copy_that_was_only_read_gives_way_to_the_newest():
    with older_volumes_serve() as site:
        plan = recover_with_newest(site)
        assert (get(site), plan.set_aside) == ("new", ())


def test_two_written_branches_are_not_recovered_without_a_choice():
    with older_volumes_serve() as site:
        put(site, "after")
        with pytest.raises(InvalidArgument, match="with --keep"):
            recover_with_newest(site, keep=None)
        plan = recover_from_rollback(site, keep="newer")
        assert get(site) == "new"
        assert [
            record_value(record)
            for reader in files_set_aside(site, plan)
            for chunk in reader.chunks()
            for _key, record in chunk
        ] == [b"after", b"after"]


NO_WRITES = {
    "a scrub": lambda kv: kv.scrub(),
    "a delete of nothing": lambda kv: kv.delete("absent"),
    "an expiry": lambda _kv: asyncio.sleep(30),
}


@pytest.mark.parametrize(("restarts", "change"), [*enumerate(NO_WRITES)])
def test_the_older_branch_is_kept_unasked_if_the_newer_one_has_no_write(restarts, change):
    def before(kv):
        return kv.put("session", "", ttl=20 if change == "an expiry" else None)

    with older_volumes_serve(before, NO_WRITES[change], new=None) as site:
        put(site, "after")
        for machine in site.machines[1:] * restarts:
            machine.crash()
            machine.start()
            put(site, "after")
        recover_with_newest(site, keep=None)
        assert get(site) == "after"


def test_the_question_names_the_keys_that_each_branch_has_written_or_deleted():
    def before(kv):
        return kv.put_many(dict.fromkeys(["idle", "gone-1", "gone-2", "stale", "both"], ""))

    async def between(kv):
        await kv.put_many({f"order-{number:02}": "" for number in range(30)} | {"stale": "1"})
        await kv.put("both", "newer")
        await kv.delete("gone-1")

    with older_volumes_serve(before, between, partitions=3) as site:
        site.admin.run(site.admin.kv.put_many({"lease": "", "both": "older"}))
        site.admin.run(site.admin.kv.delete("gone-2"))
        start_newest(site)
        newer, older = lost_writes(site)["newer"], lost_writes(site)["older"]
        assert sorted(newer.examples) == [b"both", b"gone-2", b"lease"]
        assert (older.nodes, older.partitions, older.problem) == (["n1"], [0, 1, 2], "")
        assert (older.keys, len(older.examples)) == (
            30 + len(["stale", "both", "gone-1", "key"]),
            10,
        )


def test_the_question_comes_in_time_however_large_the_copies_are(slow_copies):
    with older_volumes_serve() as site:
        put(site, "after")
        start_newest(site)
        assert all("too large" in each.problem for each in lost_writes(site).values())


@pytest.mark.parametrize("is_large", [False, True], ids=["small", "in pieces"])
def test_the_saved_copies_have_a_commit_whose_parts_were_not_applied_yet(is_large, monkeypatch):
    monkeypatch.setattr(pieces, "PIECE_KEYS", 1 if is_large else pieces.PIECE_KEYS)
    with older_volumes_serve(partitions=3) as site:
        writer = site.program(timeout_s=30)
        writer.start_until(write_in_a_transaction(writer.kv), has_step(OperationKind.RESOLVE))
        writer.end_process()
        site.wait(0.1)
        for machine in site.machines[1:]:
            machine.kill()
        monkeypatch.setattr(IntentResolver, "tick", lambda _resolver: None)
        site.start()
        plan = recover_from_rollback(site, keep="newer")
        assert keys_set_aside(site, plan).keys() == {"key", *(f"after-{n}" for n in range(8))}


@pytest.mark.parametrize("thawed", ["1", "2", "3", "12", "23"])
@pytest.mark.parametrize("keep", ["newer", "older"])
def test_a_repeated_recovery_stays_with_the_branch_that_it_has_begun(keep, thawed, monkeypatch):
    call, other = RecoveryCalls.call, {"newer": "older", "older": "newer"}[keep]

    async def reach_only_some(calls, address, method, request, timeout_s=None):
        is_lost = method is THAW and address[1] not in thawed
        return None if is_lost else await call(calls, address, method, request, timeout_s)

    with older_volumes_serve(partitions=2) as site:
        put(site, "after")
        with monkeypatch.context() as patch:
            patch.setattr("kvstore.client.admin.recovery.steps.STEP_S_MAX", 5.0)
            patch.setattr(RecoveryCalls, "call", reach_only_some)
            with pytest.raises(OutcomeUnknown):
                recover_with_newest(site, keep)
        assert not is_asked(site)
        recover_from_rollback(site, keep=other)
        assert get(site) == ("new" if keep == "newer" else "after")


@pytest.mark.parametrize("keep", ["newer", "older"])
def test_users_that_both_branches_have_changed_need_a_choice(keep):
    async def between(kv):
        await UserManager(kv).add("ada")
        await UserManager(kv).add("bob")

    with older_volumes_serve(between=between, new=None) as site:
        site.admin.run(UserManager(site.admin.kv).add("cem"))
        start_newest(site)
        assert [each.has_users for each in lost_writes(site).values()] == [True, True]
        plan = recover_from_rollback(site, keep=keep)
        program = site.program(timeout_s=30)
        kept = set(program.run(UserManager(program.kv).export()).users)
        saved = {name for each in files_set_aside(site, plan) for name in each.users.users}
        assert (kept, saved)[:: 1 if keep == "newer" else -1] == ({"ada", "bob"}, {"cem"})


def test_a_transaction_keeps_the_older_copies_of_all_its_partitions():
    with older_volumes_serve(partitions=2) as site:
        site.admin.run(write_in_a_transaction(site.admin.kv))
        plan = recover_with_newest(site)
        program = site.program(timeout_s=30)
        assert program.run(program.kv.count(prefix="after-")) == 8
        assert keys_set_aside(site, plan).keys() == {"key"}


@pytest.mark.parametrize("restarts", [False, True], ids=["frozen first", "restarted first"])
def test_a_write_counts_although_a_power_cut_came_before_it_was_noted(restarts):
    with older_volumes_serve() as site:
        older = site.machines[1:]
        saved = [each.files.contents(WATERMARKS) for each in older]
        site.admin.run(site.admin.kv.put("key", "after"))
        for machine, content in zip(older, saved, strict=True):
            machine.crash()
            machine.files.replace(WATERMARKS, content)
        if restarts:
            site.start(*older)
            site.wait(SAVED_S)
        site.start()
        recover_from_rollback(site, keep="older")
        assert get(site) == "after"


def test_a_write_counts_although_an_older_release_has_taken_it():
    with older_volumes_serve() as site:
        put(site, "after")
        for machine in site.machines[1:]:
            site.stop(machine)
            remove_notes_of_writes(machine)
        site.start(*site.machines[1:])
        recover_with_newest(site)
        assert get(site) == "after"


def test_a_node_without_watermarks_waits_once_a_leader_contradicts_its_log():
    with older_volumes_serve() as site:
        put(site, "after")
        site.machines[0].files.remove(WATERMARKS)
        plan = recover_with_newest(site)
        assert get(site) == "after"
        assert keys_set_aside(site, plan).keys() == {"key"}


def test_no_copy_is_replaced_until_it_is_saved(monkeypatch):
    monkeypatch.setattr("kvstore.client.admin.recovery.steps.STEP_S_MAX", 5.0)
    with older_volumes_serve() as site:
        put(site, "after")
        files = site.machines[0].files
        make_folder = files.make_folder

        def refuse(path):
            if path.endswith("set-aside"):
                raise OSError("no space")
            make_folder(path)

        monkeypatch.setattr(files, "make_folder", refuse)
        with pytest.raises(OutcomeUnknown, match=r"n1 \(.*no space\) did not set copies aside"):
            recover_with_newest(site)
        monkeypatch.undo()
        plan = recover_from_rollback(site, keep="older")
        site.machines[0].crash()
        assert get(site) == "after"
        assert keys_set_aside(site, plan).keys() == {"key"}


@pytest.fixture
def slow_copies(monkeypatch):
    read_copy = CopyReader.read_copy

    async def read_slowly(*arguments, **named):
        await asyncio.sleep(40)  # longer than the timeout of the command's client
        return await read_copy(*arguments, **named)

    monkeypatch.setattr(CopyReader, "read_copy", read_slowly)


def test_a_copy_is_saved_however_long_that_takes(slow_copies):
    with older_volumes_serve() as site:
        put(site, "after")
        assert keys_set_aside(site, recover_with_newest(site)).keys() == {"key"}


def test_a_second_request_that_is_given_up_leaves_the_saved_copy_whole(slow_copies, monkeypatch):
    call = RecoveryCalls.call

    async def call_twice(calls, address, method, request, timeout_s=None):
        first = asyncio.create_task(call(calls, address, method, request, timeout_s))
        if method is SET_ASIDE:
            await asyncio.sleep(20)
            await call(calls, address, method, request, 30)
        return await first

    monkeypatch.setattr(RecoveryCalls, "call", call_twice)
    with older_volumes_serve() as site:
        put(site, "after")
        assert keys_set_aside(site, recover_with_newest(site)).keys() == {"key"}


def test_the_saved_copies_take_the_cluster_back_to_the_newest_volume():
    keys = {b"lost-%d" % number: b"" for number in range(20)}
    with older_volumes_serve(between=lambda kv: kv.put_many(keys), partitions=3) as site:
        put(site, "after")
        (reader,) = files_set_aside(site, recover_with_newest(site))
        program = site.program(timeout_s=30)

        async def restore(kv):
            with backup_table() as table:
                replacement = Replacement(table, b"", print)
                replacement.load(reader, print)
                await replacement.plan(kv, print)
                await replacement.run(kv, print)
            return {key: value async for key, value in kv.scan()}

        assert program.run(restore(program.kv)) == keys | {b"key": b"new"}


def test_the_downtime_counts_against_the_ttls_in_the_saved_copies():
    with older_volumes_serve(between=lambda kv: kv.put("token", "", ttl=4000)) as site:
        put(site, "after")
        for machine in site.machines[1:]:
            site.stop(machine)
        site.wait(3600)
        site.start(*site.machines[1:])
        assert 300_000 < keys_set_aside(site, recover_with_newest(site))["token"] < 470_000


@pytest.mark.parametrize("is_removed_since", [False, True], ids=["before", "since the rollback"])
def test_a_removed_user_stays_removed(is_removed_since):
    def remove(kv):
        return UserManager(kv).remove("eve")

    def add(kv):
        return UserManager(kv).add("eve")

    with older_volumes_serve(add, None if is_removed_since else remove) as site:
        if is_removed_since:
            site.admin.run(remove(site.admin.kv))
        recover_with_newest(site)
        program = site.program(timeout_s=30)
        assert not program.run(UserManager(program.kv).export()).users


@pytest.mark.parametrize("is_raised_since", [False, True], ids=["before", "since the rollback"])
def test_a_limit_that_only_some_volumes_have_raised_stays_raised(is_raised_since):
    def raise_limit(kv):
        return kv.configure(value_bytes_max=2 << 20)

    with older_volumes_serve(between=None if is_raised_since else raise_limit) as site:
        if is_raised_since:
            site.admin.run(raise_limit(site.admin.kv))
        plan = recover_with_newest(site)
        assert (get(site), plan.map.settings.value_bytes_max) == ("new", 2 << 20)
