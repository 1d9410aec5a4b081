"""On random backups, `history`, `get --at` and `undo` agree with a plain model, or refuse."""

from collections import Counter
from contextlib import suppress
from itertools import pairwise
from random import Random

import pytest

from kvstore import ConditionFailed
from kvstore.datatools.archive.names import Cause
from kvstore.datatools.archive.retention import delete_before
from kvstore.datatools.archive.timeline import Gap
from kvstore.datatools.history import changes
from kvstore.datatools.history.changes import Kind, count_changes, list_versions
from kvstore.datatools.history.selection import Selection
from kvstore.errors import ConfigurationError, CorruptionError
from tests.datatools.history.model import STEP_MS, STEP_S, Model

KEYS = [b"a/", b"a/1", b"a/12", b"a/\x00\xff", b"a/\n", b"b/a/1", b"\xff"]
SEEDS = [pytest.param(seed, marks=[pytest.mark.chaos] * (seed >= 30)) for seed in range(600)]


def write_at_random(model, random):
    for key in random.sample(KEYS, random.choice([0, 1, 1, 3])):  # three are a transaction
        old, ttl = model.data.get(key), random.choice([1.75, 4.75, 99.75]) * STEP_S
        action = random.choice(["put", "put", "ttl", "renew", "delete"])
        if action == "delete" and old and key not in model.dirty:
            model.delete(key)
        elif action == "renew" and old and old.expiry_ms:
            model.put(key, old.value, ttl)
        else:
            model.put(key, b"%d" % model.revision, ttl if action == "ttl" else None)


def random_backup(folder, random, *, is_intact):
    def step():
        write_at_random(model, random)
        model.mark(
            random.choice([Cause.STALL, *[None] * 9]), random.sample(KEYS, random.randrange(2))
        )

    model = Model(folder)
    model.base(step)
    for _ in range(20):
        step()
        if random.random() < 0.15:
            if not is_intact and random.random() < 0.3:
                write_at_random(model, random)
                model.mark(Cause.HISTORY)
            model.base(step)
    timeline = model.past().timeline
    delete_before(timeline, random.choice(timeline.bases[:2]))
    files = sorted([*folder.glob("*/*/*.increment"), *folder.glob("bases/*")])
    for path in random.sample(files, 0 if is_intact else random.randrange(3)):
        data = bytearray(path.read_bytes())
        data[random.randrange(len(data))] ^= 1
        path.write_bytes(data) if random.random() < 0.6 else path.unlink()
    return model


def value_of(record):
    return record and record.value


def check_history(model, selection, keys, since_ms, *, is_intact):
    past = model.past()
    found = list(list_versions(past, selection, since_ms))
    gaps = [each for each in found if isinstance(each, Gap)]
    rows = [each for each in found if each not in gaps]
    assert all(row.record == model.states[row.time_ms].get(row.key) for row in rows)
    assert all(newer.time_ms >= older.time_ms for newer, older in pairwise(rows))
    start_ms = max(past.timeline.bases[0].time_ms, (since_ms or 0) - STEP_MS)
    expected = {
        (at, key): Kind.ADDED if key not in old else Kind.CHANGED if key in new else Kind.DELETED
        for (_, old), (at, new) in pairwise(model.states.items())
        for key in keys
        if at > start_ms and value_of(old.get(key)) != value_of(new.get(key))
    }
    assert {(row.time_ms, row.key) for row in rows if row.kind != Kind.WAS} <= expected.keys()
    for at, _key in expected.keys() - {(row.time_ms, row.key) for row in rows}:
        assert any((gap.start_ms or 0) < at <= (gap.end_ms or at) for gap in gaps)
    if is_intact:
        before = [(start_ms, key) for key in keys if key in model.states[start_ms]]
        assert sorted((row.time_ms, row.key) for row in rows) == sorted([*expected, *before])
        stalls = [n * STEP_MS for n, path in model.files.items() if "stall" in path.name]
        assert [gap.end_ms for gap in gaps] == [at for at in reversed(stalls) if at > start_ms]
        summary = [each for each in count_changes(past, selection, since_ms) if each not in gaps]
        assert {(at, kind): n for at, kinds in summary for kind, n in kinds.items()} == Counter(
            (at, kind) for (at, _key), kind in expected.items()
        )


async def check_undo(model, selection, keys, since_ms, until_ms, *, skip_changed):
    before, after, now = model.states[since_ms - STEP_MS], model.states[until_ms], {**model.data}
    expected, conflicts = model.values(), []

    def alive(key, state):
        record = state.get(key)
        return None if record and 0 < record.expiry_ms <= model.clock(key) else record

    for key in keys:
        wanted, current = alive(key, before), now.get(key)
        if value_of(before.get(key)) == value_of(after.get(key)):
            continue
        if value_of(wanted) == value_of(current) or (not wanted and current.expiry_ms):
            continue
        if current != alive(key, after):
            conflicts.append(key)
        else:
            expected[key] = value_of(wanted)
    try:
        await model.undo(since_ms, until_ms, selection, skip_changed=skip_changed)
    except ConditionFailed:
        assert (bool(conflicts), skip_changed, model.data) == (True, False, now)
        return
    assert skip_changed or not conflicts
    assert model.values() == {key: value for key, value in expected.items() if value}
    for key, record in model.data.items():
        if record != now.get(key):
            assert record.expiry_ms == pytest.approx(before[key].expiry_ms, abs=STEP_MS / 10)
    model.data = now


@pytest.mark.parametrize("seed", SEEDS)
async def test_every_answer_is_right_or_refused(seed, tmp_path, monkeypatch):
    monkeypatch.setattr(changes, "LOOKAHEAD_FILES", 2)
    monkeypatch.setattr("kvstore.datatools.history.past._LISTED_AT_ONCE", 16)
    random, is_intact = Random(seed), seed % 2 == 0
    model = random_backup(tmp_path, random, is_intact=is_intact)
    refusals = () if is_intact else (ConfigurationError, CorruptionError)
    start_ms = model.past().timeline.bases[0].time_ms if is_intact else STEP_MS
    times = [at for at in model.states if at > start_ms]
    for key in [None, None, *random.sample(KEYS, 2)] if times else []:
        selection = Selection.of_keys([key]) if key else Selection(b"a/")
        keys = [key] if key else KEYS[:5]
        since_ms, until_ms = sorted(random.choices(times, k=2))
        with suppress(*refusals):
            state = {key: record for key, record in model.states[until_ms].items() if key in keys}
            assert model.past().records_at(keys, until_ms) == state
        with suppress(*refusals):
            check_history(
                model, selection, keys, random.choice([None, since_ms]), is_intact=is_intact
            )
        with suppress(*refusals):
            await check_undo(model, selection, keys, since_ms, until_ms, skip_changed=seed % 3 == 0)
