"""Batches the gets of several threads: one thread reads for all, in one call to each node.

That takes less CPU time than the event loop, which matters because threads share the GIL. A *baton*
says which thread acts next. Its holder wakes the next thread whose result has arrived. If there is
none, it wakes a waiting thread, which then reads a *round*. So all threads that call again
immediately are in the next round.

A round waits for its slowest node, and an interrupted thread may drop the baton. So threads wait
only briefly. After any delay or failure the group ends, and all gets use the event loop for a
while. A get is safe to repeat.
"""

from __future__ import annotations

import time
from collections import deque
from threading import Lock
from typing import Final

from kvstore.client.dispatch.dispatcher import Dispatcher
from kvstore.client.dispatch.read_sections import ReadSection
from kvstore.client.sync.direct import (
    CONNECTIONS_MAX,
    FAILURES,
    OK,
    NotDone,
    OwnSockets,
    batch_of,
    leader_of,
)
from kvstore.cluster.ids import PartitionId, ReplicaId
from kvstore.cluster.partition.map import NodeInfo
from kvstore.codec.byteslist import CodecError, decode_optional_list, encode_list
from kvstore.net.http2.blocking import BlockingConnection, NoAnswer

WAIT_S: Final = 0.05
"""How long a thread waits for other threads, and a round for its responses."""
USUAL_S_MAX: Final = 0.005
"""If rounds take longer on average, the network costs more than the event loop does."""
PAUSE_S_MIN: Final = 1.0
PAUSE_S_MAX: Final = 60.0
"""The pause after a group doubles if that group has lasted for less than the pause before it."""


class Reader:
    """A thread that wants a record."""

    __slots__ = ("has_record", "is_served", "key", "record", "woken")

    def __init__(self, key: bytes) -> None:
        self.key = key
        self.record: bytes | None = None
        self.has_record = False
        """The node has answered for this key; `record` is None if there is no such key."""
        self.is_served = False
        """The reader's round has ended, with or without a record."""
        self.woken = Lock()
        """Held until the thread gets the baton."""
        self.woken.acquire()


Readers = dict[PartitionId, list[Reader]]


class Group:
    """The threads that read together, until something goes wrong."""

    def __init__(self, sockets: OwnSockets, dispatcher: Dispatcher) -> None:
        self._sockets = sockets
        self._dispatcher = dispatcher
        self._baton = Lock()
        """Held from a round until all its threads are awake."""
        self._waiting: deque[Reader] = deque()
        self._served: deque[Reader] = deque()
        self._usual_s = 0.0
        self.company_s = 0.0
        """When a round last had more than one reader."""
        self.is_over = False

    def read(self, key: bytes) -> bytes | None:
        """Returns the stored record of `key`, or None. Raises NotDone."""
        reader = Reader(key)
        try:
            self._waiting.append(reader)
            if self._baton.acquire(False) or reader.woken.acquire(True, WAIT_S):
                if not reader.is_served:
                    self._read_round(reader)
                self._pass_baton()
            else:
                self.is_over = True
        except BaseException:  # whatever a signal handler raises
            self.is_over = True
            raise
        if not reader.has_record:
            raise NotDone
        return reader.record

    def _pass_baton(self) -> None:
        while not (self._served or self._waiting):
            self._baton.release()
            # A thread may have come between the check and the release, and found the baton taken.
            if not self._waiting or not self._baton.acquire(False):
                return
        (self._served.popleft() if self._served else self._waiting[0]).woken.release()

    def _read_round(self, own: Reader) -> None:
        readers = [self._waiting.popleft() for _ in range(len(self._waiting))]
        began_s = time.monotonic()
        if not self.is_over and self._sockets.turn.acquire(True, WAIT_S):
            try:
                self._ask(readers)
            except (NotDone, NoAnswer, CodecError, *FAILURES):
                self.is_over = True
            finally:
                self._sockets.end_turn()
        ended_s = time.monotonic()
        self._usual_s += (ended_s - began_s - self._usual_s) / 8
        if self._usual_s > USUAL_S_MAX:
            self.is_over = True
        for reader in readers:
            reader.is_served = True
            if reader is not own:
                self.company_s = ended_s
                self._served.append(reader)

    def _ask(self, readers: list[Reader]) -> None:
        """Sends all requests before waiting for any response."""
        sockets, dispatcher = self._sockets, self._dispatcher
        sent: list[tuple[BlockingConnection, Readers]] = []
        for node, some in self._by_leader(readers):
            bodies = [encode_list([each.key for each in section]) for section in some.values()]
            request = batch_of(dispatcher.routing, ReadSection.wire, list(some), bodies)
            connection = sockets.connection_to(dispatcher, node)
            connection.send(sockets.opening(connection, node), request, WAIT_S)
            sent.append((connection, some))
        for connection, some in sent:
            response = sockets.response_in(dispatcher, connection.answer(), list(some))
            answers = zip(some.values(), response.statuses[:], response.results[:], strict=True)
            for section, status, result in answers:
                if status == OK:
                    _hand_out(section, result)

    def _by_leader(self, readers: list[Reader]) -> list[tuple[NodeInfo, Readers]]:
        """Groups readers by leader and partition. Omits partitions whose leader is unknown."""
        sections: Readers = {}
        for reader in readers:
            sections.setdefault(self._dispatcher.partition_of(reader.key), []).append(reader)
        calls: dict[ReplicaId, tuple[NodeInfo, Readers]] = {}
        for partition, section in sections.items():
            node = leader_of(self._dispatcher.routing, partition)
            if node is not None:
                calls.setdefault(node.replica, (node, {}))[1][partition] = section
        return list(calls.values())


def _hand_out(section: list[Reader], result: bytes) -> None:
    """Gives readers their records. A response that was full covers only the first readers."""
    records, end = decode_optional_list(result)
    if end != len(result) or len(records) > len(section):
        raise CodecError(f"{len(records)} records in {len(result)} bytes answer {len(section)}")
    for place, record in enumerate(records):
        section[place].record = record
        section[place].has_record = True


class SharedReads:
    """Starts groups, and pauses after a group has ended."""

    def __init__(self, sockets: OwnSockets) -> None:
        self._sockets = sockets
        self._group: Group | None = None
        self._begins_s = 0.0
        """When the current group started, or when the next one may start."""
        self._pause_s = 0.0

    def group(self, dispatcher: Dispatcher, now_s: float) -> Group | None:
        """Returns the group to read with, or None if the event loop should read."""
        group = self._group
        if group is not None and not group.is_over:
            return group
        if group is not None:
            self._group = None
            is_soon = now_s - self._begins_s < self._pause_s
            self._pause_s = min(2 * self._pause_s, PAUSE_S_MAX) if is_soon else PAUSE_S_MIN
            self._begins_s = now_s + self._pause_s
        if now_s < self._begins_s or len(dispatcher.routing.nodes) > CONNECTIONS_MAX:
            return None
        # If two threads do this at once, their groups take turns at the sockets.
        self._begins_s = now_s
        self._group = group = Group(self._sockets, dispatcher)
        return group
