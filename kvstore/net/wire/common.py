"""Encodes the most frequent Raft messages as rows of numbers.

The format is `CommonMessages` in proto/cluster/v1/peer.proto, which nodes use for large batches,
and for all below feature level 10 (batches.py). A node that leads many groups
sends dozens of appends and heartbeats in one message batch. As rows, all of them
together cost one list conversion. As protobuf messages, each would cost an object and several
field accesses.

Here and on other hot paths, repeated protobuf fields are read with a slice. A slice takes half
the time of `list()` or a loop, because protobuf ends every iteration over a field by raising an
exception and formatting its message.
"""

from collections.abc import Sequence
from typing import Final

from kvstore.cluster.ids import (
    REPLICA_MAX,
    GroupId,
    Index,
    MemberId,
    ReplicaId,
    Term,
    member_epoch_of,
    member_of,
    replica_of,
)
from kvstore.cluster.raft.messages import (
    AppendRequest,
    AppendResponse,
    Entry,
    EntryKind,
    HeartbeatRequest,
    HeartbeatResponse,
)
from kvstore.codec.byteslist import CodecError
from kvstore.codec.peer.host_messages import ROW_LENGTH, LeadershipRequest, LeadershipResponse
from kvstore.generated.cluster.v1 import peer_pb2 as pb
from kvstore.system.environment import GroupMessage, PeerMessage

_APPEND_REQUEST: Final = int(pb.MESSAGE_KIND_APPEND_REQUEST)
_APPEND_RESPONSE: Final = int(pb.MESSAGE_KIND_APPEND_RESPONSE)
_HEARTBEAT_REQUEST: Final = int(pb.MESSAGE_KIND_HEARTBEAT_REQUEST)
_HEARTBEAT_RESPONSE: Final = int(pb.MESSAGE_KIND_HEARTBEAT_RESPONSE)
_NUMBERS_PER_ROW: Final = 7
_MEMBER_EPOCHS: Final = 3
ENTRY_KINDS: Final = {int(kind): kind for kind in EntryKind}


class CommonMessageEncoder:
    """Encodes the Raft appends and heartbeats of one message batch, and their responses, as
    fixed-size rows of integers."""

    __slots__ = ("_entries", "_member_epochs", "_numbers")

    def __init__(self) -> None:
        self._numbers: list[int] = []
        self._entries: list[Entry] = []
        self._member_epochs: list[int] = []

    def add(self, group: GroupId, message: PeerMessage) -> bool:
        """Adds `message` if it is an append, a heartbeat or a response to either, and returns
        whether it was added."""
        put = self._numbers.extend
        if isinstance(message, AppendRequest):
            entries = message.entries
            self._entries.extend(entries)
            before = message.prev_index, message.prev_term
            put((_APPEND_REQUEST, group, message.term, *before, message.commit, len(entries)))
        elif isinstance(message, AppendResponse):
            hint = message.hint_term, message.hint_index
            accepted = int(message.accepted)
            put((_APPEND_RESPONSE, group, message.term, message.index, *hint, accepted))
        elif isinstance(message, HeartbeatRequest):
            request_fields = message.commit, message.check_number, int(message.quiesce)
            put((_HEARTBEAT_REQUEST, group, message.term, *request_fields, 0))
        elif isinstance(message, HeartbeatResponse):
            response_fields = message.check_number, message.protection_us
            put((_HEARTBEAT_RESPONSE, group, message.term, *response_fields, 0, 0))
        else:
            return False
        if message.sender | message.to > REPLICA_MAX:
            position = len(self._numbers) // _NUMBERS_PER_ROW - 1
            self._member_epochs += (
                position,
                member_epoch_of(message.sender),
                member_epoch_of(message.to),
            )
        return True

    def write_to(self, encoded: pb.Round) -> None:
        """Writes the collected messages into the message batch `encoded`."""
        if not self._numbers:
            return
        common = encoded.common
        common.numbers.extend(self._numbers)
        if self._member_epochs:
            common.stays.extend(self._member_epochs)
        if self._entries:
            common.entry_terms.extend([entry.term for entry in self._entries])
            common.entry_kinds.extend([entry.kind for entry in self._entries])
            common.entry_data.extend([entry.data for entry in self._entries])


