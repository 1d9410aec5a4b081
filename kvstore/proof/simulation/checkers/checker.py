"""The hooks of checkers: they hear of all events in a cluster, and of each change of a replica."""

from __future__ import annotations

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol

from kvstore.cluster.ids import GroupId, Index, MemberId, ReplicaId, Term
from kvstore.cluster.raft.messages import Entry
from kvstore.cluster.raft.ready import Role
from kvstore.cluster.raft.status import Status
from kvstore.codec.host_messages import ROW, LeadershipRequest, LeadershipResponse
from kvstore.commitlog.commit_log import CommitLog
from kvstore.proof.simulation.runtime.kernel import Kernel
from kvstore.replica.host import Host
from kvstore.replica.log.log_store import LogStore
from kvstore.replica.replica import Replica
from kvstore.system.environment import GroupMessage

if TYPE_CHECKING:
    from kvstore.proof.simulation.node import SimulatedNode

_ALL_BYTES: Final = 1 << 62

Electorate = tuple[frozenset[MemberId], ...]
"""The sets of voters of each of which a majority is needed: two while a configuration is joint
(dissertation 4.3)."""

_HOOKS: Final = ("on_start", "on_round", "on_send", "on_persisted", "on_crash", "on_done", "at_end")


class Node(Protocol):
    """One life of a node, simulated or of a test."""

    @property
    def replica_id(self) -> ReplicaId:
        """Of this life."""
        ...

    @property
    def host(self) -> Host:
        """With all its replicas."""
        ...

    @property
    def commit_log(self) -> CommitLog:
        """Of all its groups."""
        ...

    def is_damaged(self, group: GroupId) -> bool:
        """Whether its state of `group` was damaged on purpose."""
        ...


class Cluster(Protocol):
    """The nodes that run."""

    @property
    def nodes(self) -> Sequence[Node]:
        """Without those that are paused."""
        ...


