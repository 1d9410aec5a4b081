"""Summarizes the state of a cluster in one sentence. Pure."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from enum import StrEnum, unique
from statistics import mode
from typing import TYPE_CHECKING, Final

from kvstore.cluster.ids import NodeId
from kvstore.dashboard.security import security_of

if TYPE_CHECKING:
    from kvstore.client.admin.status import ClusterStatus

_NAMED_MAX: Final = 3
_BEHIND_FROM_ENTRIES: Final = 2_000
"""A follower that lags by this many log entries is reported as catching up."""


@unique
class Mood(StrEnum):
    """The severity of a cluster's state, in increasing order."""

    GOOD = "good"
    NOTICE = "notice"
    """Everything works, but something needs attention."""
    WARNING = "warning"
    """Everything works, but the cluster tolerates fewer failures than before."""
    TROUBLE = "trouble"
    """Some keys cannot be read or written."""
    UNKNOWN = "unknown"
    """No node responds."""

    def is_worse_than(self, other: Mood) -> bool:
        """Returns whether this is more severe than `other`."""
        moods = [*Mood]
        return moods.index(self) > moods.index(other)


@dataclass(frozen=True, slots=True)
class Verdict:
    """The headline for a cluster's state, with its severity."""

    mood: Mood
    sentence: str
    more: tuple[str, ...] = ()
    """Further sentences on the consequences, and on what to do."""


def verdict_on(
    status: ClusterStatus | None, problem: str | None = None, *, is_refused: bool = False
) -> Verdict:
    """Summarizes the cluster's state. `problem` says why no node responds, and is None if any does.
    `is_refused` means that the nodes denied this user access.
    """
    if is_refused:
        return Verdict(Mood.UNKNOWN, "The cluster denies you access", (problem or "",))
    if status is None or problem is not None:
        return _silence(status, problem)
    found = _availability(status)
    differences = tuple(f"N{each[1:]}." for each in security_of(status).warnings)
    if not differences:
        return found
    if found.mood.is_worse_than(Mood.NOTICE):
        return Verdict(found.mood, found.sentence, (*found.more, *differences))
    return Verdict(Mood.WARNING, "The nodes differ in their security", (*differences, *found.more))


def _availability(status: ClusterStatus) -> Verdict:
    halted = halted_partitions(status)
    if halted and status.slow_nodes:
        return _slow(status)
    if halted:
        return _halted(status, halted)
    if silent_nodes(status):
        return _some_silent(status)
    electing = _electing(status)
    if electing:
        return Verdict(Mood.WARNING, electing, ("Their reads and writes wait a moment.",))
    return _all_there(status)


def silent_nodes(status: ClusterStatus) -> list[NodeId]:
    """Returns the nodes that do not respond."""
    return [node.node_id for node in status.nodes if not node.is_reachable]


