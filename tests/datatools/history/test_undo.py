"""What `kvstore undo` takes back, what it leaves, and what it says about that."""

import shlex
from collections import Counter

import pytest

from kvstore.cli.history import undoing
from kvstore.client.lock_records import UNNAMED_MARK
from kvstore.datatools.archive.names import Cause, format_time
from kvstore.datatools.archive.store import DirectoryStore
from kvstore.gateways.redis.core.layout import KeyLayout, ValueType, pack_value
from kvstore.gateways.redis.tree.layout import page_key
from kvstore.gateways.redis.tree.root import CollectionRoot
from tests.datatools.history.model import STEP_MS, STEP_S

GOOD = {b"a": b"10", b"b": b"10"}
BAD = {b"a": b"5", b"b": b"15"}
LATER_WRITES = {
    "another value": lambda model: model.put(b"b", b"14"),
    "the old value": lambda model: model.put(b"b", b"10"),
    "the bad value": lambda model: model.put(b"b", b"15"),
    "a delete": lambda model: model.delete(b"b"),
    "a put of a deleted key": lambda model: model.put(b"gone", b"2"),
    "a put of a new key": lambda model: model.put(b"new", b"2"),
    "a new key that is created again": lambda model: (
        model.delete(b"new"),
        model.put(b"new", b"15"),
    ),
    "a delete of a new key": lambda model: model.delete(b"new"),
}


def collection(collection_id=b""):
    return pack_value(ValueType.SET, CollectionRoot(collection_id, b"", []).encode())


def steps_left(model, key):
    return round((model.data[key].expiry_ms - model.clock(key)) / STEP_MS)


@pytest.mark.parametrize("write", LATER_WRITES.values(), ids=LATER_WRITES)
@pytest.mark.parametrize("is_in_commit", [False, True])
def test_any_later_write_refuses_the_whole_undo(empty_model, undo, write, is_in_commit):
    model = empty_model
    for key in (b"a", b"b", b"gone"):
        model.put(key, b"10")
    model.base()
    for key in (b"a", b"b", b"new"):
        model.put(key, b"15")
    model.delete(b"gone")
    at = model.mark()
    if is_in_commit:
        model.before_commit = lambda: write(model)
    else:
        write(model)
    assert (undo(at, at).code, model.commits) == (6, 0)
    last_line = undo(at, at, "--skip-changed").out
    assert last_line.startswith(b"partly undone")
    assert (last_line.endswith(b"1 changed later\n"), model.values()[b"a"]) == (True, b"10")


@pytest.mark.parametrize("when", ["in the backup", "after its stop", "during the question"])
def test_a_key_that_was_put_and_deleted_again_stays_deleted(model, undo, answer, when):
    def reissue_and_revoke():
        model.put(b"a", b"again")
        model.delete(b"a")

    model.delete(b"a")
    at = model.mark()
    if when == "after its stop":
        model.stop_backup()
    if when == "during the question":
        answer("yes\n", reissue_and_revoke)
    else:
        answer("yes\n")
        reissue_and_revoke()
    assert (undo(at, at, yes=False).code, model.commits) == (6, 0)


def test_a_gap_after_the_window_revives_a_key_only_with_consent(model, undo, command):
    model.delete(b"a")
    at = model.mark()
    model.mark(Cause.HISTORY)
    model.base()
    refused = undo(at, at, "--skip-changed")
    assert (refused.code, model.commits, "bring back 1 key (a)" in refused.err) == (6, 0, True)
    suggested = shlex.split(refused.err.rpartition(": kvstore ")[2])
    assert (command(*suggested).code, model.values()) == (0, GOOD)
    assert undo(at, at).out == b"undone: 2 unchanged\n"


def test_a_gap_after_the_window_does_not_stop_the_undo_of_keys_that_exist(model, undo):
    at = model.mark()
    model.mark(Cause.HISTORY)
    model.base()
    assert (undo(at, at).code, model.values()) == (0, GOOD)


