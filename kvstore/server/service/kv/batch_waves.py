"""Submits a large `Batch` RPC to the host in parts, so that the event loop never stalls for long.

Each part, a *wave*, is about as much work as the client library puts into one RPC, with
one command for each partition. The next wave starts when the previous wave has been
answered. A command that is expensive to validate is validated in slices, and other tasks run
between them.
"""

import asyncio
from collections.abc import Callable, Iterator
from typing import Final

from kvstore.cluster.ids import PartitionId, group_of
from kvstore.codec.byteslist import CodecError
from kvstore.codec.command import SIMPLE_KINDS, Command
from kvstore.codec.limits import SECTION_OPERATIONS_MAX
from kvstore.codec.weight import weight_bound, weight_max, weight_of
from kvstore.errors import InvalidArgument, Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.security.access import Rights
from kvstore.server.replica.requests import (
    ReadRequest,
    Request,
    SectionResult,
    SectionStatus,
    TransactionsRead,
    WriteRequest,
)
from kvstore.server.service.auth.key_checks import (
    MissingPermission,
    OperationsDenied,
    denied_operations,
    raise_if_denied,
)
from kvstore.server.service.kv.batch import (
    BatchReply,
    decode_read_request,
    error_result,
    submit_read,
    validate_partition,
)
from kvstore.server.service.kv.validate import check_slice, check_timed_flag, decode_client_command
from kvstore.server.service.node_context import NodeContext

_SMALL_BYTES_MAX: Final = 16 << 10
_WAVE_WEIGHT_MAX: Final = SECTION_OPERATIONS_MAX + 4096
_SECTION_WEIGHT: Final = 16
_PAGE_WEIGHT: Final = 1024
"""The extra weight of a scan or of a repeated read of one partition, either of which may fill a
page."""
_SLICE_WEIGHT: Final = 512
"""Other tasks get a turn after this much work, which takes a few milliseconds."""
_SIMPLE_PER_WEIGHT: Final = 8
"""This many gets, puts or deletes are checked in the time that one other operation takes."""
_REFUSED_BYTES_PER_WEIGHT: Final = 64
_RESULT_BYTES_PER_WEIGHT: Final = 2048

_TIMED_OUT: Final = SectionResult(
    SectionStatus.UNAVAILABLE, detail="earlier sections of the call used up its timeout"
)


def is_small(call: pb.BatchRequest, size: int) -> bool:
    """Returns whether a `Batch` of `size` bytes is small enough to be submitted all at once,
    whatever it contains."""
    if size > _SMALL_BYTES_MAX:
        return False
    count = len(call.kinds)
    if count == 1:
        return True
    kinds = call.kinds[:]
    if kinds.count(pb.SECTION_KIND_READ) == count:
        return True  # rounds serve these a few at a time
    if kinds.count(pb.SECTION_KIND_SCAN) + kinds.count(pb.SECTION_KIND_SCAN_MERGED) == count:
        return count * (_SECTION_WEIGHT + _PAGE_WEIGHT) <= _WAVE_WEIGHT_MAX  # one wave
    return kinds.count(pb.SECTION_KIND_WRITE) == count == len(set(call.partition_ids[:]))


