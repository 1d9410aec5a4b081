"""Finds the voters that could take over a group from its leader, and that could elect one.

A leader that is still able to lead hands over only if a majority can vote in time. That also holds
for the return to a preferred leader. An election that needs a slow disk or a lossy link stops reads
for many seconds.
"""

from __future__ import annotations

from collections.abc import Callable

from kvstore.cluster.fitness.bad_links import STALLED_PERIODS_MIN
from kvstore.cluster.fitness.slow_disk import SLOWER_FACTOR
from kvstore.cluster.ids import META_GROUP, GroupId, MemberId, ReplicaId, replica_of
from kvstore.cluster.partition.placement import TransferCandidates
from kvstore.cluster.raft.quorum import is_majority
from kvstore.replica.host import Host
from kvstore.replica.replica import Replica


def transfer_candidates(host: Host, replica: Replica) -> TransferCandidates:
    """Returns the voters that could take over from the leader `replica`, each with its lag.

    These are the fit voters. Without any, they are the voters that are at least willing to lead.
    """
    willing = _willing_lags(host, replica)
    return TransferCandidates(_fit_lags(host, replica, willing) or willing)


def voluntary_candidates(host: Host, replica: Replica) -> TransferCandidates:
    """Returns the voters that may take over from the leader `replica` if it could also stay.

    A candidate needs two majorities. One must vote in time, because nobody serves reads during the
    election. The other must be fit, or at least serve the candidate better than it serves this node
    (`_helps_successor`), because otherwise the handover would gain nothing.
    """
    lags, links = _fit_lags(host, replica, _willing_lags(host, replica)), host.links

    def votes(voter: ReplicaId, successor: ReplicaId) -> bool:
        if voter == links.me and _is_gathered_on(host, successor) and serves(voter, successor):
            return True  # the operator has asked for this election, however bad the link is
        return voter in lags or _votes_promptly(host, voter, successor)

    def serves(voter: ReplicaId, successor: ReplicaId) -> bool:
        if voter == links.me:
            return host.contacts.is_fit_to_lead(voter) and _can_vote_in_time(host, voter)
        return voter in lags or _helps_successor(host, voter, successor)

    def has_majority(successor: ReplicaId, counts: Callable[[ReplicaId, ReplicaId], bool]) -> bool:
        def supports(member: MemberId) -> bool:
            voter = replica_of(member)
            return voter == successor or (
                not links.is_cut(successor, voter) and counts(voter, successor)
            )

        return is_majority(replica.core.configuration, supports)

    ready = [peer for peer in lags if has_majority(peer, votes) and has_majority(peer, serves)]
    return TransferCandidates({peer: lags[peer] for peer in ready})


def _helps_successor(host: Host, peer: ReplicaId, successor: ReplicaId) -> bool:
    """Returns whether `peer` would serve `successor` better than it serves this node.

    That holds if only this node is cut off from `peer`, or if this node's disk, CPU or links are so
    bad that the peer's trouble is the smaller one.
    """
    links = host.links
    if links.is_cut(links.me, peer):
        return links.still_reaches(successor, peer)
    probe = links.last_probe(peer)
    if probe is None or probe.has_backlog or not _can_store_entries(host, peer):
        return False
    if links.is_unfit or links.is_short_of_cpu:
        return True  # even a peer with a slow disk confirms reads at once
    is_much_faster = SLOWER_FACTOR * _sync_s(host, peer) < _sync_s(host, links.me)
    return is_much_faster and not _can_vote_in_time(host, links.me)


def _votes_promptly(host: Host, voter: ReplicaId, candidate: ReplicaId) -> bool:
    """Returns whether the disk and the link of `voter` let its vote reach `candidate` in time."""
    links = host.links
    if voter == links.me:
        round_trips = 1.5  # the order to campaign must cross this node's link first
    elif links.is_cut(links.me, voter):
        return links.still_reaches(candidate, voter)
    elif _can_store_entries(host, voter):
        round_trips = 1.0
    else:
        return False
    link, back = links.figures(candidate, voter), links.figures(voter, candidate)
    travel_s = round_trips * max(link.round_trip_s, back.round_trip_s)
    margin_s = max(2 * _sync_s(host, voter), links.tick_s)  # a timeout may end one tick early
    return (
        max(link.stalled_s, back.stalled_s) < STALLED_PERIODS_MIN * links.period_s
        and travel_s + margin_s < links.period_s
    )


def _is_gathered_on(host: Host, node: ReplicaId) -> bool:
    """Returns whether `kvstore leaders gather` has named `node` or its zone."""
    cluster_map = host.meta.map
    if cluster_map is None or not cluster_map.gathered_on:
        return False
    return node in cluster_map.replicas_named(cluster_map.gathered_on)


def _can_store_entries(host: Host, peer: ReplicaId) -> bool:
    return host.contacts.can_store_entries(peer, host.config.election_ticks_min)


def _can_vote_in_time(host: Host, node: ReplicaId) -> bool:
    """Returns whether `node` can finish a sync and persist its vote before a transfer times out.

    Afterwards a new leader would lack entries, and depose the old one without winning.
    """
    return 2 * _sync_s(host, node) <= host.links.period_s


def has_backlog(host: Host, group: GroupId, peer: ReplicaId, match: int) -> bool:
    """Returns whether `peer`, which has stored the log of `group` up to `match`, is seconds late in
    storing or in applying entries. A node applies those of the meta group before all others."""
    probe = host.links.last_probe(peer)
    applies_late = probe is not None and probe.has_backlog and group != META_GROUP
    return applies_late or host.commit_history.is_backlog(group, match)


def _willing_lags(host: Host, replica: Replica) -> dict[ReplicaId, int]:
    """Returns the lag of each other voter that is heard from, and does not call itself unfit."""
    core = replica.core
    lags = {
        replica_of(peer.replica): core.last_index - peer.match
        for peer in core.status().peers
        if peer.replica in core.configuration.voters
    }
    return {
        peer: lag
        for peer, lag in lags.items()
        if host.contacts.is_fit_to_lead(peer)
        and host.links.can_take_over(peer)
        and host.admission.silence_ticks(peer) < host.config.election_ticks_min
    }


def _fit_lags(host: Host, replica: Replica, willing: dict[ReplicaId, int]) -> dict[ReplicaId, int]:
    """Narrows the `willing` voters by what this node sees before they have confirmed it."""
    last = replica.core.last_index
    return {
        peer: lag
        for peer, lag in willing.items()
        if _can_vote_in_time(host, peer) and not has_backlog(host, replica.group, peer, last - lag)
    }


def _sync_s(host: Host, node: ReplicaId) -> float:
    """Returns how long the log writes of `node` have lately taken; 0 if that is unknown."""
    if node == host.links.me:
        return host.links.sync_s or 0.0
    probe = host.links.last_probe(node)
    return 0.0 if probe is None else probe.sync_s or 0.0
