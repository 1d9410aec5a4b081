from google.protobuf.internal import containers as _containers
from google.protobuf.internal import enum_type_wrapper as _enum_type_wrapper
from google.protobuf import descriptor as _descriptor
from google.protobuf import message as _message
from collections.abc import Iterable as _Iterable, Mapping as _Mapping
from typing import ClassVar as _ClassVar, Optional as _Optional, Union as _Union

DESCRIPTOR: _descriptor.FileDescriptor

class MessageKind(int, metaclass=_enum_type_wrapper.EnumTypeWrapper):
    __slots__ = ()
    MESSAGE_KIND_UNSPECIFIED: _ClassVar[MessageKind]
    MESSAGE_KIND_VOTE_REQUEST: _ClassVar[MessageKind]
    MESSAGE_KIND_VOTE_RESPONSE: _ClassVar[MessageKind]
    MESSAGE_KIND_APPEND_REQUEST: _ClassVar[MessageKind]
    MESSAGE_KIND_APPEND_RESPONSE: _ClassVar[MessageKind]
    MESSAGE_KIND_HEARTBEAT_REQUEST: _ClassVar[MessageKind]
    MESSAGE_KIND_HEARTBEAT_RESPONSE: _ClassVar[MessageKind]
    MESSAGE_KIND_TIMEOUT_NOW: _ClassVar[MessageKind]
    MESSAGE_KIND_SNAPSHOT_REQUEST: _ClassVar[MessageKind]
    MESSAGE_KIND_STATE_CHUNK: _ClassVar[MessageKind]
    MESSAGE_KIND_STATE_ACK: _ClassVar[MessageKind]
    MESSAGE_KIND_SCRUB_HASH: _ClassVar[MessageKind]
    MESSAGE_KIND_SCRUB_REPLY: _ClassVar[MessageKind]
    MESSAGE_KIND_UNFIT_TO_LEAD: _ClassVar[MessageKind]
    MESSAGE_KIND_POINT_QUESTION: _ClassVar[MessageKind]
    MESSAGE_KIND_POINT_ANSWER: _ClassVar[MessageKind]
    MESSAGE_KIND_LEADERSHIP_QUESTION: _ClassVar[MessageKind]
    MESSAGE_KIND_LEADERSHIP_ANSWER: _ClassVar[MessageKind]
    MESSAGE_KIND_KEEP_ALIVE_REPLY: _ClassVar[MessageKind]
    MESSAGE_KIND_REPORT_REQUEST: _ClassVar[MessageKind]
    MESSAGE_KIND_REPORT_RESPONSE: _ClassVar[MessageKind]
MESSAGE_KIND_UNSPECIFIED: MessageKind
MESSAGE_KIND_VOTE_REQUEST: MessageKind
MESSAGE_KIND_VOTE_RESPONSE: MessageKind
MESSAGE_KIND_APPEND_REQUEST: MessageKind
MESSAGE_KIND_APPEND_RESPONSE: MessageKind
MESSAGE_KIND_HEARTBEAT_REQUEST: MessageKind
MESSAGE_KIND_HEARTBEAT_RESPONSE: MessageKind
MESSAGE_KIND_TIMEOUT_NOW: MessageKind
MESSAGE_KIND_SNAPSHOT_REQUEST: MessageKind
MESSAGE_KIND_STATE_CHUNK: MessageKind
MESSAGE_KIND_STATE_ACK: MessageKind
MESSAGE_KIND_SCRUB_HASH: MessageKind
MESSAGE_KIND_SCRUB_REPLY: MessageKind
MESSAGE_KIND_UNFIT_TO_LEAD: MessageKind
MESSAGE_KIND_POINT_QUESTION: MessageKind
MESSAGE_KIND_POINT_ANSWER: MessageKind
MESSAGE_KIND_LEADERSHIP_QUESTION: MessageKind
MESSAGE_KIND_LEADERSHIP_ANSWER: MessageKind
MESSAGE_KIND_KEEP_ALIVE_REPLY: MessageKind
MESSAGE_KIND_REPORT_REQUEST: MessageKind
MESSAGE_KIND_REPORT_RESPONSE: MessageKind

