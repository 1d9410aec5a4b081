"""Finds hot keys and hot partitions, and suggests remedies.

Each node tracks its own hot keys. A key that is read from several replicas is hot on several nodes.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal, Protocol, get_args

from kvstore.client.transport.connection import ConnectionPool
from kvstore.client.transport.retry import RetryVerdict, classify_error
from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.map import ClusterMap, NodeInfo
from kvstore.codec.routing import partition_for
from kvstore.codec.tags import routing_key
from kvstore.codec.text import to_cell
from kvstore.errors import InvalidArgument, KVStoreError, Unavailable
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.methods import Method
from kvstore.net.status import CallFailed

HOT_KEYS: Final = Method(pb.HotKeysRequest, pb.HotKeysResponse)
HotBy = Literal["reads", "writes", "bytes"]
LIMIT_MAX: Final = 64
"""The number of hot keys that each node tracks."""

_HOT_FACTOR: Final = 4
"""A partition is hot at this multiple of the average load."""
_SHARE_MIN: Final = 0.1
"""A partition with a smaller share of all operations never counts as hot."""
_PER_S_MIN: Final = 100
"""Below this total rate no partition is hot, because a few operations prove nothing."""
_DOMINANT_KEY_SHARE: Final = 0.3
"""A key with this share of its partition's load is considered the cause of that load."""
_KEYS_SHOWN: Final = 3


@dataclass(frozen=True, slots=True)
class HotKey:
    """A heavily used key. The figures are estimates over the last minute or two."""

    key: bytes
    partition: PartitionId
    per_s: float
    """Reads, writes or bytes per second, depending on `by`."""
    share: float
    """The key's share of all reads, writes or bytes in the cluster, from 0 to 1."""


@dataclass(frozen=True, slots=True)
class HotSpot:
    """A partition with far more than its share of the load."""

    partition: PartitionId
    share: float
    """The partition's share of all operations in the cluster, from 0 to 1."""
    keys: tuple[HotKey, ...]
    """The partition's hottest keys, hottest first."""
    advice: str
    """A one-sentence suggestion for relieving the partition."""


async def fetch_hot_keys(
    connections: ConnectionPool, cluster_map: ClusterMap, by: HotBy, limit: int, timeout_s: float
) -> tuple[HotKey, ...]:
    """Returns the hottest keys across all responding nodes.

    Raises Unavailable if no node responds, and PermissionDenied if the user cannot read all keys.
    """
    if by not in get_args(HotBy):
        raise InvalidArgument(f"by is {by!r}; it must be one of {get_args(HotBy)}")
    if not 1 <= limit <= LIMIT_MAX:
        raise InvalidArgument(f"limit is {limit}; it must be from 1 to {LIMIT_MAX}")
    request = pb.HotKeysRequest(by=f"HOT_BY_{by.upper()}")

    async def fetch(node: NodeInfo) -> pb.HotKeysResponse | CallFailed:
        try:
            return await connections.to(node.address).call(HOT_KEYS, request, timeout_s)
        except CallFailed as error:
            return error  # the node is down, or runs an older release

    outcomes = await asyncio.gather(*map(fetch, cluster_map.nodes))
    responses = [each for each in outcomes if isinstance(each, pb.HotKeysResponse)]
    if not responses:
        failures = [classify_error(each) for each in outcomes if isinstance(each, CallFailed)]
        for failure in failures:
            if failure.verdict in (RetryVerdict.DENIED, RetryVerdict.STRANGER):
                raise failure.error()
        reasons = "; ".join(sorted({failure.detail for failure in failures}))
        raise Unavailable(f"no node reports its hot keys: {reasons}")
    all_per_s = sum(response.total_per_s for response in responses)
    per_s: dict[bytes, float] = {}
    for response in responses:
        for each in response.keys:
            per_s[each.key] = per_s.get(each.key, 0) + each.per_s
    partitions = len(cluster_map.partitions)
    hottest = sorted(per_s, key=lambda key: (-per_s[key], key))[:limit]
    return tuple(
        HotKey(
            key,
            partition_for(key, partitions),
            per_s[key],
            min(1.0, per_s[key] / all_per_s),
        )
        for key in hottest
    )


class PartitionLoad(Protocol):
    """The request rates in the status of a partition."""

    @property
    def reads_per_s(self) -> float:
        """The reads per second."""

    @property
    def writes_per_s(self) -> float:
        """The writes per second."""


async def find_hot_spots(
    connections: ConnectionPool,
    cluster_map: ClusterMap,
    groups: Sequence[PartitionLoad],
    timeout_s: float,
) -> tuple[HotSpot, ...]:
    """Returns the partitions with far more than their share of the load, hottest first.

    `groups` is the status of all partitions. Hot keys are fetched only if a partition is hot.
    """
    rates = [group.reads_per_s + group.writes_per_s for group in groups]
    total = sum(rates)
    threshold = max(_SHARE_MIN, _HOT_FACTOR / len(rates)) * total
    hot = [partition for partition, rate in enumerate(rates) if rate >= threshold]
    if total < _PER_S_MIN or not hot:
        return ()
    read: Sequence[HotKey] = ()
    written: Sequence[HotKey] = ()
    problem = ""
    try:
        read, written = await asyncio.gather(
            fetch_hot_keys(connections, cluster_map, "reads", LIMIT_MAX, timeout_s),
            fetch_hot_keys(connections, cluster_map, "writes", LIMIT_MAX, timeout_s),
        )
    except KVStoreError as error:
        problem = f"its hot keys could not be fetched: {error}"
    spots = []
    for partition in sorted(hot, key=lambda partition: -rates[partition]):
        group = groups[partition]
        is_read = group.reads_per_s >= group.writes_per_s
        own = [each for each in (read if is_read else written) if each.partition == partition]
        per_s = max(group.reads_per_s, group.writes_per_s)
        advice = problem or advice_on(own, per_s, is_read=is_read)
        spots.append(
            HotSpot(
                PartitionId(partition), rates[partition] / total, tuple(own[:_KEYS_SHOWN]), advice
            )
        )
    return tuple(spots)


def advice_on(keys: Sequence[HotKey], per_s: float, *, is_read: bool) -> str:
    """Returns advice for a partition with these hot keys and `per_s` reads or writes a second."""
    if not keys:
        return "none of its keys stands out"
    if keys[0].per_s >= _DOMINANT_KEY_SHARE * per_s:
        if is_read:
            return (
                "let clients cache what they read (near_cache_bytes), or read from any replica"
                " (consistency session or stale)"
            )
        return "write the key less often, or split it into several keys and read them together"
    tags = [routing_key(each.key) for each in keys[:_KEYS_SHOWN]]
    if len(tags) > 1 and len(set(tags)) == 1:
        tag = to_cell(tags[0])
        return (
            f"its hot keys share the hash tag {{{tag}}}, which keeps them together: use finer tags"
        )
    return "none of its keys stands out"
