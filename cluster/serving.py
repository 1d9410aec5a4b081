"""Decides what a running node does about the clusters that other nodes report.

Once a second, the node gathers facts, calls `decide_serving`, and acts. The first row that applies
gives the step:

| the node finds that | it then |
| --- | --- |
| its data are outdated, and it has no cluster map | exits |
| it is about to found a cluster beside an existing one | exits |
| most voters have become another cluster, as after a restore | exits |
| its data are outdated, and the cluster has replaced or removed it | ends like any such node |
| its data are outdated, and another process runs as this node | exits |
| its data are outdated, its groups can do without it, and it is reached | rebuilds its data |
| likewise, but the cluster knows it at another address | exits |
| a separately recovered part of its cluster responds | refuses clients |
| an initial node runs another cluster, and this one is empty | refuses clients |
| it has left its groups | refuses clients |
| lost nodes have removed a survivor in turn | warns |
| an initial node runs another cluster, and this one has data | warns |

A majority of the initial nodes can found a cluster. So if an operator grows a stopped cluster by
listing more initial nodes, the new nodes may found a second one. That shows only when an old node
is back. A second cluster with data only warns, because it may have been restored from a backup to
replace the first.

An outdated node waits while one of its groups has no leader, because all volumes may have been
rolled back, and `kvstore recover` then needs its data.
"""

from collections import Counter
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum, auto

from kvstore.cluster.errors import FOUNDED_BY_MISTAKE, OUTDATED_COPY
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.cluster.splits import describe_rival, describe_split


@dataclass(frozen=True, slots=True)
class Report:
    """The cluster that another node runs."""

    cluster_id: str
    nodes: Mapping[str, str]
    """The addresses of its nodes, by name."""
    is_waiting: bool = False
    """Whether one of its initial nodes has never taken part."""
    is_unused: bool = False
    """Whether it is waiting, and the reporting node has no writes."""


class Process(Enum):
    """The process that responds as this node, at the address that the cluster has for it."""

    NONE = auto()
    THIS = auto()
    OTHER = auto()


@dataclass(frozen=True, slots=True)
class OutdatedFacts:
    """What a node with outdated data has found out about its cluster."""

    newest: ClusterMap | None = None
    """The newest map that a peer has."""
    holder: Process = Process.NONE
    is_needed: bool = True
    """Whether one of the node's groups lacks a leader, or a majority of other voters."""
    was_called: bool = False
    """Whether a peer has called the node since it has left its groups."""


@dataclass(frozen=True, slots=True)
class Findings:
    """The second clusters that a node knows of. Each message is empty if there is no such one."""

    split: str = ""
    """Describes a separately recovered part of the cluster."""
    rival: str = ""
    """Describes lost nodes that have gone on as a cluster."""
    mistake: str = ""
    """Describes the cluster of `stranger`."""
    stranger: NodeInfo | None = None
    """An initial node that has responded from another cluster."""
    has_data: bool = False
    """Whether this cluster has been found to have writes while there was a stranger."""

    @property
    def is_founded_by_mistake(self) -> bool:
        """Whether this cluster is empty, and one of its initial nodes runs another."""
        return bool(self.mistake) and not self.has_data

    @property
    def warnings(self) -> list[str]:
        """The warnings for the node's status."""
        return [each for each in (self.split or self.rival, self.mistake) if each]


@dataclass(frozen=True, slots=True)
class ServingFacts:
    """What a running node knows. A node that is silent, or was not asked, is in no mapping."""

    me: ReplicaId
    name: str
    address: str
    """The address that the node's settings give it."""
    data_dir: str
    initial_nodes: Mapping[str, str]
    other_addresses: Collection[str]
    """The addresses of the other nodes that the settings name."""
    own: ClusterMap | None
    before: Findings
    """The findings of the previous verdict."""
    has_log: bool = True
    """Whether the node has entries of the meta group."""
    has_writes: bool = False
    """Whether this node, or another one of its cluster, has writes."""
    is_cut_off: bool = False
    """Whether the node lacks contact with a majority of the meta group's voters."""
    absence: str = ""
    """Why the node has left its groups, if it has."""
    outdated: OutdatedFacts | None = None
    """Set if the node's data are outdated."""
    reports: Mapping[str, Report] = field(default_factory=dict)
    """By address: those of the other voters or, without a map, of the other initial nodes."""
    unstarted: Mapping[str, str] = field(default_factory=dict)
    """By name, the ids of the clusters of the initial nodes that have never taken part."""
    former: Mapping[ReplicaId, ClusterMap | None] = field(default_factory=dict)
    """The maps at the addresses of removed nodes. None stands for a node without data."""


