"""All that the parts of a host share: its replicas and stores, and three parts that most others
use.

- `Participation` says whether the host still takes part. An exception inside its `with` block ends
  that.
- `Scheduler` says which replicas have something to do, and sees to it that a round runs.
- `Outbox` gathers what the node says to its peers.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from types import TracebackType
from typing import Final

from kvstore.cluster.ids import REPLICA_MAX, GroupId, ReplicaId
from kvstore.cluster.membership import PeerContacts
from kvstore.cluster.raft.config import RaftConfig
from kvstore.cluster.raft.messages import AppendRequest
from kvstore.errors import ResourceExhausted
from kvstore.replica.admission import Admission
from kvstore.replica.log.log_pipeline import AppendLog
from kvstore.replica.replica import Replica
from kvstore.replica.space import SpaceWatch
from kvstore.replica.traces import Traces
from kvstore.storage.apply.applier import RoundWork
from kvstore.storage.apply.meta_machine import MetaMachine
from kvstore.storage.engine.engine import Engine
from kvstore.system.environment import GroupMessage, PeerMessage, Transport, Worker

LEAVING_TICKS: Final = 10
"""Between `leave` and the end: the last messages reach the peers, and operators may ask why."""


@dataclass(frozen=True, slots=True)
class Stores:
    """Where a node keeps its replicas, and who writes there."""

    log: AppendLog
    log_worker: Worker
    engine: Engine
    flush_worker: Worker
    apply_round: Callable[[RoundWork], list[list[bytes]]]
    meta: MetaMachine
    snapshot_chunk_bytes: int
    snapshot_bytes_per_tick: int = 1 << 40
    """The bound for all states together that this node sends."""


@dataclass(frozen=True, slots=True)
class HostHooks:
    """The host's ties to its node, which runs the rounds and hears of maps and failures."""

    call_soon: Callable[[Callable[[], None]], object]
    """Runs a function once, later in this turn or in the next one of the event loop."""
    monotonic_s: Callable[[], float]
    """The node's clock, for the age of states that are read from, and for the end of keys."""
    on_map: Callable[[], None]
    """The meta group has applied a new map."""
    on_failure: Callable[[BaseException], None]
    """The host takes no further part: a disk failed or an invariant broke. Called once."""
    lease_us: Callable[[], int] | None = None
    """The clock of leases (cluster/raft/lease.py); None: there are none."""


class Participation:
    """Whether the host takes part. Once that is over, the node stops, and another life begins.

    All work on the host is done in a `with` block of this: an exception there stops the node.
    """

    def __init__(
        self, on_stop: Callable[[], None], on_failure: Callable[[BaseException], None]
    ) -> None:
        """`on_failure` is called once, `on_stop` before it."""
        self._on_stop = on_stop
        self._on_failure = on_failure
        self._leaving: tuple[int, BaseException] | None = None
        self.is_over = False

    def __enter__(self) -> None:
        pass

    def __exit__(
        self,
        kind: type[BaseException] | None,
        problem: BaseException | None,
        trace: TracebackType | None,
    ) -> bool:
        if problem is None:
            return False
        self.fail(problem)
        return isinstance(problem, Exception)

    def stop(self) -> None:
        """Takes no further part: what was under way ends as if the node had crashed here."""
        self.is_over = True
        self._on_stop()

    def fail(self, problem: BaseException) -> None:
        """Stops for a reason, and reports it once."""
        if not self.is_over:
            self.stop()
            self._on_failure(problem)

    def leave(self, problem: BaseException) -> None:
        """Stops at once, since the data here must not be used. Reports the reason some ticks later,
        so that the last messages still go out."""
        if not self.is_over:
            self.stop()
            self._leaving = (LEAVING_TICKS, problem)

    def tick(self) -> None:
        """Time passes, after the end."""
        if self._leaving is None:
            return
        ticks, problem = self._leaving
        if ticks > 1:
            self._leaving = (ticks - 1, problem)
        else:
            self._leaving = None
            self._on_failure(problem)


class EngineSteps:
    """Steps that write to the engine. While it has no room or cannot keep up, a step waits for a
    later tick. Any other failure of a step stops the node."""

    def __init__(self, stores: Stores, participation: Participation) -> None:
        self._stores = stores
        self._participation = participation
        self._refused: list[Callable[[], None]] = []

    def tick(self) -> None:
        """Takes the steps again that could not be taken."""
        refused, self._refused = self._refused, []
        for step in refused:
            self.take(step)

    def take(self, step: Callable[[], None]) -> None:
        """Takes `step`, now or as soon as there is room."""
        if self._participation.is_over:
            return
        with self._participation:
            try:
                step()
            except ResourceExhausted:
                self._refused.append(step)

    def flush(self, then: Callable[[], None]) -> None:
        """Flushes the engine; then takes the step `then`."""

        def flushed(outcome: BaseException | None) -> None:
            if isinstance(outcome, ResourceExhausted):
                self._refused.append(partial(self.flush, then))
            elif isinstance(outcome, BaseException):
                self._participation.fail(outcome)
            else:
                self.take(then)

        self._stores.flush_worker.submit(self._stores.engine.flush, flushed)


