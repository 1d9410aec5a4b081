"""The faults of a run, and the profiles that choose among them.

`scene.py` shows how a fault is declared, and `injector.py` starts and ends faults.
"""

from __future__ import annotations

from typing import Final

from kvstore.errors import ConfigurationError
from kvstore.proof.simulation.faults import (  # noqa: F401 - for KINDS
    addresses,
    copies,
    machines,
    moves,
    network,
    nodes,
    reshaping,
)
from kvstore.proof.simulation.faults.scene import KINDS
from kvstore.proof.simulation.shape import Guests, Profile


def _kinds_of(*profiles: str) -> tuple[str, ...]:
    """Returns the names of the kinds of fault that are declared for any of `profiles`."""
    names = [name for each in profiles for name, kind in KINDS.items() if each in kind.profiles]
    return tuple(dict.fromkeys(names))


_ALL: Final = _kinds_of("network", "disk", "crashes", "pauses", "clocks")
PROFILES: Final = {
    profile.name: profile
    for profile in (
        Profile("calm", ()),
        Profile("network", _kinds_of("network"), noisy_network=True),
        Profile("disk", _kinds_of("disk")),
        Profile("crashes", _kinds_of("crashes")),
        Profile("pauses", _kinds_of("pauses")),
        Profile("clocks", _kinds_of("clocks"), drifting_clocks=True),
        Profile(
            "moves",
            (*_ALL, *_kinds_of("moves")),
            noisy_network=True,
            drifting_clocks=True,
            always=("move",),
        ),
        Profile(
            "transfers",
            (*_ALL, *_kinds_of("moves")),
            noisy_network=True,
            drifting_clocks=True,
            always=("move",),
            cuts_snapshots=True,
        ),
        Profile(
            "elastic",
            _ALL,
            noisy_network=True,
            drifting_clocks=True,
            elastic=1.0,
            elastic_kinds=_kinds_of("elastic"),
        ),
        Profile(
            "wide",
            _ALL,
            noisy_network=True,
            drifting_clocks=True,
            elastic=1.0,
            elastic_kinds=_kinds_of("elastic"),
            sizes=(8, 9, 10),
        ),
        Profile("users", _ALL, noisy_network=True, guarded=1.0, always=("isolate", "one way")),
        Profile("busy", _ALL, noisy_network=True, drifting_clocks=True, busy=1.0),
        Profile(
            "mixed",
            (*_ALL, *_kinds_of("moves")),
            noisy_network=True,
            drifting_clocks=True,
            guests=Guests.MIXED,
            upgrades=0.0,
        ),
        Profile(
            "snapshots",
            (*_ALL, *_kinds_of("moves")),
            noisy_network=True,
            drifting_clocks=True,
            always=("move", "kill"),
            guests=Guests.MIXED,
            snapshots=True,
            upgrades=0.0,
        ),
        Profile("upgrade", _ALL, noisy_network=True, guests=Guests.MIXED, upgrades=1.0),
        Profile("recovery", (), noisy_network=True, is_disaster=True),
        Profile("progress", (), guests=Guests.CROWDS, upgrades=0.0),
        Profile(
            "everything",
            _ALL,
            noisy_network=True,
            drifting_clocks=True,
            busy=0.15,
            elastic=0.1,
            guarded=0.1,
            elastic_kinds=_kinds_of("elastic"),
        ),
    )
}
"""All profiles, by name."""


def profile_named(name: str) -> Profile:
    """Returns the profile called `name`. Raises ConfigurationError if there is none."""
    profile = PROFILES.get(name)
    if profile is None:
        raise ConfigurationError(f"profile is {name!r}; it must be one of {', '.join(PROFILES)}")
    return profile