def halted_partitions(status: ClusterStatus) -> int:
    """Counts the partitions that have lost their majority."""
    return sum(up <= members // 2 for up, members in _replicas(status))


def _replicas(status: ClusterStatus) -> list[tuple[int, int]]:
    """Returns each partition's number of reachable replicas, and of all replicas."""
    silent = frozenset(silent_nodes(status))
    return [
        (len(group.replicas) - len(silent.intersection(group.replicas)), len(group.replicas))
        for group in status.partitions
    ]


def behind_by(status: ClusterStatus) -> dict[NodeId, int]:
    """Returns the nodes that are catching up, each with its largest lag in log entries."""
    found: dict[NodeId, int] = {}
    for group in status.partitions:
        for name, entries in (group.lag or {}).items():
            if entries >= _BEHIND_FROM_ENTRIES:
                found[name] = max(entries, found.get(name, 0))
    return found


def count(number: int, one: str, many: str) -> str:
    """Formats a number with the singular or plural of what it counts."""
    return f"{number:,} {one if number == 1 else many}"


def _silence(status: ClusterStatus | None, problem: str | None) -> Verdict:
    if status is None:
        _, _, asked = (problem or "").partition("; asked: ")
        why = f"Asked: {asked}" if asked else problem or "Contacting the nodes."
        return Verdict(Mood.UNKNOWN, "No node has answered yet", (why,))
    nodes = len(status.nodes)
    sentence = "The node does not answer" if nodes == 1 else f"None of the {nodes} nodes answers"
    kept = (
        "They are down, paused or cut off from here. What was acknowledged is on their disks, and"
        " is served again when they are back."
    )
    return Verdict(Mood.UNKNOWN, sentence, (kept,))


def _halted(status: ClusterStatus, halted: int) -> Verdict:
    of_all = len(status.partitions)
    what = "no partition" if halted == of_all else f"{halted:,} of {of_all:,} partitions"
    can = "can" if halted == of_all else "cannot"
    todo = (
        "What was acknowledged is on the disks of the nodes that are down: start these again. Only"
        " if their disks are gone for good, use `kvstore recover`."
    )
    if not any(node.is_reachable for node in status.nodes):
        todo = "No node has responded: they may be down, overloaded or cut off from here."
    elif all(node.is_reachable or node.is_rejoining for node in status.nodes):
        todo = (
            "A node without its data can rejoin only through a majority. Give the nodes their old"
            " disks back or, if these are gone for good, use `kvstore recover`."
        )
    more = f"Too few of their replicas are left to agree. {todo}"
    return Verdict(Mood.TROUBLE, f"{_down(status)}; {what} {can} be used", (more,))


def _slow(status: ClusterStatus) -> Verdict:
    more = (
        f"Other nodes still hear from {_names(status.slow_nodes)}, so the cluster may be overloaded"
        " or cut off from here. Look again in a few seconds."
    )
    return Verdict(Mood.WARNING, f"{_names(silent_nodes(status))} did not respond in time", (more,))


def _some_silent(status: ClusterStatus) -> Verdict:
    silent = _stopped_nodes(status)
    electing = _electing(status)
    usable = "All keys can be read and written."
    if electing:
        usable = "Their reads and writes wait a moment."
    rest = electing or _short(status) or "no partition lacks a replica"
    todo = "Start these nodes again, and they catch up automatically."
    if not silent:
        todo = "A node that rejoins copies its data from the others."
    elif len(silent) == 1:
        todo = (
            f"Start {silent[0]} again, and it catches up automatically. If it will not come back:"
            f" {_replacement(status, silent[0])}"
        )
    return Verdict(Mood.WARNING, f"{_down(status)}; nothing was lost; {rest}", (usable, todo))


def _replacement(status: ClusterStatus, dead: NodeId) -> str:
    """Returns advice on replacing a node. Removal needs other nodes to take its replicas."""
    remove = f"kvstore node remove {dead} --dead"
    shapes = status.shape.nodes if status.shape else {}
    takers = {node.node_id for node in status.nodes if not node.short_of_space} - {
        name for name, shape in shapes.items() if shape.is_draining
    }
    held = [group.replicas for group in status.partitions if dead in group.replicas]
    if all(takers.difference(replicas) for replicas in held):
        return remove
    return f"start it on an empty disk with --rejoin, or add a node with --join and then {remove}"


def _electing(status: ClusterStatus) -> str:
    """Describes the partitions that are electing a leader; empty if there are none."""
    without = sum(group.leader is None for group in status.partitions)
    if not without:
        return ""
    return count(without, "partition chooses a new leader", "partitions choose new leaders")


def _short(status: ClusterStatus) -> str:
    """Describes the partitions that lack replicas; empty if there are none."""
    short = [(up, members) for up, members in _replicas(status) if up < members]
    if not short:
        return ""
    up, members = min(short)
    least = "" if len(set(short)) == 1 else "at least "
    served = count(len(short), "partition is served", "partitions are served")
    return f"{served} by {least}{up} of {members} replicas"


def _all_there(status: ClusterStatus) -> Verdict:
    nodes, partitions = len(status.nodes), len(status.partitions)
    # Take the most common count, since a moving partition has an extra replica.
    replicas = mode(len(group.replicas) for group in status.partitions)
    shape = (
        f"{count(nodes, 'node serves', 'nodes serve')}"
        f" {count(partitions, 'partition', 'partitions')},"
        f" {count(replicas, 'replica', 'replicas')} of each."
    )
    troubles = [*_disks(status), *_missing_replicas(status)]
    notices, goes_on = [*_notices(status)], [*_under_way(status)]
    if troubles:
        return Verdict(
            Mood.WARNING,
            troubles[0],
            (*troubles[1:], *(sentence for _, sentence in notices), shape),
        )
    if notices:
        (first, _), more = notices[0], tuple(sentence for _, sentence in notices)
        return Verdict(Mood.NOTICE, f"All is well; {first}", (*more, shape))
    return Verdict(Mood.GOOD, "; ".join(["All is well", *goes_on]), (shape,))


def _disks(status: ClusterStatus) -> Iterator[str]:
    """Yields a sentence for each node whose disk is full or that is unfit to lead."""
    for node in status.nodes:
        if node.short_of_space:
            yield f"The disk of {node.node_id} is full, and it takes no writes"
        elif node.unfit_reason:
            yield f"{node.node_id} should not lead: {node.unfit_reason}"


def _missing_replicas(status: ClusterStatus) -> Iterator[str]:
    """Yields a headline and advice if partitions lack replicas after a recovery."""
    if status.shape is None or not (short := status.underreplicated):
        return
    wanted = status.shape.replication_factor
    have = count(len(short), "partition has", "partitions have")
    yield f"{have} fewer than {wanted} replicas since the recovery"
    if (missing := wanted - len(status.nodes)) > 0:
        yield f"Take a backup, and add {count(missing, 'node', 'nodes')} with --join."


def _notices(status: ClusterStatus) -> Iterator[tuple[str, str]]:
    """Yields the issues that need attention but do no harm yet, as a phrase and as a sentence."""
    for node in status.nodes:
        for sentence in node.warnings or ():
            yield f"{node.node_id} has a warning", f"{node.node_id}: {sentence.removesuffix('.')}."
        if node.rebuilds:
            replaced = f"{node.node_id} has replaced damaged data"
            yield replaced, f"{replaced} with copies: look at its disk."
    for spot in status.hot_spots:
        busy = f"artition {spot.partition} does {spot.share:.0%} of all operations"
        yield f"p{busy}", f"P{busy}. What helps: {spot.advice}."


def _under_way(status: ClusterStatus) -> Iterator[str]:
    """Yields the background work in progress: catch-up, drains and moves."""
    behind = behind_by(status)
    if behind:
        yield f"{_names([*behind])} {'catches' if len(behind) == 1 else 'catch'} up"
    if status.shape is None:
        return
    draining = [name for name, own in status.shape.nodes.items() if own.is_draining]
    if draining:
        yield f"{_names(draining)} {'is' if len(draining) == 1 else 'are'} draining"
    if status.shape.moves:
        yield "partitions move between nodes"


def _down(status: ClusterStatus) -> str:
    """Describes the nodes that do not serve."""
    phrases = []
    if stopped := _stopped_nodes(status):
        phrases.append(f"{_names(stopped)} {'is' if len(stopped) == 1 else 'are'} down")
    if waiting := [node.node_id for node in status.nodes if node.is_rejoining]:
        phrases.append(f"{_names(waiting)} {'waits' if len(waiting) == 1 else 'wait'} to rejoin")
    return "; ".join(phrases)


def _stopped_nodes(status: ClusterStatus) -> list[NodeId]:
    return [node.node_id for node in status.nodes if not (node.is_reachable or node.is_rejoining)]


def _names(names: Sequence[str]) -> str:
    """Formats a list of names, abbreviating a long one."""
    if len(names) > _NAMED_MAX + 1:
        return f"{', '.join(names[:_NAMED_MAX])} and {len(names) - _NAMED_MAX} more"
    return " and ".join(filter(None, (", ".join(names[:-1]), names[-1])))
