"""Summarizes the state of a cluster in one sentence. Pure."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum, unique
from statistics import mode
from typing import TYPE_CHECKING, Any, Final, Literal

from kvstore.client.admin.security import security_of
from kvstore.client.admin.status import (
    denies_access,
    halted_groups,
    is_frozen,
    is_outdated,
    nodes_without_zone,
    outdated_warnings,
    zones_of,
)
from kvstore.cluster.errors import (
    ASKED,
    BAD_LINKS,
    FOREIGN_DATA,
    FROZEN_ADVICE,
    NO_INODES,
    NO_MAJORITY_ADVICE,
    OUTDATED_COPY,
    RECOVERED_TWICE,
    SWITCHOVER,
)
from kvstore.cluster.ids import META_GROUP, GroupId, NodeId
from kvstore.codec.text import counted, prefix_option, to_cell

if TYPE_CHECKING:
    from kvstore.client.admin.status import ClusterStatus, NodeStatus, Shape
    from kvstore.codec.read_only import ReadOnlyPrefix

OVERLOAD_ADVICE: Final = (
    "new transactions, listings and locks wait, and some may be refused. Find the busiest callers"
    " with `kvstore hot --callers`, or add nodes"
)
NodeState = Literal[
    "down",
    "late",
    "rejoining",
    "unknown",
    "outdated",
    "frozen",
    "full",
    "degraded",
    "unfit",
    "overloaded",
    "draining",
    "joining",
    "up",
]
"""The states of a node that people see (docs/operate/monitoring.md)."""
_NAMED_MAX: Final = 3
_BEHIND_FROM_ENTRIES: Final = 2_000
"""A follower that lags by this many log entries is reported as catching up."""
_MACHINES_MIN: Final = 3
"""With fewer machines, one of them must hold a majority of each partition."""
_DISK_BOUND_SHARE: Final = 0.5
"""A node whose work waits for its disk this much of the time is reported as limited by it."""


@unique
class Severity(StrEnum):
    """The severity of a cluster's state, in increasing order."""

    GOOD = "good"
    NOTICE = "notice"
    """Everything works, but something needs attention."""
    WARNING = "warning"
    """Everything works, but the cluster tolerates fewer failures than before."""
    TROUBLE = "trouble"
    """Some keys cannot be read or written."""
    UNKNOWN = "unknown"
    """No node responds, or nodes deny access."""

    def is_worse_than(self, other: Severity) -> bool:
        """Returns whether this is more severe than `other`."""
        levels = [*Severity]
        return levels.index(self) > levels.index(other)


@dataclass(frozen=True, slots=True)
class HealthSummary:
    """The headline for a cluster's state, with its severity."""

    mood: Severity
    sentence: str
    more: tuple[str, ...] = ()
    """Further sentences on the consequences, and on what to do."""


def summarize_health(
    status: ClusterStatus | None, problem: str | None = None, *, is_refused: bool = False
) -> HealthSummary:
    """Summarizes the cluster's state. `problem` says why no node responds, and is None if any does.
    `is_refused` means that the nodes denied this user access.
    """
    if is_refused:
        advice = "Run this command again with a valid login."
        return _summarize_denial("The cluster denies you access", problem or "", advice)
    if status is None or problem is not None:
        return _summarize_no_response(status, problem)
    found = (
        _summarize_recovery(status)
        or _summarize_outdated(status)
        or _summarize_availability(status)
    )
    differences = tuple(f"N{each[1:]}." for each in security_of(status).warnings)
    if not differences:
        return found
    if found.mood.is_worse_than(Severity.NOTICE):
        return HealthSummary(found.mood, found.sentence, (*found.more, *differences))
    return HealthSummary(
        Severity.WARNING, "The nodes differ in their security", (*differences, *found.more)
    )


def _summarize_denial(sentence: str, problem: str, *more: str) -> HealthSummary:
    reason = f"{problem[:1].upper()}{problem[1:].removesuffix('.')}."
    return HealthSummary(Severity.UNKNOWN, sentence, (reason, *more))


