"""Implements `kvstore explain`: a key's partition and replicas, and how reads would be served."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final, NamedTuple

from kvstore.client.admin.health import node_state
from kvstore.client.admin.status import ClusterStatus, GroupStatus, NodeStatus
from kvstore.client.txn.resolve import holder_of
from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.ranges import partition_of_hash, range_of_partition
from kvstore.codec.routing import key_hash, routing_key
from kvstore.codec.text import to_json
from kvstore.errors import KVStoreError

if TYPE_CHECKING:
    from kvstore.client.async_client import AsyncClient

_ABSENT_STATES: Final = ("down", "unknown", "outdated", "frozen")
"""The states in which a node is not known to serve its replicas."""


async def explain(
    client: AsyncClient, key: bytes, token: str | None = None, max_staleness_s: float | None = None
) -> dict[str, Any]:
    """Returns what `explain_key` finds in the live cluster, plus any transaction lock on the key.

    `token` is a session token. Raises InvalidArgument if the key is invalid.
    """
    await client.locate(key)
    min_index = None
    if token is not None:
        await client.merge_token(token)
        min_index = client.index_of(key)
    # Only now, because this read raises the index that the client's session has seen.
    holder = await explain_holder(client, key)
    found = explain_key(key, await client.status(), min_index, max_staleness_s)
    return {**found, "held_by": holder}


async def explain_holder(client: AsyncClient, key: bytes) -> dict[str, object] | None:
    """Returns the JSON object for the transaction that has locked `key`, if one is found."""
    try:
        holder = await holder_of(client._core, key)
    except KVStoreError:  # unknown without a leader
        return None
    if holder is None:
        return None
    since_s = holder.since_ms / 1000
    return {"transaction": holder.name.hex(), "since_s": since_s, "home": holder.primary}


def explain_key(
    key: bytes, status: ClusterStatus, min_index: int | None, max_staleness_s: float | None
) -> dict[str, Any]:
    """Returns the JSON object that --output json prints (docs/reference/cli.md).

    `min_index` is the highest index that the session has seen in the partition, or None without a
    token.
    """
    hashed, tag, partitions = key_hash(key), routing_key(key), len(status.partitions)
    partition = partition_of_hash(hashed, partitions)
    first, end = range_of_partition(PartitionId(partition), partitions)
    group = status.partitions[partition]
    nodes = {node.node_id: node for node in status.nodes}
    replicas = [_describe_replica(status, nodes[name], group) for name in group.replicas]
    serving = [each for each in replicas if each["role"] not in _ABSENT_STATES]
    up = {each["node"]: each["applied_index"] for each in serving}
    reads = {
        "linearizable": _explain_linearizable(group, len(up)),
        "session": _explain_session(group, up, min_index),
        "stale": _explain_stale(group, tuple(up), max_staleness_s),
    }
    return {
        "key": to_json(key),
        "tag": None if tag == key else to_json(tag),
        "hash": f"0x{hashed:016x}",
        "partition": partition,
        "partitions": partitions,
        "range": {"first": f"0x{first:016x}", "last": f"0x{end - 1:016x}"},
        "leader": group.leader,
        "term": group.term,
        "commit_index": group.commit_index,
        "replicas": replicas,
        "reads": {level: read._asdict() for level, read in reads.items()},
    }


def _describe_replica(
    status: ClusterStatus, node: NodeStatus, group: GroupStatus
) -> dict[str, Any]:
    """Returns the JSON object for the replica of `group` on `node`."""
    name = node.node_id
    leads = name == group.leader
    role: str = node_state(status, node)
    if node.is_reachable and role not in _ABSENT_STATES:
        role = "leader" if leads else "follower"
    return {
        "node": name,
        "address": node.address or None,
        "role": "down" if role == "rejoining" else role,
        "applied_index": (group.applied or {}).get(name),
        "lag": 0 if leads else (group.lag or {}).get(name),
        "problem": node.problem,
    }


class ReadExplanation(NamedTuple):
    """How a read at one consistency level would be served now."""

    asks: tuple[str, ...]
    """The nodes that could serve the read."""
    ready: bool | None
    """Whether a node would respond without waiting. None if the status does not show that."""
    why: str


def _explain_linearizable(group: GroupStatus, up: int) -> ReadExplanation:
    """Explains how a linearizable read would be served while `up` replicas respond."""
    leader, members = group.leader, len(group.replicas)
    needed = members // 2 + 1
    if leader is None:
        why = "no node that answered leads the partition; a read waits for one until its timeout"
        return ReadExplanation((), False, why)
    if up < needed:
        why = (
            f"{leader} leads, but {needed} of {members} replicas have to confirm that and {up} "
            "can; a read waits for more until its timeout"
        )
        return ReadExplanation((leader,), False, why)
    why = (
        f"{leader} leads: it makes sure of that with {needed} of {members} replicas (ReadIndex), "
        "and answers when it has applied all that was committed before"
    )
    return ReadExplanation((leader,), True, why)


def _explain_session(
    group: GroupStatus, up: dict[str, int | None], min_index: int | None
) -> ReadExplanation:
    """Explains how a session read would be served.

    `up` maps each replica that responded to its applied index.
    """
    if not up:
        return ReadExplanation((), False, "no replica serves")
    if not min_index:
        seen = "there is no token" if min_index is None else "the token has nothing of it"
        why = f"{seen}: a session that has seen nothing of the partition takes any replica's state"
        return ReadExplanation(tuple(up), True, why)
    caught_up = tuple(name for name, applied in up.items() if (applied or 0) >= min_index)
    if not caught_up:
        why = (
            f"the token asks for index {min_index}, which no serving replica has applied; a "
            "read waits for one until its timeout"
        )
        return ReadExplanation((), False, why)
    behind = ", ".join(name for name in group.replicas if name not in caught_up)
    others = f"; {behind} cannot now" if behind else ""
    return ReadExplanation(
        caught_up, True, f"the token asks for index {min_index} or later{others}"
    )


def _explain_stale(
    group: GroupStatus, up: tuple[str, ...], max_staleness_s: float | None
) -> ReadExplanation:
    """Explains how a stale read would be served by the replicas that are `up`."""
    bound = "--max-staleness" if max_staleness_s is None else f"{max_staleness_s:g} s"
    if not up:
        return ReadExplanation((), False, "no replica serves")
    if group.leader is None or len(up) <= len(group.replicas) // 2:
        why = (
            f"only a replica that heard of a leader in the last {bound} answers: none can be asked"
        )
        return ReadExplanation(up, None, why)
    why = f"any replica; one that last heard of the leader more than {bound} ago asks it first"
    return ReadExplanation(up, True, why)
