"""Chooses between the two branches that a rollback of volumes leaves of a group's log.

The *older* branch belongs to a rolled-back node, and to the nodes that have gone on with it. The
*newer* one belongs to a *witness*, which has seen more of that node than the node remembers
(watermarks.py). Both branches use the same terms, indexes and revisions after their fork.

A recovery keeps the branch that clients have written since the fork. If they have written both,
each choice loses acknowledged writes, and the operator decides. A branch counts as written unless
the nodes' notes show otherwise, so a missing note costs a question, and no data.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import Enum
from itertools import permutations
from typing import Final

from kvstore.cluster.ids import META_GROUP, GroupId, PartitionId, ReplicaId, group_of, partition_of
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.survivor_reports import (
    SurvivingReplica,
    Survivor,
    TransactionPart,
    can_elect,
    newest_replicas,
)
from kvstore.cluster.watermarks import LogProgress, LogStart

_UNKNOWN: Final = LogStart(0, 0)


class Branch(Enum):
    """One side of a rollback. The values are those of `kvstore recover --keep`."""

    NEWER = "newer"
    OLDER = "older"


@dataclass(frozen=True, slots=True)
class Loss:
    """Says that a choice drops a copy of `group` with writes that the kept copy lacks."""

    group: GroupId
    dropped: ReplicaId
    kept: ReplicaId
    revision: int
    """Both copies have the changes up to this revision."""


@dataclass(frozen=True, slots=True)
class Choice:
    """What a recovery does with the copies of one group."""

    kept: Mapping[ReplicaId, SurvivingReplica]
    dropped: Mapping[ReplicaId, SurvivingReplica]
    """The copies of the other branch."""
    saved: frozenset[ReplicaId]
    """The nodes that must save their dropped copy."""
    losses: tuple[Loss, ...]


@dataclass(frozen=True, slots=True)
class _Fork:
    """Evidence that the nodes `older` have another log of a group than the node `newer`."""

    older: frozenset[ReplicaId]
    newer: ReplicaId
    point: LogStart
    """Both logs are the same at least up to here."""
    is_older_written: bool
    is_newer_written: bool
    decided: Branch | None
    """The branch that an interrupted recovery has chosen."""


class Branches:
    """The forks in the logs of the survivors, and what follows from keeping either branch."""

    def __init__(self, survivors: Sequence[Survivor]) -> None:
        self._nodes = {each.node.replica: each for each in survivors}
        maps = [each.map for each in survivors if each.map is not None]
        latest = max(maps, key=lambda each: each.recovery_index)
        groups = [META_GROUP, *[group_of(info.partition) for info in latest.partitions]]
        self._holders = {group: _holders(survivors, group) for group in groups}
        self._forks = {
            group: list(_forks(holders, group, latest)) for group, holders in self._holders.items()
        }
        self._written = {
            node
            for group, forks in self._forks.items()
            for fork in forks
            if fork.is_older_written and group != META_GROUP
            for node in fork.older
        }
        """The rolled-back nodes that have gone on with a client's write."""
        self.choices: Final = {
            keep: {group: self._choose(group, keep) for group in groups} for keep in Branch
        }
        """What becomes of each group's copies if the cluster keeps either branch."""
        self.losses: Final = {
            keep: tuple([loss for each in self.choices[keep].values() for loss in each.losses])
            for keep in Branch
        }
        self.without_loss: Final = next((keep for keep in Branch if not self.losses[keep]), None)
        """The branch to keep, or None if both choices lose writes."""

    def older_among(self, sources: Mapping[PartitionId, ReplicaId]) -> tuple[PartitionId, ...]:
        """Returns the partitions whose source is on an older branch than another one's source."""
        nodes = sorted(set(sources.values()))
        older = {one for one, other in permutations(nodes, 2) if self._is_older(one, other)}
        return tuple([partition for partition, node in sources.items() if node in older])

    def fork_between(self, one: ReplicaId, other: ReplicaId, group: GroupId) -> LogStart | None:
        """Returns up to where two nodes agree on the log of `group`, as far as is known, or None
        unless they are on different branches."""
        for node, witness in permutations((self._nodes[one], self._nodes[other])):
            if _is_rolled_back(node, witness):
                older = _rolled_back_branch(self._holders[group], node, witness)
                return _fork_point(older, witness, group)
        return None

    def shared_commits(self, keep: Branch) -> Iterator[TransactionPart]:
        """Yields the parts of the transactions that dropped copies show as committed before the
        fork, and so in both branches."""
        for group, choice in self.choices[keep].items():
            shared = min([fork.point.index for fork in self._forks[group]], default=0)
            for copy in choice.dropped.values():
                yield from [part for part in copy.commits if 0 < part.commit_index <= shared]

    def _is_older(self, one: ReplicaId, other: ReplicaId) -> bool:
        return _is_rolled_back(self._nodes[one], self._nodes[other])

    def _choose(self, group: GroupId, keep: Branch) -> Choice:
        holders = self._holders[group]
        dropped: set[ReplicaId] = set()
        saved: set[ReplicaId] = set()
        losing: list[tuple[_Fork, list[Survivor]]] = []
        for fork in self._forks[group]:
            keeps_older = self._keeps_older(fork, group, keep)
            losers = frozenset([fork.newer]) if keeps_older else fork.older
            is_written = fork.is_newer_written if keeps_older else fork.is_older_written
            dropped |= losers
            # Saving the newer copy of a partition in any case guards against a wrong note.
            if is_written or (keeps_older and group != META_GROUP):
                saved |= losers
            if is_written and fork.decided is None:
                losing.append((fork, [self._nodes[each] for each in sorted(losers)]))
        kept = newest_replicas(
            [each for each in holders if each.node.replica not in dropped], group
        )
        if holders and not kept:  # the nodes contradict each other, as those of two clones do
            kept, saved = newest_replicas(holders, group), dropped
        losses = {
            Loss(group, min(newest_replicas(nodes, group)), min(kept), fork.point.revision): None
            for fork, nodes in losing
            if not any(each.node.replica in kept for each in nodes)
        }
        others = {each: self._nodes[each].copies[group] for each in sorted(dropped - kept.keys())}
        return Choice(kept, others, frozenset(saved.difference(kept)), tuple(losses))

    def _keeps_older(self, fork: _Fork, group: GroupId, keep: Branch) -> bool:
        if fork.decided is not None:
            return fork.decided is Branch.OLDER
        if group == META_GROUP:
            # No transaction spans users and keys, so the choice need not undo a change of users.
            return fork.is_older_written and (keep is Branch.OLDER or not fork.is_newer_written)
        # A rolled-back node that has not gone on with the others has neither branch's writes.
        has_gone_on = not self._written.isdisjoint(fork.older)
        is_written = fork.is_older_written or fork.newer not in self._written
        return keep is Branch.OLDER and has_gone_on and is_written


