"""Finds the voters that could take over a group from its leader, and that could elect one.

A leader that is still able to lead hands over only if the fit voters are a majority. That also
holds for the return to a preferred leader. An election that needs a slow disk stops reads for many
seconds, although reads need no disk.
"""

from __future__ import annotations

from kvstore.cluster.fitness.bad_links import STALLED_PERIODS_MIN
from kvstore.cluster.fitness.slow_disk import SLOWER_FACTOR
from kvstore.cluster.ids import META_GROUP, GroupId, ReplicaId, replica_of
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

    A candidate must reach a majority of fit voters. Otherwise the election would wait for a slow
    voter while nobody serves reads, and every later write would wait for that voter too. A voter
    that cannot take over may still count towards that majority (`_helps_successor`).
    """
    lags, links = _fit_lags(host, replica, _willing_lags(host, replica)), host.links
    is_fit = host.contacts.is_fit_to_lead(links.me) and _can_vote_in_time(host, links.me)

    def counts(voter: ReplicaId, successor: ReplicaId) -> bool:
        if voter == links.me:
            return is_fit
        if voter == successor:
            return True
        if links.is_cut(successor, voter):
            return False
        return voter in lags or _helps_successor(host, replica, voter, successor)

    def can_be_elected(successor: ReplicaId) -> bool:
        configuration = replica.core.configuration
        return is_majority(configuration, lambda voter: counts(replica_of(voter), successor))

    return TransferCandidates({peer: lag for peer, lag in lags.items() if can_be_elected(peer)})


def _helps_successor(host: Host, replica: Replica, peer: ReplicaId, successor: ReplicaId) -> bool:
    """Returns whether `peer` would serve `successor` better than it serves this node.

    That holds if only this node is cut off from `peer`, or if this node's disk, CPU or links are so
    bad that the peer's trouble is the smaller one.
    """
    links = host.links
    if links.is_cut(links.me, peer):
        return links.still_reaches(successor, peer)
    probe = links.last_probe(peer)
    if (
        probe is None
        or probe.has_backlog
        or not host.contacts.can_store_entries(peer, host.config.election_ticks_min)
    ):
        return False
    if (links.is_unfit or links.is_short_of_cpu) and not probe.is_unfit:
        # However slow its disk is, the peer confirms reads at once.
        return _is_elected_promptly(host, replica, successor)
    return (
        _votes_promptly(host, peer, links.me, 1)
        and not _can_vote_in_time(host, links.me)
        and SLOWER_FACTOR * _sync_s(host, peer) < _sync_s(host, links.me)
    )


def _is_elected_promptly(host: Host, replica: Replica, successor: ReplicaId) -> bool:
    """Returns whether a majority of the votes would reach `successor` in time."""
    links = host.links

    def votes(voter: ReplicaId) -> bool:
        if voter == links.me:  # the order to campaign must cross this node's link first
            return _votes_promptly(host, voter, successor, 1.5)
        return voter == successor or (
            host.contacts.can_store_entries(voter, host.config.election_ticks_min)
            and not links.is_cut(successor, voter)
            and _votes_promptly(host, voter, successor, 1)
        )

    return is_majority(replica.core.configuration, lambda voter: votes(replica_of(voter)))


def _votes_promptly(host: Host, voter: ReplicaId, candidate: ReplicaId, round_trips: float) -> bool:
    """Returns whether the disk of `voter`, and so many `round_trips` over its link, let its vote
    reach `candidate` in time."""
    links = host.links
    link, back = links.figures(candidate, voter), links.figures(voter, candidate)
    travel_s = round_trips * max(link.round_trip_s, back.round_trip_s)
    return (
        link.stalled_s < STALLED_PERIODS_MIN * links.period_s
        and travel_s + 2 * _sync_s(host, voter) < links.period_s
    )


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
