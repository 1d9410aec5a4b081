"""Recovers a cluster that has lost its majority.

A recovery surveys the surviving nodes, freezes them (takes them out of their Raft groups), and
then thaws them with a plan for the recovered cluster.

Each run freezes all survivors with a higher attempt number than the previous run, and bases its
plan on what they report once frozen. So a run may be interrupted at any point and repeated.
Nodes refuse late calls from an earlier run.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Final

from kvstore.client.admin.status import fetch_status
from kvstore.client.dispatch.core import ClientCore
from kvstore.client.transport.connection import ConnectionPool
from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.recovery import RecoveryPlan, plan_recovery
from kvstore.cluster.revisions import revision_floor
from kvstore.codec.meta import decode_map, encode_map
from kvstore.errors import InvalidArgument, OutcomeUnknown, Unavailable
from kvstore.generated.kvstore.v1 import recovery_pb2 as pb
from kvstore.net.methods import Method, Q, R
from kvstore.net.status import CallFailed, Code
from kvstore.net.wire.recovery import survivor_from_wire
from kvstore.security.access import Access
from kvstore.security.access_format import decode_access, encode_access

SURVEY: Final = Method(pb.SurveyRequest, pb.SurveyResponse)
FREEZE: Final = Method(pb.FreezeRequest, pb.FreezeResponse)
THAW: Final = Method(pb.ThawRequest, pb.ThawResponse)
STEP_S_MAX: Final = 120.0
"""How long a node may take to freeze or thaw, which includes replaying its commit log."""
_MAP_S_MAX: Final = 3.0
"""The timeout for fetching the cluster map, which is only used to reach nodes via endpoints."""
_POLL_S: Final = 0.2
_REPEAT: Final = "run the command again"

Reports = dict[str, pb.SurveyResponse]
"""The reports of nodes, by the address at which they responded."""
ReportProgress = Callable[[str], None]
"""A callback that prints a progress message."""


@dataclass(frozen=True, slots=True)
class Survey:
    """The state of the surviving nodes, before a recovery changes anything."""

    reports: Reports
    map: ClusterMap
    """The newest map that a survivor has."""

    @property
    def is_interrupted(self) -> bool:
        """Whether an earlier run has left nodes frozen."""
        return any(report.attempt for report in self.reports.values())

    @property
    def has_users(self) -> bool:
        """Whether the cluster has any user."""
        return any(decode_access(report.access).users for report in self.reports.values())


@dataclass(frozen=True, slots=True)
class _StepWaiter:
    """Waits for the nodes to finish one step of a disaster recovery, and reports progress."""

    verb: str
    on_progress: ReportProgress

    async def until(self, waiting: Callable[[], Awaitable[Sequence[str]]]) -> None:
        """Polls `waiting`, which returns the names of unfinished nodes, until it returns none.

        Raises OutcomeUnknown if that takes longer than STEP_S_MAX seconds.
        """
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + STEP_S_MAX
        while left := ", ".join(await waiting()):
            if loop.time() >= deadline_s:
                raise OutcomeUnknown(f"{left} did not {self.verb} in {STEP_S_MAX:g} s: {_REPEAT}")
            self.on_progress(f"waiting for {left} to {self.verb}")
            await asyncio.sleep(_POLL_S)


class ClusterRecovery:
    """One run of `kvstore recover`. Call `survey`, `freeze` and `thaw`, in this order."""

    def __init__(
        self,
        core: ClientCore,
        lost: Collection[str],
        now_us: Callable[[], int],
        *,
        is_rolled_back: bool = False,
    ) -> None:
        """`lost` names the nodes that are gone, and `now_us` returns the Unix time."""
        self._core = core
        self._lost = frozenset(lost)
        self._now_us = now_us
        self._is_rolled_back = is_rolled_back
        self._connections: ConnectionPool
        self._problems: dict[str, str] = {}
        """Why the last call to each address failed."""

    async def survey(self) -> Survey:
        """Finds all survivors, and changes nothing.

        Raises InvalidArgument if a lost node responds, and Unavailable if another node does not.
        """
        core, loop = self._core, asyncio.get_running_loop()
        deadline_s = loop.time() + core.timeout_s
        with suppress(Unavailable):  # the calls to each node will give a clearer error
            await core.begin(min(core.timeout_s, _MAP_S_MAX))
        if core.dispatcher is None:
            raise Unavailable("the client has no connections")
        self._connections = core.dispatcher.connections
        while True:
            try:
                return self._survivors(await self._discover())
            except Unavailable:
                if loop.time() >= deadline_s:
                    raise
            await asyncio.sleep(_POLL_S)

    def plan(self, survey: Survey) -> RecoveryPlan:
        """Returns the recovery plan for the nodes in `survey`.

        Before `freeze`, the plan is only an estimate, and does not cover transactions.
        """
        survivors = [survivor_from_wire(report) for report in survey.reports.values()]
        now_us = max(self._now_us(), *(report.attempt for report in survey.reports.values()))
        return plan_recovery(survivors, now_us, is_rolled_back=self._is_rolled_back)

    def is_needed(self, survey: Survey) -> bool:
        """Returns whether a Raft group needs recovery, or nodes are still frozen."""
        return survey.is_interrupted or self.plan(survey).is_needed

    async def freeze(self, survey: Survey, on_progress: ReportProgress) -> Survey:
        """Takes all surviving nodes out of their Raft groups, and returns their final reports."""
        earlier = max(
            survey.map.recovery_index, *(each.attempt for each in survey.reports.values())
        )
        attempt = revision_floor(earlier, self._now_us())
        reports = await self._run_step(
            _StepWaiter("freeze", on_progress),
            survey.reports,
            lambda address, own: self._call(
                address,
                FREEZE,
                pb.FreezeRequest(
                    cluster_id=own.cluster_id, replica_id=own.replica_id, attempt=attempt
                ),
            ),
            lambda report: report.attempt == attempt,
        )
        return Survey(reports, _newest_map(reports) or survey.map)

    async def thaw(
        self, frozen: Survey, plan: RecoveryPlan, on_progress: ReportProgress, *, keep_tokens: bool
    ) -> None:
        """Restarts the frozen nodes according to `plan`, and returns once every group has a leader.

        If users and roles may have lost changes, revokes all tokens but the caller's, unless
        `keep_tokens`.
        """
        source = next(
            each for each in frozen.reports.values() if each.replica_id == plan.meta_source
        )
        access = decode_access(source.access)
        if plan.is_meta_at_risk and not keep_tokens:
            access = _keep_only_token(access, source.caller_token_id)
        request = pb.ThawRequest(
            attempt=source.attempt,
            term=plan.term,
            map=encode_map(plan.map),
            access=encode_access(access),
            committed=b"".join(sorted(plan.committed)),
        )
        index = plan.map.recovery_index
        await self._run_step(
            _StepWaiter("restart", on_progress),
            frozen.reports,
            lambda address, _own: self._call(address, THAW, request),
            lambda report: bool(report.map) and decode_map(report.map).recovery_index == index,
        )
        await self._wait_for_leaders(
            _StepWaiter("elect leaders", on_progress), frozen.reports, plan.map
        )

    # Finding the survivors

    async def _discover(self) -> Reports:
        """Queries the endpoints, and then all nodes in the newest cluster map that they report."""
        reports: Reports = {}
        queried: set[str] = set()
        addresses = list(self._core.endpoints)
        while addresses:
            queried.update(addresses)
            found = await asyncio.gather(*map(self._fetch_report, addresses))
            reports |= {at: each for at, each in zip(addresses, found, strict=True) if each}
            newest = _newest_map(reports)
            nodes = () if newest is None else newest.nodes
            addresses = list(dict.fromkeys(n.address for n in nodes if n.address not in queried))
        return reports

    def _survivors(self, reports: Reports) -> Survey:
        """Checks that exactly the lost nodes are missing, and returns the others."""
        for address, report in reports.items():
            if report.node_id in self._lost:
                raise InvalidArgument(
                    f"node {report.node_id} is not lost: it responds at {address}. Leave it out of"
                    " --lost, or stop it for good; nothing was changed"
                )
        newest = _newest_map(reports)
        if newest is None:
            tried = ", ".join(f"{at} ({problem})" for at, problem in self._problems.items())
            raise Unavailable(f"no node with data responds: start the survivors. Tried {tried}")
        names = [node.node_id for node in newest.nodes]
        if not newest.recovery_index and (unknown := sorted(self._lost.difference(names))):
            raise InvalidArgument(f"the cluster has no node {unknown[0]}, only {', '.join(names)}")
        members = _members(reports, newest)
        present = {report.node_id for report in members.values()}
        for node in newest.nodes:
            if node.node_id not in present and node.node_id not in self._lost:
                problem = self._problems.get(node.address, "it has no data of this cluster")
                raise Unavailable(
                    f"node {node.node_id} is missing ({problem}): start it or, if its data are gone"
                    " for good, stop it and name it in --lost; nothing was changed"
                )
        return Survey(members, newest)

    # Freezing and thawing

    async def _run_step(
        self,
        wait: _StepWaiter,
        reports: Reports,
        send: Callable[[str, pb.SurveyResponse], Awaitable[object]],
        is_done: Callable[[pb.SurveyResponse], bool],
    ) -> Reports:
        """Performs one step of the recovery on all nodes, and returns their final reports.

        Calls `send` for each node repeatedly, until `is_done` accepts the node's report.
        """
        done: Reports = {}

        async def advance(address: str) -> None:
            report = await self._fetch_report(address)
            if report is None or report.incarnation != reports[address].incarnation:
                return
            if is_done(report):
                done[address] = report
            else:
                await send(address, report)

        async def waiting() -> list[str]:
            left = [address for address in reports if address not in done]
            for outcome in await asyncio.gather(*map(advance, left), return_exceptions=True):
                if isinstance(outcome, BaseException):
                    raise outcome
            return [self._describe_node(reports[at].node_id, at) for at in left if at not in done]

        await wait.until(waiting)
        return {address: done[address] for address in reports}

    async def _wait_for_leaders(self, wait: _StepWaiter, reports: Reports, new: ClusterMap) -> None:
        reached = {report.replica_id: address for address, report in reports.items()}
        nodes = tuple(replace(node, address=reached[node.replica]) for node in new.nodes)

        async def waiting() -> list[str]:
            status = await fetch_status(self._connections, replace(new, nodes=nodes), STEP_S_MAX)
            return [] if status.is_healthy else ["the groups"]

        await wait.until(waiting)

    def _describe_node(self, node_id: str, address: str) -> str:
        problem = self._problems.get(address)
        return node_id if problem is None else f"{node_id} ({problem})"

    # Calls

    async def _fetch_report(self, address: str) -> pb.SurveyResponse | None:
        return await self._call(address, SURVEY, pb.SurveyRequest())

    async def _call(self, address: str, method: Method[Q, R], request: Q) -> R | None:
        """Returns the node's response, or None if trying again may help."""
        try:
            connection = self._connections.to(address)
            response = await connection.call(method, request, self._core.timeout_s)
        except CallFailed as error:
            failure = classify_error(error)
            if error.code is Code.UNIMPLEMENTED:
                raise InvalidArgument(
                    f"the node at {address} runs an older release: upgrade it, and {_REPEAT}"
                ) from None
            if failure.verdict in (
                RetryVerdict.INVALID,
                RetryVerdict.STRANGER,
                RetryVerdict.DENIED,
            ):
                raise failure.error() from None
            # A repeated Thaw may find that the node has restarted. Its next report shows that.
            if error.code is Code.FAILED_PRECONDITION and method is FREEZE:
                raise InvalidArgument(failure.detail) from None
            self._problems[address] = failure.detail
            return None
        self._problems.pop(address, None)
        return response