def _summarize_recovery(status: ClusterStatus) -> HealthSummary | None:
    """Summarizes a split cluster or an unfinished recovery, if there is one."""
    if status.split:
        advice = f"{status.split[0].upper()}{status.split[1:]}."
        state = "was recovered twice" if RECOVERED_TWICE in status.split else "has split"
        return HealthSummary(Severity.TROUBLE, f"The cluster {state}", (advice,))
    for node in status.nodes:
        if node.problem and FOREIGN_DATA in node.problem:
            more = (f"T{node.problem[1:]}.", "Until then, new clients may use the wrong cluster.")
            return HealthSummary(Severity.TROUBLE, f"{node.node_id} {FOREIGN_DATA}", more)
    if frozen := status.frozen_nodes:
        sentence = f"{_format_names(frozen)} {'is' if len(frozen) == 1 else 'are'} frozen"
        advice = f"They wait for `kvstore recover` to finish: {FROZEN_ADVICE}."
        return HealthSummary(Severity.TROUBLE, f"{sentence} by a recovery", (advice,))
    return None


def _summarize_outdated(status: ClusterStatus) -> HealthSummary | None:
    """Summarizes the nodes that run on an outdated copy of their data, if there are any."""
    warnings = outdated_warnings(status)
    if not warnings:
        return None
    headline = f"A node {OUTDATED_COPY}"
    if not status.survival.unavailable:
        return HealthSummary(Severity.WARNING, headline, tuple(warnings))
    return HealthSummary(
        Severity.TROUBLE,
        f"{headline}, and the cluster {describe_survival(status)}",
        tuple(warnings),
    )


def _summarize_availability(status: ClusterStatus) -> HealthSummary:
    if denial := next((node.problem for node in status.nodes if denies_access(node)), None):
        return _summarize_denial(_describe_down_nodes(status), denial)
    halted = partitions_without_majority(status)
    is_heard = [node.is_heard for node in status.nodes if not node.is_reachable]
    if (halted and status.slow_nodes) or (is_heard and all(is_heard)):
        return _summarize_slow_nodes(status)
    if halted:
        return _summarize_lost_majority(status, halted)
    if unreachable_nodes(status):
        return _summarize_nodes_down(status)
    electing = _describe_elections(status)
    if electing:
        more = ("Their reads and writes wait a moment.", *_link_sentences(status))
        return HealthSummary(Severity.WARNING, electing, more)
    return _summarize_all_reachable(status)


def unreachable_nodes(status: ClusterStatus) -> list[NodeId]:
    """Returns the nodes that do not respond."""
    return [node.node_id for node in status.nodes if not node.is_reachable]


def node_state(status: ClusterStatus, node: NodeStatus) -> NodeState:
    """Returns the most urgent of a node's states."""
    if not node.is_reachable:
        return unreachable_state(node)
    troubles: dict[NodeState, object] = {
        "outdated": is_outdated(node),
        "frozen": is_frozen(node),
        "full": node.short_of_space,
        "degraded": node.node_id in status.badly_linked_nodes,
        "unfit": node.unfit_reason,
        "overloaded": node.overload_ms,
    }
    for state, applies in troubles.items():
        if applies:
            return state
    return (status.shape and membership_change(status.shape, node)) or "up"


def membership_change(placement: Shape, node: NodeStatus) -> Literal["draining", "joining"] | None:
    """Returns "draining" or "joining", or None for an ordinary member."""
    own = placement.nodes.get(node.node_id)
    if own is None:
        return None
    if own.is_draining:
        return "draining"
    return "joining" if own.partitions == own.coming and not placement.is_settled else None


def unreachable_state(node: NodeStatus) -> NodeState:
    """Returns the state of a node that gave no status: "unknown", "rejoining", "late" or "down"."""
    if denies_access(node):
        return "unknown"
    return "rejoining" if node.is_rejoining else "late" if node.is_heard else "down"


def partitions_without_majority(status: ClusterStatus) -> int:
    """Counts the partitions that have lost their majority."""
    return sum(group != META_GROUP for group in halted_groups(status))


def unconfirmed_partitions(status: ClusterStatus) -> int:
    """Counts the partitions for which no leader confirms a majority that can take writes."""
    return sum(group != META_GROUP for group in status.survival.unavailable)


def advice_on_majority(status: ClusterStatus) -> str:
    """Says what to do about a cluster that lacks a majority."""
    outdated = [node.node_id for node in status.nodes if is_outdated(node)]
    if not outdated:
        return NO_MAJORITY_ADVICE
    return (
        f"follow the advice on the outdated data of {_format_names(outdated)} in `kvstore status`"
    )


