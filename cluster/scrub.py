"""Compares the state hashes that the replicas of a group computed at the same applied index.

The same log produces the same state, so differing hashes indicate corruption. Replicas that
disagree with the majority are reported as damaged. If no hash has a majority, no replica is blamed.
"""

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from enum import IntEnum, unique

from kvstore.cluster.ids import MemberId
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.quorum import is_majority


@unique
class Outcome(IntEnum):
    """The result of comparing the state hashes of a group's replicas (a scrub).

    The values are sent over the wire: never renumber them.
    """

    PENDING = 0
    """The comparison is still waiting for responses."""
    AGREED = 1
    """All members have the same state."""
    PARTIAL = 2
    """All members that responded have the same state, but some did not respond."""
    DIVERGED = 3
    """Some members disagree with the majority or cannot read their state."""
    UNDECIDED = 4
    """The states differ, and none has a majority."""
    FORGOTTEN = 5
    """The comparison was never started or is no longer tracked."""

    @property
    def is_mismatch(self) -> bool:
        """Whether the outcome shows that some replica is damaged."""
        return self in (Outcome.DIVERGED, Outcome.UNDECIDED)


@dataclass(frozen=True, slots=True)
class HashComparison:
    """The result of comparing the state hashes of a group's members: which hash is correct, and
    which members are damaged or did not respond."""

    outcome: Outcome
    hash: int | None
    """The hash of the state considered correct, or None if there is no such state."""
    suspects: tuple[MemberId, ...] = ()
    """The damaged members if DIVERGED, or all members that responded if UNDECIDED. Sorted."""
    silent: tuple[MemberId, ...] = ()
    """The members that did not respond, sorted."""


def compare_hashes(
    configuration: Configuration, hashes: Mapping[MemberId, int | None]
) -> HashComparison:
    """Compares the state `hashes` that a group's members reported, to find damaged replicas.

    A hash of None means that the replica could not read its state. Only voters count toward a
    majority (of both voter sets during joint consensus, dissertation 4.3), but learners can be
    reported as damaged too. Hashes from non-members are ignored.
    """
    members = sorted(configuration.members)
    reported = {member: hashes[member] for member in members if member in hashes}
    silent = tuple(member for member in members if member not in reported)
    damaged = tuple(member for member, found in reported.items() if found is None)
    found = sorted({each for each in reported.values() if each is not None})
    if len(found) <= 1:
        correct = found[0] if found else None
        if damaged:
            return HashComparison(Outcome.DIVERGED, correct, damaged, silent)
        return HashComparison(Outcome.PARTIAL if silent else Outcome.AGREED, correct, (), silent)
    for each in found:
        if is_majority(configuration, _has_hash(reported, each)):
            suspects = tuple(member for member, own in reported.items() if own != each)
            return HashComparison(Outcome.DIVERGED, each, suspects, silent)
    return HashComparison(Outcome.UNDECIDED, None, tuple(reported), silent)


def _has_hash(reported: Mapping[MemberId, int | None], value: int) -> Callable[[MemberId], bool]:
    return lambda voter: reported.get(voter) == value
