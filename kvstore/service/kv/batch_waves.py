"""Hands a large `Batch` call to the host in waves, so that the event loop never stalls for long.

A wave is about as much work as the client library puts into one call, with one command for each
partition. The next wave starts when the previous one is answered. A heavy command is checked in
slices, and other tasks run between them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Final

from kvstore.cluster.ids import PartitionId, group_of
from kvstore.codec.byteslist import CodecError
from kvstore.codec.command import OPERATIONS, SIMPLE_KINDS, Command, OperationKind, with_operations
from kvstore.codec.limits import SECTION_OPERATIONS_MAX
from kvstore.codec.weight import postpone_complex, weight_bound, weight_max, weight_of
from kvstore.errors import InvalidArgument, Unavailable
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.replica.requests import (
    ReadRequest,
    Request,
    SectionResult,
    Status,
    TransactionsRead,
    WriteRequest,
)
from kvstore.security.access import Rights
from kvstore.service.auth.key_checks import Denied, Forbidden, denied_places, deny_writes
from kvstore.service.kv.batch import (
    BatchReply,
    checked_partition,
    checked_read,
    enter_read,
    refusal_of,
)
from kvstore.service.kv.validate import check_slice, check_timed, command_in
from kvstore.service.node_view import NodeView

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

_LATE: Final = SectionResult(
    Status.UNAVAILABLE, detail="earlier sections of the call used up its timeout"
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
    return kinds.count(pb.SECTION_KIND_WRITE) == count == len(set(call.partition_ids[:]))


class Waves:
    """Submits the per-partition requests of one large `Batch` a few at a time (in waves), and
    passes their results on to its reply."""

    def __init__(
        self,
        view: NodeView,
        reply: BatchReply,
        ticks_left: Callable[[], int],
        rights: Rights | None,
    ) -> None:
        """`ticks_left` returns the time until the call expires. `rights` of None allow all keys."""
        self._view = view
        self._host = view.host
        self._limits = view.limits
        self._partition_count = view.partitions
        self._reply = reply
        self._ticks_left = ticks_left
        self._rights = rights
        self._weight = 0
        """The weight (estimated work) of the sections in the current wave."""
        self._in_wave: set[PartitionId] = set()
        """The partitions of the current wave."""
        self._until_pause = _SLICE_WEIGHT
        """The work that may still be done before other tasks get a turn."""
        self._is_late = False
        """Whether earlier waves have used up the call's timeout."""
        self._unanswered = 0
        self._answered = asyncio.Event()
        self._no_room: SectionResult | None = None
        """Set once the response is full. Later reads are then refused without being run."""

    async def enter(self, call: pb.BatchRequest, entered: Callable[[list[Request]], None]) -> None:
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
                partition = checked_partition(number, self._partition_count)
                if self._is_late:
                    self.settle(slot, _LATE)
                elif kind == pb.SECTION_KIND_WRITE:
                    entered([await self._write(slot, partition, body)])
                elif self._no_room is not None:
                    self.settle(slot, self._no_room)
                else:
                    entered([await self._read(slot, partition, kind, body)])
            except (InvalidArgument, CodecError, Denied, Unavailable) as problem:
                self.settle(slot, refusal_of(self._host, problem))
                # Finding the fault may have cost as much as a whole section.
                await self._pause(len(body) // _REFUSED_BYTES_PER_WEIGHT + 1)

    def settle(self, slot: int, answer: SectionResult) -> None:
        """Implements `Reply.settle`: forwards one partition's result to the reply for the whole
        batch."""
        self._reply.settle(slot, answer)
        given = self._reply.answers[slot]
        if given is not None and given.status is Status.NO_ROOM:
            self._no_room = given
        self._until_pause -= len(answer.result) // _RESULT_BYTES_PER_WEIGHT
        self._unanswered -= 1
        self._answered.set()

    async def _end_wave(self, still_open: int = 0) -> None:
        """Waits until at most `still_open` submitted requests lack a result, and starts a new
        wave."""
        await asyncio.sleep(0)
        while self._unanswered > still_open:
            self._answered.clear()
            await self._answered.wait()
        self._weight = 0
        self._in_wave.clear()
        self._is_late = self._ticks_left() <= 0

    async def _pause(self, weight: int) -> None:
        """Counts validation work, and yields to other tasks once enough has accumulated."""
        self._until_pause -= weight
        if self._until_pause <= 0:
            self._until_pause = _SLICE_WEIGHT
            await asyncio.sleep(0)

    async def _read(self, slot: int, partition: PartitionId, kind: int, body: bytes) -> ReadRequest:
        read = checked_read(
            self, slot, kind, body, self._partition_count, self._limits, self._rights
        )
        keys = len(read.names if isinstance(read, TransactionsRead) else read.keys)
        is_page = read.scan is not None or partition in self._in_wave
        self._weight += keys + _PAGE_WEIGHT * is_page
        self._in_wave.add(partition)
        await self._pause(keys // _SIMPLE_PER_WEIGHT + _SECTION_WEIGHT * is_page)
        enter_read(self._host, partition, read, self._ticks_left())
        return read

    async def _write(self, slot: int, partition: PartitionId, body: bytes) -> WriteRequest:
        """Validates a write command in slices, and submits it. Operations beyond the work limit of
        one command are marked as postponed."""
        command = command_in(body, self._limits)
        weight, fitting = await self._weigh(command)
        places: Sequence[int] = range(len(command.kinds))
        # Older nodes could not read a POSTPONE, and would take the whole command themselves.
        if (
            fitting < len(places)
            and self._view.cluster_level >= OPERATIONS[OperationKind.POSTPONE].level
        ):
            places = postpone_complex(command, fitting)
            body = with_operations(body, command)
        await self._check(command, places, partition)
        if self._weight + weight > _WAVE_WEIGHT_MAX or partition in self._in_wave:
            await self._end_wave(still_open=1)
        self._weight += weight
        self._in_wave.add(partition)
        write = WriteRequest(self, slot, body)
        self._host.write(group_of(partition), write, self._ticks_left())
        return write

    async def _weigh(self, command: Command) -> tuple[int, int]:
        """Finds how many of the first operations of `command` fit the work limit (codec/weight.py).

        Returns their total weight and their number. Raises CodecError.
        """
        weight, limit = 0, weight_max(command.kinds)
        for first, part in _slices(command):
            more = weight_bound(part.kinds, part.arguments)
            if more != len(part.kinds):
                await self._pause(more)
                more = sum(map(weight_of, part.kinds, part.arguments))
            if weight + more > limit:
                return weight, first
            weight += more
        return weight, len(command.kinds)

    async def _check(self, command: Command, places: Sequence[int], partition: PartitionId) -> None:
        """Validates the operations of `command` at `positions`, and the caller's permission for
        them. Raises InvalidArgument, CodecError or OperationsDenied."""
        is_whole = len(places) == len(command.kinds)
        timed = command.is_timed and not is_whole
        denied: dict[int, Forbidden] = {}
        for first, part in _slices(command if is_whole else _operations_at(command, places)):
            cost = weight_bound(part.kinds, part.arguments)
            if not part.kinds.translate(None, SIMPLE_KINDS):
                cost //= _SIMPLE_PER_WEIGHT
            timed |= check_slice(part, partition, self._partition_count, self._limits)
            await self._pause(cost)
            if self._rights is not None:
                found = denied_places(part, self._rights)
                denied |= {places[first + place]: found[place] for place in found}
                await self._pause(cost)
        check_timed(command, timed)
        deny_writes(command, denied)


def _operations_at(command: Command, places: Sequence[int]) -> Command:
    return Command(
        bytes([command.kinds[place] for place in places]),
        [command.keys[place] for place in places],
        [command.arguments[place] for place in places],
    )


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
