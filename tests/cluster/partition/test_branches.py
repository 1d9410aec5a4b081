"""Which branch a recovery keeps after a rollback, for every combination of written copies."""

from dataclasses import replace
from itertools import product

import pytest

from kvstore.cluster.branches import Branch
from kvstore.cluster.ids import META_GROUP, group_of
from kvstore.cluster.levels import LEVEL
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.recovery import plan_recovery
from kvstore.cluster.survivor_reports import (
    LastWrite,
    SurvivingReplica,
    Survivor,
    TransactionPart,
    VolumeHistory,
)
from kvstore.cluster.watermarks import LogStart, Run, Watermark
from tests.cluster.partition.maps import levelled, map_of

MAP = levelled(map_of(nodes=3, partitions=2))
OLDER, NEWER = 1, 3
BEFORE, AFTER = 10, 20
"""The runs of the older node, before and after its rollback."""
FORK = LogStart(AFTER, term=2, index=50, revision=40)
LOG = SurvivingReplica(1, 3, 70, Configuration(frozenset((1, 2, 3))), revision=60)
SUBSETS = [(), (0,), (1,), (0, 1)]


def older(written=(), held=(0, 1), **fields):
    copies = {
        group_of(each): replace(
            LOG, written_run=AFTER if each in written else BEFORE, **{"starts": (FORK,)} | fields
        )
        for each in held
    }
    history = VolumeHistory(runs=(Run(BEFORE, 1), Run(AFTER, 100)))
    return Survivor(MAP.nodes[OLDER - 1], MAP, {META_GROUP: LOG, **copies}, history=history)


def newer(written=(), held=(0, 1), **fields):
    copies = {
        group_of(each): replace(
            LOG, **{"last_write": LastWrite(2, 51 if each in written else 50, True)} | fields
        )
        for each in held
    }
    history = VolumeHistory(watermarks={OLDER: Watermark(BEFORE, 150)})
    return Survivor(MAP.nodes[NEWER - 1], MAP, {META_GROUP: LOG, **copies}, history=history)


def plan(*survivors, keep=None):
    return plan_recovery(survivors, 1, 7, is_rolled_back=True, keep=keep)


def sources(planned):
    return [info.replicas[0] for info in planned.map.partitions]


@pytest.mark.parametrize(("since", "before", "keep"), [*product(SUBSETS, SUBSETS, [None, *Branch])])
def test_one_branch_is_kept_whole_and_no_write_is_dropped_unasked_or_unsaved(since, before, keep):
    planned = plan(older(since), newer(before), keep=keep)
    assert planned.needs_choice == bool(since and before and not keep)
    if not planned.needs_choice:
        keeps_older = since and (not before or keep is Branch.OLDER)
        assert sources(planned) == [OLDER if keeps_older else NEWER] * 2
        loser, lost = (NEWER, before) if keeps_older else (OLDER, since)
        saved = {(each.replica, number) for each in planned.set_aside for number in each.partitions}
        assert {(loser, number) for number in lost} <= saved
        assert not planned.older_partitions


@pytest.mark.parametrize(
    "survivors",
    [
        (older([0], starts=()), newer()),
        (older([0], starts=(replace(FORK, index=0, revision=0),)), newer()),
        (older([0], starts=(replace(FORK, run=AFTER + 1),)), newer()),
        (older([0]), newer(last_write=None)),
        (older([0]), newer(last_write=LastWrite(3, 50, True))),
        (older([0]), newer(last_write=LastWrite(2, 51, False), revision=FORK.revision)),
    ],
    ids=["no start", "unfinished", "later run", "old release", "replaced entry", "not applied"],
)
def test_a_branch_counts_as_written_unless_the_notes_show_otherwise(survivors):
    assert plan(*survivors).needs_choice


def test_writes_that_only_older_volumes_hold_are_kept_and_the_mix_is_named():
    planned = plan(older([1]), newer([0], held=[0]))
    assert (planned.needs_choice, sources(planned)) == (False, [NEWER, OLDER])
    assert planned.older_partitions == (1,)


def test_a_part_that_only_one_branch_has_prepared_is_named_although_the_other_log_is_longer():
    commits = tuple(TransactionPart(name, 1, index) for name, index in ((b"old", 50), (b"new", 51)))
    planned = plan(older(), newer([0], held=[0], commits=commits))
    assert [(each.name, each.is_certain) for each in planned.broken] == [(b"new", True)]


def test_a_kept_copy_is_saved_if_it_has_a_part_of_a_commit_that_loses():
    part = TransactionPart(b"lost", 1, 55)
    witness = newer([0], commits=(part,))
    holder = replace(witness.copies[group_of(1)], commits=(), intents=(replace(part, other=0),))
    witness = replace(witness, copies={**witness.copies, group_of(1): holder})
    (saved,) = plan(older([0], held=[0]), witness, keep=Branch.OLDER).set_aside
    assert (saved.partitions, saved.commits) == ((0, 1), (part,))


def with_copy(survivor, partition, **fields):
    copy = replace(survivor.copies[group_of(partition)], **fields)
    return replace(survivor, copies={**survivor.copies, group_of(partition): copy})


def test_a_dropped_copy_is_saved_with_its_part_of_a_commit_that_is_kept():
    part = TransactionPart(b"kept", 1, 55)
    witness = with_copy(newer([0, 1], commits=(part,)), 1, commits=(), intents=(part,))
    other = replace(older([1]), node=MAP.nodes[1])
    unwritten = older(held=[0])
    witness.history.watermarks[2] = witness.history.watermarks[OLDER]
    other = replace(other, copies={key: other.copies[key] for key in (META_GROUP, group_of(1))})
    planned = plan(unwritten, other, witness, keep=Branch.OLDER)
    assert sources(planned) == [NEWER, 2]
    assert [each.commits for each in planned.set_aside] == [(part,)]


@pytest.mark.parametrize(("commit_index", "level"), [*product((0, 50, 51), (LEVEL - 1, LEVEL))])
def test_a_commit_from_before_the_fork_counts_although_the_kept_primary_has_forgotten_it(
    commit_index, level
):
    part = TransactionPart(b"sale", 1, 45, commit_index=commit_index)
    rolled_back = with_copy(
        older(commits=(part,)), 1, commits=(), intents=(replace(part, other=0),)
    )
    planned = plan(replace(rolled_back, level=LEVEL), replace(newer([0], held=[0]), level=level))
    is_applied = (commit_index, level) == (FORK.index, LEVEL)
    assert planned.forgotten_commits == (part,) * is_applied
    assert bool(planned.broken) != is_applied


def test_a_forgotten_commit_is_named_if_another_of_its_parts_is_lost():
    kept, lost = (TransactionPart(b"sale", at, 45, commit_index=50) for at in (1, 2))
    rolled_back = with_copy(older(commits=(kept, lost)), 1, commits=(), intents=(kept,))
    planned = plan(*(replace(each, level=LEVEL) for each in (rolled_back, newer([0], held=[0]))))
    assert [(each.partition, each.is_certain) for each in planned.broken] == [(2, True)]


def test_keeping_the_older_branch_keeps_the_writes_of_volumes_of_two_older_ages():
    oldest, middle, newest = older([0]), older([1]), newer([0, 1])
    seen = newest.history.watermarks[OLDER]
    middle = replace(
        middle, node=MAP.nodes[1], history=replace(middle.history, watermarks={OLDER: seen})
    )
    newest = replace(newest, history=VolumeHistory(watermarks={OLDER: seen, 2: seen}))
    assert sources(plan(oldest, middle, newest, keep=Branch.OLDER)) == [OLDER, 2]
