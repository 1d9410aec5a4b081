"""What a starting node does, case by case, as in "How a node joins" of the manual."""

from itertools import product

import pytest

from kvstore.cluster.starting import Answer, Disk, Holder, StartFacts, Step, decide_start

EMPTY, LOG_ONLY, HAS_DATA, DAMAGED, DAMAGED_WITHOUT_ID = Disk
START, CREATE, JOIN, REJOIN, WAIT, EXIT = Step
NONE, ALL_EMPTY, TWO_CLUSTERS, UNLISTED, LISTED, REMOVED, REPLACED = Answer
HERE, THERE = "here:1", "there:1"


def facts(disk, flags, answer=NONE, holder=None):
    words = flags.split()
    return StartFacts(
        name="n1",
        address=HERE,
        disk=disk,
        is_initial="initial" in words,
        join="join" in words,
        rejoin="rejoin" in words,
        auto_join="auto" in words,
        join_again="again" in words,
        answer=answer,
        holder=holder,
        is_reached="unreached" not in words,
    )


CASES = [
    # disk, flags, the cluster's answer, the holder of the name, step, part of the reason
    (HAS_DATA, "initial", NONE, None, START, ""),
    (HAS_DATA, "join", NONE, None, START, ""),
    (HAS_DATA, "initial rejoin", NONE, None, START, ""),
    (HAS_DATA, "initial", REMOVED, None, START, ""),  # its peers then make it exit
    (HAS_DATA, "auto", NONE, None, START, ""),
    (HAS_DATA, "auto", LISTED, Holder(HERE), START, ""),
    (HAS_DATA, "auto", UNLISTED, None, START, ""),
    (HAS_DATA, "auto", REMOVED, None, JOIN, ""),
    (HAS_DATA, "auto rejoin", REMOVED, None, EXIT, "empty its data directory"),
    (HAS_DATA, "auto rejoin again", REMOVED, None, JOIN, ""),
    (HAS_DATA, "auto rejoin", REPLACED, Holder(HERE), REJOIN, ""),
    (HAS_DATA, "auto", REPLACED, Holder(HERE), REJOIN, ""),
    (HAS_DATA, "auto", REPLACED, Holder(THERE), EXIT, "at here:1, must not displace it"),
    (DAMAGED, "initial", NONE, None, REJOIN, ""),
    (DAMAGED, "auto", UNLISTED, None, REJOIN, ""),
    (DAMAGED, "auto", REMOVED, None, JOIN, ""),
    (DAMAGED, "auto", REPLACED, Holder(THERE), EXIT, "must not displace it"),
    (DAMAGED_WITHOUT_ID, "initial", NONE, None, WAIT, "no node of the cluster responds"),
    (DAMAGED_WITHOUT_ID, "auto", UNLISTED, None, REJOIN, ""),  # the leader then refuses it
    (DAMAGED_WITHOUT_ID, "join", LISTED, Holder(HERE), REJOIN, ""),
    (DAMAGED_WITHOUT_ID, "join", LISTED, Holder(THERE, True), EXIT, "must not displace it"),
    (LOG_ONLY, "initial auto", NONE, None, CREATE, ""),
    (LOG_ONLY, "auto", NONE, None, JOIN, ""),
    (LOG_ONLY, "initial auto rejoin", NONE, None, WAIT, "no node of the cluster responds"),
    (EMPTY, "initial", NONE, None, CREATE, ""),
    (EMPTY, "join", NONE, None, JOIN, ""),
    (EMPTY, "initial auto", NONE, None, WAIT, "no node of the cluster responds"),
    (EMPTY, "initial auto", ALL_EMPTY, None, CREATE, ""),
    (EMPTY, "auto", ALL_EMPTY, None, WAIT, "no node of the cluster responds"),
    (EMPTY, "initial auto rejoin", ALL_EMPTY, None, WAIT, "no node of the cluster responds"),
    (EMPTY, "auto", TWO_CLUSTERS, None, WAIT, "more than one cluster"),
    (EMPTY, "rejoin", TWO_CLUSTERS, None, WAIT, "more than one cluster"),
    (EMPTY, "auto", UNLISTED, None, JOIN, ""),
    (EMPTY, "auto rejoin", UNLISTED, None, JOIN, ""),
    (EMPTY, "join rejoin", UNLISTED, None, REJOIN, ""),  # the leader then refuses it
    (EMPTY, "rejoin", LISTED, Holder(HERE), REJOIN, ""),
    (EMPTY, "auto", LISTED, Holder(HERE), REJOIN, ""),
    (EMPTY, "auto", LISTED, Holder(HERE, is_running=True), EXIT, "this machine must not displace"),
    (EMPTY, "auto unreached", LISTED, Holder(HERE, silent_s=999), WAIT, "does not lead to this"),
    (EMPTY, "rejoin", LISTED, Holder(THERE, is_running=True), EXIT, "must not displace it"),
    (EMPTY, "rejoin", LISTED, Holder(THERE, silent_s=14.9), WAIT, "may only be stalling"),
    (EMPTY, "rejoin", LISTED, Holder(THERE, silent_s=15), REJOIN, ""),
]


@pytest.mark.parametrize(("disk", "flags", "answer", "holder", "step", "reason"), CASES)
def test_a_starting_node_takes_the_step_of_its_case(disk, flags, answer, holder, step, reason):
    decision = decide_start(facts(disk, flags, answer, holder))
    assert (decision.step, bool(decision.reason)) == (step, bool(reason))
    assert reason in decision.reason


def every_case(disk):
    names = "initial", "join", "rejoin", "auto", "again", "unreached"
    flags = product(*(("", name) for name in names))
    holders = (None, Holder(HERE), Holder(HERE, True, 99), Holder(THERE), Holder(THERE, True, 99))
    for words, answer, holder in product(flags, Answer, holders):
        yield facts(disk, " ".join(words), answer, holder)


def test_a_node_gives_up_intact_data_only_if_the_cluster_has_knowingly_let_them_go():
    for case in every_case(HAS_DATA):
        if decide_start(case).step in (JOIN, REJOIN):
            assert case.answer in (REMOVED, REPLACED), case


def test_a_node_with_data_or_with_rejoin_never_creates_a_cluster():
    for disk in Disk:
        for case in every_case(disk):
            if decide_start(case).step is CREATE:
                assert disk in (EMPTY, LOG_ONLY), case
                assert not case.rejoin, case


def test_an_empty_node_never_replaces_one_that_runs():
    for case in every_case(EMPTY):
        if case.answer is LISTED and case.holder and case.holder.is_running:
            assert decide_start(case).step is not REJOIN, case


@pytest.mark.parametrize("disk", [HAS_DATA, DAMAGED])
def test_a_removed_node_joins_again_only_without_rejoin_or_if_scaling_has_started_it(disk):
    for case in every_case(disk):
        if case.answer is REMOVED and case.auto_join:
            expected = EXIT if case.rejoin and not case.join_again else JOIN
            assert decide_start(case).step is expected, case
