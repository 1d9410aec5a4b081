"""How the members of a group come to be those that the map wants: one step at a time.

```
  members        wanted      step
  ───────        ──────      ────
  1 2 3          1 4 3       4 becomes a learner
  1 2 3 + 4      1 4 3       none, until 4 has caught up; then the voters become 1 4 3
```

A group never has fewer voters than are wanted, as long as it has members to spare: who is to go
stays until whoever takes the place has caught up. Replacing one by the other is one change, by
joint consensus (dissertation 4.3), in which the group is never smaller than before.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from kvstore.cluster.ids import MemberId


@dataclass(frozen=True, slots=True)
class Members:
    """Who belongs to a group; what is under way to become another is none."""

    voters: frozenset[MemberId]
    learners: frozenset[MemberId] = frozenset()


def membership_step(
    members: Members, wanted: Members, lags: Mapping[MemberId, int], lag_max: int
) -> Members | None:
    """The next step from `members` to `wanted`; None: nothing for now.

    `lags`: the entries that each member still misses, by its leader's account; 0 for the leader,
    and nothing for those that it has not heard of lately. A learner that is heard of and misses at
    most `lag_max` has caught up and may vote (4.2.1). In a short log a dead one would seem to have
    caught up, too. Each step follows from what is there alone, so it may be asked for by one leader
    after another.
    """
    missing = wanted.voters - members.voters
    learners = (missing | wanted.learners) - members.voters
    if learners != members.learners:
        # By itself: a change of the voters has to wait while too few of them answer.
        return Members(members.voters, learners)
    ready = {member for member in missing if lags.get(member, lag_max + 1) <= lag_max}
    staying = (members.voters & wanted.voters) | ready
    # Those that miss least stay longest, and those that are silent go first.
    leaving = sorted(
        members.voters - wanted.voters,
        key=lambda member: (member not in lags, lags.get(member, 0), member),
    )
    voters = staying | set(leaving[: max(0, len(wanted.voters) - len(staying))])
    step = Members(voters, ((missing - ready) | wanted.learners) - voters)
    return None if step == members else step


def meta_step(members: Members, wanted: Members, lags: Mapping[MemberId, int]) -> Members | None:
    """The same for the meta group, whose members may have died just before they were chosen.

    A member that lacks nothing has acknowledged the map that names it, so it was alive afterwards.
    That must be so for each new voter, and for a majority of all who vote after the step.
    """
    step = membership_step(members, wanted, lags, lag_max=0)
    if step is None or step.voters == members.voters:
        return step
    alive = sum(lags.get(voter) == 0 for voter in step.voters)
    return step if 2 * alive > len(step.voters) else None
