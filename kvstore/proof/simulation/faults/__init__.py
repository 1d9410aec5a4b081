"""The faults of a run, and the profiles that choose among them.

`context.py` shows how a fault is declared, and `injector.py` starts and ends faults.

- Network: lost, duplicated, reordered and late messages; nodes and clients cut off, in one or both
  directions; slow links; resets.
- Disk: unsynced data lost or torn, down to 64 bytes; failed writes and syncs; full, slow or stuck
  disks; bit rot, detected or silent.
- Engine: refuses writes for a while; flushes just before a power loss.
- Leaders: hang, or are cut off while clients write to them.
- Nodes: power loss of one or all, SIGKILL, SIGTERM, pauses; lost data, with and without `--rejoin`.
- Clocks: rates from 0.8 to 1.25, jumps, wrong wall clocks.
- Nodes that come and go (profile `elastic`): new ones join; others are drained, removed, declared
  dead or replaced; rebalancing is paused.
- Copied data: a second process with the data of a node starts beside it, at another address or with
  the same settings. A copy starts when it is outdated, in the node's place or beside it.
- Clones (profile `clones`): all volumes run as a second cluster, whose last node calls the first.
- Clients: cancel calls, have short deadlines, vanish and return.
- Moves: partitions get other members, and some moves are reverted (profile `moves`).
- Snapshots (profile `transfers`): moves with slow snapshots, whose receivers and senders are killed
  and whose senders step down in mid-transfer.
- Users (profile `users`): authentication is on, and users lose and regain roles, prefixes and
  tokens. Within a second, every connected node must enforce the change.
"""

from typing import Final

from kvstore.errors import ConfigurationError
from kvstore.proof.simulation.config import FaultProfile, WorkerWorkloads
from kvstore.proof.simulation.faults import (
    addresses,
    copies,
    machines,
    moves,
    network,
    nodes,
    outdated,
    reshaping,
)
from kvstore.proof.simulation.faults.context import FAULT_KINDS

_DECLARING_MODULES: Final = (
    addresses,
    copies,
    machines,
    moves,
    network,
    nodes,
    outdated,
    reshaping,
)
"""These fill FAULT_KINDS when they are loaded. Naming them loads them with lazy imports too."""


def _kinds_of(*profiles: str) -> tuple[str, ...]:
    """Returns the names of the kinds of fault that are declared for any of `profiles`."""
    names = [
        name for each in profiles for name, kind in FAULT_KINDS.items() if each in kind.profiles
    ]
    return tuple(dict.fromkeys(names))


_BASIC_KINDS: Final = _kinds_of("network", "disk", "crashes", "pauses", "clocks")
PROFILES: Final = {
    profile.name: profile
    for profile in (
        FaultProfile("calm", ()),
        FaultProfile("network", _kinds_of("network"), noisy_network=True),
        FaultProfile("disk", _kinds_of("disk")),
        FaultProfile("crashes", _kinds_of("crashes")),
        FaultProfile("pauses", _kinds_of("pauses")),
        FaultProfile("clocks", _kinds_of("clocks"), drifting_clocks=True),
        FaultProfile(
            "moves",
            (*_BASIC_KINDS, *_kinds_of("moves")),
            noisy_network=True,
            drifting_clocks=True,
            required_kinds=("move",),
        ),
        FaultProfile(
            "transfers",
            (*_BASIC_KINDS, *_kinds_of("moves")),
            noisy_network=True,
            drifting_clocks=True,
            required_kinds=("move",),
            interrupts_snapshots=True,
            slow_reads_share=0.2,
        ),
        FaultProfile(
            "elastic",
            _BASIC_KINDS,
            noisy_network=True,
            drifting_clocks=True,
            elastic_share=1.0,
            elastic_kinds=_kinds_of("elastic"),
        ),
        FaultProfile(
            "wide",
            _BASIC_KINDS,
            noisy_network=True,
            drifting_clocks=True,
            elastic_share=1.0,
            elastic_kinds=_kinds_of("elastic"),
            cluster_sizes=(8, 9, 10),
        ),
        FaultProfile(
            "users",
            _BASIC_KINDS,
            noisy_network=True,
            auth_share=1.0,
            required_kinds=("isolate", "one way"),
        ),
        FaultProfile(
            "busy", _BASIC_KINDS, noisy_network=True, drifting_clocks=True, busy_share=1.0
        ),
        FaultProfile(
            "mixed",
            (*_BASIC_KINDS, *_kinds_of("moves"), "configure"),
            noisy_network=True,
            drifting_clocks=True,
            required_kinds=("configure",),
            workers=WorkerWorkloads.MIXED,
            upgrade_share=0.0,
        ),
        FaultProfile(
            "snapshots",
            (*_BASIC_KINDS, *_kinds_of("moves")),
            noisy_network=True,
            drifting_clocks=True,
            required_kinds=("move", "kill"),
            workers=WorkerWorkloads.MIXED,
            snapshots=True,
            slow_reads_share=0.2,
            upgrade_share=0.0,
        ),
        FaultProfile(
            "slow-reads",
            (*_BASIC_KINDS, *_kinds_of("moves")),
            noisy_network=True,
            drifting_clocks=True,
            required_kinds=("move",),
            workers=WorkerWorkloads.MIXED,
            slow_reads_share=1.0,
            upgrade_share=0.0,
        ),
        FaultProfile(
            "thin-links",
            (*_BASIC_KINDS, *_kinds_of("moves")),
            workers=WorkerWorkloads.MIXED,
            upgrade_share=0.0,
            cluster_sizes=(3, 3, 3, 3, 3, 3, 4, 5),
            has_thin_links=True,
        ),
        FaultProfile(
            "overload",
            _kinds_of("crashes", "pauses"),
            workers=WorkerWorkloads.MIXED,
            upgrade_share=0.0,
            is_overloaded=True,
        ),
        FaultProfile(
            "upgrade",
            _BASIC_KINDS,
            noisy_network=True,
            workers=WorkerWorkloads.MIXED,
            upgrade_share=1.0,
        ),
        FaultProfile(
            "coordination", _BASIC_KINDS, noisy_network=True, workers=WorkerWorkloads.COORDINATION
        ),
        FaultProfile(
            "clones",
            _kinds_of("crashes", "pauses", "clones"),
            required_kinds=("cloned cluster",),
            upgrade_share=0.0,
        ),
        FaultProfile("recovery", (), noisy_network=True, is_disaster=True),
        FaultProfile("progress", (), workers=WorkerWorkloads.CONTENTION, upgrade_share=0.0),
        FaultProfile(
            "everything",
            _BASIC_KINDS,
            noisy_network=True,
            drifting_clocks=True,
            busy_share=0.15,
            elastic_share=0.1,
            auth_share=0.1,
            elastic_kinds=_kinds_of("elastic"),
        ),
    )
}
"""All profiles, by name."""


def profile_named(name: str) -> FaultProfile:
    """Returns the profile called `name`. Raises ConfigurationError if there is none."""
    profile = PROFILES.get(name)
    if profile is None:
        raise ConfigurationError(f"profile is {name!r}; it must be one of {', '.join(PROFILES)}")
    return profile
