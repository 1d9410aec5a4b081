"""Decides what a starting node does: with which data it runs, and in which cluster.

The node gathers facts, calls `decide_start`, and acts; while it waits, it does so again. The tables
under "How a node joins" in docs/reference/settings.md describe the result. Joining and rejoining
are requests, which the leader of the meta group may still refuse.

A node without data cannot prove who it is. It may be a retired machine that has booted with stale
settings, or a new one whose name was not edited. So it never picks one of two clusters, and never
takes the name of a node that only stalls. Old data do prove that a machine is retired.

Creating a cluster with `--auto-join` needs every initial node. An empty node cannot tell a first
start from a lost disk, and a silent peer may have data. A majority of empty nodes would be enough
for Raft, but two lost disks would then create a second cluster.
"""

from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

TAKEOVER_SILENCE_S: Final = 15.0
"""How long a node must be silent before a machine at another address may take its name. That is
longer than a usual restart or live migration."""


class Disk(Enum):
    """The state of the node's data directory."""

    EMPTY = auto()
    LOG_ONLY = auto()
    """Has a commit log, but no cluster id yet. An initial node votes before it learns that id."""
    HAS_DATA = auto()
    DAMAGED = auto()
    DAMAGED_WITHOUT_ID = auto()
    """Has damaged data and no replica id, and so proves as little as an empty directory."""


class Answer(Enum):
    """What the other nodes say about this one."""

    NONE = auto()
    """No node with a cluster map has responded, or none was asked."""
    ALL_EMPTY = auto()
    """All nodes in the settings have reported that they have no data."""
    TWO_CLUSTERS = auto()
    UNLISTED = auto()
    """The cluster has no node of this name."""
    LISTED = auto()
    """The cluster has a node of this name."""
    REMOVED = auto()
    """The cluster has knowingly removed the replica to which the node's data belong."""
    REPLACED = auto()
    """Likewise, and a later replica has the node's name."""


@dataclass(frozen=True, slots=True)
class Holder:
    """The member of the cluster that has the name of the starting node."""

    address: str
    is_running: bool = False
    """Whether another process responds as that member."""
    silent_s: float = 0.0
    """How long the cluster has had a leader while that member did not respond."""


@dataclass(frozen=True, slots=True)
class StartFacts:
    """What a starting node knows."""

    name: str
    address: str
    """The address that the node's settings give it."""
    disk: Disk
    is_initial: bool
    join: bool
    rejoin: bool
    auto_join: bool
    join_again: bool = False
    """Whether the node only runs while it is meant to be a member, as a pod does."""
    answer: Answer = Answer.NONE
    holder: Holder | None = None
    is_reached: bool = True
    """Whether `address` leads to this process, as far as the node knows."""


class Step(Enum):
    """What a starting node does next."""

    START = auto()
    """Runs with its data."""
    CREATE = auto()
    """Runs as an initial node. If the cluster knows it with data, its peers refuse it."""
    JOIN = auto()
    REJOIN = auto()
    """Asks for a new replica id in place of the one that has its name."""
    WAIT = auto()
    EXIT = auto()


@dataclass(frozen=True, slots=True)
class Decision:
    """A step. A node with data that joins or rejoins sets them aside once it is admitted."""

    step: Step
    reason: str = ""
    """Why the node waits or exits, and what to do."""


def decide_start(facts: StartFacts) -> Decision:
    """Returns what the node does next."""
    if facts.disk in (Disk.HAS_DATA, Disk.DAMAGED):
        return _decide_with_data(facts)
    if facts.disk is Disk.LOG_ONLY and not facts.rejoin:
        return Decision(Step.CREATE if facts.is_initial else Step.JOIN)
    if facts.disk is Disk.EMPTY and not (facts.auto_join or facts.rejoin):
        return Decision(Step.JOIN if facts.join else Step.CREATE)
    return _decide_by_answer(facts)


def _decide_by_answer(facts: StartFacts) -> Decision:
    """Decides for a node without data that asks the cluster before it acts."""
    is_empty = facts.disk is Disk.EMPTY
    if facts.answer is Answer.ALL_EMPTY and is_empty and facts.is_initial and not facts.rejoin:
        return Decision(Step.CREATE)
    if facts.answer is Answer.TWO_CLUSTERS:
        advice = "stop the nodes of the wrong one, or name only nodes of the right one"
        return Decision(Step.WAIT, f"this node finds more than one cluster: {advice}")
    if facts.answer is Answer.UNLISTED:
        # Without --auto-join, only the leader may say that the cluster has no such node. And a
        # node never gives up damaged data merely because a map does not list it.
        return Decision(Step.JOIN if facts.auto_join and is_empty else Step.REJOIN)
    if facts.holder is None:
        return Decision(Step.WAIT, "no node of the cluster responds")
    return _decide_takeover(facts, facts.holder)


def _decide_with_data(facts: StartFacts) -> Decision:
    if facts.auto_join and facts.answer is Answer.REMOVED:
        if facts.rejoin and not facts.join_again:
            return Decision(
                Step.EXIT,
                f"node {facts.name} was removed from its cluster. If this machine is retired,"
                " disable its service. To add the node again, empty its data directory",
            )
        return Decision(Step.JOIN)
    if facts.auto_join and facts.answer is Answer.REPLACED and facts.holder is not None:
        if facts.holder.address != facts.address:
            return _give_way(facts, facts.holder)
        return Decision(Step.REJOIN)
    return Decision(Step.REJOIN if facts.disk is Disk.DAMAGED else Step.START)


def _decide_takeover(facts: StartFacts, holder: Holder) -> Decision:
    """Decides whether a node without data may take the place of `holder`."""
    if holder.is_running:
        return _give_way(facts, holder)
    if holder.address == facts.address:
        if facts.is_reached:
            return Decision(Step.REJOIN)
        return Decision(
            Step.WAIT,
            f"the address of node {facts.name}, {facts.address}, does not lead to this process:"
            " check --node-id, --listen and --initial-nodes",
        )
    if holder.silent_s < TAKEOVER_SILENCE_S:
        return Decision(
            Step.WAIT,
            f"node {facts.name} at {holder.address} may only be stalling: this node replaces it"
            f" once a majority has run without it for {TAKEOVER_SILENCE_S:.0f} s",
        )
    return Decision(Step.REJOIN)


def _give_way(facts: StartFacts, holder: Holder) -> Decision:
    machine = "this machine"
    if holder.address != facts.address:
        machine = f"this machine, at {facts.address},"
    return Decision(
        Step.EXIT,
        f"node {facts.name} is at {holder.address}, and {machine} must not displace it. If this"
        " machine is retired, disable its service. To add it, give it another --node-id, an empty"
        f" directory and --join. To replace {holder.address}, stop the node there, and let this one"
        " rejoin on an empty directory",
    )