@pytest.mark.parametrize(("text", "code"), [("\n", 1), ("", 1), ("no\n", 1), ("yes\n", 0)])
def test_only_yes_confirms(model, undo, answer, text, code):
    answer(text)
    assert (undo(model.mark(), yes=False).code, model.values()) == (code, BAD if code else GOOD)


def test_a_second_run_changes_nothing_and_an_undo_can_be_undone(model, undo):
    at = model.mark()
    assert undo(at, at).out == b"undone: 2 restored\n"
    assert undo(at, at).out == b"undone: 2 unchanged\n"
    assert undo(at).out == b"nothing to undo\n"
    assert (undo(at + 1).code, model.values()) == (0, BAD)


@pytest.mark.parametrize(
    ("early_ms", "cause", "is_undone"),
    [(1000, None, False), (900, None, True), (900, Cause.STALL, False)],
)
def test_the_window_ends_at_the_mark_with_the_last_writes_of_a_running_job(
    in_seconds, undo, early_ms, cause, is_undone
):
    model = in_seconds
    model.base()
    since_ms = model.time_ms + 1
    for key in (b"first", b"second", b"third"):
        model.put(key, b"1")
        model.mark()
    model.put(b"last", b"1")
    until_ms = model.mark(cause) - early_ms
    model.put(b"later", b"1")
    done = undo(since_ms, until_ms)
    assert (b"last" not in model.data, b"later" in model.data) == (is_undone, True)
    assert ("1 key (last) that may be from after --until" in done.err) == is_undone


def test_the_times_of_a_brief_mistake_include_its_mark(model, undo):
    at = model.mark()
    done = undo(at - 700, at - 600)
    assert (done.out, model.values()) == (b"undone: 2 restored\n", GOOD)
    assert "2 keys (a, b) that may be from before --since" in done.err


def test_a_time_long_before_the_first_write_of_a_quiet_cluster_raises_no_doubt(model, undo):
    done = undo(model.mark() - 15_000)
    assert (done.out, "warning" in done.err) == (b"undone: 2 restored\n", False)


@pytest.mark.parametrize(
    ("has_deletes", "kept_bytes", "fetches"), [(False, 0, 1), (True, 0, 2), (True, 1 << 20, 1)]
)
def test_a_plan_fetches_an_increment_once_or_if_memory_is_short_twice(
    in_seconds, undo, monkeypatch, has_deletes, kept_bytes, fetches
):
    def live(seconds):
        for _ in range(seconds):
            model.put(b"order/%d" % model.number, b"new")
            if has_deletes:  # only the base shows that these keys have not expired
                model.delete(b"old/%d" % model.number)
            model.mark()
        return model.time_ms + 300

    def count(store, name):
        reads[store.describe(name)] += 1
        return read(store, name)

    model, reads, read = in_seconds, Counter(), DirectoryStore.open
    for number in range(100):
        model.put(b"old/%d" % number, b"1")
    model.base()
    since_ms, until_ms, _ = live(60), live(5), live(5)
    monkeypatch.setattr(DirectoryStore, "open", count)
    monkeypatch.setattr(undoing, "_KEPT_BYTES_MAX", kept_bytes)
    assert undo(since_ms, until_ms, "--dry-run").code == 0
    counts = {number: reads[str(path)] for number, path in model.files.items()}
    assert counts[20] == fetches
    assert counts[60] == counts[65] == (1 if kept_bytes else 2)


@pytest.mark.parametrize("has_counter", [False, True])
def test_a_write_just_after_until_stays_if_the_mistake_was_over(in_seconds, undo, has_counter):
    model = in_seconds
    model.base()
    model.put(b"a", b"bad")
    since_ms = model.mark()
    for count in range(4):
        if has_counter:
            model.put(b"rate", b"%d" % count, 60)
        until_ms = model.mark() + 300
    model.put(b"order", b"paid")
    done = undo(since_ms, until_ms)
    assert (model.data.keys() - {b"rate"}, b"partly undone" in done.out) == ({b"order"}, True)


