"""A running cluster is upgraded but for one node, downgraded and upgraded in full, without a
rebuild or a failed call.

`make test-upgrade` installs the last release and runs this.
"""

from contextlib import closing

import pytest

from tests.compat.released import RELEASED
from tests.drills.procedures import maintenance, membership
from tests.drills.procedures.fleet import Fleet, Slip

pytestmark = [
    pytest.mark.chaos,
    pytest.mark.process,
    pytest.mark.timeout(1200),
]

SLIPS = (Slip.INTERRUPTED, Slip.REPEATED, Slip.OTHER_DOWN)


def test_a_cluster_can_go_back_to_the_last_release_and_forward_again(tmp_path):
    assert RELEASED, "run this by `make test-upgrade`"
    with closing(Fleet(tmp_path, 0, RELEASED)) as fleet:
        fleet.install()
        maintenance.install_release(fleet, Slip.NONE, "", left_out=1)
        for python in (RELEASED, ""):
            maintenance.install_release(fleet, Slip.NONE, python)
        fleet.judge()
        assert fleet.writer.failures == []


@pytest.mark.parametrize("slip", SLIPS)
def test_upgrades_and_a_downgrade_with_a_slip_keep_the_refusal_of_outdated_copies(slip, tmp_path):
    assert RELEASED, "run this by `make test-upgrade`"
    with closing(Fleet(tmp_path, SLIPS.index(slip), RELEASED)) as fleet:
        fleet.install()
        maintenance.install_release(fleet, slip, "", left_out=1)
        maintenance.install_release(fleet, slip, RELEASED)
        membership.replace_disk(fleet, Slip.NONE)
        fleet.judge()
        maintenance.install_release(fleet, Slip.NONE, "")
        maintenance.restart(fleet, Slip.OLD_MACHINE)
        fleet.judge()
        assert fleet.writer.failures == []
