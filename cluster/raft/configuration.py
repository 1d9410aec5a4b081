"""The membership of a Raft group (dissertation chapter 4).

```
              voters change: C_old,new               committed: leave
   SIMPLE ─────────────────────────────▶ JOINT ─────────────────────────▶ SIMPLE
     │ ▲                     voters: the new ones; outgoing: the old ones
     └─┘ only learners change
```

In a *joint* configuration (4.3), every decision needs a majority of both `voters` and `outgoing`.
Neither the old nor the new voters can then decide alone while replicas learn of the change at
different times. *Learners* (4.2.1) receive entries, but do not vote or count toward a quorum.
"""

from dataclasses import dataclass

from kvstore.cluster.ids import MemberId

_NO_MEMBERS: frozenset[MemberId] = frozenset()


@dataclass(frozen=True, slots=True)
class MembershipChange:
    """A group's target membership. Raises ValueError if voters are missing or overlap learners."""

    voters: frozenset[MemberId]
    learners: frozenset[MemberId] = _NO_MEMBERS

    def __post_init__(self) -> None:
        if not self.voters:
            raise ValueError("a group has at least one voter")
        both = self.voters & self.learners
        if both:
            raise ValueError(f"{sorted(both)} cannot be voters and learners at once")


@dataclass(frozen=True, slots=True)
class Configuration:
    """The voters and learners of a Raft group. Raises ValueError if the sets are inconsistent.

    A joining replica has an empty configuration until it hears from the group's leader, and does
    not campaign meanwhile. Implements `VoterSets`.
    """

    voters: frozenset[MemberId] = _NO_MEMBERS
    outgoing: frozenset[MemberId] = _NO_MEMBERS
    """The previous voters during joint consensus; otherwise empty."""
    learners: frozenset[MemberId] = _NO_MEMBERS
    demoted: frozenset[MemberId] = _NO_MEMBERS
    """The `outgoing` voters that become learners when joint consensus ends. Until then they vote,
    and are not listed in `learners`."""

    def __post_init__(self) -> None:
        if not self.voters and (self.outgoing or self.learners):
            raise ValueError("a group has at least one voter")
        both = self.learners & (self.voters | self.outgoing)
        if both:
            raise ValueError(f"{sorted(both)} cannot be voters and learners at once")
        if not self.demoted <= self.outgoing - self.voters:
            raise ValueError(f"not all of {sorted(self.demoted)} are outgoing voters")

    @property
    def is_joint(self) -> bool:
        """Whether the group is in joint consensus, and so needs majorities of old and new
        voters."""
        return bool(self.outgoing)

    @property
    def all_voters(self) -> frozenset[MemberId]:
        """All members that have a vote, including outgoing voters."""
        return self.voters | self.outgoing

    @property
    def members(self) -> frozenset[MemberId]:
        """All members that receive entries: voters, outgoing voters and learners."""
        return self.voters | self.outgoing | self.learners

    def is_voter(self, replica: MemberId) -> bool:
        """Returns whether `replica` is a voter, counting the outgoing voters of a joint
        consensus."""
        return replica in self.voters or replica in self.outgoing

    def peers_of(self, replica: MemberId) -> tuple[MemberId, ...]:
        """Returns all members other than `replica`, in a deterministic order."""
        return tuple(sorted(self.members - {replica}))

    def with_change(self, change: MembershipChange) -> Configuration:
        """Returns the next configuration toward `change`: joint if the voters differ, else final.

        Must not be called on a joint configuration, as only one change may run at a time (4.3).
        """
        if change.voters == self.voters:
            return Configuration(self.voters, learners=change.learners)
        return Configuration(
            change.voters,
            outgoing=self.voters,
            learners=change.learners - self.voters,
            demoted=change.learners & self.voters,
        )

    def leave_joint(self) -> Configuration:
        """Returns the configuration that ends joint consensus, with only the new voters (4.3)."""
        return Configuration(self.voters, learners=self.learners | self.demoted)
