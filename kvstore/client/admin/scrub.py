"""Runs a scrub: asks leaders to compare the replicas of their groups, and polls for results."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum, unique
from typing import Final

from kvstore.client.admin.status_fetch import fetch_status
from kvstore.client.transport.connection import ConnectionPool
from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.cluster.ids import GroupId, NodeId, ReplicaId
from kvstore.cluster.partition.map import ClusterMap
from kvstore.errors import KVStoreError
from kvstore.generated.kvstore.v1 import admin_pb2
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed

SCRUB: Final = Method(admin_pb2.ScrubRequest, admin_pb2.ScrubResponse)
POLL_S: Final = 0.2
CALL_TIMEOUT_S: Final = 2.0


@unique
class ScrubVerdict(StrEnum):
    """The outcome of comparing the replicas of one group."""

    AGREED = "agreed"
    """All replicas have the same state."""
    PARTIAL = "partial"
    """The replicas that responded have the same state, but some did not respond."""
    DIVERGED = "diverged"
    """Some replicas are damaged: they differ from the majority, or cannot read their state."""
    UNDECIDED = "undecided"
    """The replicas differ, and no state has a majority."""
    UNAVAILABLE = "unavailable"
    """No leader could be reached in time."""


@unique
class Finding(StrEnum):
    """What a scrub found for one replica."""

    SOUND = "sound"
    DAMAGED = "damaged"
    UNREADABLE = "unreadable"
    DIFFERS = "differs"
    """The replica differs from others, but no majority shows which state is correct."""
    SILENT = "silent"
    """The replica did not respond."""


@dataclass(frozen=True, slots=True)
class ReplicaScrub:
    """The result of a scrub for one replica."""

    node: NodeId | None
    """The replica's node, or None if it is not in the cluster map."""
    replica: ReplicaId
    finding: Finding
    hash: int | None


@dataclass(frozen=True, slots=True)
class GroupScrub:
    """The result of a scrub for one Raft group."""

    group: GroupId
    verdict: ScrubVerdict
    index: int | None
    """The log index at which the replicas were compared, or None if they were not."""
    replicas: tuple[ReplicaScrub, ...] = ()
    problem: str = ""
    """Why the replicas could not be compared. Empty if they were."""


ScrubProgress = Callable[[int, int], None]
"""Called with the number of finished groups and the total."""

_VERDICTS: Final[Mapping[int, ScrubVerdict]] = {
    admin_pb2.SCRUB_OUTCOME_AGREED: ScrubVerdict.AGREED,
    admin_pb2.SCRUB_OUTCOME_PARTIAL: ScrubVerdict.PARTIAL,
    admin_pb2.SCRUB_OUTCOME_DIVERGED: ScrubVerdict.DIVERGED,
    admin_pb2.SCRUB_OUTCOME_UNDECIDED: ScrubVerdict.UNDECIDED,
}


