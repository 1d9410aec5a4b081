"""Has the node's facts gathered once a second, and carries out each verdict."""

import asyncio
from collections.abc import Callable
from typing import Final

import structlog

from kvstore.cluster.errors import STARTING
from kvstore.cluster.ids import ReplicaId
from kvstore.cluster.serving import Findings, ServingFacts, Step, Verdict, decide_serving
from kvstore.errors import ConfigurationError
from kvstore.server.node.dependencies import NodeDependencies, PeerLinks
from kvstore.server.node.lookout.questions import Questions
from kvstore.server.node.lookout.search import AddressSearch
from kvstore.server.service.peer.handshake import reject_removed
from kvstore.server.service.peer.rejection import HandshakeRejection

_INTERVAL_MS: Final = 1000

_log: Final = structlog.get_logger("kvstore.node")


class Lookout:
    """Keeps the node from serving beside a second cluster, and ends it if it can never serve."""

    def __init__(
        self,
        questions: Questions,
        dependencies: NodeDependencies,
        on_removed: Callable[[HandshakeRejection], None],
    ) -> None:
        """`on_removed` is called if the cluster has replaced or removed an outdated node."""
        self._questions = questions
        self._host, self._peers = questions.host, questions.peers
        self._dependencies = dependencies
        self._on_removed = on_removed
        self._search = AddressSearch(
            self._host, self._peers, questions.settings.other_addresses, questions.open_channel
        )
        self._interval_ticks = max(1, _INTERVAL_MS // questions.settings.tick_ms)
        self._due_tick = 0
        self._task: asyncio.Task[None] | None = None
        self._links: PeerLinks | None = None
        self._called: tuple[ReplicaId, ...] = ()
        self.findings = Findings()
        """The second clusters that the node knows of."""
        own = self._host.meta.map
        self.refusal = STARTING if own and (own.recovery_index or own.unstarted_nodes) else ""
        """Why the node refuses calls on keys; empty if it serves them. A node that may have a
        second cluster beside it waits for its first verdict."""

    def tick(self) -> None:
        """Starts a look if one is due, and sends keep-alives to the removed nodes that it calls.
        Call this after the host's tick."""
        if self._links is not None:
            for replica in self._called:
                self._links.send(replica, ())
        if self._host.ticks >= self._due_tick and (self._task is None or self._task.done()):
            self._due_tick = self._host.ticks + self._interval_ticks
            self._task = asyncio.create_task(self._look(is_first=self._task is None))

    async def close(self) -> None:
        """Cancels the look in progress, and closes all connections."""
        if self._task is not None:
            self._task.cancel()
        if self._links is not None:
            await self._links.close()

    async def _look(self, *, is_first: bool) -> None:
        searches = [] if is_first else [self._search.run()]  # no peer can have made contact yet
        await asyncio.gather(self._judge(is_first=is_first), *searches)

    async def _judge(self, *, is_first: bool) -> None:
        facts = await self._questions.gather(self.findings, is_first=is_first)
        self._carry_out(decide_serving(facts), facts)

    def _carry_out(self, verdict: Verdict, facts: ServingFacts) -> None:
        newest = facts.outdated.newest if facts.outdated else None
        match verdict.step:
            case Step.EXIT:
                self._host.fail(ConfigurationError(verdict.reason))
            case Step.LEAVE if newest:
                self._on_removed(reject_removed(newest, facts.me))
            case Step.REBUILD if newest:
                peers = [node.address for node in newest.nodes if node.replica != facts.me]
                self._questions.guard.rebuild(peers)
            case Step.SERVE | Step.WARN | Step.REFUSE:
                _log_changes(self.findings, verdict.findings)
                self.findings, self.refusal = verdict.findings, verdict.reason
                self._call(verdict.to_call)

    def _call(self, removed: tuple[ReplicaId, ...]) -> None:
        """Keeps links to exactly the nodes `removed`, whose refusals do not count."""
        self._called = removed
        if removed and self._links is None:
            self._links = self._dependencies.open_peer_links(
                self._peers.me,
                self._peers.handshake_for,
                lambda _refusal: None,
                self._dependencies.random,
            )
        if self._links is not None:
            addresses = self._questions.first_addresses
            self._links.set_peers({replica: (addresses[replica],) for replica in removed})


def _log_changes(before: Findings, now: Findings) -> None:
    if now.rival and not (now.split or before.rival):
        _log.critical("the cluster has split", reason=now.rival)
    if now.split and not before.split:
        _log.critical("the node refuses clients", reason=now.split)
    elif before.split and not now.split:
        _log.warning("the other part of the cluster no longer responds: the node serves again")
    if now.mistake not in ("", before.mistake):
        _log.warning("an initial node runs another cluster", reason=now.mistake)
        if now.is_founded_by_mistake:
            _log.critical("the node refuses clients", reason=now.mistake)
