"""The JSON encoding of the cluster map and of the meta group's commands.

```
map       {"cluster_id": "…", "epoch": 1, "format": 2, "next_replica": 4,
           "nodes": [{"address": "host:port", "life": …, "node_id": "n1", "replica": 1}, …],
           "partitions": [{"founders": [1, 2, 3], "partition": 0, "replicas": [1, 2, 3]}, …],
           "settings": {"key_bytes_max": …, "partitions": …, "replication_factor": …,
                        "value_bytes_max": …}}
          format 3, used from level 1 on, adds: "is_paused": false, "level": 1, "meta_voters": […];
          in each node: "is_draining": false, "weight": 1, "zone": "";
          in each partition: "coming": 0, "leaving": […], and "members": […] for "replicas";
          after a cancelled move, also "cancelled_at": 7;
          after a recovery, which raises the level to 2, the map has "recovery_index": …
          and from level 3 on "recoveries": [{"first_skipped": 4, "id": …, "index": …}, …];
          from level 4 on, while the leaders are gathered, "gathered_on": "…"
command   {"format": 1, "kind": "bootstrap_cluster", "map": map}
          {"format": 1, "kind": "set_preferred_leaders",
           "leaders": [{"partition": 0, "replica": 2}, …]}        sorted by partition
          {"format": 1, "kind": "record_lives",
           "lives": [{"life": …, "replica": 2}, …]}               sorted by replica
          {"format": 1, "kind": "replace_replica", "life": …, "node_id": "n2", "replica": 2}
          and so on: `_COMMANDS` has the fields of each kind
```

A map is written in the lowest format that can represent it, so replicas of any release
reach the same bytes from the same log.

The format is JSON because these values are rare, and people read them when something is wrong. The
encoding is canonical: sorted keys, no spaces, ASCII. A missing, unknown, duplicate or mistyped
field raises an error that names it, since a node that guessed a command's meaning would diverge.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any, Final, cast

from kvstore.cluster.ids import MemberId, NodeId, PartitionId, ReplicaId
from kvstore.cluster.lineage import Lineage, RecoveryRecord
from kvstore.cluster.partition.map import (
    ClusterMap,
    ClusterSettings,
    InvalidMap,
    NodeInfo,
    PartitionInfo,
)
from kvstore.cluster.partition.meta import (
    AddNode,
    BootstrapCluster,
    CancelMove,
    ChangeSettings,
    DescribeNode,
    EndMove,
    GatherLeaders,
    MetaCommand,
    Move,
    PauseBalance,
    RaiseLevel,
    RecordAddresses,
    RecordIncarnations,
    RemoveNode,
    ReplaceReplica,
    SetDraining,
    SetMetaVoters,
    SetPreferredLeaders,
)
from kvstore.codec.byteslist import CodecError
from kvstore.codec.json_fields import JsonFields, dump_json, load_json

META_FORMAT: Final = 1
"""The format version of commands."""
_PLAIN_MAP: Final = 2
_LEVELLED_MAP: Final = 3
"""The format version of maps from feature level 1 on."""
_BOOTSTRAP: Final = "bootstrap_cluster"
_SETTINGS: Final = ("partitions", "replication_factor", "key_bytes_max", "value_bytes_max")


def encode_map(cluster_map: ClusterMap) -> bytes:
    """Encodes `cluster_map` in the lowest format that can represent it."""
    return dump_json(_map_fields(cluster_map))


def decode_map(data: bytes) -> ClusterMap:
    """Decodes a cluster map. Raises CodecError if `data` is malformed."""
    return _read_map(JsonFields("map", load_json(data)))


def encode_meta_command(command: MetaCommand) -> bytes:
    """Encodes a meta group command as canonical JSON."""
    fields: dict[str, object] = {"format": META_FORMAT}
    if isinstance(command, BootstrapCluster):
        return dump_json(fields | {"kind": _BOOTSTRAP, "map": _map_fields(command.map)})
    kind = _KINDS[type(command)]
    fields["kind"] = kind
    for name in _COMMANDS[kind][1]:
        value = getattr(command, _ATTRIBUTES.get(name, name))
        fields[name] = _encode_pairs(name, value) if isinstance(value, Mapping) else value
    return dump_json(fields)


def decode_meta_command(data: bytes) -> MetaCommand:
    """Decodes a meta group command. Raises CodecError if `data` is malformed."""
    fields = JsonFields("command", load_json(data))
    _check_format(fields, (META_FORMAT,))
    kind = fields.text("kind")
    command: MetaCommand
    if kind == _BOOTSTRAP:
        command = BootstrapCluster(_read_map(fields.nested("map")))
    elif kind in _COMMANDS:
        make, readers = _COMMANDS[kind]
        command = make(
            **{_ATTRIBUTES.get(name, name): read(fields, name) for name, read in readers.items()}
        )
    else:
        raise CodecError(f"command.kind {kind!r} is not known here")
    fields.end()
    return command


def _map_fields(cluster_map: ClusterMap) -> dict[str, object]:
    has_level = cluster_map.level > 0
    fields: dict[str, object] = {
        "format": _LEVELLED_MAP if has_level else _PLAIN_MAP,
        "cluster_id": cluster_map.cluster_id,
        "epoch": cluster_map.epoch,
        "nodes": [_node_fields(node, has_level) for node in cluster_map.nodes],
        "next_replica": cluster_map.next_replica,
        "partitions": [_partition_fields(info, has_level) for info in cluster_map.partitions],
        "settings": {name: getattr(cluster_map.settings, name) for name in _SETTINGS},
    }
    if has_level:
        fields["level"] = cluster_map.level
        fields["meta_voters"] = cluster_map.meta_voters
        fields["is_paused"] = cluster_map.is_paused
    if cluster_map.recovery_index:
        fields["recovery_index"] = cluster_map.recovery_index
    if cluster_map.gathered_on:
        fields["gathered_on"] = cluster_map.gathered_on
    if cluster_map.recoveries:
        fields["recoveries"] = [
            {"index": each.index, "id": each.id, "first_skipped": each.first_skipped}
            for each in cluster_map.recoveries
        ]
    return fields


def _node_fields(node: NodeInfo, has_level: bool) -> dict[str, object]:
    fields: dict[str, object] = {
        "replica": node.replica,
        "node_id": node.node_id,
        "address": node.address,
        "life": node.incarnation,
    }
    if has_level:
        fields |= {"zone": node.zone, "weight": node.weight, "is_draining": node.is_draining}
    return fields


def _partition_fields(info: PartitionInfo, has_level: bool) -> dict[str, object]:
    fields: dict[str, object] = {"partition": info.partition, "founders": info.founders}
    if not has_level:
        return fields | {"replicas": info.replicas}
    if info.cancelled_at:
        fields["cancelled_at"] = info.cancelled_at
    return fields | {"members": info.members, "leaving": info.leaving, "coming": info.coming}


def _read_map(fields: JsonFields) -> ClusterMap:
    has_level = _check_format(fields, (_PLAIN_MAP, _LEVELLED_MAP)) == _LEVELLED_MAP
    cluster_map = _construct(
        fields.path,
        ClusterMap,
        cluster_id=fields.text("cluster_id"),
        epoch=fields.number("epoch"),
        nodes=tuple(_read_node(node, has_level) for node in fields.nested_list("nodes")),
        partitions=tuple(
            _read_partition(info, has_level) for info in fields.nested_list("partitions")
        ),
        settings=_read_settings(fields.nested("settings")),
        next_replica=ReplicaId(_positive_number(fields, "next_replica")),
        level=_positive_number(fields, "level") if has_level else 0,
        meta_voters=_replicas(fields, "meta_voters") if has_level else (),
        is_paused=has_level and fields.flag("is_paused"),
        recovery_index=_positive_number(fields, "recovery_index")
        if fields.has("recovery_index")
        else 0,
        recoveries=_read_recoveries(fields),
        gathered_on=fields.text("gathered_on") if fields.has("gathered_on") else "",
    )
    fields.end()
    return cluster_map


def _read_recoveries(fields: JsonFields) -> Lineage:
    records: list[RecoveryRecord] = []
    for each in fields.nested_list("recoveries") if fields.has("recoveries") else []:
        first_skipped = ReplicaId(each.number("first_skipped"))
        records.append(RecoveryRecord(each.number("index"), each.number("id"), first_skipped))
        each.end()
    return tuple(records)


def _read_node(fields: JsonFields, has_level: bool) -> NodeInfo:
    node = _construct(
        fields.path,
        NodeInfo,
        replica=ReplicaId(fields.number("replica")),
        node_id=NodeId(fields.text("node_id")),
        address=fields.text("address"),
        incarnation=fields.number("life"),
        zone=fields.text("zone") if has_level else "",
        weight=fields.number("weight") if has_level else 1,
        is_draining=has_level and fields.flag("is_draining"),
    )
    fields.end()
    return node


def _read_partition(fields: JsonFields, has_level: bool) -> PartitionInfo:
    was_cancelled = has_level and fields.has("cancelled_at")
    info = _construct(
        fields.path,
        PartitionInfo,
        partition=PartitionId(fields.number("partition")),
        members=_members(fields, "members" if has_level else "replicas"),
        founders=_founders(fields),
        leaving=_members(fields, "leaving") if has_level else (),
        coming=MemberId(fields.number("coming")) if has_level else MemberId(0),
        cancelled_at=_positive_number(fields, "cancelled_at") if was_cancelled else 0,
    )
    fields.end()
    return info


def _read_settings(fields: JsonFields) -> ClusterSettings:
    numbers = {name: fields.number(name) for name in _SETTINGS}
    settings = _construct(fields.path, ClusterSettings, **numbers)
    fields.end()
    return settings


def _replicas(fields: JsonFields, name: str) -> tuple[ReplicaId, ...]:
    return cast("tuple[ReplicaId, ...]", tuple(fields.numbers(name)))


def _members(fields: JsonFields, name: str) -> tuple[MemberId, ...]:
    return cast("tuple[MemberId, ...]", tuple(fields.numbers(name)))


def _founders(fields: JsonFields) -> tuple[ReplicaId, ...]:
    """Reads a partition's original replicas (founders).

    Rejects an empty list, which would default to the current replicas.
    """
    founders = _replicas(fields, "founders")
    if not founders:
        raise CodecError(f"{fields.path}.founders is empty")
    return founders


def _positive_number(fields: JsonFields, name: str) -> int:
    """Reads a positive integer. Rejects 0, which the constructors treat as "not given"."""
    number = fields.number(name)
    if number < 1:
        raise CodecError(f"{fields.path}.{name} is {number}; it must be 1 or more")
    return number


def _construct[T](path: str, make: Callable[..., T], **fields: object) -> T:
    """Calls `make(**fields)`, and turns InvalidMap into a CodecError at `path`."""
    try:
        return make(**fields)
    except InvalidMap as problem:
        raise CodecError(f"{path}: {problem}") from problem


def _check_format(fields: JsonFields, known: Collection[int]) -> int:
    found = fields.number("format")
    if found not in known:
        formats = " and ".join(map(str, known))
        raise CodecError(
            f"{fields.path}.format {found} is not known here; {formats}"
            f" {'is' if len(known) == 1 else 'are'}"
        )
    return found


def _encode_pairs(name: str, values: Mapping[Any, object]) -> list[dict[str, object]]:
    key, value, _ = _PAIRS[name]
    return [{key: number, value: values[number]} for number in sorted(values)]


def _decode_pairs(fields: JsonFields, name: str) -> dict[Any, Any]:
    """Reads the list of pairs `name` into a dict. Raises CodecError on a duplicate key."""
    key, value, read = _PAIRS[name]
    found: dict[int, object] = {}
    for item in fields.nested_list(name):
        number = item.number(key)
        if number in found:
            raise CodecError(f"{item.path}.{key} {number} appears twice")
        found[number] = read(item, value)
        item.end()
    return found


_Reader = Callable[[JsonFields, str], Any]
_NUMBER: Final[_Reader] = JsonFields.number
_TEXT: Final[_Reader] = JsonFields.text
_FLAG: Final[_Reader] = JsonFields.flag
_ATTRIBUTES: Final = {"life": "incarnation", "lives": "incarnations"}
"""The attribute of a command for each JSON field that has another name."""
_PAIRS: Final[Mapping[str, tuple[str, str, _Reader]]] = {
    "leaders": ("partition", "replica", _NUMBER),
    "lives": ("replica", "life", _NUMBER),
    "addresses": ("replica", "address", _TEXT),
}
"""For each command field that is a mapping: the JSON names of key and value, and the reader."""
_COMMANDS: Final[Mapping[str, tuple[Callable[..., MetaCommand], Mapping[str, _Reader]]]] = {
    "set_preferred_leaders": (SetPreferredLeaders, {"leaders": _decode_pairs}),
    "gather_leaders": (GatherLeaders, {"leaders": _decode_pairs, "name": _TEXT}),
    "record_lives": (RecordIncarnations, {"lives": _decode_pairs}),
    "replace_replica": (
        ReplaceReplica,
        {"node_id": _TEXT, "replica": _NUMBER, "life": _NUMBER},
    ),
    "raise_level": (RaiseLevel, {"level": _NUMBER}),
    "record_addresses": (RecordAddresses, {"addresses": _decode_pairs}),
    "add_node": (
        AddNode,
        {"node_id": _TEXT, "address": _TEXT, "life": _NUMBER, "zone": _TEXT, "weight": _NUMBER},
    ),
    "describe_node": (DescribeNode, {"replica": _NUMBER, "zone": _TEXT, "weight": _NUMBER}),
    "set_draining": (SetDraining, {"node_id": _TEXT, "is_draining": _FLAG}),
    "remove_node": (RemoveNode, {"node_id": _TEXT, "replica": _NUMBER}),
    "move": (Move, {"partition": _NUMBER, "old": _NUMBER, "new": _NUMBER}),
    "cancel_move": (CancelMove, {"partition": _NUMBER, "member": _NUMBER}),
    "end_move": (EndMove, dict.fromkeys(("partition", "old", "new", "cancelled_at"), _NUMBER)),
    "set_meta_voters": (SetMetaVoters, {"voters": _replicas}),
    "pause_balance": (PauseBalance, {"is_paused": _FLAG}),
    "change_settings": (
        ChangeSettings,
        {"replication_factor": _NUMBER, "value_bytes_max": _NUMBER},
    ),
}
"""The class and the field readers of each kind of command, except bootstrap_cluster."""
_KINDS: Final = {make: kind for kind, (make, _) in _COMMANDS.items()}
