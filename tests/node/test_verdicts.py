"""What a running node does in each combination of the clusters that its peers report.

verdicts.txt has the verdicts of release 0.16.0. They guard data, so change one only on purpose.
"""

from dataclasses import replace
from itertools import product
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from kvstore.cluster import errors
from tests.node.situations import TICKS_PER_S, FakeNode, Situation

RECORDED = Path(__file__).with_name("verdicts.txt")
BOTH = (False, True)
NAMES = {
    errors.STARTING: "starting",
    errors.RECOVERED_TWICE: "split",
    errors.LOST_NODES_SERVE: "rival",
    errors.FOUNDED_BY_MISTAKE: "mistake",
    errors.LEFT_BEHIND: "left-behind",
    "was founded without": "unlisted",
    "founded with another list": "other-list",
    "now run cluster": "superseded",
    "before the cluster was created": "no-map",
    "is already running": "running",
    "the cluster knows node": "moved",
    "CorruptionError": "rebuild",
    "removed: ": "removed",
    errors.OUTDATED_COPY: "outdated",
}
"""The short name of a message is that of the first phrase that it contains."""


def combinations(**choices):
    return [dict(zip(choices, each, strict=True)) for each in product(*choices.values())]


FOREIGN = ("silent", "same", "other", "other-unused", "other-invalid", "other-elsewhere", "third")
FAMILIES = {
    "founding": (
        {"own": "none", "n3": "silent"},
        combinations(
            flag=("", "join", "rejoin", "auto_join"),
            has_log=BOTH,
            n2=("new", "other", "other-without-n1", "other-waiting", "other-waiting-for-three"),
        ),
        [{}],
    ),
    "stranger": (
        {"waits_for_n4": True, "n3": "same-unused"},
        combinations(
            has_writes=BOTH,
            n2=("silent", "same", "same-unused", "other"),
            n4=("silent", "new", "same", "other", "other-misnamed"),
        ),
        [
            {"n4": "silent"},
            {"n4": "third", "n2": "silent"},
            {"n2": "same"},
            {"waits_for_n4": False},
        ],
    ),
    "former": (
        {},
        combinations(
            own=("plain", "recovered"),
            has_leader=BOTH,
            flag=("", "auto_join"),
            n5=(
                *("silent", "searching", "new", "same", "older", "unrecovered", "split", "rival"),
                *("other", "other-invalid"),
            ),
        ),
        [{"n5": "silent"}],
    ),
    "superseded": (
        {},
        combinations(cut_off=BOTH, names_peers=BOTH, n2=FOREIGN, n3=FOREIGN[:4]),
        [{}],
    ),
    "outdated": (
        {"data": "outdated", "cut_off": True, "n3": "silent"},
        combinations(
            own=("plain", "recovered"),
            was_called=BOTH,
            n1=("silent", "this-process", "same", "other"),
            n2=("silent", "same", "leaderless", "without-n1", "n1-moved", "unrecovered", "other"),
        ),
        [{}],
    ),
    "together": (
        {"waits_for_n4": True, "cut_off": True, "has_log": False, "n1": "this-process"},
        combinations(
            own=("none", "recovered"),
            data=("current", "outdated", "left-behind"),
            n2=("same-unused", "without-n1", "other-without-n1", "other"),
            n3=("silent", "other"),
            n4=("silent", "other"),
            n5=("silent", "split", "rival"),
        ),
        [{}],
    ),
}
"""For each family: what its situations share, how they differ, and what changes after a while."""


def name_of(message):
    return next(name for phrase, name in NAMES.items() if phrase in message)


def verdict_of(node):
    if node.ending:
        return " ".join(["exit", name_of(node.ending), *node.rebuilds_from])
    words = [f"refuse {name_of(node.refusal)}" if node.refusal else "serve"]
    words += [f"warn {name_of(each)}" for each in node.warnings]
    words += [f"call {address}" for (address,) in node.called.values()]
    return ", ".join(words + ["tell clients"] * node.is_founded_by_mistake)


async def verdicts(situation, change):
    """Returns the verdicts at the start, after the first tick, later on, and after `change`."""
    node = FakeNode(situation)
    found = [verdict_of(node)]
    for ticks in (1, 2 * TICKS_PER_S):
        await node.run(ticks)
        found.append(verdict_of(node))
    if change:
        node.enter(replace(situation, **change))
        await node.run(2 * TICKS_PER_S)
        found.append(verdict_of(node))
    return found


def spelled(fields):
    return " ".join(f"{name}={value}" for name, value in fields.items())


async def table_of(family):
    shared, differences, changes = FAMILIES[family]
    lines = []
    for fields, change in product(differences, changes):
        with capture_logs():
            found = await verdicts(Situation(**shared, **fields), change)
        then = f" then {spelled(change)}" if change else ""
        lines.append(f"{family} {spelled(fields)}{then}: {' > '.join(found)}")
    return lines


@pytest.mark.parametrize("family", FAMILIES)
async def test_each_situation_has_its_recorded_verdicts(family):
    recorded = [line for line in RECORDED.read_text().splitlines() if line.startswith(family)]
    assert await table_of(family) == recorded