class WaveSubmitter:
    """Submits the per-partition requests of one large `Batch` a few at a time (in waves), and
    passes their results on to its reply."""

    def __init__(
        self,
        this_node: NodeContext,
        reply: BatchReply,
        ticks_left: Callable[[], int],
        rights: Rights | None,
        map_epoch: int = 0,
    ) -> None:
        """`ticks_left` returns the time until the call expires. `rights` of None allow all keys.
        `map_epoch` is that of the client's map."""
        self._host = this_node.host
        self._limits = this_node.limits
        self._has_older_map = map_epoch > this_node.epoch
        self._partition_count = this_node.partitions
        self._reply = reply
        self._ticks_left = ticks_left
        self._rights = rights
        self._weight = 0
        """The weight (estimated work) of the sections in the current wave."""
        self._in_wave: set[PartitionId] = set()
        """The partitions of the current wave."""
        self._work_until_yield = _SLICE_WEIGHT
        """The work that may still be done before other tasks get a turn."""
        self._is_late = False
        """Whether earlier waves have used up the call's timeout."""
        self._unanswered = 0
        self._answered = asyncio.Event()
        self._response_full: SectionResult | None = None
        """Set once the response is full. Later reads are then refused without being run."""

    async def submit(
        self, call: pb.BatchRequest, on_submitted: Callable[[list[Request]], None]
    ) -> None:
        """Validates each per-partition request of `call`, and either refuses it or submits it to
        its replica.

        Calls `on_submitted` with each request as soon as it is submitted.
        """
        sections = zip(call.partition_ids[:], call.kinds[:], call.bodies, strict=True)
        for slot, (number, kind, body) in enumerate(sections):
            if self._weight >= _WAVE_WEIGHT_MAX:
                await self._end_wave()
            self._weight += _SECTION_WEIGHT
            self._unanswered += 1
            try:
                partition = validate_partition(number, self._partition_count)
                if self._is_late:
                    self.settle(slot, _TIMED_OUT)
                elif kind == pb.SECTION_KIND_WRITE:
                    on_submitted([await self._submit_write(slot, partition, body)])
                elif self._response_full is not None:
                    self.settle(slot, self._response_full)
                else:
                    on_submitted([await self._submit_read(slot, partition, kind, body)])
            except (InvalidArgument, CodecError, OperationsDenied, Unavailable) as problem:
                self.settle(slot, error_result(self._host, problem, self._has_older_map))
                # Finding the fault may have cost as much as a whole section.
                await self._yield_if_due(len(body) // _REFUSED_BYTES_PER_WEIGHT + 1)

    def settle(self, slot: int, result: SectionResult) -> None:
        """Implements `ResponseSink.settle`: forwards one partition's result to the reply for the
        whole batch."""
        self._reply.settle(slot, result)
        stored = self._reply.results[slot]
        if stored is not None and stored.status is SectionStatus.NO_ROOM:
            self._response_full = stored
        self._work_until_yield -= len(result.result) // _RESULT_BYTES_PER_WEIGHT
        self._unanswered -= 1
        self._answered.set()

    async def _end_wave(self, still_open: int = 0) -> None:
        """Waits until at most `still_open` submitted requests lack a result.

        Then starts a new wave, which is the next portion of the batch to be submitted.
        """
        await asyncio.sleep(0)
        while self._unanswered > still_open:
            self._answered.clear()
            await self._answered.wait()
        self._weight = 0
        self._in_wave.clear()
        self._is_late = self._ticks_left() <= 0

    async def _yield_if_due(self, weight: int) -> None:
        """Counts validation work, and yields to other tasks once enough has accumulated."""
        self._work_until_yield -= weight
        if self._work_until_yield <= 0:
            self._work_until_yield = _SLICE_WEIGHT
            await asyncio.sleep(0)

    async def _submit_read(
        self, slot: int, partition: PartitionId, kind: int, body: bytes
    ) -> ReadRequest:
        read = decode_read_request(
            self, slot, kind, body, self._partition_count, self._limits, self._rights
        )
        keys = len(read.names if isinstance(read, TransactionsRead) else read.keys)
        is_page = read.scan is not None or partition in self._in_wave
        self._weight += keys + _PAGE_WEIGHT * is_page
        self._in_wave.add(partition)
        await self._yield_if_due(keys // _SIMPLE_PER_WEIGHT + _SECTION_WEIGHT * is_page)
        submit_read(self._host, partition, read, self._ticks_left())
        return read

    async def _submit_write(self, slot: int, partition: PartitionId, body: bytes) -> WriteRequest:
        """Validates a write command in slices, and submits it."""
        command = decode_client_command(body, self._limits)
        weight = await self._weigh(command)
        await self._validate(command, partition)
        if self._weight + weight > _WAVE_WEIGHT_MAX or partition in self._in_wave:
            await self._end_wave(still_open=1)
        self._weight += weight
        self._in_wave.add(partition)
        write = WriteRequest(self, slot, body)
        self._host.write(group_of(partition), write, self._ticks_left())
        return write

    async def _weigh(self, command: Command) -> int:
        """Returns the weight of `command`. Raises InvalidArgument or CodecError."""
        weight, limit = 0, weight_max(command.kinds)
        for _, part in _slices(command):
            more = weight_bound(part.kinds, part.arguments)
            if more != len(part.kinds):
                await self._yield_if_due(more)
                more = sum(map(weight_of, part.kinds, part.arguments))
            if weight + more > limit:
                raise InvalidArgument(f"a command weighs more than {limit}: upgrade the client")
            weight += more
        return weight

    async def _validate(self, command: Command, partition: PartitionId) -> None:
        """Validates the operations of `command`, and the caller's permission for them.

        Raises InvalidArgument, CodecError or OperationsDenied.
        """
        timed = False
        denied: dict[int, MissingPermission] = {}
        for first, part in _slices(command):
            cost = weight_bound(part.kinds, part.arguments)
            if not part.kinds.translate(None, SIMPLE_KINDS):
                cost //= _SIMPLE_PER_WEIGHT
            timed |= check_slice(part, partition, self._partition_count, self._limits)
            await self._yield_if_due(cost)
            if self._rights is not None:
                found = denied_operations(part, self._rights)
                denied |= {first + position: found[position] for position in found}
                await self._yield_if_due(cost)
        check_timed_flag(command, timed)
        raise_if_denied(command, denied)


def _slices(command: Command) -> Iterator[tuple[int, Command]]:
    """Splits `command` into small slices, and yields each with the position of its
    first operation."""
    kinds, keys, arguments = command.kinds, command.keys, command.arguments
    first, count = 0, _SLICE_WEIGHT
    while first < len(kinds):
        span = slice(first, first + count)
        if count > 1 and weight_bound(kinds[span], arguments[span]) > _SLICE_WEIGHT:
            count //= 2
            continue
        yield first, Command(kinds[span], keys[span], arguments[span])
        first, count = first + count, min(2 * count, _SLICE_WEIGHT)