class Round(_message.Message):
    __slots__ = ("sender_replica_id", "receiver_replica_id", "cluster_id", "messages", "introduction", "common", "traced", "probes", "rows")
    SENDER_REPLICA_ID_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_REPLICA_ID_FIELD_NUMBER: _ClassVar[int]
    CLUSTER_ID_FIELD_NUMBER: _ClassVar[int]
    MESSAGES_FIELD_NUMBER: _ClassVar[int]
    INTRODUCTION_FIELD_NUMBER: _ClassVar[int]
    COMMON_FIELD_NUMBER: _ClassVar[int]
    TRACED_FIELD_NUMBER: _ClassVar[int]
    PROBES_FIELD_NUMBER: _ClassVar[int]
    ROWS_FIELD_NUMBER: _ClassVar[int]
    sender_replica_id: int
    receiver_replica_id: int
    cluster_id: str
    messages: _containers.RepeatedCompositeFieldContainer[Message]
    introduction: Introduction
    common: CommonMessages
    traced: _containers.RepeatedCompositeFieldContainer[TracedEntry]
    probes: _containers.RepeatedCompositeFieldContainer[LinkProbe]
    rows: bytes
    def __init__(self, sender_replica_id: _Optional[int] = ..., receiver_replica_id: _Optional[int] = ..., cluster_id: _Optional[str] = ..., messages: _Optional[_Iterable[_Union[Message, _Mapping]]] = ..., introduction: _Optional[_Union[Introduction, _Mapping]] = ..., common: _Optional[_Union[CommonMessages, _Mapping]] = ..., traced: _Optional[_Iterable[_Union[TracedEntry, _Mapping]]] = ..., probes: _Optional[_Iterable[_Union[LinkProbe, _Mapping]]] = ..., rows: _Optional[bytes] = ...) -> None: ...

class LinkProbe(_message.Message):
    __slots__ = ("number", "sent_s", "echo_s", "sent_bytes_per_s", "received_bytes_per_s", "is_unfit", "figures", "padding", "is_retransmitting", "sync_ms", "lag_ms", "millicores", "has_backlog", "paused_group_ids", "unfit_reason", "overload_ms")
    NUMBER_FIELD_NUMBER: _ClassVar[int]
    SENT_S_FIELD_NUMBER: _ClassVar[int]
    ECHO_S_FIELD_NUMBER: _ClassVar[int]
    SENT_BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    RECEIVED_BYTES_PER_S_FIELD_NUMBER: _ClassVar[int]
    IS_UNFIT_FIELD_NUMBER: _ClassVar[int]
    FIGURES_FIELD_NUMBER: _ClassVar[int]
    PADDING_FIELD_NUMBER: _ClassVar[int]
    IS_RETRANSMITTING_FIELD_NUMBER: _ClassVar[int]
    SYNC_MS_FIELD_NUMBER: _ClassVar[int]
    LAG_MS_FIELD_NUMBER: _ClassVar[int]
    MILLICORES_FIELD_NUMBER: _ClassVar[int]
    HAS_BACKLOG_FIELD_NUMBER: _ClassVar[int]
    PAUSED_GROUP_IDS_FIELD_NUMBER: _ClassVar[int]
    UNFIT_REASON_FIELD_NUMBER: _ClassVar[int]
    OVERLOAD_MS_FIELD_NUMBER: _ClassVar[int]
    number: int
    sent_s: float
    echo_s: float
    sent_bytes_per_s: int
    received_bytes_per_s: int
    is_unfit: bool
    figures: _containers.RepeatedScalarFieldContainer[int]
    padding: bytes
    is_retransmitting: bool
    sync_ms: int
    lag_ms: int
    millicores: int
    has_backlog: bool
    paused_group_ids: _containers.RepeatedScalarFieldContainer[int]
    unfit_reason: str
    overload_ms: int
    def __init__(self, number: _Optional[int] = ..., sent_s: _Optional[float] = ..., echo_s: _Optional[float] = ..., sent_bytes_per_s: _Optional[int] = ..., received_bytes_per_s: _Optional[int] = ..., is_unfit: bool = ..., figures: _Optional[_Iterable[int]] = ..., padding: _Optional[bytes] = ..., is_retransmitting: bool = ..., sync_ms: _Optional[int] = ..., lag_ms: _Optional[int] = ..., millicores: _Optional[int] = ..., has_backlog: bool = ..., paused_group_ids: _Optional[_Iterable[int]] = ..., unfit_reason: _Optional[str] = ..., overload_ms: _Optional[int] = ...) -> None: ...

class TracedEntry(_message.Message):
    __slots__ = ("group_id", "index", "term", "span")
    GROUP_ID_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    SPAN_FIELD_NUMBER: _ClassVar[int]
    group_id: int
    index: int
    term: int
    span: bytes
    def __init__(self, group_id: _Optional[int] = ..., index: _Optional[int] = ..., term: _Optional[int] = ..., span: _Optional[bytes] = ...) -> None: ...

