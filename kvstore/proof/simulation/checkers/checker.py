"""The hooks through which checkers observe cluster events and every change of a replica."""

from array import array
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, Protocol

from kvstore.cluster.ids import GroupId, Index, MemberId, ReplicaId, Term
from kvstore.cluster.raft.messages import Entry
from kvstore.cluster.raft.ready import Role
from kvstore.cluster.raft.status import RaftStatus
from kvstore.codec.peer.host_messages import ROW_LENGTH, LeadershipRequest, LeadershipResponse
from kvstore.proof.simulation.runtime.disk import MemoryFileSystem
from kvstore.proof.simulation.runtime.engine import SimulatedEngine
from kvstore.proof.simulation.runtime.kernel import Kernel
from kvstore.server.commitlog.commit_log import CommitLog
from kvstore.server.replica.host import Host
from kvstore.server.replica.log.log_store import LogStore
from kvstore.server.replica.replica import Replica
from kvstore.system.environment import GroupMessage

_ALL_BYTES: Final = 1 << 62

JointVoters = tuple[frozenset[MemberId], ...]
"""The sets of voters that each need a majority: two in a joint configuration (dissertation 4.3)."""

_HOOKS: Final = ("on_start", "on_round", "on_send", "on_persisted", "on_crash", "on_done", "at_end")


class ObservedNode(Protocol):
    """The interface through which invariant checkers inspect a running node."""

    @property
    def replica_id(self) -> ReplicaId:
        """The replica id that the node has had since its data were created."""
        ...

    @property
    def host(self) -> Host:
        """The host that runs all of the node's replicas."""
        ...

    @property
    def commit_log(self) -> CommitLog:
        """The log that all of the node's groups share."""
        ...

    def is_damaged(self, group: GroupId) -> bool:
        """Returns whether the node's state of `group` was damaged on purpose."""
        ...


class NodeStorageView(Protocol):
    """The disk and the engine of a simulated node. Their faults do not affect reads by checkers."""

    files: MemoryFileSystem
    engine: SimulatedEngine


class ObservedCluster(Protocol):
    """The interface through which invariant checkers inspect a cluster."""

    @property
    def nodes(self) -> Sequence[ObservedNode]:
        """The running nodes, excluding paused ones."""
        ...


class Checker:
    """Observes a cluster through hooks, and raises Violation when an invariant is broken.

    A hook may be called many thousand times per run, so its cost must grow with what changed, not
    with the size of the state.
    """

    def on_start(self, node: ObservedNode) -> None:
        """Called when `node` has started, before it processes any input."""

    def on_round(self, node: ObservedNode) -> None:
        """Called after each round, in which the node processes all input that has arrived."""

    def on_send(self, node: ObservedNode, to: ReplicaId, messages: Sequence[GroupMessage]) -> None:
        """Called when the node hands `messages` to the network."""

    def on_persisted(self, node: ObservedNode) -> None:
        """Called when a write to the commit log has completed and the host was notified."""

    def on_crash(self, node: ObservedNode) -> None:
        """Called when the node's process dies. Unsynced writes may be lost."""

    def on_done(self, key: bytes, value: bytes) -> None:
        """Called when a client learns that `value`, which is unique, was put under `key`."""

    def at_end(self, cluster: ObservedCluster) -> None:
        """Called when the cluster is at rest: no faults, requests, or pending writes."""


class RaftState(NamedTuple):
    """The Raft state of a replica at one moment."""

    role: Role
    term: Term
    vote: MemberId | None
    commit: Index
    applied: Index
    last_index: Index
    last_term: Term

    @property
    def is_leader(self) -> bool:
        """Whether the replica considers itself the leader of its term."""
        return self.role is Role.LEADER


@dataclass(slots=True)
class ReplicaChange:
    """How one replica has changed since the checkers last saw it."""

    member: MemberId
    """The member of the group. A node that left and came back is a different member."""
    group: GroupId
    replica: Replica
    before: RaftState | None
    """The previous view since the node started; None if the replica has just started."""
    now: RaftState
    unchanged_index: Index
    """The index up to which the log is unchanged since it was last seen, even across a restart."""
    entries: Sequence[Entry]
    """The entries after `unchanged_index`, whether appended or replacing earlier entries."""
    _status: RaftStatus | None = None

    @property
    def status(self) -> RaftStatus:
        """The current status of the Raft core, fetched once for all checkers."""
        if self._status is None:
            self._status = self.replica.core.status()
        return self._status

    @property
    def location(self) -> str:
        """The group and replica, for error messages."""
        return f"group {self.group} on replica {self.member}"


class ReplicaChecker(Checker):
    """A checker that inspects one replica at a time, whenever that replica changes."""

    def on_change(self, change: ReplicaChange) -> None:
        """Called when a replica has started or changed, with all changes since the last call."""


