"""Finds the programs that cause a cluster's load. Each node counts its own callers."""

import asyncio
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from google.protobuf.message import Message

from kvstore.client.transport.connection import ConnectionPool
from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.errors import InvalidArgument, Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed

CALLERS: Final = Method(pb.CallersRequest, pb.CallersResponse)
LIMIT_MAX: Final = 64
"""The most callers or hot keys that a call returns."""


@dataclass(frozen=True, slots=True)
class Caller:
    """What one program on one machine has asked of the cluster in the last minute."""

    program: str
    """The client's `name`, or the `user-agent` of another gRPC library. A caller chooses it freely.
    "(others)" stands for the callers that a node had no room to tell apart."""
    host: str
    """The name that the caller gives for its machine; empty if it gives none."""
    user: str
    """The user who has logged in; empty without logins."""
    address: str
    """The IP address from which the calls arrive, which may be that of a proxy."""
    calls: int
    """The requests to nodes, including failed ones. One request can carry many operations."""
    keys: int
    """The keys that were read or written."""
    scanned_keys: int
    """The keys that scans and counts have read."""
    bytes: int
    """The size of requests and results."""
    share: float
    """A rough estimate of the caller's share of the work of all users' callers, from 0 to 1."""


async def fetch_callers(
    connections: ConnectionPool, cluster_map: ClusterMap, limit: int, timeout_s: float
) -> tuple[Caller, ...]:
    """Returns the busiest callers of all responding nodes. Raises Unavailable if none responds."""
    check_limit(limit)
    request = pb.CallersRequest()
    rows = defaultdict[tuple[str, str, str, str], list[pb.Caller]](list)
    responses = await ask_all(connections, cluster_map, CALLERS, request, timeout_s, "callers")
    for response in responses:
        for each in response.callers:
            rows[each.program, each.host, each.user, each.address].append(each)
    work = max(1, sum(each.total_work for each in responses))
    callers = [
        Caller(
            *identity,
            calls=sum(each.calls for each in same),
            keys=sum(each.keys for each in same),
            scanned_keys=sum(each.scanned_keys for each in same),
            bytes=sum(each.size for each in same),
            share=sum(each.work for each in same) / work,
        )
        for identity, same in sorted(rows.items())
    ]
    return tuple(sorted(callers, key=lambda each: -each.share)[:limit])


def check_limit(limit: int) -> None:
    """Raises InvalidArgument unless a call can return `limit` callers or hot keys."""
    if not 1 <= limit <= LIMIT_MAX:
        raise InvalidArgument(f"limit is {limit}; it must be from 1 to {LIMIT_MAX}")


async def ask_all[Q: Message, R: Message](
    connections: ConnectionPool,
    cluster_map: ClusterMap,
    method: Method[Q, R],
    request: Q,
    timeout_s: float,
    subject: str,
) -> Sequence[R]:
    """Returns the responses of all nodes that are up. `subject` names their content in errors.

    Raises Unavailable if no node responds, or the error with which the nodes refuse the user.
    """

    async def ask(node: NodeInfo) -> R | CallFailed:
        try:
            return await connections.to(node.address).call(method, request, timeout_s)
        except CallFailed as error:
            return error

    outcomes = await asyncio.gather(*map(ask, cluster_map.nodes))
    if responses := [each for each in outcomes if not isinstance(each, CallFailed)]:
        return responses
    failures = [classify_error(each) for each in outcomes if isinstance(each, CallFailed)]
    for failure in failures:
        if failure.verdict in (RetryVerdict.DENIED, RetryVerdict.STRANGER):
            raise failure.error()
    reasons = "; ".join(sorted({failure.detail for failure in failures}))
    raise Unavailable(f"no node reports its {subject}: {reasons}")
