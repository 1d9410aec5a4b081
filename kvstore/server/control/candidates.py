"""Finds the voters that could take over a group from its leader (cluster/fitness/successors.py)."""

from kvstore.cluster.fitness.bad_links import is_gathered_on
from kvstore.cluster.fitness.successors import GroupView, VoterView, electable
from kvstore.cluster.ids import META_GROUP, GroupId, ReplicaId, replica_of
from kvstore.cluster.partition.placement import TransferCandidates
from kvstore.server.replica.host import Host
from kvstore.server.replica.replica import Replica


def transfer_candidates(host: Host, replica: Replica) -> TransferCandidates:
    """Returns the voters that could take over from the leader `replica`, which must leave.

    These are the fit voters. Without any, they are the voters that are at least willing to lead.
    """
    view, lags = _view_and_lags(host, replica)
    willing = {peer: lag for peer, lag in lags.items() if view.voters[peer].is_willing}
    return TransferCandidates({peer: lags[peer] for peer in lags if view.is_fit(peer)} or willing)


def voluntary_candidates(host: Host, replica: Replica) -> TransferCandidates:
    """Returns the voters that may take over from the leader `replica` if it could also stay."""
    view, lags = _view_and_lags(host, replica)
    ready = electable(view, replica.core.configuration)
    return TransferCandidates({peer: lag for peer, lag in lags.items() if peer in ready})


def has_backlog(host: Host, group: GroupId, peer: ReplicaId, match: int) -> bool:
    """Returns whether `peer`, which has stored the log of `group` up to `match`, is seconds late in
    storing or in applying entries. A node applies those of the meta group before all others."""
    probe = host.links.last_probe(peer)
    applies_late = probe is not None and probe.has_backlog and group != META_GROUP
    return applies_late or host.commit_history.is_backlog(group, match)


def _view_and_lags(host: Host, replica: Replica) -> tuple[GroupView, dict[ReplicaId, int]]:
    """Returns what the leader `replica` knows, and the lag of each other voter that will stay."""
    core, links, voters = replica.core, host.links, replica.core.configuration.voters
    last, peers = core.last_index, core.status().peers
    lags = {replica_of(each.replica): last - each.match for each in peers if each.replica in voters}
    nodes = sorted(map(replica_of, voters | core.configuration.outgoing))

    def view_of(node: ReplicaId) -> VoterView:
        is_me = node == links.me
        is_heard = host.admission.silence_ticks(node) < host.config.election_ticks_min
        report = links if is_me else links.last_probe(node)
        if not is_me and links.is_cut(links.me, node):
            can_vote_for = [each for each in nodes if links.still_reaches(each, node)]
        else:
            can_vote_for = nodes if host.can_store_entries(node) else []
        return VoterView(
            is_heard and host.contacts.is_fit_to_lead(node) and links.can_take_over(node),
            has_backlog(host, replica.group, node, last - lags.get(node, 0)),
            host.meta.map is not None and is_gathered_on(host.meta.map, node),
            0.0 if report is None else report.sync_s or 0.0,
            {each: links.figures(node, each) for each in nodes if each != node},
            can_vote_for,
        )

    views = {node: view_of(node) for node in nodes}
    return GroupView(links.me, views, links.period_s, links.tick_s), lags
