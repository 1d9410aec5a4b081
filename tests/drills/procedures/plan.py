"""The procedures, the slips that each can have, and the ones that a seed draws."""

from collections.abc import Callable
from random import Random

from tests.drills.procedures import maintenance, membership
from tests.drills.procedures.fleet import Fleet, Slip

Procedure = Callable[[Fleet, Slip], None]

_, MISSPELT, UNEDITED, INTERRUPTED, REPEATED, OTHER_DOWN, OLD_MACHINE = Slip
SLIPS: dict[Procedure, tuple[Slip, ...]] = {
    maintenance.restart: (MISSPELT, INTERRUPTED, REPEATED, OTHER_DOWN, OLD_MACHINE),
    maintenance.change_settings: (MISSPELT, INTERRUPTED, REPEATED),
    maintenance.renew_certificates: (MISSPELT, REPEATED, OTHER_DOWN),
    membership.grow: (UNEDITED, INTERRUPTED, OTHER_DOWN),
    membership.drain: (MISSPELT, INTERRUPTED, REPEATED, OTHER_DOWN),
    membership.remove: (MISSPELT, REPEATED, OLD_MACHINE),
    membership.replace_disk: (INTERRUPTED, OTHER_DOWN, OLD_MACHINE),
    membership.replace_machine: (UNEDITED, INTERRUPTED, REPEATED, OLD_MACHINE),
    membership.change_address: (INTERRUPTED, OTHER_DOWN, OLD_MACHINE),
}
PAIRS = [(procedure, slip) for procedure, slips in SLIPS.items() for slip in slips]


def draw(seed: int) -> list[tuple[Procedure, Slip]]:
    """Returns three steps. The last ones of successive seeds go through all pairs."""
    random = Random(seed)
    return [(random.choice([*SLIPS]), Slip.NONE), random.choice(PAIRS), PAIRS[seed % len(PAIRS)]]