def _holders(survivors: Sequence[Survivor], group: GroupId) -> list[Survivor]:
    """Returns the survivors that have entries of `group`. For the meta group, they need a map."""
    holders = [each for each in survivors if group in each.copies and each.copies[group].last_index]
    return [each for each in holders if group != META_GROUP or each.map is not None]


def _forks(holders: Sequence[Survivor], group: GroupId, latest: ClusterMap) -> Iterator[_Fork]:
    """Yields the forks between the logs of `holders`. `latest` is the map of the last recovery."""
    witnesses: set[ReplicaId] = set()
    for node, witness in permutations(holders, 2):
        if _is_rolled_back(node, witness):
            witnesses.add(witness.node.replica)
            yield _fork(_rolled_back_branch(holders, node, witness), witness, group, latest)
    # A node can be left behind without such evidence, for example by nodes of an older release.
    others = [each for each in holders if not each.history.is_left_behind]
    for each in holders:
        is_apart = each.history.is_left_behind and each.node.replica not in witnesses
        if is_apart and can_elect(others, group):
            fork = _fork(others, each, group, latest)
            is_known = group == META_GROUP
            yield fork if is_known else replace(fork, is_older_written=True, is_newer_written=True)


def _is_rolled_back(node: Survivor, witness: Survivor) -> bool:
    """Returns whether `witness` has seen a batch that the commit log of `node` no longer has."""
    seen = witness.history.watermarks.get(node.node.replica)
    if seen is None or LogProgress(node.history.runs, 0).writer_of(seen.batch) in (0, seen.run):
        return False
    # Otherwise a recovery has replaced the log that the witness has seen.
    return _recovery_index(node) <= _recovery_index(witness) or witness.map is None