def describe_survival(status: ClusterStatus) -> str:
    """Says which losses of a node or a zone the cluster survives, in a phrase without subject."""
    survival = status.survival
    if survival.unavailable:
        return f"has no confirmed majority for {describe_groups(survival.unavailable)}"
    if survival.critical_nodes:
        return f"does not survive the loss of {_describe_losses(survival.critical_nodes)}"
    if survival.critical_zones:
        zones = _describe_losses(survival.critical_zones)
        return f"survives the loss of any one node, but not of zone {zones}"
    return f"survives the loss of any one node{' or zone' if zones_of(status) else ''}"


def _describe_losses(losses: Mapping[Any, Collection[GroupId]]) -> str:
    """Lists nodes or zones, the most critical first, each with the groups that would stop."""
    worst = sorted(losses, key=lambda name: -len(losses[name]))
    named = [f"{name} ({describe_groups(losses[name])})" for name in worst]
    return _format_names(named, "or")


def describe_groups(groups: Collection[GroupId]) -> str:
    """Counts Raft groups in words, such as "8 partitions and the meta group"."""
    partitions = sum(group != META_GROUP for group in groups)
    parts = [counted(partitions, "partitions", commas=True)] if partitions else []
    return " and ".join([*parts, "the meta group"] if META_GROUP in groups else parts)


def _replica_counts(status: ClusterStatus) -> list[tuple[int, int]]:
    """Returns each partition's number of reachable replicas, and of all replicas."""
    silent = frozenset(unreachable_nodes(status))
    return [
        (len(group.replicas) - len(silent.intersection(group.replicas)), len(group.replicas))
        for group in status.partitions
    ]


def lagging_nodes(status: ClusterStatus) -> dict[NodeId, int]:
    """Returns the nodes that are catching up, each with its largest lag in log entries."""
    found: dict[NodeId, int] = {}
    for group in status.partitions:
        for name, entries in (group.lag or {}).items():
            if entries >= _BEHIND_FROM_ENTRIES:
                found[name] = max(entries, found.get(name, 0))
    return found


def disk_bound_nodes(status: ClusterStatus) -> dict[NodeId, str]:
    """Returns the nodes that are limited by reads from their disks, each with advice."""
    return {
        node.node_id: f"waits for reads from its disk {share:.0%} of the time: raise"
        " --memory-bytes, add memory or nodes, or use a faster disk"
        for node in status.nodes
        if (share := node.disk_wait_share or 0.0) >= _DISK_BOUND_SHARE
    }


