"""Decides how an unfit node gives up its leaderships to the voters of successors.py.

A leader that is cut off from a voter relies on what the other voters hear from it. If that voter
cannot receive from them, the handover can stop reads for some seconds.

A leader whose files were deleted hands over only to a majority that has its files. Such nodes
accept no entries, and may be unable to store a vote, so an election could leave no leader for the
last backup. The price is that writes wait 1.5 s longer if only one node is affected.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final

from kvstore.cluster.fitness.stuck_disk import DiskTimeout
from kvstore.cluster.ids import META_GROUP, GroupId, ReplicaId
from kvstore.cluster.partition.spread import spread

TRANSFERS_MAX: Final = 2
"""After this many failed transfers, a leader with bad links steps down."""


@dataclass(frozen=True, slots=True)
class TransferLeadership:
    """The decision to transfer leadership to replica `to`."""

    to: ReplicaId


@dataclass(frozen=True, slots=True)
class StepDown:
    """The decision to step down without waiting for a successor."""


def spread_successors(
    successors: Mapping[GroupId, Sequence[ReplicaId]], other_leaders: Sequence[ReplicaId]
) -> dict[GroupId, list[ReplicaId]]:
    """Reorders the `successors` of each group, so that the first ones make the leaders even.

    `other_leaders` has the leader of each partition that is not handed over. The meta group has
    little work, and does not count.
    """
    groups = [group for group, options in successors.items() if options and group != META_GROUP]
    takers = {each for group in groups for each in successors[group]}
    fixed: list[Sequence[ReplicaId]] = [[leader] for leader in other_leaders if leader in takers]
    chosen = spread(fixed + [successors[group] for group in groups])[len(fixed) :]
    ordered = {group: list(options) for group, options in successors.items()}
    for group, first in zip(groups, chosen, strict=True):
        ordered[group] = [first, *[each for each in successors[group] if each != first]]
    return ordered


def plan_step_down(
    timeout: DiskTimeout,
    *,
    writing_ticks: int,
    successors: Sequence[ReplicaId],
    attempt: int,
    others_can_elect: bool,
    has_bad_links: bool = False,
) -> TransferLeadership | StepDown | None:
    """Decides how an unfit leader gives up leadership; None means not yet.

    `writing_ticks` is the age of the leader's current log write. `successors` are the voters that
    are nearly caught up, recently active and fit to lead; each `attempt`, counted from 0, picks the
    next of them, since a transfer may fail. Over bad links, every transfer may expire, so the
    leader then steps down. Pass `has_bad_links` only if a successor can be elected in time.

    `others_can_elect` says whether the other voters are believed to form a majority that can
    persist its votes. Without one, a stuck disk lets no other node be elected, and stepping down
    would only stop reads, which need no disk.
    """
    if writing_ticks >= timeout.stuck_ticks and not others_can_elect:
        return None
    if writing_ticks >= timeout.step_down_ticks:
        return StepDown()
    if has_bad_links and attempt >= TRANSFERS_MAX:
        return StepDown()
    if successors:
        return TransferLeadership(successors[attempt % len(successors)])
    return None