class _ObservedReplica:
    """The last observed state of one replica."""

    __slots__ = ("first", "me", "raft_state", "terms")

    def __init__(self, me: MemberId, first: Index) -> None:
        self.me = me
        self.raft_state: RaftState | None = None
        self.first = first
        """The first index whose term is in `terms`."""
        self.terms = array("Q")

    def update(self, log: LogStore, last: Index) -> Index:
        """Copies the log's terms, and returns the index up to which they are unchanged."""
        first = log.first_index()
        if first > self.first + len(self.terms):  # a snapshot has replaced the known entries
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


class ReplicaChangeDetector(Checker):
    """Detects which replicas changed in each round of a node's work, and notifies `checkers`."""

    def __init__(self, checkers: Sequence[ReplicaChecker]) -> None:
        self._checkers: Final = checkers
        self._known: dict[ReplicaId, dict[GroupId, _ObservedReplica]] = {}

    def on_start(self, node: ObservedNode) -> None:
        """Forgets what was last seen of the node's replicas, and reports all of them as new."""
        for known in self._known.setdefault(node.replica_id, {}).values():
            known.raft_state = None
        self.on_round(node)

    def on_round(self, node: ObservedNode) -> None:
        """Reports each replica that changed since it was last seen."""
        of_node = self._known[node.replica_id]
        for group, replica in node.host.replicas.items():
            # Most replicas are unchanged, so a RaftState is built only for those that changed.
            seen = replica.core.basic_status() + replica.log.last_index_and_term()
            known = of_node.get(group)
            if known is None or known.me != replica.me:
                known = of_node[group] = _ObservedReplica(replica.me, replica.log.first_index())
            before = known.raft_state
            if before != seen:
                now = known.raft_state = RaftState._make(seen)
                change = ReplicaChange(replica.me, group, replica, before, now, now.last_index, ())
                self._report_change(change, known)

    def _report_change(self, change: ReplicaChange, known: _ObservedReplica) -> None:
        log, last = change.replica.log, change.now.last_index
        if change.before is None or change.before[-2:] != change.now[-2:]:
            change.unchanged_index = known.update(log, last)
            if change.unchanged_index < last:
                low = max(Index(change.unchanged_index + 1), log.first_index())
                change.entries = log.entries(low, Index(last + 1), _ALL_BYTES)
        for checker in self._checkers:
            checker.on_change(change)


def voters_of(replica: Replica) -> JointVoters:
    """Returns the voters of the replica's configuration: one set, or two in joint consensus."""
    configuration = replica.core.configuration
    if configuration.outgoing:
        return (configuration.voters, configuration.outgoing)
    return (configuration.voters,)


class CheckerHooks:
    """Calls the hooks of the invariant checkers. An exception from a hook ends the run.

    Hooks run in the middle of a node's own work, and the node must not handle a hook's
    exception as if its own code had raised it. This class therefore catches such exceptions
    and reports them to the simulation kernel.
    """

    __slots__ = ("_hooks", "_kernel")

    def __init__(self, kernel: Kernel, checkers: Iterable[object]) -> None:
        self._kernel = kernel
        watchers = list(checkers)
        self._hooks: dict[str, list[Callable[..., None]]] = {
            name: [getattr(each, name) for each in watchers if _overrides(each, name)]
            for name in _HOOKS
        }

    def notify(self, hook: str, *arguments: Any, nodes: Iterable[NodeStorageView] = ()) -> None:
        """Calls the method named `hook` on all checkers, which may inspect `nodes`.

        Checkers read a node's log through the node's own code. Injected disk failures and bit rot
        are suspended meanwhile, so that they do not affect the checkers.
        """
        watched = tuple(nodes)
        for node in watched:
            node.files.is_inspected = node.engine.is_inspected = True
        self._call(hook, arguments)
        for node in watched:
            node.files.is_inspected = node.engine.is_inspected = False

    def notify_for_node(self, node: NodeStorageView, hook: str, *arguments: Any) -> None:
        """Calls the method named `hook` on all checkers, with `node` as the first argument."""
        files, engine = node.files, node.engine
        files.is_inspected = engine.is_inspected = True
        self._call(hook, (node, *arguments))
        files.is_inspected = engine.is_inspected = False

    def _call(self, hook: str, arguments: tuple[Any, ...]) -> None:
        try:
            for each in self._hooks[hook]:
                each(*arguments)
        except Exception as violation:
            self._kernel.fail(violation)


def _overrides(checker: object, name: str) -> bool:
    """Returns whether the checker overrides the hook `name`. Most checkers use few hooks."""
    own = getattr(type(checker), name, None)
    return own is not None and own is not getattr(Checker, name)


def leadership_rows(
    message: LeadershipRequest | LeadershipResponse,
) -> Iterator[tuple[GroupId, Term, MemberId]]:
    """Yields the group, term and sender for each Raft group in a batched leadership check."""
    for at in range(0, len(message.numbers), ROW_LENGTH):
        sender, _to = message.member_epochs.get(at, (message.sender, message.to))
        yield GroupId(message.numbers[at]), Term(message.numbers[at + 1]), sender
