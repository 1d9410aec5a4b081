"""Finds the surviving nodes of a cluster that has lost its majority, and changes nothing.

A survivor's cluster map may be old. So the search asks the endpoints, the nodes in the newest map,
and every node that has called a survivor, until no report names a new address.
"""

import asyncio
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations
from typing import Final

from google.protobuf.message import Message

from kvstore.client.transport.connection import ConnectionPool
from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.cluster.ids import GroupId, PartitionId, ReplicaId, group_of
from kvstore.cluster.levels import BASE_LEVEL
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.recovery import CALLERS_WAIT_S
from kvstore.cluster.splits import describe_split
from kvstore.errors import InvalidArgument, Unavailable
from kvstore.generated.kvstore.v1 import map_pb2
from kvstore.generated.kvstore.v1 import recovery_pb2 as pb
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed, Code
from kvstore.net.wire.recovery import reported_map
from kvstore.security.access_format import decode_access

SURVEY: Final = Method(pb.SurveyRequest, pb.SurveyResponse)
FREEZE: Final = Method(pb.FreezeRequest, pb.FreezeResponse)
REPEAT: Final = "run the command again"
POLL_S: Final = 0.2

Reports = dict[str, pb.SurveyResponse]
"""The reports of nodes, by the address at which they responded."""


@dataclass(frozen=True, slots=True)
class SurvivingCopy:
    """One survivor's copy of a partition."""

    partition: PartitionId
    node_id: str
    address: str
    last_term: int
    last_index: int
    age_s: float | None
    """The time since the copy's last contact with a leader; None if there was none since the node
    started."""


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

    def report_of(self, replica: ReplicaId) -> pb.SurveyResponse:
        """Returns the report of the survivor with the id `replica`."""
        return self.reports[self.address_of(replica)]

    def address_of(self, replica: ReplicaId) -> str:
        """Returns the address at which the survivor with the id `replica` has responded."""
        return next(at for at, each in self.reports.items() if each.replica_id == replica)

    def copies_of(self, partition: PartitionId) -> list[SurvivingCopy]:
        """Returns the copies of `partition` that are not empty, starting with the newest."""
        copies = [
            SurvivingCopy(
                partition,
                report.node_id,
                address,
                copy.last_term,
                copy.last_index,
                copy.age_s if copy.HasField("age_s") else None,
            )
            for address, report in self.reports.items()
            for copy in report.copies
            if GroupId(copy.group_id) == group_of(partition) and copy.last_index
        ]
        return sorted(copies, key=lambda each: (-each.last_term, -each.last_index))


class RecoveryCalls:
    """Calls the Recovery service of nodes, and remembers why calls failed."""

    def __init__(self, connections: ConnectionPool, timeout_s: float) -> None:
        self.connections: Final = connections
        self._timeout_s = timeout_s
        self.problems: Final[dict[str, str]] = {}
        """Why the last call to each address failed."""

    async def fetch_report(self, address: str) -> pb.SurveyResponse | None:
        """Returns the report of the node at `address`, or None if trying again may help."""
        report = await self.call(address, SURVEY, pb.SurveyRequest())
        if report is not None and report.level < BASE_LEVEL:
            raise _too_old_error(address)
        return report

    async def call[Q: Message, R: Message](
        self, address: str, method: Method[Q, R], request: Q, timeout_s: float | None = None
    ) -> R | None:
        """Returns the node's response, or None if trying again may help."""
        try:
            connection = self.connections.to(address)
            response = await connection.call(method, request, timeout_s or self._timeout_s)
        except CallFailed as error:
            failure = classify_error(error)
            if error.code is Code.UNIMPLEMENTED:
                raise _too_old_error(address) from None
            if failure.verdict in (
                RetryVerdict.INVALID,
                RetryVerdict.STRANGER,
                RetryVerdict.DENIED,
            ):
                raise failure.error() from None
            # A repeated Thaw may find that the node has restarted. Its next report shows that.
            if error.code is Code.FAILED_PRECONDITION and method is FREEZE:
                raise InvalidArgument(failure.detail) from None
            self.problems[address] = failure.detail
            return None
        self.problems.pop(address, None)
        return response


def _too_old_error(address: str) -> InvalidArgument:
    return InvalidArgument(f"the node at {address} runs an older release: upgrade it, and {REPEAT}")