class Step(Enum):
    """What a running node does until its next verdict."""

    SERVE = auto()
    WARN = auto()
    """Serves, and has warnings in its status."""
    REFUSE = auto()
    """Refuses calls on keys."""
    EXIT = auto()
    """Exits, and leaves its data alone."""
    LEAVE = auto()
    """Ends like any node that its cluster has replaced or removed."""
    REBUILD = auto()
    """Sets its data aside, and asks for a new replica id."""


@dataclass(frozen=True, slots=True)
class Verdict:
    """A step, and what goes with it."""

    step: Step
    reason: str = ""
    """Why the node refuses or exits, and what to do."""
    findings: Findings = field(default_factory=Findings)
    to_call: tuple[ReplicaId, ...] = ()
    """The removed nodes at whose addresses something runs that must learn of this cluster."""


def decide_serving(facts: ServingFacts) -> Verdict:
    """Returns what the node does until it has new facts."""
    own = facts.own
    if own is None:
        return _decide_without_map(facts)
    if reason := _why_superseded(facts, own):
        return Verdict(Step.EXIT, reason)
    if facts.outdated and (ending := _end_outdated(facts, own, facts.outdated)):
        return ending
    maps = [each for each in facts.former.values() if each is not None]
    findings = replace(
        _find_stranger(facts, own),
        split=next(filter(None, [describe_split(own, each) for each in maps]), ""),
        rival=next(filter(None, [describe_rival(own, each) for each in maps]), ""),
    )
    to_call = tuple([each for each, found in facts.former.items() if _must_learn_of(own, found)])
    mistake = findings.mistake if findings.is_founded_by_mistake else ""
    if reason := findings.split or mistake or facts.absence:
        return Verdict(Step.REFUSE, reason, findings, to_call)
    return Verdict(Step.WARN if findings.warnings else Step.SERVE, "", findings, to_call)


def why_not_to_found(
    name: str, initial_nodes: Mapping[str, str], reports: Mapping[str, Report]
) -> str:
    """Returns why the new node `name` must not act as an initial node, or "" if it may. `reports`
    are those of the other initial nodes, by address.

    If the settings named one old node and two new ones, the new ones would be a majority and would
    found a second cluster. Clients that know all three nodes would then write to either cluster.
    """
    for other, address in initial_nodes.items():
        report = reports.get(address)
        if report is None or not report.nodes:
            continue
        if name not in report.nodes:
            return (
                f"initial-nodes names {other}, whose cluster was founded without {name} (it has"
                f" {', '.join(report.nodes)}): to join it, start this node with --join {address} in"
                " place of --initial-nodes"
            )
        if report.is_waiting and {*report.nodes} != {*initial_nodes}:
            first = ",".join([f"{each}={at}" for each, at in report.nodes.items()])
            return (
                f"the cluster of {other} was founded with another list, and waits for this node:"
                f" start it with --initial-nodes {first}"
            )
    return ""


def cluster_of_majority(reports: Collection[Report], nodes: int) -> str:
    """Returns the id of the cluster that most of `nodes` nodes run, by their `reports`, or "".

    An unused cluster does not count, because it may have been founded by mistake.
    """
    counts = Counter([each.cluster_id for each in reports])
    in_use = [each.cluster_id for each in reports if not each.is_unused]
    return next((cluster_id for cluster_id in in_use if 2 * counts[cluster_id] > nodes), "")


def _decide_without_map(facts: ServingFacts) -> Verdict:
    if facts.outdated:
        return _exit_as_outdated(facts, "that copy is from before the cluster was created")
    reason = why_not_to_found(facts.name, facts.initial_nodes, facts.reports)
    if reason and not facts.has_log:
        return Verdict(Step.EXIT, reason)
    return Verdict(Step.REFUSE if facts.absence else Step.SERVE, facts.absence)