class Scheduler:
    """Which replicas have something to do: with the next round, or as time passes.

    However much comes in during one turn of the event loop, one round runs.

    Time passes for the groups that are not quiet. A quiet group costs nothing, so none of its
    members notices that the leader is gone, or that a member does not know the leader. The host
    learns of that from whole nodes, and wakes the group.
    """

    def __init__(
        self,
        replicas: dict[GroupId, Replica],
        participation: Participation,
        call_soon: Callable[[Callable[[], None]], object],
        run_round: Callable[[], None],
    ) -> None:
        self._replicas = replicas
        self._participation = participation
        self._call_soon = call_soon
        self._run_round = run_round
        self._is_scheduled = False
        # Ordered sets: the order of work must not depend on hashes.
        self._dirty: dict[GroupId, Replica] = {}
        self.awake: Final[dict[GroupId, Replica]] = {}
        """Those for which time passes: their groups are not quiet."""

    def touch(self, replica: Replica) -> None:
        """`replica` has something for the next round."""
        self._dirty[replica.group] = replica
        if not self._is_scheduled:
            self.schedule()

    def schedule(self) -> None:
        """There is something for the next round, of no group in particular."""
        if not self._is_scheduled and not self._participation.is_over:
            self._is_scheduled = True
            self._call_soon(self._run)

    @property
    def is_due(self) -> bool:
        """Whether a round will run soon."""
        return self._is_scheduled

    def take(self) -> dict[GroupId, Replica]:
        """The groups with something for this round; those touched from now on are for the next."""
        dirty, self._dirty = self._dirty, {}
        return dirty

    def drop(self, group: GroupId) -> None:
        """Nothing is to be done for `group` any more."""
        self._dirty.pop(group, None)
        self.awake.pop(group, None)

    def _run(self) -> None:
        self._is_scheduled = False
        if not self._participation.is_over:
            with self._participation:
                self._run_round()

    def on_met(self, peer: ReplicaId) -> None:
        """`peer` has connected: it started, or was cut off. It may not know who leads the quiet
        groups that it shares with this node: those led here speak up."""
        for replica in self._replicas.values():
            if replica.is_leader and replica.member_of(peer) is not None:
                replica.core.wake()
                self.awake[replica.group] = replica

    def on_silent(self, peer: ReplicaId, silent_ticks: int) -> None:
        """A peer fell silent: the groups it may lead have to find out, and those led here too."""
        for replica in self._replicas.values():
            if replica.member_of(peer) is not None:
                # Only silence of its own leader is a follower's reason to campaign soon.
                replica.core.wake(silent_ticks if replica.leader == peer else 0)
                self.awake[replica.group] = replica

    def tick(self, now_us: int | None) -> None:
        """One tick for each group that is awake; those that have become quiet drop out. `now_us` is
        the time, for leases."""
        for group, replica in list(self.awake.items()):
            replica.core.tick(now_us)
            if replica.core.has_ready:
                self.touch(replica)
            elif replica.core.is_quiet:
                del self.awake[group]


class Outbox:
    """Gathers what a node says to its peers: one message per peer and round."""

    def __init__(self, transport: Transport, contacts: PeerContacts, scheduler: Scheduler) -> None:
        self._transport = transport
        self._contacts = contacts
        self._scheduler = scheduler
        self._outgoing: dict[ReplicaId, list[GroupMessage]] = {}
        self._spoke_to: set[ReplicaId] = set()
        self.messages_sent = 0
        """Greetings not counted."""

    def add(self, group: GroupId, message: PeerMessage) -> None:
        """Takes what is said in a round: it goes out before the round ends."""
        peer = ReplicaId(message.to & REPLICA_MAX)  # replica_of, without a call
        outgoing = self._outgoing.get(peer)
        if outgoing is None:
            self._outgoing[peer] = [(group, message)]
        else:
            outgoing.append((group, message))

    def say(self, group: GroupId, message: PeerMessage) -> None:
        """Takes what is said between two rounds: it goes out with the next one."""
        self.add(group, message)
        self._scheduler.schedule()

    def reply(self, group: GroupId, message: PeerMessage) -> None:
        """Takes what a peer waits for: it goes out at once, or with the round that is due."""
        self.add(group, message)
        if not self._scheduler.is_due:
            self.send()

    def send(self) -> None:
        """Sends all that was taken."""
        if not self._outgoing:
            return
        outgoing, self._outgoing = self._outgoing, {}
        for peer, messages in outgoing.items():
            if not self._contacts.takes_entries(peer):
                # The peer would only throw entries away.
                messages = [each for each in messages if not has_payload(each[1])]  # noqa: PLW2901
                if not messages:
                    continue
            self.messages_sent += len(messages)
            self._spoke_to.add(peer)
            self._transport.send(peer, messages)

    def greet(self) -> None:
        """Says "I am here" to peers that nothing was sent to since the last greeting."""
        for peer in self._contacts.peers:
            if peer not in self._spoke_to:
                self._transport.send(peer, ())
        self._spoke_to.clear()


def has_payload(message: PeerMessage) -> bool:
    """Whether `message` brings entries that hold something."""
    return isinstance(message, AppendRequest) and any(entry.data for entry in message.entries)


@dataclass(slots=True)
class Shared:
    """See the module. Parts read it; only the host adds replicas."""

    me: ReplicaId
    """The id of this node's replicas."""
    config: RaftConfig
    stores: Stores
    space: SpaceWatch
    contacts: PeerContacts
    monotonic_s: Callable[[], float]
    on_map: Callable[[], None]
    replicas: dict[GroupId, Replica]
    participation: Participation
    scheduler: Scheduler
    outbox: Outbox
    admission: Admission
    traces: Traces | None = None
    """None: nothing is followed."""
