"""Computes the steps that bring a group's membership in line with the cluster map.

```
  members        wanted      step
  ───────        ──────      ────
  1 2 3          1 4 3       4 becomes a learner
  1 2 3 + 4      1 4 3       none, until 4 has caught up; then the voters become 1 4 3
```

A group never has fewer voters than wanted while it has members to spare: a departing voter stays
until its replacement has caught up. The swap is a single joint consensus change (dissertation 4.3),
so the group never shrinks in between.
"""

from collections.abc import Mapping
from dataclasses import dataclass

from kvstore.cluster.ids import MemberId


@dataclass(frozen=True, slots=True)
class Members:
    """The voters and learners of a group. Cannot represent a joint configuration."""

    voters: frozenset[MemberId]
    learners: frozenset[MemberId] = frozenset()


def next_membership(
    members: Members, wanted: Members, lags: Mapping[MemberId, int], lag_max: int
) -> Members | None:
    """Returns the next membership on the way from `members` to `wanted`.

    Returns None if no change is due now. `lags` maps each member to the number of entries
    that it lacks, as the leader knows it (0 for the leader itself). `lags` must omit
    members that were not heard from recently, because with a short log even a dead member
    would appear caught up. A learner with a lag of at most `lag_max` may be promoted
    (4.2.1). Each step depends only on the current state, so a new leader can continue the
    sequence.
    """
    missing = wanted.voters - members.voters
    learners = (missing | wanted.learners) - members.voters
    if learners != members.learners:
        # Change learners in a separate step, as a voter change is blocked while too few respond.
        return Members(members.voters, learners)
    ready = {member for member in missing if lags.get(member, lag_max + 1) <= lag_max}
    staying = (members.voters & wanted.voters) | ready
    # Silent voters are removed first, and those with the smallest lag last.
    leaving = sorted(
        members.voters - wanted.voters,
        key=lambda member: (member not in lags, lags.get(member, 0), member),
    )
    voters = staying | set(leaving[: max(0, len(wanted.voters) - len(staying))])
    step = Members(voters, ((missing - ready) | wanted.learners) - voters)
    return None if step == members else step


def next_meta_membership(
    members: Members, wanted: Members, lags: Mapping[MemberId, int]
) -> Members | None:
    """Returns the meta group's next membership on the way to `wanted`, or None if none is due.

    This is stricter than `next_membership`, because a node may have died just before it was
    chosen as a voter. Each new voter must have no lag at all, and the same must hold for a
    majority of the resulting voters. A member without lag has acknowledged the cluster map
    that names the new voters, which proves that it was alive after they were chosen.
    """
    step = next_membership(members, wanted, lags, lag_max=0)
    if step is None or step.voters == members.voters:
        return step
    alive = sum(lags.get(voter) == 0 for voter in step.voters)
    return step if 2 * alive > len(step.voters) else None
