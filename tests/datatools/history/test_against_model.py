"""On random backups, `history` and `get --at` agree with a plain model, or refuse."""

from collections import Counter
from contextlib import suppress
from itertools import pairwise
from random import Random

import pytest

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
            if random.random() < 0.3:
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


def change_between(old, new, clock_ms):
    if old and new:
        return Kind.CHANGED if old.value != new.value or new.expiry_ms < old.expiry_ms else None
    if old:
        return Kind.EXPIRED if 0 < old.expiry_ms <= clock_ms else Kind.DELETED
    return new and Kind.ADDED


def check_history(model, selection, keys, since_ms, *, is_intact):
    past = model.past()
    found = list(list_versions(past, selection, since_ms))
    gaps = [each for each in found if isinstance(each, Gap)]
    rows = [each for each in found if each not in gaps]
    assert all(row.record == model.states[row.time_ms].get(row.key) for row in rows)
    assert all(newer.time_ms >= older.time_ms for newer, older in pairwise(rows))
    start_ms = max(past.timeline.bases[0].time_ms, (since_ms or 0) - STEP_MS)
    # After a gap, the first mark with a known state is that of the next base.
    unknown = [range((gap.start_ms or 0) + 1, gap.end_ms) for gap in past.gaps] if is_intact else []
    states = {at: state for at, state in model.states.items() if not any(at in r for r in unknown)}
    start_ms = max(at for at in states if at <= start_ms)
    expected = {
        (at, key): kind
        for (_, old), (at, new) in pairwise(states.items())
        for key in keys
        if (kind := change_between(old.get(key), new.get(key), model.clock(key, at)))
        and at > start_ms
    }
    compared = set() if is_intact else {gap.end_ms for gap in gaps}
    assert {
        (row.time_ms, row.key)
        for row in rows
        if row.kind != Kind.WAS and row.time_ms not in compared
    } <= expected.keys()
    for at, _key in expected.keys() - {(row.time_ms, row.key) for row in rows}:
        assert any((gap.start_ms or 0) < at <= (gap.end_ms or at) for gap in gaps)
    if is_intact:
        before = [(start_ms, key) for key in keys if key in model.states[start_ms]]
        assert sorted((row.time_ms, row.key) for row in rows) == sorted([*expected, *before])
        assert gaps == [gap for gap in reversed(past.gaps) if gap.end_ms > start_ms]
        summary = [each for each in count_changes(past, selection, since_ms) if each not in gaps]
        assert {(at, kind): n for at, kinds in summary for kind, n in kinds.items()} == Counter(
            (at, kind) for (at, _key), kind in expected.items()
        )


@pytest.mark.parametrize("seed", SEEDS)
def test_every_answer_is_right_or_refused(seed, tmp_path, monkeypatch):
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
        is_in_gap = is_intact and any(
            (g.start_ms or 0) < until_ms < g.end_ms for g in model.past().gaps
        )
        with suppress(*refusals, *[ConfigurationError] * is_in_gap):
            state = {key: record for key, record in model.states[until_ms].items() if key in keys}
            assert model.past().records_at(keys, until_ms) == state
        with suppress(*refusals):
            check_history(
                model, selection, keys, random.choice([None, since_ms]), is_intact=is_intact
            )
