"""Each disaster runbook saves what the manual says, and leaves the cluster protected."""

from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest

from tests.drills import runbooks
from tests.drills.drill import Drill
from tests.drills.repairs import Source

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]

SEEDS = 36
RECOVERIES = {
    **{f"partitions-{s}": partial(runbooks.lose_majority, source=s, nodes=4) for s in Source},
    **{f"majority-{s}": partial(runbooks.lose_majority, source=s, nodes=3) for s in Source},
    **{f"rollback-{s}": partial(runbooks.roll_back, source=s) for s in Source},
}
KINDS: dict[str, Callable[[Drill], None]] = {
    **{f"refill-{s}": partial(RECOVERIES[f"partitions-{s}"], refills=True) for s in Source},
    "all-file": partial(runbooks.lose_all_nodes, source=Source.FILE),
    "all-archive": partial(runbooks.lose_all_nodes, source=Source.ARCHIVE),
    "site-returns": partial(runbooks.lose_site, returns=True),
    "site-rebuilt": partial(runbooks.lose_site, returns=False),
    "rehearsal": runbooks.rehearse,
    "undo": runbooks.undo_mistake,
    "uneven-idle": partial(runbooks.roll_back_unevenly, writer=None),
    "uneven-written": partial(runbooks.roll_back_unevenly, writer="client"),
    "uneven-gateway": partial(runbooks.roll_back_unevenly, writer="gateway"),
}


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("kind", RECOVERIES)
def test_a_return_to_one_moment_keeps_every_rule(kind: str, seed: int, tmp_path: Path) -> None:
    with closing(Drill(tmp_path, 2 * list(RECOVERIES).index(kind) + seed)) as drill:
        RECOVERIES[kind](drill)


@pytest.mark.parametrize(
    ("kind", "seed"), [(list(KINDS)[seed % len(KINDS)], seed) for seed in range(SEEDS)]
)
def test_a_drill_loses_only_what_the_manual_admits(kind: str, seed: int, tmp_path: Path) -> None:
    with closing(Drill(tmp_path, seed)) as drill:
        KINDS[kind](drill)