class Checker:
    """Watches a cluster through hooks, and raises Violation. Each hook may be called many thousand
    times a run: what it costs has to grow with what changed, not with what there is."""

    def on_start(self, node: Node) -> None:
        """A life of `node` begins; its host has not yet had a round."""

    def on_round(self, node: Node) -> None:
        """Its host has had a round."""

    def on_send(self, node: Node, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """It hands `messages` to the network."""

    def on_persisted(self, node: Node) -> None:
        """A write to its commit log has ended, and its host was told."""

    def on_crash(self, node: Node) -> None:
        """Its life ends here; what it wrote and did not sync may be lost."""

    def on_done(self, key: bytes, value: bytes) -> None:
        """A client hears that `value`, which nobody else writes, was put under `key`."""

    def at_end(self, cluster: Cluster) -> None:
        """Everything has come to rest: no faults, no requests, all written and sent."""


class View(NamedTuple):
    """A replica at one moment."""

    role: Role
    term: Term
    vote: MemberId | None
    commit: Index
    applied: Index
    last_index: Index
    last_term: Term

    @property
    def is_leader(self) -> bool:
        """Whether it takes itself for its term's leader."""
        return self.role is Role.LEADER


@dataclass(slots=True)
class Change:
    """The changes that a round made in one replica."""

    node: MemberId
    """Which member of the group: a node that left it and came back is another one."""
    group: GroupId
    replica: Replica
    before: View | None
    """As it was seen last in this life; None when it has just begun."""
    now: View
    kept: Index
    """Its log up to here is as it was when it was seen last, in this life or the one before."""
    entries: Sequence[Entry]
    """The entries after `kept`: new ones, and those that replaced others."""
    _status: Status | None = None

    @property
    def status(self) -> Status:
        """The status of its core now; asked for once for all checkers."""
        if self._status is None:
            self._status = self.replica.core.status()
        return self._status

    @property
    def place(self) -> str:
        """Where it was, for people."""
        return f"group {self.group} on replica {self.node}"


class ReplicaChecker(Checker):
    """A checker that looks at replicas one at a time, when they change."""

    def on_change(self, change: Change) -> None:
        """A round, or a start, changed something; called once for all that it changed."""


class _Known:
    """The last view of one replica."""

    __slots__ = ("first", "me", "terms", "view")

    def __init__(self, me: MemberId, first: Index) -> None:
        self.me = me
        self.view: View | None = None
        self.first = first
        """The first index whose term is in `terms`."""
        self.terms = array("Q")

    def update(self, log: LogStore, last: Index) -> Index:
        """Takes over the log's terms; returns up to where they are as they were."""
        first = log.first_index()
        if first > self.first + len(self.terms):  # a snapshot has taken the place of what there was
            self.first = first
            self.terms = array("Q")
        kept = min(self.first + len(self.terms) - 1, int(last))
        while (
            kept >= max(first, self.first)
            and log.term(Index(kept)) != self.terms[kept - self.first]
        ):
            kept -= 1
        del self.terms[kept - self.first + 1 :]
        self.terms.extend(log.term(Index(index)) for index in range(kept + 1, last + 1))
        return Index(kept)


class ReplicaWatch(Checker):
    """Looks through each round once, and tells `checkers` what it changed in which replica."""

    def __init__(self, checkers: Sequence[ReplicaChecker]) -> None:
        self._checkers: Final = checkers
        self._known: dict[ReplicaId, dict[GroupId, _Known]] = {}

    def on_start(self, node: Node) -> None:
        """See Checker."""
        for known in self._known.setdefault(node.replica_id, {}).values():
            known.view = None
        self.on_round(node)

    def on_round(self, node: Node) -> None:
        """See Checker."""
        of_node = self._known[node.replica_id]
        for group, replica in node.host.replicas.items():
            # Mostly it is as it was: a View is only made of what is not.
            seen = replica.core.glance() + replica.log.glance()
            known = of_node.get(group)
            if known is None or known.me != replica.me:
                known = of_node[group] = _Known(replica.me, replica.log.first_index())
            before = known.view
            if before != seen:
                now = known.view = View._make(seen)
                change = Change(replica.me, group, replica, before, now, now.last_index, ())
                self._tell(change, known)

    def _tell(self, change: Change, known: _Known) -> None:
        log, last = change.replica.log, change.now.last_index
        if change.before is None or change.before[-2:] != change.now[-2:]:
            change.kept = known.update(log, last)
            if change.kept < last:
                low = max(Index(change.kept + 1), log.first_index())
                change.entries = log.entries(low, Index(last + 1), _ALL_BYTES)
        for checker in self._checkers:
            checker.on_change(change)


def electorate(replica: Replica) -> Electorate:
    """Of the configuration that `replica` has."""
    configuration = replica.core.configuration
    if configuration.outgoing:
        return (configuration.voters, configuration.outgoing)
    return (configuration.voters,)


def is_alone(replica: Replica) -> bool:
    """Whether it decides by itself. It may then forget a term that nobody else has seen, and live
    through it again."""
    return all(len(voters) <= 1 for voters in electorate(replica))


class Observers:
    """Calls the hooks that checkers have. What one raises ends the run.

    Hooks are called in the middle of the node's own work, which must not take their exceptions for
    its own: so they go to the kernel.
    """

    __slots__ = ("_hooks", "_kernel")

    def __init__(self, kernel: Kernel, checkers: Iterable[object]) -> None:
        self._kernel = kernel
        watchers = list(checkers)
        self._hooks: dict[str, list[Callable[..., None]]] = {
            name: [getattr(each, name) for each in watchers if _has_own(each, name)]
            for name in _HOOKS
        }

    def tell(self, hook: str, *arguments: Any, nodes: Iterable[SimulatedNode] = ()) -> None:
        """Calls that hook of all checkers, which may look at `nodes`.

        They read a node's log with the node's own means. That its disk is about to fail is no
        business of theirs, nor what is rotten on it.
        """
        watched = tuple(nodes)
        for node in watched:
            node.files.is_watched = node.engine.is_watched = True
        self._call(hook, arguments)
        for node in watched:
            node.files.is_watched = node.engine.is_watched = False

    def tell_of(self, node: SimulatedNode, hook: str, *arguments: Any) -> None:
        """The same of something that one node does: so it is with nearly all."""
        files, engine = node.files, node.engine
        files.is_watched = engine.is_watched = True
        self._call(hook, (node, *arguments))
        files.is_watched = engine.is_watched = False

    def _call(self, hook: str, arguments: tuple[Any, ...]) -> None:
        try:
            for each in self._hooks[hook]:
                each(*arguments)
        except Exception as violation:
            self._kernel.fail(violation)


def _has_own(checker: object, name: str) -> bool:
    """Whether a checker has a hook that does something: most have no use for most."""
    own = getattr(type(checker), name, None)
    return own is not None and own is not getattr(Checker, name)


def rows_of(
    message: LeadershipRequest | LeadershipResponse,
) -> Iterator[tuple[GroupId, Term, MemberId]]:
    """The group, term and sender of each row."""
    for at in range(0, len(message.numbers), ROW):
        sender, _to = message.stays.get(at, (message.sender, message.to))
        yield GroupId(message.numbers[at]), Term(message.numbers[at + 1]), sender