class Introduction(_message.Message):
    __slots__ = ("life", "receiver_life", "address", "level", "process", "recovery_index", "synced_batch", "runs", "served_run", "receiver_batch", "receiver_run", "release")
    LIFE_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_LIFE_FIELD_NUMBER: _ClassVar[int]
    ADDRESS_FIELD_NUMBER: _ClassVar[int]
    LEVEL_FIELD_NUMBER: _ClassVar[int]
    PROCESS_FIELD_NUMBER: _ClassVar[int]
    RECOVERY_INDEX_FIELD_NUMBER: _ClassVar[int]
    SYNCED_BATCH_FIELD_NUMBER: _ClassVar[int]
    RUNS_FIELD_NUMBER: _ClassVar[int]
    SERVED_RUN_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_BATCH_FIELD_NUMBER: _ClassVar[int]
    RECEIVER_RUN_FIELD_NUMBER: _ClassVar[int]
    RELEASE_FIELD_NUMBER: _ClassVar[int]
    life: int
    receiver_life: int
    address: str
    level: int
    process: int
    recovery_index: int
    synced_batch: int
    runs: _containers.RepeatedScalarFieldContainer[int]
    served_run: int
    receiver_batch: int
    receiver_run: int
    release: str
    def __init__(self, life: _Optional[int] = ..., receiver_life: _Optional[int] = ..., address: _Optional[str] = ..., level: _Optional[int] = ..., process: _Optional[int] = ..., recovery_index: _Optional[int] = ..., synced_batch: _Optional[int] = ..., runs: _Optional[_Iterable[int]] = ..., served_run: _Optional[int] = ..., receiver_batch: _Optional[int] = ..., receiver_run: _Optional[int] = ..., release: _Optional[str] = ...) -> None: ...

class CommonMessages(_message.Message):
    __slots__ = ("numbers", "entry_terms", "entry_kinds", "entry_data", "stays")
    NUMBERS_FIELD_NUMBER: _ClassVar[int]
    ENTRY_TERMS_FIELD_NUMBER: _ClassVar[int]
    ENTRY_KINDS_FIELD_NUMBER: _ClassVar[int]
    ENTRY_DATA_FIELD_NUMBER: _ClassVar[int]
    STAYS_FIELD_NUMBER: _ClassVar[int]
    numbers: _containers.RepeatedScalarFieldContainer[int]
    entry_terms: _containers.RepeatedScalarFieldContainer[int]
    entry_kinds: _containers.RepeatedScalarFieldContainer[int]
    entry_data: _containers.RepeatedScalarFieldContainer[bytes]
    stays: _containers.RepeatedScalarFieldContainer[int]
    def __init__(self, numbers: _Optional[_Iterable[int]] = ..., entry_terms: _Optional[_Iterable[int]] = ..., entry_kinds: _Optional[_Iterable[int]] = ..., entry_data: _Optional[_Iterable[bytes]] = ..., stays: _Optional[_Iterable[int]] = ...) -> None: ...

class Message(_message.Message):
    __slots__ = ("group_id", "kind", "term", "index", "log_term", "flag", "flag2", "configuration", "stream_id", "sequence", "chunk", "chunk_crc", "state_hash", "numbers", "stays", "estimate_ms")
    GROUP_ID_FIELD_NUMBER: _ClassVar[int]
    KIND_FIELD_NUMBER: _ClassVar[int]
    TERM_FIELD_NUMBER: _ClassVar[int]
    INDEX_FIELD_NUMBER: _ClassVar[int]
    LOG_TERM_FIELD_NUMBER: _ClassVar[int]
    FLAG_FIELD_NUMBER: _ClassVar[int]
    FLAG2_FIELD_NUMBER: _ClassVar[int]
    CONFIGURATION_FIELD_NUMBER: _ClassVar[int]
    STREAM_ID_FIELD_NUMBER: _ClassVar[int]
    SEQUENCE_FIELD_NUMBER: _ClassVar[int]
    CHUNK_FIELD_NUMBER: _ClassVar[int]
    CHUNK_CRC_FIELD_NUMBER: _ClassVar[int]
    STATE_HASH_FIELD_NUMBER: _ClassVar[int]
    NUMBERS_FIELD_NUMBER: _ClassVar[int]
    STAYS_FIELD_NUMBER: _ClassVar[int]
    ESTIMATE_MS_FIELD_NUMBER: _ClassVar[int]
    group_id: int
    kind: MessageKind
    term: int
    index: int
    log_term: int
    flag: bool
    flag2: bool
    configuration: bytes
    stream_id: int
    sequence: int
    chunk: bytes
    chunk_crc: int
    state_hash: int
    numbers: _containers.RepeatedScalarFieldContainer[int]
    stays: _containers.RepeatedScalarFieldContainer[int]
    estimate_ms: int
    def __init__(self, group_id: _Optional[int] = ..., kind: _Optional[_Union[MessageKind, str]] = ..., term: _Optional[int] = ..., index: _Optional[int] = ..., log_term: _Optional[int] = ..., flag: bool = ..., flag2: bool = ..., configuration: _Optional[bytes] = ..., stream_id: _Optional[int] = ..., sequence: _Optional[int] = ..., chunk: _Optional[bytes] = ..., chunk_crc: _Optional[int] = ..., state_hash: _Optional[int] = ..., numbers: _Optional[_Iterable[int]] = ..., stays: _Optional[_Iterable[int]] = ..., estimate_ms: _Optional[int] = ...) -> None: ...

class RoundsSummary(_message.Message):
    __slots__ = ()
    def __init__(self) -> None: ...