def describe_shared_machines(status: ClusterStatus) -> Iterator[str]:
    """Yields a sentence for each machine that holds a majority of some partition's replicas,
    although the cluster has enough machines to avoid that."""
    machines = {node.node_id: node.machine for node in status.nodes if node.machine}
    if len(set(machines.values())) < _MACHINES_MIN:
        return
    majorities: Counter[str] = Counter()
    for group in status.partitions:
        held = Counter(machines[name] for name in group.replicas if name in machines)
        majorities.update(each for each in held if held[each] > max(1, len(group.replicas) // 2))
    for machine, count in majorities.items():
        names = [name for name in machines if machines[name] == machine]
        yield (
            f"{_format_names(names)} share a machine, whose failure would stop {count} of"
            f" {len(status.partitions)} partitions: give all nodes of a machine the same --zone"
        )


def describe_missing_zones(status: ClusterStatus) -> Iterator[str]:
    """Yields a sentence if some nodes have a zone, and other running nodes have none."""
    down = unreachable_nodes(status)
    names = [name for name in nodes_without_zone(status) if name not in down]
    if names and status.shape:
        yield (
            f"the zone of {_format_names(names)} is unknown, and could be the one that fails:"
            f" restart {'it' if len(names) == 1 else 'each'} with --zone"
        )


def describe_read_only(entry: ReadOnlyPrefix) -> str:
    """Says which keys are read-only and why, and names the command that lifts the prefix."""
    state = f"{_keys_of(entry)} are read-only: {entry.reason.removesuffix('.')}"
    if "kvstore promote" in entry.reason:
        return state
    is_moved = SWITCHOVER in entry.reason
    is_standby = entry.owner == entry.prefix + b".kvstore-mirror" and not is_moved
    how = ", switch over to this cluster, or else let the two diverge" if is_moved else ""
    force = "" if is_standby else " --force"
    return (
        f"{state}. To allow writes again{how}: kvstore promote{force}{prefix_option(entry.prefix)}"
    )


def _keys_of(entry: ReadOnlyPrefix) -> str:
    return f"the keys with prefix {to_cell(entry.prefix)}" if entry.prefix else "all keys"


def _summarize_no_response(status: ClusterStatus | None, problem: str | None) -> HealthSummary:
    if status is None:
        _, _, asked = (problem or "").partition(ASKED)
        why = f"Asked: {asked}" if asked else problem or "Contacting the nodes."
        return HealthSummary(Severity.UNKNOWN, "No node has answered yet", (why,))
    nodes = len(status.nodes)
    sentence = "The node does not answer" if nodes == 1 else f"None of the {nodes} nodes answers"
    kept = (
        "They are down, paused or cut off from here. What was acknowledged is on their disks, and"
        " is served again when they are back."
    )
    return HealthSummary(Severity.UNKNOWN, sentence, (kept,))


def _summarize_lost_majority(status: ClusterStatus, halted: int) -> HealthSummary:
    of_all = len(status.partitions)
    what = "no partition" if halted == of_all else f"{halted:,} of {of_all:,} partitions"
    can = "can" if halted == of_all else "cannot"
    advice = (
        "What was acknowledged is on the disks of the nodes that are down: start these again. Only"
        " if their disks are gone for good, use `kvstore recover`."
    )
    if not any(node.is_reachable for node in status.nodes):
        advice = "No node has responded: they may be down, overloaded or cut off from here."
    elif all(node.is_reachable or node.is_rejoining for node in status.nodes):
        advice = (
            "A node without its data can rejoin only through a majority. Give the nodes their old"
            " disks back or, if these are gone for good, use `kvstore recover`."
        )
    more = f"The partitions have lost their quorum: a majority of their replicas. {advice}"
    return HealthSummary(
        Severity.TROUBLE, f"{_describe_down_nodes(status)}; {what} {can} be used", (more,)
    )


def _summarize_slow_nodes(status: ClusterStatus) -> HealthSummary:
    more = (
        f"Other nodes still hear from {_format_names(status.slow_nodes)}, so the cluster may be"
        " overloaded or cut off from here. Look again in a few seconds."
    )
    return HealthSummary(
        Severity.WARNING,
        f"{_format_names(unreachable_nodes(status))} did not respond in time",
        (more, *_link_sentences(status)),
    )


def _summarize_nodes_down(status: ClusterStatus) -> HealthSummary:
    rest = (
        _describe_elections(status) or _describe_degraded(status) or "no partition lacks a replica"
    )
    return HealthSummary(
        Severity.WARNING,
        f"{_describe_down_nodes(status)}; nothing was lost; {rest}",
        (_describe_usable(status), *_advice_on_down_nodes(status), *_link_sentences(status)),
    )


def _describe_usable(status: ClusterStatus) -> str:
    """Says what clients can do while all partitions have a majority of running nodes."""
    if _describe_elections(status):
        return "Their reads and writes wait a moment."
    if unconfirmed_partitions(status):
        return "Some reads and writes may wait or fail."
    return "All keys can be read." if status.read_only else "All keys can be read and written."


def _advice_on_down_nodes(status: ClusterStatus) -> Iterator[str]:
    """Yields what to do about the nodes that do not respond. A command ends its piece of advice."""
    stopped, drained = _stopped_nodes(status), _drained_nodes(status)
    needed = [name for name in stopped if name not in drained]
    if not stopped:
        yield "A node that rejoins copies its data from the others."
    elif len(needed) == 1:
        yield (
            f"Start {needed[0]} again, and it catches up automatically. If it will not come back:"
            f" {_replacement_advice(status, needed[0])}"
        )
    elif needed:
        yield f"Start {_format_names(needed)} again, and they catch up automatically."
    for name in [each for each in stopped if each in drained][:_NAMED_MAX]:
        yield f"{name} is empty, and can be removed: kvstore node remove {name}"


def _replacement_advice(status: ClusterStatus, dead: NodeId) -> str:
    """Returns advice on replacing a node. Removal needs other nodes to take its replicas."""
    remove = f"kvstore node remove {dead} --dead"
    shapes = status.shape.nodes if status.shape else {}
    candidates = {node.node_id for node in status.nodes if not node.short_of_space} - {
        name for name, shape in shapes.items() if shape.is_draining
    }
    held = [group.replicas for group in status.partitions if dead in group.replicas]
    if all(candidates.difference(replicas) for replicas in held):
        return remove
    return f"start it on an empty disk with --rejoin, or add a node with --join and then {remove}"


def _describe_elections(status: ClusterStatus) -> str:
    """Describes the partitions that are electing a leader; empty if there are none."""
    without = sum(group.leader is None for group in status.partitions)
    if not without:
        return ""
    return counted(
        without, "partitions choose new leaders", "partition chooses a new leader", commas=True
    )


def _describe_degraded(status: ClusterStatus) -> str:
    """Describes the partitions that lack replicas; empty if there are none."""
    short = [(up, members) for up, members in _replica_counts(status) if up < members]
    if not short:
        return ""
    up, members = min(short)
    least = "" if len(set(short)) == 1 else "at least "
    served = counted(len(short), "partitions are served", "partition is served", commas=True)
    return f"{served} by {least}{up} of {members} replicas"


def _summarize_all_reachable(status: ClusterStatus) -> HealthSummary:
    nodes, partitions = len(status.nodes), len(status.partitions)
    # Take the most common count, since a moving partition has an extra replica.
    replicas = mode(len(group.replicas) for group in status.partitions)
    shape = (
        f"{counted(nodes, 'nodes serve', 'node serves', commas=True)}"
        f" {counted(partitions, 'partitions', commas=True)},"
        f" {counted(replicas, 'replicas', commas=True)} of each."
    )
    troubles = [
        *_overload_warnings(status),
        *_link_warnings(status),
        *_disk_warnings(status),
        *_underreplication_warnings(status),
    ]
    notices, in_progress = [*_notices(status)], [*_background_work(status)]
    more = [sentence for _, sentence in notices]
    if troubles:
        meanwhile = [f"Meanwhile, {'; '.join(in_progress)}."] if in_progress else []
        return HealthSummary(
            Severity.WARNING, troubles[0], (*troubles[1:], *more, *meanwhile, shape)
        )
    headline = "; ".join(["All is well", *(phrase for phrase, _ in notices[:1]), *in_progress])
    return HealthSummary(Severity.NOTICE if notices else Severity.GOOD, headline, (*more, shape))


def describe_faulty_links(status: ClusterStatus, node: NodeId | None = None) -> str:
    """Describes the faulty links, or only those of `node`; empty if there are none."""
    problems = [
        link.problem
        for link in status.links
        if link.fault and node in (None, link.sender, link.receiver)
    ]
    hidden = len(problems) - _NAMED_MAX - 1
    return "; ".join(problems[: _NAMED_MAX + 1]) + (f"; and {hidden} more" if hidden > 0 else "")


def describe_degraded_links(status: ClusterStatus) -> str:
    """Names the nodes whose links degrade the cluster; empty if no link is faulty."""
    names = status.badly_linked_nodes
    part = "process or network" if _only_flaps(status) else "network"
    return f"the {part} of {_format_names(names)} is faulty" if names else ""


def _only_flaps(status: ClusterStatus) -> bool:
    return all(link.fault in ("", "flapping") for link in status.links)


def _link_sentences(status: ClusterStatus) -> Iterator[str]:
    if links := describe_faulty_links(status):
        yield f"Faulty links: {links}."


def _link_warnings(status: ClusterStatus) -> Iterator[str]:
    """Yields a headline, the links and advice if any link is faulty."""
    if degraded := describe_degraded_links(status):
        yield f"Degraded: {degraded}"
        yield from _link_sentences(status)
        if _only_flaps(status):
            yield (
                "Check the sender for swapping, CPU limits, crashes, network outages and a long"
                " --heartbeat-ms."
            )
        else:
            yield "Check firewalls, packet loss and the MTU on these links."


def describe_overload(status: ClusterStatus) -> str:
    """Names the overloaded nodes; empty if there are none."""
    names = status.overloaded_nodes
    return (
        f"{_format_names(names)} {'is' if len(names) == 1 else 'are'} overloaded" if names else ""
    )


def _overload_warnings(status: ClusterStatus) -> Iterator[str]:
    if headline := describe_overload(status):
        yield headline
        yield f"{OVERLOAD_ADVICE[0].upper()}{OVERLOAD_ADVICE[1:]}."


def _disk_warnings(status: ClusterStatus) -> Iterator[str]:
    """Yields a sentence for each node whose disk is full or that is unfit to lead."""
    for node in status.nodes:
        if NO_INODES in (node.unfit_reason or ""):
            yield f"{node.node_id} takes no writes: {NO_INODES}"
        elif node.short_of_space:
            yield f"The disk of {node.node_id} is full, and it takes no writes"
        elif BAD_LINKS in (node.unfit_reason or "") and node.node_id in status.badly_linked_nodes:
            yield f"{node.node_id} should not lead until its links recover."
        elif node.unfit_reason:
            yield f"{node.node_id} should not lead: {node.unfit_reason}"


def _underreplication_warnings(status: ClusterStatus) -> Iterator[str]:
    """Yields a headline and advice if partitions have yet to get all their replicas."""
    if status.shape is None or not (short := status.underreplicated):
        return
    wanted = status.shape.replication_factor
    have = counted(len(short), "partitions have", "partition has", commas=True)
    since = "since the recovery" if status.is_recovered else "so far"
    yield f"{have} fewer than {wanted} replicas {since}"
    if (missing := wanted - len(status.nodes)) > 0:
        yield f"Take a backup, and add {counted(missing, 'nodes', commas=True)} with --join."


def _notices(status: ClusterStatus) -> Iterator[tuple[str, str]]:
    """Yields the issues that need attention but do no harm yet, as a phrase and as a sentence."""
    for each in status.read_only:
        sentence = describe_read_only(each)
        yield f"{_keys_of(each)} are read-only", f"{sentence[0].upper()}{sentence[1:]}"
    for node in status.nodes:
        for sentence in node.warnings or ():
            yield f"{node.node_id} has a warning", f"{node.node_id}: {sentence.removesuffix('.')}."
        if node.rebuilds:
            replaced = f"{node.node_id} has replaced damaged data"
            yield replaced, f"{replaced} with copies: look at its log and its disk."
    for name, advice in disk_bound_nodes(status).items():
        yield f"{name} waits for its disk", f"{name} {advice}."
    for spot in status.hot_spots:
        busy = f"artition {spot.partition} recently did {spot.share:.0%} of all operations"
        yield f"p{busy}", f"P{busy}. What helps: {spot.advice}."


def _background_work(status: ClusterStatus) -> Iterator[str]:
    """Yields the background work in progress: catch-up, drains and moves."""
    behind = lagging_nodes(status)
    if behind:
        yield f"{_format_names([*behind])} {'catches' if len(behind) == 1 else 'catch'} up"
    if status.shape is None:
        return
    leaving = [name for name, own in status.shape.nodes.items() if own.is_draining]
    empty = _drained_nodes(status)
    if draining := [name for name in leaving if name not in empty]:
        yield f"{_format_names(draining)} {'is' if len(draining) == 1 else 'are'} draining"
    if empty:
        verb = "is" if len(empty) == 1 else "are"
        yield f"{_format_names(empty)} {verb} empty, and can be removed"
    if status.shape.moves:
        yield "partitions move between nodes"


def _drained_nodes(status: ClusterStatus) -> list[NodeId]:
    """Returns the nodes whose drain is complete."""
    nodes = status.shape.nodes if status.shape else {}
    return [
        name for name, own in nodes.items() if own.is_draining and not (own.partitions or own.votes)
    ]


def _describe_down_nodes(status: ClusterStatus) -> str:
    """Describes the nodes that do not serve."""
    phrases = []
    if stopped := _stopped_nodes(status):
        phrases.append(f"{_format_names(stopped)} {'is' if len(stopped) == 1 else 'are'} down")
    if heard := [node.node_id for node in status.nodes if node.is_heard]:
        phrases.append(f"{_format_names(heard)} did not respond in time")
    if waiting := [node.node_id for node in status.nodes if node.is_rejoining]:
        phrases.append(
            f"{_format_names(waiting)} {'waits' if len(waiting) == 1 else 'wait'} to rejoin"
        )
    if denying := [node.node_id for node in status.nodes if denies_access(node)]:
        verb = "denies" if len(denying) == 1 else "deny"
        phrases.append(f"{_format_names(denying)} {verb} you access")
    return "; ".join(phrases)


def _stopped_nodes(status: ClusterStatus) -> list[NodeId]:
    silent = (node for node in status.nodes if not node.is_reachable)
    return [node.node_id for node in silent if unreachable_state(node) == "down"]


def _format_names(names: Sequence[str], conjunction: str = "and") -> str:
    """Formats a list of names, abbreviating a long one."""
    if len(names) > _NAMED_MAX + 1:
        return f"{', '.join(names[:_NAMED_MAX])} {conjunction} {len(names) - _NAMED_MAX} more"
    return f" {conjunction} ".join(filter(None, (", ".join(names[:-1]), names[-1])))
