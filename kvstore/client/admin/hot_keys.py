"""Finds hot keys and hot partitions, and suggests remedies.

Each node tracks its own hot keys. A key that is read from several replicas is hot on several nodes.
"""

import asyncio
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final, Literal, Protocol, get_args

from kvstore.client.admin.callers import ask_all, check_limit
from kvstore.client.transport.connection import ConnectionPool
from kvstore.cluster.ids import NodeId, PartitionId
from kvstore.cluster.partition.hot_partitions import count_shared, hot_partitions
from kvstore.cluster.partition.map import ClusterMap
from kvstore.cluster.partition.placement import spread_leaders
from kvstore.codec.routing import partition_for, routing_key
from kvstore.codec.text import to_cell
from kvstore.errors import InvalidArgument, KVStoreError
from kvstore.generated.kvstore.v1 import admin_pb2 as pb
from kvstore.net.methods import Method

HOT_KEYS: Final = Method(pb.HotKeysRequest, pb.HotKeysResponse)
HotBy = Literal["reads", "writes", "bytes", "scans"]

_HOT_SPOT_FACTOR: Final = 4
"""A partition is reported at this multiple of the average load, even if it has its own leader."""
_DOMINANT_KEY_SHARE: Final = 0.3
"""A key with this share of its partition's load is considered the cause of that load."""
_DOMINANT_TAG_SHARE: Final = 0.7
"""A hash tag with this share of the load of a partition's hot keys is considered the cause."""
_KEYS_SHOWN: Final = 3
_TAG_BYTES_SHOWN: Final = 40
_NO_CAUSE: Final = "none of its keys stands out"


@dataclass(frozen=True, slots=True)
class HotKey:
    """A heavily used key. The figures are estimates over the last minute or two."""

    key: bytes
    """The key, or for scans their prefix."""
    partition: PartitionId | None
    """None for the prefix of scans."""
    per_s: float
    """Reads, writes, bytes or scanned keys per second, depending on `by`."""
    share: float
    """The key's share of that measure in the whole cluster, from 0 to 1."""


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
    check_limit(limit)
    return (await _fetch_all_hot_keys(connections, cluster_map, by, timeout_s))[:limit]


async def _fetch_all_hot_keys(
    connections: ConnectionPool, cluster_map: ClusterMap, by: HotBy, timeout_s: float
) -> tuple[HotKey, ...]:
    """Returns the hot keys of every responding node, hottest first."""
    request = pb.HotKeysRequest(by=f"HOT_BY_{by.upper()}")

    responses = await ask_all(connections, cluster_map, HOT_KEYS, request, timeout_s, "hot keys")
    all_per_s = sum(response.total_per_s for response in responses)
    per_s: dict[bytes, float] = {}
    for response in responses:
        for each in response.keys:
            per_s[each.key] = per_s.get(each.key, 0) + each.per_s
    partitions = len(cluster_map.partitions)
    hottest = sorted(per_s, key=lambda key: (-per_s[key], key))
    return tuple(
        HotKey(
            key,
            None if by == "scans" else partition_for(key, partitions),
            per_s[key],
            min(1.0, per_s[key] / (all_per_s or 1.0)),
        )
        for key in hottest
    )


class PartitionLoad(Protocol):
    """The leader and the request rates in the status of a partition."""

    @property
    def leader(self) -> NodeId | None:
        """The node that leads the partition."""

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
    crowded = _advice_on_leaders(cluster_map, groups, hot_partitions(rates))
    hot = {*hot_partitions(rates, _HOT_SPOT_FACTOR), *crowded}
    if not hot:
        return ()
    read: Sequence[HotKey] = ()
    written: Sequence[HotKey] = ()
    problem = ""
    try:
        read, written = await asyncio.gather(
            _fetch_all_hot_keys(connections, cluster_map, "reads", timeout_s),
            _fetch_all_hot_keys(connections, cluster_map, "writes", timeout_s),
        )
    except KVStoreError as error:
        problem = f"its hot keys could not be fetched: {error}"
    spots = []
    for partition in sorted(hot, key=lambda partition: (-rates[partition], partition)):
        group = groups[partition]
        is_read = group.reads_per_s >= group.writes_per_s
        own = [each for each in (read if is_read else written) if each.partition == partition]
        per_s = max(group.reads_per_s, group.writes_per_s)
        advice = problem or advice_on(own, per_s, is_read=is_read)
        if on_leaders := crowded.get(partition):
            advice = on_leaders if advice == _NO_CAUSE else f"{on_leaders}; {advice}"
        share = rates[partition] / sum(rates)
        spots.append(HotSpot(partition, share, tuple(own[:_KEYS_SHOWN]), advice))
    return tuple(spots)


def _advice_on_leaders(
    cluster_map: ClusterMap, groups: Sequence[PartitionLoad], hot: Sequence[PartitionId]
) -> dict[PartitionId, str]:
    """Returns advice for the `hot` partitions that share a leader, if a spread would part any.

    A spread changes only preferred leaders, so it cannot help while other nodes stand in for them.
    Leaders that are uneven have been gathered on purpose, which a spread would end.
    """
    before = {each: cluster_map.partitions[each].preferred_leader for each in hot}
    names = {node.replica: node.node_id for node in cluster_map.nodes}
    led = {each: leader for each, leader in before.items() if groups[each].leader == names[leader]}
    if not count_shared(led.values()) or spread_leaders(cluster_map):
        return {}
    changes = spread_leaders(cluster_map, hot=hot)
    after = [changes.get(each, leader) for each, leader in before.items()]
    if count_shared(after) >= count_shared(before.values()):
        return {}
    counts = Counter(led.values())
    return {
        each: f"run `kvstore leaders spread` to separate the {counts[leader]} hot partitions that"
        f" {names[leader]} leads"
        for each, leader in led.items()
        if counts[leader] > 1
    }


def advice_on(keys: Sequence[HotKey], per_s: float, *, is_read: bool) -> str:
    """Returns advice for a partition with these hot keys and `per_s` reads or writes a second."""
    if not keys:
        return _NO_CAUSE
    if keys[0].per_s >= _DOMINANT_KEY_SHARE * per_s:
        if is_read:
            return (
                "let clients cache what they read (near_cache_bytes), or read from any replica"
                " (consistency session or stale)"
            )
        return "write the key less often, or split it into several keys and read them together"
    by_tag: dict[bytes, list[float]] = {}
    for each in keys:
        by_tag.setdefault(routing_key(each.key), []).append(each.per_s)
    tag, tagged = max(by_tag.items(), key=lambda item: sum(item[1]))
    if len(tagged) > 1 and sum(tagged) >= _DOMINANT_TAG_SHARE * sum([each.per_s for each in keys]):
        shown = to_cell(tag[:_TAG_BYTES_SHOWN]) + "…" * (len(tag) > _TAG_BYTES_SHOWN)
        return (
            f"its hot keys share the hash tag {{{shown}}}, which keeps them together: use"
            " finer tags"
        )
    return _NO_CAUSE