def _why_superseded(facts: ServingFacts, own: ClusterMap) -> str:
    """Returns a message if most voters run another cluster, or else "".

    Such a node can never serve again, but new clients could take their cluster map from it.
    """
    foreign = {
        node.address: report
        for node in own.nodes
        if (report := facts.reports.get(node.address)) and report.cluster_id != own.cluster_id
        if node.replica in own.voters and report.nodes.get(node.node_id) == node.address
    }
    other = cluster_of_majority([*foreign.values()], len(own.voters))
    # An operator who wants to recover these data leaves the other cluster out of the settings.
    is_named = any(address in foreign for address in facts.other_addresses)
    if not (other and is_named and facts.is_cut_off):
        return ""
    return (
        f"the data in {facts.data_dir} belong to cluster {own.cluster_id}, but most of its nodes"
        f" now run cluster {other}. Keep the data. Move them away, and start with --rejoin, or with"
        " --join if that cluster does not list this node. To run `kvstore recover` on these data,"
        " name only this node in --initial-nodes"
    )


def _end_outdated(facts: ServingFacts, own: ClusterMap, outdated: OutdatedFacts) -> Verdict | None:
    """Returns how a node with outdated data ends, or None if it waits."""
    newest = outdated.newest
    if newest is None or newest.recovery_index < own.recovery_index:
        return None
    node = newest.replica(facts.me)
    if node is None:
        return Verdict(Step.LEAVE) if newest.has_replaced(facts.me) else None
    return _give_way(facts, node, outdated)


def _give_way(facts: ServingFacts, node: NodeInfo, outdated: OutdatedFacts) -> Verdict | None:
    """Returns how an outdated node ends that its cluster lists as `node`, or None if it waits."""
    if outdated.holder is Process.OTHER:
        return _exit_as_outdated(facts, f"node {node.node_id} is already running at {node.address}")
    if outdated.is_needed:
        return None
    is_own_address = node.address == facts.address
    # Behind NAT, only the calls of other nodes may show that the address leads here.
    if outdated.holder is Process.THIS or (is_own_address and outdated.was_called):
        return Verdict(Step.REBUILD)
    if is_own_address:
        return None
    return _exit_as_outdated(facts, f"the cluster knows node {node.node_id} at {node.address}")


def _exit_as_outdated(facts: ServingFacts, finding: str) -> Verdict:
    return Verdict(
        Step.EXIT,
        f"this node {OUTDATED_COPY} in {facts.data_dir}, and {finding}. If this machine is retired,"
        " disable its service. If all volumes were rolled back, run `kvstore recover --rolled-back"
        f" --lost {facts.name}` with every node that has exited, and then add those nodes again on"
        " empty directories. If only this node's newer data are lost, move these away, and start"
        " the node with --rejoin",
    )


def _find_stranger(facts: ServingFacts, own: ClusterMap) -> Findings:
    """Returns the findings about an initial node that runs another cluster."""
    before = facts.before
    has_data = before.has_data or facts.has_writes
    # An empty cluster keeps refusing, so that clients do not come here while the stranger restarts.
    if before.is_founded_by_mistake and before.stranger in own.unstarted_nodes:
        return replace(before, has_data=has_data)
    for node in own.unstarted_nodes:
        cluster_id = facts.unstarted.get(node.node_id, "")
        if cluster_id not in ("", own.cluster_id):
            mistake = _describe_mistake(own, node, cluster_id)
            return Findings(mistake=mistake, stranger=node, has_data=has_data)
    return Findings(has_data=before.has_data)


def _describe_mistake(own: ClusterMap, stranger: NodeInfo, cluster_id: str) -> str:
    name, address = stranger.node_id, stranger.address
    names = ", ".join([node.node_id for node in own.nodes if node.incarnation])
    return (
        f"{FOUNDED_BY_MISTAKE}: the initial node {name} at {address} belongs to cluster"
        f" {cluster_id}. Back up both clusters, each through its own endpoints. To go on with the"
        f" data of {name}, restart {names} with empty directories and --join {address}. To go on"
        f" with the data of {names}, restart {name} with an empty directory and their"
        " --initial-nodes"
    )


def _must_learn_of(own: ClusterMap, found: ClusterMap | None) -> bool:
    """Returns whether a node with the map `found` must learn of the cluster `own`.

    A node without data then joins it instead of founding another, and a removed node exits. Nodes
    that a recovery has declared lost are left alone. A recovered copy of one volume would otherwise
    stop the cluster from which the copy was taken.
    """
    if found is None:
        return True
    is_same_history = (found.cluster_id, found.lineage) == (own.cluster_id, own.lineage)
    return is_same_history and found.epoch < own.epoch