@pytest.mark.parametrize("early_ms", [1600, 60_000, STEP_MS + 10])
def test_a_late_mark_that_may_have_the_end_of_the_mistake_is_not_called_undone(
    model, undo, early_ms
):
    since_ms = model.mark() - 1000
    model.put(b"last", b"bad")
    late_ms = model.mark()
    done = undo(since_ms, late_ms - early_ms)
    assert done.out.startswith(b"perhaps partly undone: 2 restored")
    assert f"--until '{format_time(late_ms)}'" in done.err


def test_a_mistake_that_only_a_late_mark_has_is_not_called_nothing_to_undo(model, undo):
    at = model.mark()
    assert undo(at - 9000, at - 5000).out.startswith(b"nothing was changed; the changes at")


def test_expiries_renewals_and_an_earlier_run_raise_no_doubt(model, undo):
    model.put(b"brief", b"1", 2.5 * STEP_S)
    model.put(b"session", b"1", 9 * STEP_S)
    model.mark()
    model.delete(b"a")
    at = model.mark()
    assert undo(at, at).out == b"undone: 1 restored\n"
    model.put(b"session", b"1", 9 * STEP_S)
    assert undo(at, at + 5000).out == b"undone: 1 unchanged\n"


def test_deleting_a_new_key_with_a_ttl_tears_no_transfer(model, undo):
    model.mark()
    model.put(b"a", b"0")
    model.put(b"voucher", b"5", 99 * STEP_S)
    at = model.mark()
    model.put(b"b", b"10")
    model.put(b"a", b"5")  # a good transfer, which happens to bring the old balance back
    assert undo(at, at, "--delete-expiring").code == 6
    assert sum(map(int, model.values().values())) == 20


def test_ttls_keep_running_and_locks_and_leases_are_left_alone(model, undo):
    model.put(b"brief", b"1", 1.5 * STEP_S)
    model.put(b"lease", b"first holder", 1.5 * STEP_S)
    model.put(b"long", b"1", 9 * STEP_S)
    model.put(b"lock", bytes(8) + UNNAMED_MARK, 9 * STEP_S)
    model.mark()
    for key in (b"brief", b"lease", b"long", b"lock"):
        model.delete(key)
    model.put(b"lease", b"second holder", 9 * STEP_S)
    assert undo(model.mark()).out == b"partly undone: 1 restored, 1 left to expire\n"
    assert (model.data.keys(), steps_left(model, b"long")) == ({b"a", b"b", b"long", b"lease"}, 7)


def test_an_added_shortened_or_removed_ttl_is_listed_and_undone(model, undo, command):
    for key in (b"shortened", b"removed", b"renewed"):
        model.put(key, b"5", 20 * STEP_S)
    model.mark()
    for key, steps in {b"a": 1.5, b"shortened": 1.5, b"removed": 0, b"renewed": 50}.items():
        model.put(key, b"5", steps * STEP_S)
    at, _expiry = model.mark(), model.mark()
    listed = command("history", "--all", "--summary", "--since", format_time(at)).out
    assert [line.split(b"\t", 2)[2] for line in listed.splitlines()] == [
        b"0 changed\t0 deleted\t2 expired",
        b"3 changed\t0 deleted\t0 expired",
    ]
    assert undo(at, at).out == b"partly undone: 3 restored, 1 left with longer TTL\n"
    assert model.data[b"a"].expiry_ms == 0
    assert [steps_left(model, k) for k in (b"shortened", b"removed", b"renewed")] == [17, 17, 48]


def test_a_bad_value_with_a_ttl_goes_only_on_request_if_the_good_one_would_have_expired(
    model, undo
):
    model.put(b"price", b"good", 1.5 * STEP_S)
    model.mark()
    model.put(b"price", b"bad", 99 * STEP_S)
    at = model.mark()
    assert undo(at).out == b"partly undone: 1 left to expire\n"
    assert (undo(at, None, "--delete-expiring").out, model.values()) == (
        b"undone: 1 deleted\n",
        BAD,
    )


