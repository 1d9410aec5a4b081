from kvstore.generated.kvstore.v1 import map_pb2 as _map_pb2
from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class HotBy(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    HOT_BY_UNSPECIFIED: _ClassVar[HotBy]
    HOT_BY_READS: _ClassVar[HotBy]
    HOT_BY_WRITES: _ClassVar[HotBy]
    HOT_BY_BYTES: _ClassVar[HotBy]
    HOT_BY_SCANS: _ClassVar[HotBy]

class Change(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    CHANGE_UNSPECIFIED: _ClassVar[Change]
    CHANGE_DRAIN: _ClassVar[Change]
    CHANGE_UNDRAIN: _ClassVar[Change]
    CHANGE_REMOVE: _ClassVar[Change]
    CHANGE_REMOVE_DEAD: _ClassVar[Change]
    CHANGE_PAUSE: _ClassVar[Change]
    CHANGE_RESUME: _ClassVar[Change]

class ScrubOutcome(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    SCRUB_OUTCOME_UNSPECIFIED: _ClassVar[ScrubOutcome]
    SCRUB_OUTCOME_AGREED: _ClassVar[ScrubOutcome]
    SCRUB_OUTCOME_PARTIAL: _ClassVar[ScrubOutcome]
    SCRUB_OUTCOME_DIVERGED: _ClassVar[ScrubOutcome]
    SCRUB_OUTCOME_UNDECIDED: _ClassVar[ScrubOutcome]
HOT_BY_UNSPECIFIED: HotBy
HOT_BY_READS: HotBy
HOT_BY_WRITES: HotBy
HOT_BY_BYTES: HotBy
HOT_BY_SCANS: HotBy
CHANGE_UNSPECIFIED: Change
CHANGE_DRAIN: Change
CHANGE_UNDRAIN: Change
CHANGE_REMOVE: Change
CHANGE_REMOVE_DEAD: Change
CHANGE_PAUSE: Change
CHANGE_RESUME: Change
SCRUB_OUTCOME_UNSPECIFIED: ScrubOutcome
SCRUB_OUTCOME_AGREED: ScrubOutcome
SCRUB_OUTCOME_PARTIAL: ScrubOutcome
SCRUB_OUTCOME_DIVERGED: ScrubOutcome
SCRUB_OUTCOME_UNDECIDED: ScrubOutcome

class GetRightsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class GetRightsResponse(_message.Message):
    __slots__ = ("needs_login", "read_prefixes", "write_prefixes", "is_admin")
    NEEDS_LOGIN_FIELD_NUMBER: _ClassVar[int]
    READ_PREFIXES_FIELD_NUMBER: _ClassVar[int]
    WRITE_PREFIXES_FIELD_NUMBER: _ClassVar[int]
    IS_ADMIN_FIELD_NUMBER: _ClassVar[int]
    needs_login: bool
    read_prefixes: _containers.RepeatedScalarFieldContainer[bytes]
    write_prefixes: _containers.RepeatedScalarFieldContainer[bytes]
    is_admin: bool
    def __init__(self, needs_login: bool = ..., read_prefixes: _Optional[_Iterable[bytes]] = ..., write_prefixes: _Optional[_Iterable[bytes]] = ..., is_admin: bool = ...) -> None: ...

class CallersRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class CallersResponse(_message.Message):
    __slots__ = ("callers", "total_work")
    CALLERS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_WORK_FIELD_NUMBER: _ClassVar[int]
    callers: _containers.RepeatedCompositeFieldContainer[Caller]
    total_work: int
    def __init__(self, callers: _Optional[_Iterable[_Union[Caller, _Mapping]]] = ..., total_work: _Optional[int] = ...) -> None: ...

class Caller(_message.Message):
    __slots__ = ("program", "host", "user", "address", "calls", "keys", "scanned_keys", "size", "work")
    PROGRAM_FIELD_NUMBER: _ClassVar[int]
    HOST_FIELD_NUMBER: _ClassVar[int]
    USER_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    CALLS_FIELD_NUMBER: _ClassVar[int]
    KEYS_FIELD_NUMBER: _ClassVar[int]
    SCANNED_KEYS_FIELD_NUMBER: _ClassVar[int]
    SIZE_FIELD_NUMBER: _ClassVar[int]
    WORK_FIELD_NUMBER: _ClassVar[int]
    program: str
    host: str
    user: str
    address: str
    calls: int
    keys: int
    scanned_keys: int
    size: int
    work: int
    def __init__(self, program: _Optional[str] = ..., host: _Optional[str] = ..., user: _Optional[str] = ..., address: _Optional[str] = ..., calls: _Optional[int] = ..., keys: _Optional[int] = ..., scanned_keys: _Optional[int] = ..., size: _Optional[int] = ..., work: _Optional[int] = ...) -> None: ...

class HotKeysRequest(_message.Message):
    __slots__ = ("by",)
    BY_FIELD_NUMBER: _ClassVar[int]
    by: HotBy
    def __init__(self, by: _Optional[_Union[HotBy, str]] = ...) -> None: ...

class HotKeysResponse(_message.Message):
    __slots__ = ("keys", "total_per_s")
    KEYS_FIELD_NUMBER: _ClassVar[int]
    TOTAL_PER_S_FIELD_NUMBER: _ClassVar[int]
    keys: _containers.RepeatedCompositeFieldContainer[HotKey]
    total_per_s: float
    def __init__(self, keys: _Optional[_Iterable[_Union[HotKey, _Mapping]]] = ..., total_per_s: _Optional[float] = ...) -> None: ...

class HotKey(_message.Message):
    __slots__ = ("key", "per_s")
    KEY_FIELD_NUMBER: _ClassVar[int]
    PER_S_FIELD_NUMBER: _ClassVar[int]
    key: bytes
    per_s: float
    def __init__(self, key: _Optional[bytes] = ..., per_s: _Optional[float] = ...) -> None: ...

class RaiseRevisionsRequest(_message.Message):
    __slots__ = ("floor", "refuse_older_tokens")
    FLOOR_FIELD_NUMBER: _ClassVar[int]
    REFUSE_OLDER_TOKENS_FIELD_NUMBER: _ClassVar[int]
    floor: int
    refuse_older_tokens: bool
    def __init__(self, floor: _Optional[int] = ..., refuse_older_tokens: bool = ...) -> None: ...

class RaiseRevisionsResponse(_message.Message):
    __slots__ = ("partition_ids",)
    PARTITION_IDS_FIELD_NUMBER: _ClassVar[int]
    partition_ids: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, partition_ids: _Optional[_Iterable[int]] = ...) -> None: ...

class ReadOnlyPrefix(_message.Message):
    __slots__ = ("prefix", "owner", "reason")
    PREFIX_FIELD_NUMBER: _ClassVar[int]
    OWNER_FIELD_NUMBER: _ClassVar[int]
    REASON_FIELD_NUMBER: _ClassVar[int]
    prefix: bytes
    owner: bytes
    reason: str
    def __init__(self, prefix: _Optional[bytes] = ..., owner: _Optional[bytes] = ..., reason: _Optional[str] = ...) -> None: ...

class ReadOnlyRequest(_message.Message):
    __slots__ = ("change", "lift", "versions")
    class VersionsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    CHANGE_FIELD_NUMBER: _ClassVar[int]
    LIFT_FIELD_NUMBER: _ClassVar[int]
    VERSIONS_FIELD_NUMBER: _ClassVar[int]
    change: ReadOnlyPrefix
    lift: bool
    versions: _containers.ScalarMap[int, int]
    def __init__(self, change: _Optional[_Union[ReadOnlyPrefix, _Mapping]] = ..., lift: bool = ..., versions: _Optional[_Mapping[int, int]] = ...) -> None: ...

class ReadOnlyPartition(_message.Message):
    __slots__ = ("partition_id", "version", "has_change", "has_earlier_writers")
    PARTITION_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    HAS_CHANGE_FIELD_NUMBER: _ClassVar[int]
    HAS_EARLIER_WRITERS_FIELD_NUMBER: _ClassVar[int]
    partition_id: int
    version: int
    has_change: bool
    has_earlier_writers: bool
    def __init__(self, partition_id: _Optional[int] = ..., version: _Optional[int] = ..., has_change: bool = ..., has_earlier_writers: bool = ...) -> None: ...

class ReadOnlyResponse(_message.Message):
    __slots__ = ("partitions", "prefixes", "problem")
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    PREFIXES_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    partitions: _containers.RepeatedCompositeFieldContainer[ReadOnlyPartition]
    prefixes: _containers.RepeatedCompositeFieldContainer[ReadOnlyPrefix]
    problem: str
    def __init__(self, partitions: _Optional[_Iterable[_Union[ReadOnlyPartition, _Mapping]]] = ..., prefixes: _Optional[_Iterable[_Union[ReadOnlyPrefix, _Mapping]]] = ..., problem: _Optional[str] = ...) -> None: ...

class MetricsRequest(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class MetricsResponse(_message.Message):
    __slots__ = ("text",)
    TEXT_FIELD_NUMBER: _ClassVar[int]
    text: str
    def __init__(self, text: _Optional[str] = ...) -> None: ...

class Role(_message.Message):
    __slots__ = ("name", "read_prefixes", "write_prefixes", "is_admin")
    NAME_FIELD_NUMBER: _ClassVar[int]
    READ_PREFIXES_FIELD_NUMBER: _ClassVar[int]
    WRITE_PREFIXES_FIELD_NUMBER: _ClassVar[int]
    IS_ADMIN_FIELD_NUMBER: _ClassVar[int]
    name: str
    read_prefixes: _containers.RepeatedScalarFieldContainer[bytes]
    write_prefixes: _containers.RepeatedScalarFieldContainer[bytes]
    is_admin: bool
    def __init__(self, name: _Optional[str] = ..., read_prefixes: _Optional[_Iterable[bytes]] = ..., write_prefixes: _Optional[_Iterable[bytes]] = ..., is_admin: bool = ...) -> None: ...

class User(_message.Message):
    __slots__ = ("name", "roles", "token_ids", "token_hashes")
    NAME_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    TOKEN_IDS_FIELD_NUMBER: _ClassVar[int]
    TOKEN_HASHES_FIELD_NUMBER: _ClassVar[int]
    name: str
    roles: _containers.RepeatedScalarFieldContainer[str]
    token_ids: _containers.RepeatedScalarFieldContainer[str]
    token_hashes: _containers.RepeatedScalarFieldContainer[bytes]
    def __init__(self, name: _Optional[str] = ..., roles: _Optional[_Iterable[str]] = ..., token_ids: _Optional[_Iterable[str]] = ..., token_hashes: _Optional[_Iterable[bytes]] = ...) -> None: ...

class GetAccessRequest(_message.Message):
    __slots__ = ("is_passed_on", "omit_prefixes", "with_token_hashes", "cluster_id")
    IS_PASSED_ON_FIELD_NUMBER: _ClassVar[int]
    OMIT_PREFIXES_FIELD_NUMBER: _ClassVar[int]
    WITH_TOKEN_HASHES_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    is_passed_on: bool
    omit_prefixes: bool
    with_token_hashes: bool
    cluster_id: str
    def __init__(self, is_passed_on: bool = ..., omit_prefixes: bool = ..., with_token_hashes: bool = ..., cluster_id: _Optional[str] = ...) -> None: ...

class GetAccessResponse(_message.Message):
    __slots__ = ("epoch", "roles", "users")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    ROLES_FIELD_NUMBER: _ClassVar[int]
    USERS_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    roles: _containers.RepeatedCompositeFieldContainer[Role]
    users: _containers.RepeatedCompositeFieldContainer[User]
    def __init__(self, epoch: _Optional[int] = ..., roles: _Optional[_Iterable[_Union[Role, _Mapping]]] = ..., users: _Optional[_Iterable[_Union[User, _Mapping]]] = ...) -> None: ...

class UserRole(_message.Message):
    __slots__ = ("user", "role")
    USER_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    user: str
    role: str
    def __init__(self, user: _Optional[str] = ..., role: _Optional[str] = ...) -> None: ...

class UserToken(_message.Message):
    __slots__ = ("user", "token_id", "token_hash", "revoke_others")
    USER_FIELD_NUMBER: _ClassVar[int]
    TOKEN_ID_FIELD_NUMBER: _ClassVar[int]
    TOKEN_HASH_FIELD_NUMBER: _ClassVar[int]
    REVOKE_OTHERS_FIELD_NUMBER: _ClassVar[int]
    user: str
    token_id: str
    token_hash: bytes
    revoke_others: bool
    def __init__(self, user: _Optional[str] = ..., token_id: _Optional[str] = ..., token_hash: _Optional[bytes] = ..., revoke_others: bool = ...) -> None: ...

class ChangeAccessRequest(_message.Message):
    __slots__ = ("is_passed_on", "add_user", "remove_user", "grant", "revoke", "add_token", "revoke_token", "set_role", "remove_role", "restore_user", "seen_epoch", "cluster_id")
    IS_PASSED_ON_FIELD_NUMBER: _ClassVar[int]
    ADD_USER_FIELD_NUMBER: _ClassVar[int]
    REMOVE_USER_FIELD_NUMBER: _ClassVar[int]
    GRANT_FIELD_NUMBER: _ClassVar[int]
    REVOKE_FIELD_NUMBER: _ClassVar[int]
    ADD_TOKEN_FIELD_NUMBER: _ClassVar[int]
    REVOKE_TOKEN_FIELD_NUMBER: _ClassVar[int]
    SET_ROLE_FIELD_NUMBER: _ClassVar[int]
    REMOVE_ROLE_FIELD_NUMBER: _ClassVar[int]
    RESTORE_USER_FIELD_NUMBER: _ClassVar[int]
    SEEN_EPOCH_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    is_passed_on: bool
    add_user: str
    remove_user: str
    grant: UserRole
    revoke: UserRole
    add_token: UserToken
    revoke_token: UserToken
    set_role: Role
    remove_role: str
    restore_user: User
    seen_epoch: int
    cluster_id: str
    def __init__(self, is_passed_on: bool = ..., add_user: _Optional[str] = ..., remove_user: _Optional[str] = ..., grant: _Optional[_Union[UserRole, _Mapping]] = ..., revoke: _Optional[_Union[UserRole, _Mapping]] = ..., add_token: _Optional[_Union[UserToken, _Mapping]] = ..., revoke_token: _Optional[_Union[UserToken, _Mapping]] = ..., set_role: _Optional[_Union[Role, _Mapping]] = ..., remove_role: _Optional[str] = ..., restore_user: _Optional[_Union[User, _Mapping]] = ..., seen_epoch: _Optional[int] = ..., cluster_id: _Optional[str] = ...) -> None: ...

class ChangeAccessResponse(_message.Message):
    __slots__ = ("epoch", "is_outdated")
    EPOCH_FIELD_NUMBER: _ClassVar[int]
    IS_OUTDATED_FIELD_NUMBER: _ClassVar[int]
    epoch: int
    is_outdated: bool
    def __init__(self, epoch: _Optional[int] = ..., is_outdated: bool = ...) -> None: ...

class EndMoveRequest(_message.Message):
    __slots__ = ("partition_id", "old_member_id", "new_member_id", "is_passed_on", "cancelled_at")
    PARTITION_ID_FIELD_NUMBER: _ClassVar[int]
    OLD_MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    NEW_MEMBER_ID_FIELD_NUMBER: _ClassVar[int]
    IS_PASSED_ON_FIELD_NUMBER: _ClassVar[int]
    CANCELLED_AT_FIELD_NUMBER: _ClassVar[int]
    partition_id: int
    old_member_id: int
    new_member_id: int
    is_passed_on: bool
    cancelled_at: int
    def __init__(self, partition_id: _Optional[int] = ..., old_member_id: _Optional[int] = ..., new_member_id: _Optional[int] = ..., is_passed_on: bool = ..., cancelled_at: _Optional[int] = ...) -> None: ...

class EndMoveResponse(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...

class PreferLeadersRequest(_message.Message):
    __slots__ = ("node_id",)
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    def __init__(self, node_id: _Optional[str] = ...) -> None: ...

class PreferLeadersResponse(_message.Message):
    __slots__ = ("map",)
    MAP_FIELD_NUMBER: _ClassVar[int]
    map: _map_pb2.ClusterMap
    def __init__(self, map: _Optional[_Union[_map_pb2.ClusterMap, _Mapping]] = ...) -> None: ...

class RejoinRequest(_message.Message):
    __slots__ = ("node_id", "replica_id", "life", "new_life", "is_passed_on", "level")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    REPLICA_ID_FIELD_NUMBER: _ClassVar[int]
    LIFE_FIELD_NUMBER: _ClassVar[int]
    NEW_LIFE_FIELD_NUMBER: _ClassVar[int]
    IS_PASSED_ON_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    replica_id: int
    life: int
    new_life: int
    is_passed_on: bool
    level: int
    def __init__(self, node_id: _Optional[str] = ..., replica_id: _Optional[int] = ..., life: _Optional[int] = ..., new_life: _Optional[int] = ..., is_passed_on: bool = ..., level: _Optional[int] = ...) -> None: ...

class RejoinResponse(_message.Message):
    __slots__ = ("replica_id", "map")
    REPLICA_ID_FIELD_NUMBER: _ClassVar[int]
    MAP_FIELD_NUMBER: _ClassVar[int]
    replica_id: int
    map: _map_pb2.ClusterMap
    def __init__(self, replica_id: _Optional[int] = ..., map: _Optional[_Union[_map_pb2.ClusterMap, _Mapping]] = ...) -> None: ...

class JoinRequest(_message.Message):
    __slots__ = ("node_id", "life", "address", "zone", "weight", "level", "is_passed_on")
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    LIFE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    IS_PASSED_ON_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    life: int
    address: str
    zone: str
    weight: int
    level: int
    is_passed_on: bool
    def __init__(self, node_id: _Optional[str] = ..., life: _Optional[int] = ..., address: _Optional[str] = ..., zone: _Optional[str] = ..., weight: _Optional[int] = ..., level: _Optional[int] = ..., is_passed_on: bool = ...) -> None: ...

class JoinResponse(_message.Message):
    __slots__ = ("replica_id", "map")
    REPLICA_ID_FIELD_NUMBER: _ClassVar[int]
    MAP_FIELD_NUMBER: _ClassVar[int]
    replica_id: int
    map: _map_pb2.ClusterMap
    def __init__(self, replica_id: _Optional[int] = ..., map: _Optional[_Union[_map_pb2.ClusterMap, _Mapping]] = ...) -> None: ...

class ConfigureRequest(_message.Message):
    __slots__ = ("replication_factor", "value_bytes_max", "seen_epoch", "is_passed_on", "cluster_id")
    REPLICATION_FACTOR_FIELD_NUMBER: _ClassVar[int]
    VALUE_BYTES_MAX_FIELD_NUMBER: _ClassVar[int]
    SEEN_EPOCH_FIELD_NUMBER: _ClassVar[int]
    IS_PASSED_ON_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    replication_factor: int
    value_bytes_max: int
    seen_epoch: int
    is_passed_on: bool
    cluster_id: str
    def __init__(self, replication_factor: _Optional[int] = ..., value_bytes_max: _Optional[int] = ..., seen_epoch: _Optional[int] = ..., is_passed_on: bool = ..., cluster_id: _Optional[str] = ...) -> None: ...

class ConfigureResponse(_message.Message):
    __slots__ = ("map", "is_outdated")
    MAP_FIELD_NUMBER: _ClassVar[int]
    IS_OUTDATED_FIELD_NUMBER: _ClassVar[int]
    map: _map_pb2.ClusterMap
    is_outdated: bool
    def __init__(self, map: _Optional[_Union[_map_pb2.ClusterMap, _Mapping]] = ..., is_outdated: bool = ...) -> None: ...

class ReshapeRequest(_message.Message):
    __slots__ = ("change", "node_id", "replica_id", "is_dry_run", "is_passed_on", "seen_epoch", "cluster_id")
    CHANGE_FIELD_NUMBER: _ClassVar[int]
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    REPLICA_ID_FIELD_NUMBER: _ClassVar[int]
    IS_DRY_RUN_FIELD_NUMBER: _ClassVar[int]
    IS_PASSED_ON_FIELD_NUMBER: _ClassVar[int]
    SEEN_EPOCH_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    change: Change
    node_id: str
    replica_id: int
    is_dry_run: bool
    is_passed_on: bool
    seen_epoch: int
    cluster_id: str
    def __init__(self, change: _Optional[_Union[Change, str]] = ..., node_id: _Optional[str] = ..., replica_id: _Optional[int] = ..., is_dry_run: bool = ..., is_passed_on: bool = ..., seen_epoch: _Optional[int] = ..., cluster_id: _Optional[str] = ...) -> None: ...

class ReshapeResponse(_message.Message):
    __slots__ = ("is_done", "newest_epoch")
    IS_DONE_FIELD_NUMBER: _ClassVar[int]
    NEWEST_EPOCH_FIELD_NUMBER: _ClassVar[int]
    is_done: bool
    newest_epoch: int
    def __init__(self, is_done: bool = ..., newest_epoch: _Optional[int] = ...) -> None: ...

class StatusRequest(_message.Message):
    __slots__ = ("sync_disk",)
    SYNC_DISK_FIELD_NUMBER: _ClassVar[int]
    sync_disk: bool
    def __init__(self, sync_disk: bool = ...) -> None: ...

class ReplicaStatus(_message.Message):
    __slots__ = ("group_id", "role", "term", "leader_replica_id", "last_index", "commit_index", "applied_index", "lags", "scrub_index", "scrub_age_s", "scrub_outcome", "voter_ids", "is_changing_members", "voter_member_ids", "ready_member_ids", "reads_per_s", "writes_per_s", "bytes_per_s", "is_stalled", "outgoing_voter_ids")
    GROUP_ID_FIELD_NUMBER: _ClassVar[int]
    ROLE_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    LEADER_REPLICA_ID_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    COMMIT_INDEX_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    LAGS_FIELD_NUMBER: _ClassVar[int]
    SCRUB_INDEX_FIELD_NUMBER: _ClassVar[int]
    SCRUB_AGE_S_FIELD_NUMBER: _ClassVar[int]
    SCRUB_OUTCOME_FIELD_NUMBER: _ClassVar[int]
    VOTER_IDS_FIELD_NUMBER: _ClassVar[int]
    IS_CHANGING_MEMBERS_FIELD_NUMBER: _ClassVar[int]
    VOTER_MEMBER_IDS_FIELD_NUMBER: _ClassVar[int]
    READY_MEMBER_IDS_FIELD_NUMBER: _ClassVar[int]
    READS_PER_S_FIELD_NUMBER: _ClassVar[int]
    WRITES_PER_S_FIELD_NUMBER: _ClassVar[int]
    BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    IS_STALLED_FIELD_NUMBER: _ClassVar[int]
    OUTGOING_VOTER_IDS_FIELD_NUMBER: _ClassVar[int]
    group_id: int
    role: str
    term: int
    leader_replica_id: int
    last_index: int
    commit_index: int
    applied_index: int
    lags: _containers.RepeatedCompositeFieldContainer[ReplicaLag]
    scrub_index: int
    scrub_age_s: float
    scrub_outcome: ScrubOutcome
    voter_ids: _containers.RepeatedScalarFieldContainer[int]
    is_changing_members: bool
    voter_member_ids: _containers.RepeatedScalarFieldContainer[int]
    ready_member_ids: _containers.RepeatedScalarFieldContainer[int]
    reads_per_s: float
    writes_per_s: float
    bytes_per_s: float
    is_stalled: bool
    outgoing_voter_ids: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, group_id: _Optional[int] = ..., role: _Optional[str] = ..., term: _Optional[int] = ..., leader_replica_id: _Optional[int] = ..., last_index: _Optional[int] = ..., commit_index: _Optional[int] = ..., applied_index: _Optional[int] = ..., lags: _Optional[_Iterable[_Union[ReplicaLag, _Mapping]]] = ..., scrub_index: _Optional[int] = ..., scrub_age_s: _Optional[float] = ..., scrub_outcome: _Optional[_Union[ScrubOutcome, str]] = ..., voter_ids: _Optional[_Iterable[int]] = ..., is_changing_members: bool = ..., voter_member_ids: _Optional[_Iterable[int]] = ..., ready_member_ids: _Optional[_Iterable[int]] = ..., reads_per_s: _Optional[float] = ..., writes_per_s: _Optional[float] = ..., bytes_per_s: _Optional[float] = ..., is_stalled: bool = ..., outgoing_voter_ids: _Optional[_Iterable[int]] = ...) -> None: ...

class ReplicaLag(_message.Message):
    __slots__ = ("replica_id", "entries")
    REPLICA_ID_FIELD_NUMBER: _ClassVar[int]
    ENTRIES_FIELD_NUMBER: _ClassVar[int]
    replica_id: int
    entries: int
    def __init__(self, replica_id: _Optional[int] = ..., entries: _Optional[int] = ...) -> None: ...

class StatusResponse(_message.Message):
    __slots__ = ("node_id", "replica_id", "cluster_id", "version", "map_epoch", "uptime_s", "replicas", "rounds", "log_syncs", "messages_sent", "log_bytes", "short_of_space", "free_bytes", "loop_lag_ms_p99", "loop_lag_ms_max", "round_ms_p99", "round_ms_max", "log_write_ms_max", "unfit_reason", "scrubs", "scrub_mismatches", "scrub_age_s", "scrubbed_replicas", "rebuilds", "level", "cluster_level", "data_bytes", "shape", "zone", "weight", "warnings", "access_epoch", "open_transactions", "form", "tls", "auth", "disk_wait_share", "read_only", "links", "machine", "unfit_peers", "overload_ms", "log_runs", "synced_batch")
    class UnfitPeersEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: str
        def __init__(self, key: _Optional[int] = ..., value: _Optional[str] = ...) -> None: ...
    class LogRunsEntry(_message.Message):
        __slots__ = ("key", "value")
        KEY_FIELD_NUMBER: _ClassVar[int]
        VALUE_FIELD_NUMBER: _ClassVar[int]
        key: int
        value: int
        def __init__(self, key: _Optional[int] = ..., value: _Optional[int] = ...) -> None: ...
    NODE_ID_FIELD_NUMBER: _ClassVar[int]
    REPLICA_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    VERSION_FIELD_NUMBER: _ClassVar[int]
    MAP_EPOCH_FIELD_NUMBER: _ClassVar[int]
    UPTIME_S_FIELD_NUMBER: _ClassVar[int]
    REPLICAS_FIELD_NUMBER: _ClassVar[int]
    ROUNDS_FIELD_NUMBER: _ClassVar[int]
    LOG_SYNCS_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_SENT_FIELD_NUMBER: _ClassVar[int]
    LOG_BYTES_FIELD_NUMBER: _ClassVar[int]
    SHORT_OF_SPACE_FIELD_NUMBER: _ClassVar[int]
    FREE_BYTES_FIELD_NUMBER: _ClassVar[int]
    LOOP_LAG_MS_P99_FIELD_NUMBER: _ClassVar[int]
    LOOP_LAG_MS_MAX_FIELD_NUMBER: _ClassVar[int]
    ROUND_MS_P99_FIELD_NUMBER: _ClassVar[int]
    ROUND_MS_MAX_FIELD_NUMBER: _ClassVar[int]
    LOG_WRITE_MS_MAX_FIELD_NUMBER: _ClassVar[int]
    UNFIT_REASON_FIELD_NUMBER: _ClassVar[int]
    SCRUBS_FIELD_NUMBER: _ClassVar[int]
    SCRUB_MISMATCHES_FIELD_NUMBER: _ClassVar[int]
    SCRUB_AGE_S_FIELD_NUMBER: _ClassVar[int]
    SCRUBBED_REPLICAS_FIELD_NUMBER: _ClassVar[int]
    REBUILDS_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_LEVEL_FIELD_NUMBER: _ClassVar[int]
    DATA_BYTES_FIELD_NUMBER: _ClassVar[int]
    SHAPE_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    WARNINGS_FIELD_NUMBER: _ClassVar[int]
    ACCESS_EPOCH_FIELD_NUMBER: _ClassVar[int]
    OPEN_TRANSACTIONS_FIELD_NUMBER: _ClassVar[int]
    FORM_FIELD_NUMBER: _ClassVar[int]
    TLS_FIELD_NUMBER: _ClassVar[int]
    AUTH_FIELD_NUMBER: _ClassVar[int]
    DISK_WAIT_SHARE_FIELD_NUMBER: _ClassVar[int]
    READ_ONLY_FIELD_NUMBER: _ClassVar[int]
    LINKS_FIELD_NUMBER: _ClassVar[int]
    MACHINE_FIELD_NUMBER: _ClassVar[int]
    UNFIT_PEERS_FIELD_NUMBER: _ClassVar[int]
    OVERLOAD_MS_FIELD_NUMBER: _ClassVar[int]
    LOG_RUNS_FIELD_NUMBER: _ClassVar[int]
    SYNCED_BATCH_FIELD_NUMBER: _ClassVar[int]
    node_id: str
    replica_id: int
    cluster_id: str
    version: str
    map_epoch: int
    uptime_s: float
    replicas: _containers.RepeatedCompositeFieldContainer[ReplicaStatus]
    rounds: int
    log_syncs: int
    messages_sent: int
    log_bytes: int
    short_of_space: bool
    free_bytes: int
    loop_lag_ms_p99: float
    loop_lag_ms_max: float
    round_ms_p99: float
    round_ms_max: float
    log_write_ms_max: float
    unfit_reason: str
    scrubs: int
    scrub_mismatches: int
    scrub_age_s: float
    scrubbed_replicas: int
    rebuilds: int
    level: int
    cluster_level: int
    data_bytes: int
    shape: Shape
    zone: str
    weight: int
    warnings: _containers.RepeatedScalarFieldContainer[str]
    access_epoch: int
    open_transactions: int
    form: str
    tls: str
    auth: str
    disk_wait_share: float
    read_only: _containers.RepeatedCompositeFieldContainer[ReadOnlyPrefix]
    links: _containers.RepeatedCompositeFieldContainer[LinkStatus]
    machine: str
    unfit_peers: _containers.ScalarMap[int, str]
    overload_ms: int
    log_runs: _containers.ScalarMap[int, int]
    synced_batch: int
    def __init__(self, node_id: _Optional[str] = ..., replica_id: _Optional[int] = ..., cluster_id: _Optional[str] = ..., version: _Optional[str] = ..., map_epoch: _Optional[int] = ..., uptime_s: _Optional[float] = ..., replicas: _Optional[_Iterable[_Union[ReplicaStatus, _Mapping]]] = ..., rounds: _Optional[int] = ..., log_syncs: _Optional[int] = ..., messages_sent: _Optional[int] = ..., log_bytes: _Optional[int] = ..., short_of_space: bool = ..., free_bytes: _Optional[int] = ..., loop_lag_ms_p99: _Optional[float] = ..., loop_lag_ms_max: _Optional[float] = ..., round_ms_p99: _Optional[float] = ..., round_ms_max: _Optional[float] = ..., log_write_ms_max: _Optional[float] = ..., unfit_reason: _Optional[str] = ..., scrubs: _Optional[int] = ..., scrub_mismatches: _Optional[int] = ..., scrub_age_s: _Optional[float] = ..., scrubbed_replicas: _Optional[int] = ..., rebuilds: _Optional[int] = ..., level: _Optional[int] = ..., cluster_level: _Optional[int] = ..., data_bytes: _Optional[int] = ..., shape: _Optional[_Union[Shape, _Mapping]] = ..., zone: _Optional[str] = ..., weight: _Optional[int] = ..., warnings: _Optional[_Iterable[str]] = ..., access_epoch: _Optional[int] = ..., open_transactions: _Optional[int] = ..., form: _Optional[str] = ..., tls: _Optional[str] = ..., auth: _Optional[str] = ..., disk_wait_share: _Optional[float] = ..., read_only: _Optional[_Iterable[_Union[ReadOnlyPrefix, _Mapping]]] = ..., links: _Optional[_Iterable[_Union[LinkStatus, _Mapping]]] = ..., machine: _Optional[str] = ..., unfit_peers: _Optional[_Mapping[int, str]] = ..., overload_ms: _Optional[int] = ..., log_runs: _Optional[_Mapping[int, int]] = ..., synced_batch: _Optional[int] = ...) -> None: ...

class LinkStatus(_message.Message):
    __slots__ = ("sender", "receiver", "round_trip_ms", "stalled_share", "silent_s", "fault", "problem")
    SENDER_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_FIELD_NUMBER: _ClassVar[int]
    ROUND_TRIP_MS_FIELD_NUMBER: _ClassVar[int]
    STALLED_SHARE_FIELD_NUMBER: _ClassVar[int]
    SILENT_S_FIELD_NUMBER: _ClassVar[int]
    FAULT_FIELD_NUMBER: _ClassVar[int]
    PROBLEM_FIELD_NUMBER: _ClassVar[int]
    sender: str
    receiver: str
    round_trip_ms: float
    stalled_share: float
    silent_s: float
    fault: str
    problem: str
    def __init__(self, sender: _Optional[str] = ..., receiver: _Optional[str] = ..., round_trip_ms: _Optional[float] = ..., stalled_share: _Optional[float] = ..., silent_s: _Optional[float] = ..., fault: _Optional[str] = ..., problem: _Optional[str] = ...) -> None: ...

class Shape(_message.Message):
    __slots__ = ("nodes", "is_paused", "moves", "is_settled", "waiting", "replication_factor")
    NODES_FIELD_NUMBER: _ClassVar[int]
    IS_PAUSED_FIELD_NUMBER: _ClassVar[int]
    MOVES_FIELD_NUMBER: _ClassVar[int]
    IS_SETTLED_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    REPLICATION_FACTOR_FIELD_NUMBER: _ClassVar[int]
    nodes: _containers.RepeatedCompositeFieldContainer[NodeShape]
    is_paused: bool
    moves: int
    is_settled: bool
    waiting: str
    replication_factor: int
    def __init__(self, nodes: _Optional[_Iterable[_Union[NodeShape, _Mapping]]] = ..., is_paused: bool = ..., moves: _Optional[int] = ..., is_settled: bool = ..., waiting: _Optional[str] = ..., replication_factor: _Optional[int] = ...) -> None: ...

class NodeShape(_message.Message):
    __slots__ = ("replica_id", "zone", "weight", "is_draining", "votes", "partitions", "coming", "silent_s", "waiting")
    REPLICA_ID_FIELD_NUMBER: _ClassVar[int]
    ZONE_FIELD_NUMBER: _ClassVar[int]
    WEIGHT_FIELD_NUMBER: _ClassVar[int]
    IS_DRAINING_FIELD_NUMBER: _ClassVar[int]
    VOTES_FIELD_NUMBER: _ClassVar[int]
    PARTITIONS_FIELD_NUMBER: _ClassVar[int]
    COMING_FIELD_NUMBER: _ClassVar[int]
    SILENT_S_FIELD_NUMBER: _ClassVar[int]
    WAITING_FIELD_NUMBER: _ClassVar[int]
    replica_id: int
    zone: str
    weight: int
    is_draining: bool
    votes: bool
    partitions: int
    coming: int
    silent_s: float
    waiting: str
    def __init__(self, replica_id: _Optional[int] = ..., zone: _Optional[str] = ..., weight: _Optional[int] = ..., is_draining: bool = ..., votes: bool = ..., partitions: _Optional[int] = ..., coming: _Optional[int] = ..., silent_s: _Optional[float] = ..., waiting: _Optional[str] = ...) -> None: ...

class GetMapRequest(_message.Message):
    __slots__ = ("with_current_addresses",)
    WITH_CURRENT_ADDRESSES_FIELD_NUMBER: _ClassVar[int]
    with_current_addresses: bool
    def __init__(self, with_current_addresses: bool = ...) -> None: ...

class GetMapResponse(_message.Message):
    __slots__ = ("map", "meta_voter_ids", "is_founded_by_mistake", "is_unused", "applied_indexes", "forgotten_through", "delay_ms", "is_overloaded")
    MAP_FIELD_NUMBER: _ClassVar[int]
    META_VOTER_IDS_FIELD_NUMBER: _ClassVar[int]
    IS_FOUNDED_BY_MISTAKE_FIELD_NUMBER: _ClassVar[int]
    IS_UNUSED_FIELD_NUMBER: _ClassVar[int]
    APPLIED_INDEXES_FIELD_NUMBER: _ClassVar[int]
    FORGOTTEN_THROUGH_FIELD_NUMBER: _ClassVar[int]
    DELAY_MS_FIELD_NUMBER: _ClassVar[int]
    IS_OVERLOADED_FIELD_NUMBER: _ClassVar[int]
    map: _map_pb2.ClusterMap
    meta_voter_ids: _containers.RepeatedScalarFieldContainer[int]
    is_founded_by_mistake: bool
    is_unused: bool
    applied_indexes: _containers.RepeatedScalarFieldContainer[int]
    forgotten_through: _containers.RepeatedScalarFieldContainer[int]
    delay_ms: int
    is_overloaded: bool
    def __init__(self, map: _Optional[_Union[_map_pb2.ClusterMap, _Mapping]] = ..., meta_voter_ids: _Optional[_Iterable[int]] = ..., is_founded_by_mistake: bool = ..., is_unused: bool = ..., applied_indexes: _Optional[_Iterable[int]] = ..., forgotten_through: _Optional[_Iterable[int]] = ..., delay_ms: _Optional[int] = ..., is_overloaded: bool = ...) -> None: ...

class BackupRequest(_message.Message):
    __slots__ = ("cluster_id", "partition_id", "snapshot_id")
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    PARTITION_ID_FIELD_NUMBER: _ClassVar[int]
    SNAPSHOT_ID_FIELD_NUMBER: _ClassVar[int]
    cluster_id: str
    partition_id: int
    snapshot_id: int
    def __init__(self, cluster_id: _Optional[str] = ..., partition_id: _Optional[int] = ..., snapshot_id: _Optional[int] = ...) -> None: ...

class BackupChunk(_message.Message):
    __slots__ = ("sequence", "rows", "checksum", "position", "totals")
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    CHECKSUM_FIELD_NUMBER: _ClassVar[int]
    POSITION_FIELD_NUMBER: _ClassVar[int]
    TOTALS_FIELD_NUMBER: _ClassVar[int]
    sequence: int
    rows: bytes
    checksum: int
    position: BackupPosition
    totals: BackupTotals
    def __init__(self, sequence: _Optional[int] = ..., rows: _Optional[bytes] = ..., checksum: _Optional[int] = ..., position: _Optional[_Union[BackupPosition, _Mapping]] = ..., totals: _Optional[_Union[BackupTotals, _Mapping]] = ...) -> None: ...

class BackupPosition(_message.Message):
    __slots__ = ("applied_index", "term", "revision")
    APPLIED_INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    REVISION_FIELD_NUMBER: _ClassVar[int]
    applied_index: int
    term: int
    revision: int
    def __init__(self, applied_index: _Optional[int] = ..., term: _Optional[int] = ..., revision: _Optional[int] = ...) -> None: ...

class BackupTotals(_message.Message):
    __slots__ = ("records", "rows_hash")
    RECORDS_FIELD_NUMBER: _ClassVar[int]
    ROWS_HASH_FIELD_NUMBER: _ClassVar[int]
    records: int
    rows_hash: int
    def __init__(self, records: _Optional[int] = ..., rows_hash: _Optional[int] = ...) -> None: ...

class ScrubRequest(_message.Message):
    __slots__ = ("group_ids", "begin")
    GROUP_IDS_FIELD_NUMBER: _ClassVar[int]
    BEGIN_FIELD_NUMBER: _ClassVar[int]
    group_ids: _containers.RepeatedScalarFieldContainer[int]
    begin: bool
    def __init__(self, group_ids: _Optional[_Iterable[int]] = ..., begin: bool = ...) -> None: ...

class ScrubResponse(_message.Message):
    __slots__ = ("groups",)
    GROUPS_FIELD_NUMBER: _ClassVar[int]
    groups: _containers.RepeatedCompositeFieldContainer[ScrubProgress]
    def __init__(self, groups: _Optional[_Iterable[_Union[ScrubProgress, _Mapping]]] = ...) -> None: ...

class ScrubProgress(_message.Message):
    __slots__ = ("group_id", "is_leader", "is_under_way", "last_index", "result")
    GROUP_ID_FIELD_NUMBER: _ClassVar[int]
    IS_LEADER_FIELD_NUMBER: _ClassVar[int]
    IS_UNDER_WAY_FIELD_NUMBER: _ClassVar[int]
    LAST_INDEX_FIELD_NUMBER: _ClassVar[int]
    RESULT_FIELD_NUMBER: _ClassVar[int]
    group_id: int
    is_leader: bool
    is_under_way: bool
    last_index: int
    result: ScrubResult
    def __init__(self, group_id: _Optional[int] = ..., is_leader: bool = ..., is_under_way: bool = ..., last_index: _Optional[int] = ..., result: _Optional[_Union[ScrubResult, _Mapping]] = ...) -> None: ...

class ScrubResult(_message.Message):
    __slots__ = ("index", "outcome", "hash", "answers")
    INDEX_FIELD_NUMBER: _ClassVar[int]
    OUTCOME_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    ANSWERS_FIELD_NUMBER: _ClassVar[int]
    index: int
    outcome: ScrubOutcome
    hash: int
    answers: _containers.RepeatedCompositeFieldContainer[ScrubAnswer]
    def __init__(self, index: _Optional[int] = ..., outcome: _Optional[_Union[ScrubOutcome, str]] = ..., hash: _Optional[int] = ..., answers: _Optional[_Iterable[_Union[ScrubAnswer, _Mapping]]] = ...) -> None: ...

class ScrubAnswer(_message.Message):
    __slots__ = ("replica_id", "has_answered", "is_readable", "hash", "is_named")
    REPLICA_ID_FIELD_NUMBER: _ClassVar[int]
    HAS_ANSWERED_FIELD_NUMBER: _ClassVar[int]
    IS_READABLE_FIELD_NUMBER: _ClassVar[int]
    HASH_FIELD_NUMBER: _ClassVar[int]
    IS_NAMED_FIELD_NUMBER: _ClassVar[int]
    replica_id: int
    has_answered: bool
    is_readable: bool
    hash: int
    is_named: bool
    def __init__(self, replica_id: _Optional[int] = ..., has_answered: bool = ..., is_readable: bool = ..., hash: _Optional[int] = ..., is_named: bool = ...) -> None: ...
