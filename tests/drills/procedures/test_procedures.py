"""The manual's procedures lose nothing and end in a healthy cluster, even with slips."""

from contextlib import closing

import pytest

from tests.drills.procedures import maintenance, membership
from tests.drills.procedures.fleet import Fleet, Slip
from tests.drills.procedures.plan import PAIRS, draw

pytestmark = [pytest.mark.process, pytest.mark.timeout(900)]

DRILLS = {
    "sample": [
        (membership.change_address, Slip.OLD_MACHINE),
        (membership.grow, Slip.UNEDITED),
        (membership.remove, Slip.MISSPELT),
        (membership.replace_disk, Slip.NONE),
        (maintenance.restart, Slip.OLD_MACHINE),
    ],
    **{f"seed{seed}": draw(seed) for seed in range(len(PAIRS))},
}


@pytest.mark.parametrize("name", DRILLS)
def test_procedures_with_slips_lose_no_write(name, tmp_path):
    with closing(Fleet(tmp_path, [*DRILLS].index(name))) as fleet:
        fleet.install()
        for procedure, slip in DRILLS[name]:
            print(f"{procedure.__name__}, with the slip {slip}")  # noqa: T201 - for a failure
            procedure(fleet, slip)
            fleet.judge()
        assert fleet.writer.failures == []