class SurvivorSearch:
    """Finds all survivors, and checks that exactly the lost nodes are missing."""

    def __init__(
        self, calls: RecoveryCalls, endpoints: Sequence[str], lost: Collection[str]
    ) -> None:
        """`lost` has the names of the lost nodes, or the addresses of those that no map names."""
        self._calls = calls
        self._endpoints = endpoints
        self._lost = frozenset(lost)

    async def survey(self, deadline_s: float) -> Survey:
        """Returns the survivors' reports.

        Raises InvalidArgument if a lost node responds, and Unavailable if another node has not
        responded by `deadline_s`.
        """
        survey = await self._survey_until(deadline_s)
        uptimes_s = [each.uptime_s for each in survey.reports.values()]
        wait_s = CALLERS_WAIT_S - min(uptimes_s, default=CALLERS_WAIT_S)
        if wait_s <= 0:
            return survey
        await asyncio.sleep(wait_s)  # a node that has just started does not know its callers yet
        return await self._survey_until(deadline_s + wait_s)

    def describe_missing(self, members: Reports, newest: ClusterMap) -> str | None:
        """Returns an error message if a node exists that is neither lost nor among `members`."""
        present = {report.node_id for report in members.values()}
        for node in newest.nodes:
            if node.node_id not in present and node.node_id not in self._lost:
                problem = self._calls.problems.get(node.address, "it has no data of this cluster")
                return (
                    f"node {node.node_id} is missing ({problem}): start it or, if its data are gone"
                    " for good, stop it and name it in --lost"
                )
        for peer in _unreported_peers(members, newest):
            if peer.replica_id >= newest.next_replica and peer.address not in self._lost:
                problem = self._calls.problems.get(peer.address, "it has no data of this cluster")
                return (
                    f"the node at {peer.address} has called a survivor, and may have newer data,"
                    f" but is missing ({problem}): start it or, if its data are gone for good, stop"
                    " it and add its address to --lost"
                )
        return None

    async def _survey_until(self, deadline_s: float) -> Survey:
        while True:
            try:
                return self._survivors(await self._discover())
            except Unavailable:
                if asyncio.get_running_loop().time() >= deadline_s:
                    raise
            await asyncio.sleep(POLL_S)

    async def _discover(self) -> Reports:
        """Queries the endpoints, and then all nodes that the reports name."""
        reports: Reports = {}
        queried: set[str] = set()
        addresses = list(self._endpoints)
        while addresses:
            queried.update(addresses)
            found = await asyncio.gather(*map(self._calls.fetch_report, addresses))
            reports |= {at: each for at, each in zip(addresses, found, strict=True) if each}
            if (newest := newest_map(reports)) is None:
                break
            named = [node.address for node in newest.nodes]
            named += [peer.address for peer in _unreported_peers(reports, newest)]
            addresses = [address for address in dict.fromkeys(named) if address not in queried]
        return reports

    def _survivors(self, reports: Reports) -> Survey:
        newest = newest_map(reports)
        if newest is None:
            tried = ", ".join(f"{at} ({problem})" for at, problem in self._calls.problems.items())
            raise Unavailable(f"no node with data responds: start the survivors. Tried {tried}")
        for address, report in reports.items():
            if report.node_id in self._lost or address in self._lost:
                raise InvalidArgument(
                    f"node {report.node_id} is not lost: it responds at {address}."
                    f" {_advice_for_returned(report, newest)}; nothing was changed"
                )
        names = [node.node_id for node in newest.nodes]
        unknown = sorted(each for each in self._lost.difference(names) if ":" not in each)
        if unknown and not newest.recovery_index:
            raise InvalidArgument(f"the cluster has no node {unknown[0]}, only {', '.join(names)}")
        members = _members(reports, newest)
        if missing := self.describe_missing(members, newest):
            raise Unavailable(f"{missing}; nothing was changed")
        return Survey(members, newest)


def newest_map(reports: Reports) -> ClusterMap | None:
    """Returns the newest map in `reports`. Raises InvalidArgument if clusters are mixed."""
    maps = {at: each for at, report in reports.items() if (each := reported_map(report))}
    if len({each.cluster_id for each in maps.values()}) > 1:
        found = ", ".join(f"{each.cluster_id} at {address}" for address, each in maps.items())
        raise InvalidArgument(f"nodes of several clusters respond: {found}. Stop the wrong ones")
    for one, other in combinations({each.lineage: each for each in maps.values()}.values(), 2):
        if split := describe_split(one, other):
            raise InvalidArgument(split)
    return max(maps.values(), key=lambda each: (each.recovery_index, each.epoch), default=None)


def _unreported_peers(reports: Reports, newest: ClusterMap) -> Iterator[map_pb2.Node]:
    """Yields the peers of the reporting nodes that are not removed, and have sent no report."""
    reported = {report.replica_id for report in reports.values()}
    for report in reports.values():
        for peer in report.peers:
            if not (peer.replica_id in reported or newest.has_replaced(ReplicaId(peer.replica_id))):
                yield peer


def _advice_for_returned(report: pb.SurveyResponse, newest: ClusterMap) -> str:
    if newest.has_replaced(ReplicaId(report.replica_id)):
        return "The cluster has removed it already, so stop it for good"
    return (
        "Leave it out of --lost, or stop it for good. If all nodes have returned and some are"
        " frozen, run `kvstore recover` without --lost"
    )


def _members(reports: Reports, newest: ClusterMap) -> Reports:
    """Returns one report for each node of the cluster, if possible from its address in the map."""
    in_map = {node.address for node in newest.nodes}
    chosen: Mapping[str, str] = {
        report.node_id: address
        for address, report in sorted(reports.items(), key=lambda each: each[0] in in_map)
        if report.cluster_id == newest.cluster_id
        and not newest.has_replaced(ReplicaId(report.replica_id))
    }
    return {chosen[name]: reports[chosen[name]] for name in sorted(chosen)}