def _newest_map(reports: Reports) -> ClusterMap | None:
    """Returns the newest map in `reports`. Raises InvalidArgument if clusters are mixed."""
    maps = {address: decode_map(report.map) for address, report in reports.items() if report.map}
    if len({each.cluster_id for each in maps.values()}) > 1:
        found = ", ".join(f"{each.cluster_id} at {address}" for address, each in maps.items())
        raise InvalidArgument(f"nodes of several clusters respond: {found}. Stop the wrong ones")
    return max(maps.values(), key=lambda each: (each.recovery_index, each.epoch), default=None)


def _members(reports: Reports, newest: ClusterMap) -> Reports:
    """Returns one report for each node of the cluster, if possible from its address in the map."""
    in_map = {node.address for node in newest.nodes}
    chosen: Mapping[str, str] = {
        report.node_id: address
        for address, report in sorted(reports.items(), key=lambda each: each[0] in in_map)
        if report.cluster_id == newest.cluster_id
        and not newest.has_replaced(survivor_from_wire(report).node.replica)
    }
    return {chosen[name]: reports[chosen[name]] for name in sorted(chosen)}


def _keep_only_token(access: Access, token_id: str) -> Access:
    """Returns `access` with all tokens revoked except `token_id`.

    That token is the operator's, and is kept so that the operator is not locked out.
    """
    users = [
        replace(user, tokens=tuple(token for token in user.tokens if token.id == token_id))
        for user in access.users.values()
    ]
    if users == list(access.users.values()):
        return access
    return Access(access.epoch + 1, access.roles.values(), users)
