"""The rules of `decide_serving`, checked on every combination of its facts.

tests/node/test_verdicts.py checks how a node gathers these facts, and acts on the verdicts.
"""

from dataclasses import replace
from functools import cache
from itertools import product

from kvstore.cluster.lineage import RecoveryRecord
from kvstore.cluster.serving import (
    Findings,
    OutdatedFacts,
    Process,
    Report,
    ServingFacts,
    Step,
    decide_serving,
)
from tests.support.small_maps import a_map

BOTH = (False, True)
RECOVERY = RecoveryRecord(1000, 1)
OWN = a_map((1, 2, 3, 4), unstarted=(4,), recovery=RECOVERY)
NODES = {node.node_id: node.address for node in OWN.nodes}
SPLIT, RIVAL = a_map((5,), recovery=RecoveryRecord(1000, 2)), a_map((5,))
OLDER = a_map((1, 2, 3, 4, 5), epoch=4, recovery=RECOVERY)
WITHOUT_N1 = a_map((2, 3, 4), recovery=RECOVERY)
MOVED = a_map((1, 2, 3, 4), recovery=RECOVERY, host="n{}:2")
UNRECOVERED = a_map((2, 3, 4), epoch=9)
REFUSING = Findings(mistake="a mistake", stranger=OWN.nodes[3])
MOST_ARE_OTHER = dict.fromkeys(("n2:1", "n3:1"), Report("other", NODES))
UNLISTED = {"n2:1": Report("other", {"n2": "n2:1"})}
ENDINGS = (Step.EXIT, Step.LEAVE, Step.REBUILD)

BASE = ServingFacts(1, "n1", "n1:1", "/data", NODES, ("n2:1", "n3:1"), OWN, Findings())
STATES = [
    {},
    {"absence": "left behind"},
    *(
        {"absence": "outdated", "outdated": OutdatedFacts(*each)}
        for each in product((None, OWN, MOVED, WITHOUT_N1, UNRECOVERED), Process, BOTH, BOTH)
    ),
]
CHOICES = [
    STATES,
    [{"own": None, "has_log": False}, {"own": None}, {"own": OWN}, {"is_cut_off": True}],
    [{"reports": each} for each in ({}, UNLISTED, MOST_ARE_OTHER)],
    [{"former": each} for each in ({}, {5: None}, {5: OLDER}, {5: RIVAL}, {5: RIVAL, 6: SPLIT})],
    [{"unstarted": each} for each in ({}, {"n4": "other"})],
    [{"before": each} for each in (Findings(), REFUSING)],
    [{"has_writes": each} for each in BOTH],
]


@cache
def cases():
    merged = ({k: v for part in each for k, v in part.items()} for each in product(*CHOICES))
    all_facts = [replace(BASE, **each) for each in merged]
    return [(facts, decide_serving(facts)) for facts in all_facts]


def is_superseded(facts):
    return facts.is_cut_off and facts.reports is MOST_ARE_OTHER


def running_cases():
    return [(facts, each) for facts, each in cases() if facts.own and each.step not in ENDINGS]


def test_every_step_occurs_and_each_refusal_and_exit_has_a_reason():
    assert {verdict.step for _, verdict in cases()} == set(Step)
    for _, verdict in cases():
        assert bool(verdict.reason) == (verdict.step in (Step.REFUSE, Step.EXIT))


def test_a_node_gives_up_its_data_exactly_if_they_are_outdated_and_can_be_rebuilt_here():
    for facts, verdict in cases():
        found = facts.outdated or OutdatedFacts()
        is_called = found.newest is OWN and found.was_called and found.holder is Process.NONE
        is_reached = found.newest in (OWN, MOVED) and (found.holder is Process.THIS or is_called)
        may_rebuild = is_reached and not found.is_needed and facts.own is not None
        assert (verdict.step is Step.REBUILD) == (may_rebuild and not is_superseded(facts)), facts


def test_only_a_map_that_has_all_recoveries_removes_a_node():
    for facts, verdict in cases():
        is_removed = bool(facts.own and facts.outdated and facts.outdated.newest is WITHOUT_N1)
        assert (verdict.step is Step.LEAVE) == (is_removed and not is_superseded(facts)), facts


def test_an_outdated_node_whose_groups_need_it_waits_unless_another_process_has_its_place():
    for facts, verdict in cases():
        found = facts.outdated
        if facts.own and found and found.is_needed and found.newest in (OWN, MOVED):
            must_exit = found.holder is Process.OTHER or is_superseded(facts)
            assert verdict.step is (Step.EXIT if must_exit else Step.REFUSE), facts


def test_a_node_with_current_data_ends_only_if_another_cluster_has_taken_its_place():
    for facts, verdict in cases():
        if facts.outdated is None:
            would_found = not facts.has_log and facts.reports is UNLISTED
            assert (verdict.step in ENDINGS) == (would_found or is_superseded(facts)), facts


def test_a_node_that_has_left_its_groups_never_serves():
    assert not any(
        facts.absence and each.step in (Step.SERVE, Step.WARN) for facts, each in cases()
    )


def test_a_second_cluster_makes_a_node_refuse_or_warn():
    for facts, verdict in running_cases():
        has_stranger = bool(facts.unstarted) or facts.before is REFUSING
        if facts.absence or 6 in facts.former or (has_stranger and not facts.has_writes):
            assert verdict.step is Step.REFUSE, facts
        elif has_stranger or RIVAL in facts.former.values():
            assert verdict.step is Step.WARN, facts
        else:
            assert verdict.step is Step.SERVE, facts


def test_a_node_never_calls_nodes_that_a_recovery_has_declared_lost():
    for facts, verdict in running_cases():
        assert verdict.to_call == ((5,) if facts.former in ({5: None}, {5: OLDER}) else ()), facts