def _recovery_index(node: Survivor) -> int:
    return 0 if node.map is None else node.map.recovery_index


def _rolled_back_branch(
    holders: Sequence[Survivor], node: Survivor, witness: Survivor
) -> list[Survivor]:
    """Returns those `holders` that are `node`, or have met it since the rollback that `witness`
    proves."""
    replica, log = node.node.replica, LogProgress(node.history.runs, 0)
    seen = witness.history.watermarks[replica]
    branch: list[Survivor] = []
    for each in holders:
        met = each.history.watermarks.get(replica, seen)
        if each is node or (met.run > seen.run and log.writer_of(met.batch) == met.run):
            branch.append(each)
    return branch


def _fork(older: Sequence[Survivor], newer: Survivor, group: GroupId, latest: ClusterMap) -> _Fork:
    """Returns where the logs of `group` fork, and which of them clients have written since.

    Enforces invariant M4 of docs/internals/protocols.md.
    """
    ids, point = frozenset([each.node.replica for each in older]), _fork_point(older, newer, group)
    if group == META_GROUP:
        own = max([each.history for each in older], key=lambda each: each.access_epoch)
        if point is _UNKNOWN:
            written = (own.access != newer.history.access, own.access != newer.history.access)
        else:
            written = own.access_epoch > point.revision, newer.history.access_epoch > point.revision
    else:
        is_written = any(each.copies[group].written_run > _seen_run(each, newer) for each in older)
        written = is_written, _has_writes_after(newer.copies[group], point)
    decided = _decided(older, newer, group, latest)
    return _Fork(ids, newer.node.replica, point, written[0], written[1], decided)


def _decided(
    older: Sequence[Survivor], newer: Survivor, group: GroupId, latest: ClusterMap
) -> Branch | None:
    """Returns the branch that a recovery has chosen before it was interrupted, or None.

    A repeated run must stay with that branch, which some nodes may already serve.
    """
    if not 0 < newer.history.frozen_since <= latest.recovery_index:
        return None  # the last recovery has not frozen this fork
    chosen = () if group == META_GROUP else latest.replicas_of(partition_of(group))
    for each in older:
        if each.node.replica in chosen or _recovery_index(each) == latest.recovery_index:
            return Branch.OLDER
    return Branch.NEWER


def _seen_run(node: Survivor, witness: Survivor) -> int:
    """Returns the last run of `node` that `witness` has seen, which precedes all runs since the
    rollback. Returns 0 if there is none, or if the node's clock was put back too."""
    seen, runs = witness.history.watermarks.get(node.node.replica), node.history.runs
    if seen is None or not runs:
        return 0
    is_same_log = _recovery_index(node) == _recovery_index(witness)
    later = LogProgress(runs, 0).writer_of(seen.batch) if is_same_log else runs[-1].id
    return 0 if 0 < later < seen.run else seen.run


def _fork_point(older: Sequence[Survivor], witness: Survivor, group: GroupId) -> LogStart:
    """Returns the latest point of the log of `group` that is known to precede the rollback."""
    points = [_UNKNOWN]
    for node in older:
        seen_run, copy = _seen_run(node, witness), node.copies[group]
        if not _is_rolled_back(node, witness) or node.history.runs[0].id > seen_run:
            continue  # the node cannot tell which of its runs was the first after the rollback
        first_run = min([run.id for run in node.history.runs if run.id > seen_run], default=0)
        for start in copy.starts:
            if start.run > first_run:
                break
            if start.index or group == META_GROUP:
                points.append(start)
            elif start.term == copy.last_term:  # the group has had no leader since
                points.append(replace(start, index=copy.last_index, revision=copy.revision))
    return max(points, key=lambda each: (each.index, each.revision, each.run))


def _has_writes_after(copy: SurvivingReplica, point: LogStart) -> bool:
    """Returns whether a client may have changed `copy` after `point`."""
    last = copy.last_write
    if last is None:
        return True
    if last.term <= point.term and last.index <= point.index:
        return False
    return not (last.is_applied and copy.revision == point.revision)