@pytest.mark.parametrize(
    ("old_steps", "is_renewed", "result", "value", "steps"),
    [
        (2.5, True, b"partly undone: 1 left to expire", b"bad", 49),
        (9, True, b"partly undone: 1 restored, 1 left with longer TTL", b"good", 49),
        (9, False, b"undone: 1 restored", b"good", 6),
    ],
)
def test_a_damaged_session_keeps_its_renewal_but_not_a_ttl_of_the_mistake(
    model, undo, old_steps, is_renewed, result, value, steps
):
    model.put(b"session", b"good", old_steps * STEP_S)
    model.mark()
    model.put(b"session", b"bad", (old_steps - 1 if is_renewed else 50) * STEP_S)
    at = model.mark()
    if is_renewed:
        model.put(b"session", b"bad", 50 * STEP_S)
    model.mark()
    assert undo(at).out.strip() == result
    assert (model.values()[b"session"], steps_left(model, b"session")) == (value, steps)


def test_a_session_whose_old_ttl_ends_during_the_question_is_not_deleted(in_seconds, undo, answer):
    model = in_seconds
    model.put(b"session", b"good", 5)
    model.base()
    model.put(b"session", b"bad", 600)
    answer("yes\n", meanwhile=lambda: [model.mark() for _ in range(5)])
    assert undo(model.mark(), yes=False).out == b"partly undone: 1 left to expire\n"
    assert model.commits == 0


@pytest.mark.parametrize("exists_now", [False, True])
@pytest.mark.parametrize("is_new", [False, True])
def test_a_busy_key_with_a_ttl_that_is_left_anyway_is_no_conflict(model, undo, is_new, exists_now):
    if not is_new:
        model.put(b"lease", b"0", 2.5 * STEP_S)
    since_ms = model.mark()
    model.mark()
    model.put(b"lease", b"1", 9 * STEP_S) if is_new else model.delete(b"lease")
    until_ms = model.mark()
    model.put(b"lease", b"2", 9 * STEP_S)
    if not exists_now:
        model.delete(b"lease")
    assert undo(since_ms, until_ms).code == 0
    assert model.values() == GOOD | ({b"lease": b"2"} if exists_now else {})


def test_a_small_collection_is_an_ordinary_key_and_the_gateways_own_keys_are_skipped(model, undo):
    garbage = page_key(b"redis/0/", b"{old}1", 1)
    model.put(b"redis/0/queues", collection())
    model.put(garbage, b"page")
    model.mark()
    model.delete(b"redis/0/queues")
    model.delete(garbage)
    model.put(KeyLayout().cursor(0, 70), b"position", 9 * STEP_S)
    assert undo(model.mark()).out == b"undone: 1 restored\n"


@pytest.mark.parametrize("ids", [(b"{jobs}1", b""), (b"", b"{jobs}1")])
def test_a_collection_with_pages_before_or_after_is_refused(model, undo, ids):
    for each in ids:
        model.put(b"redis/0/jobs", collection(each))
        at = model.mark()
    refused = undo(at)
    assert (refused.code, "large Redis collection" in refused.err) == (5, True)


@pytest.mark.parametrize(
    ("field", "reason"), [("cluster_id", "another cluster"), ("recovery_index", "recovered")]
)
def test_a_cluster_with_another_history_is_refused(model, undo, field, reason):
    setattr(model, field, 7)
    refused = undo(model.mark())
    assert (refused.code, reason in refused.err, model.values()) == (5, True, BAD)


def test_a_printed_time_can_be_pasted_without_quotes(model, command):
    day, clock = format_time(model.mark()).split()
    assert "needs quotes" in command("undo", "--all", "--since", "10m", "ago").err
    assert command("get", "a", "--at", day, clock).out == b"5"
    assert (command("undo", "--all", "--since", day, clock, "--yes").code, model.values()) == (
        0,
        GOOD,
    )