def decode_common(
    sending: ReplicaId, receiving: ReplicaId, common: pb.CommonMessages
) -> list[GroupMessage]:
    """Decodes the appends, heartbeats and responses in `common`, sent from node `sending` to node
    `receiving`.

    Raises CodecError if its lists are inconsistent or contain an unknown kind.
    """
    sender, to = member_of(sending, 0), member_of(receiving, 0)
    numbers: list[int] = common.numbers[:]
    if len(numbers) % _NUMBERS_PER_ROW:
        raise CodecError(
            f"common messages have {_NUMBERS_PER_ROW} numbers each, not {len(numbers)} in all"
        )
    entries = _EntryReader(common)
    decoded: list[GroupMessage] = []
    for at in range(0, len(numbers), _NUMBERS_PER_ROW):
        kind, group, term = numbers[at], GroupId(numbers[at + 1]), Term(numbers[at + 2])
        first, second = numbers[at + 3], numbers[at + 4]
        third, fourth = numbers[at + 5], numbers[at + 6]
        message: PeerMessage
        if kind == _APPEND_REQUEST:
            index, taken = Index(first), entries.take(first, fourth)
            message = AppendRequest(sender, to, term, index, Term(second), Index(third), taken)
        elif kind == _APPEND_RESPONSE:
            message = AppendResponse(
                sender, to, term, fourth != 0, Index(first), Index(third), Term(second)
            )
        elif kind == _HEARTBEAT_REQUEST:
            message = HeartbeatRequest(sender, to, term, Index(first), second, third != 0)
        elif kind == _HEARTBEAT_RESPONSE:
            message = HeartbeatResponse(sender, to, term, first, second)
        else:
            raise CodecError(f"message kind {kind} is not one of the common ones")
        decoded.append((group, message))
    entries.require_none_left()
    for position, members in decode_member_epochs(
        sending, receiving, common.stays, len(decoded)
    ).items():
        moved = decoded[position][1]
        moved.sender, moved.to = members
    return decoded


def decode_member_epochs(
    sender: ReplicaId, to: ReplicaId, member_epochs: Sequence[int], message_count: int
) -> dict[int, tuple[MemberId, MemberId]]:
    """Decodes the Raft member ids of the sender and receiver for a batch of messages.

    The result maps the index of a message to the two ids. It omits messages whose member
    ids equal the plain replica ids. A member id combines a replica id with the version
    (epoch) of the cluster map at which the node joined the group.

    `member_epochs` is a flat list of (message index, sender's epoch, receiver's epoch).
    Raises CodecError if an index is not below `message_count`.
    """
    if not member_epochs:
        return {}
    if len(member_epochs) % _MEMBER_EPOCHS or max(member_epochs[::_MEMBER_EPOCHS]) >= message_count:
        raise CodecError(
            f"the member epochs {list(member_epochs)} do not fit {message_count} messages"
        )
    return {
        member_epochs[at]: (
            member_of(sender, member_epochs[at + 1]),
            member_of(to, member_epochs[at + 2]),
        )
        for at in range(0, len(member_epochs), _MEMBER_EPOCHS)
    }


def encode_row_members(message: LeadershipRequest | LeadershipResponse) -> list[int]:
    """Returns the member epochs of a leadership check, as `decode_member_epochs` reads them."""
    return [
        number
        for at, (sender, to) in message.member_epochs.items()
        for number in (at // ROW_LENGTH, member_epoch_of(sender), member_epoch_of(to))
    ]


def decode_row_members(
    sender: MemberId, to: MemberId, member_epochs: Sequence[int], count: int
) -> dict[int, tuple[MemberId, MemberId]]:
    """Returns the `member_epochs` of a leadership check that has `count` numbers."""
    rows = decode_member_epochs(
        replica_of(sender), replica_of(to), member_epochs, count // ROW_LENGTH
    )
    return {row * ROW_LENGTH: members for row, members in rows.items()}


class _EntryReader:
    """The log entries of all messages in one batch between nodes, consumed in order."""

    __slots__ = ("_data", "_kinds", "_position", "_terms")

    def __init__(self, common: pb.CommonMessages) -> None:
        self._terms: list[int] = common.entry_terms[:]
        self._kinds: list[int] = common.entry_kinds[:]
        self._data: list[bytes] = common.entry_data[:]
        self._position = 0
        if not len(self._terms) == len(self._kinds) == len(self._data):
            raise CodecError(
                f"{len(self._data)} entries have {len(self._terms)} terms and {len(self._kinds)}"
                " kinds"
            )

    def take(self, before: int, count: int) -> tuple[Entry, ...]:
        """Returns the next `count` entries, which follow the log index `before`."""
        first = self._position
        if count > len(self._data) - first:
            raise CodecError(f"an append has {count} entries; {len(self._data) - first} are left")
        self._position = first + count
        taken: list[Entry] = []
        for i in range(first, first + count):
            kind = ENTRY_KINDS.get(self._kinds[i])
            if kind is None:
                raise CodecError(f"entry kind {self._kinds[i]} is not known here")
            index = Index(before + 1 + i - first)
            taken.append(Entry(index, Term(self._terms[i]), kind, self._data[i]))
        return tuple(taken)

    def require_none_left(self) -> None:
        """Raises CodecError if some entries belong to no message."""
        left = len(self._data) - self._position
        if left:
            raise CodecError(f"{left} entries belong to no message")