class ScrubRun:
    """Compares the replicas of `groups`: starts a scrub on each leader, and polls for results.

    The run waits as long as leaders are scrubbing. It gives up on a group that no leader has
    scrubbed for `timeout_s`.
    """

    def __init__(
        self,
        connections: ConnectionPool,
        cluster_map: ClusterMap,
        groups: Iterable[GroupId],
        *,
        newest_map: Callable[[], Awaitable[ClusterMap]],
        timeout_s: float,
        progress: ScrubProgress,
    ) -> None:
        self._connections = connections
        self._newest_map = newest_map
        self._timeout_s = timeout_s
        self._progress = progress
        self._names: dict[ReplicaId, NodeId] = {}
        self._use_map(cluster_map)
        self._loop = asyncio.get_running_loop()
        # By group: the result, or None while pending.
        self._results: dict[GroupId, GroupScrub | None] = dict.fromkeys(groups)
        # By group: the address of the leader that was asked.
        self._scrubbing_at: dict[GroupId, str] = {}
        # By group: the commit index before the first request. Any scrub at a later index is recent
        # enough, even if the leader's first response was lost.
        self._committed: dict[GroupId, int] = {}
        self._idle_since_s = dict.fromkeys(self._results, self._loop.time())
        self._problems: dict[GroupId, str] = {}

    async def run(self) -> tuple[GroupScrub, ...]:
        """Returns the results in the order of the groups. Raises only if access is denied."""
        while True:
            await self._start_scrubs()
            await self._poll()
            self._give_up_on_overdue()
            done = [each for each in self._results.values() if each is not None]
            self._progress(len(done), len(self._results))
            if len(done) == len(self._results):
                return tuple(done)
            await asyncio.sleep(POLL_S)

    async def _start_scrubs(self) -> None:
        """Asks the leaders to start a scrub in each unfinished group that has none running."""
        idle = [group for group in self._unfinished_groups() if group not in self._scrubbing_at]
        if not idle:
            return
        if any(group in self._problems for group in idle):
            # The leading node may have been rebuilt, which gives it a new replica id.
            with contextlib.suppress(KVStoreError):
                self._use_map(await self._newest_map())
        status = await fetch_status(self._connections, self._map, self._timeout_s)
        groups = {each.group: each for each in (status.meta, *status.partitions)}
        by_address: dict[str, list[GroupId]] = {}
        for group in idle:
            seen = groups[group]
            if seen.leader is None:
                self._problems[group] = "no node leads it"
            else:
                self._committed.setdefault(group, seen.commit_index or 0)
                by_address.setdefault(self._addresses[seen.leader], []).append(group)
        await self._call_all(by_address, begin=True)

    def _use_map(self, cluster_map: ClusterMap) -> None:
        self._map = cluster_map
        self._names |= {node.replica: node.node_id for node in cluster_map.nodes}
        self._addresses = {node.node_id: node.address for node in cluster_map.nodes}

    async def _poll(self) -> None:
        by_address: dict[str, list[GroupId]] = {}
        for group in self._unfinished_groups():
            if group in self._scrubbing_at:
                by_address.setdefault(self._scrubbing_at[group], []).append(group)
        await self._call_all(by_address, begin=False)

    async def _call_all(self, by_address: Mapping[str, list[GroupId]], *, begin: bool) -> None:
        await asyncio.gather(
            *(self._call(address, groups, begin) for address, groups in by_address.items())
        )

    async def _call(self, address: str, groups: Sequence[GroupId], begin: bool) -> None:
        request = admin_pb2.ScrubRequest(group_ids=groups, begin=begin)
        try:
            response = await self._connections.to(address).call(SCRUB, request, CALL_TIMEOUT_S)
        except CallFailed as error:
            failure = classify_error(error)
            if failure.verdict in (RetryVerdict.STRANGER, RetryVerdict.DENIED):
                raise failure.error() from None
            for group in groups:
                self._record_interruption(group, f"{address}: {failure.detail}")
            return
        for each in response.groups:
            self._record_progress(address, each, begin)

    def _record_progress(
        self, address: str, response: admin_pb2.ScrubProgress, begin: bool
    ) -> None:
        """Records whether a group's scrub at `address` has finished, started or stopped."""
        group, result = GroupId(response.group_id), response.result
        if result.index > self._committed[group]:
            self._results[group] = self._scrub_of(group, result)
        elif begin and response.is_leader:
            self._scrubbing_at[group] = address
        elif not (response.is_leader and response.is_under_way):
            self._record_interruption(group, f"{address} does not lead it any more")

    def _record_interruption(self, group: GroupId, problem: str) -> None:
        """Records that no leader is scrubbing `group`, so that the scrub is started again."""
        self._problems[group] = problem
        if self._scrubbing_at.pop(group, None) is not None:
            self._idle_since_s[group] = self._loop.time()

    def _give_up_on_overdue(self) -> None:
        """Reports as unavailable the groups that no leader has scrubbed within the timeout."""
        for group in self._unfinished_groups():
            waited_s = self._loop.time() - self._idle_since_s[group]
            if group not in self._scrubbing_at and waited_s > self._timeout_s:
                problem = self._problems.get(group, "no node leads it")
                self._results[group] = GroupScrub(
                    group, ScrubVerdict.UNAVAILABLE, None, problem=problem
                )

    def _unfinished_groups(self) -> list[GroupId]:
        return [group for group, done in self._results.items() if done is None]

    def _scrub_of(self, group: GroupId, result: admin_pb2.ScrubResult) -> GroupScrub:
        verdict = _VERDICTS.get(result.outcome)
        if verdict is None:
            return GroupScrub(group, ScrubVerdict.UNAVAILABLE, None, problem="an unknown response")
        replicas = tuple(
            ReplicaScrub(
                self._names.get(ReplicaId(each.replica_id)),
                ReplicaId(each.replica_id),
                _finding(each, verdict),
                each.hash if each.is_readable else None,
            )
            for each in result.answers
        )
        return GroupScrub(group, verdict, result.index, replicas)


def _finding(response: admin_pb2.ScrubAnswer, verdict: ScrubVerdict) -> Finding:
    if not response.has_answered:
        return Finding.SILENT
    if not response.is_readable:
        return Finding.UNREADABLE
    if not response.is_named:
        return Finding.SOUND
    return Finding.DAMAGED if verdict is ScrubVerdict.DIVERGED else Finding.DIFFERS
