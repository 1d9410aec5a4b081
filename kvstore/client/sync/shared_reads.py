"""Gets of several threads: one of them reads for all that wait, in one call to each node.

That takes less processor time than the event loop, and threads run one after the other. A *baton*
says whose move it is. Its holder wakes the next thread that has its answer. If there is none, it
wakes one that waits for an answer, and that one reads a *round*. So the threads that call again
at once are all in the next round.

A round waits for its slowest node, and an interrupted thread may drop the baton. So threads wait
only briefly. After any delay or failure the group is over, and all gets go by the event loop for a
while. A get may be repeated without harm.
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
"""A thread waits so long for others, and a round for its answers."""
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
        """Its round has ended, with a record or without."""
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
        """The stored record of `key`. Raises NotDone."""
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
            # A thread may have come between the look and the release, and found the baton taken.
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
        """Sends all calls before it waits for any answer."""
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
        """Leaves out the partitions whose leaders are not known."""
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
    """`result` has the records of the first readers, or of all if the answer had room."""
    records, end = decode_optional_list(result)
    if end != len(result) or len(records) > len(section):
        raise CodecError(f"{len(records)} records in {len(result)} bytes answer {len(section)}")
    for place, record in enumerate(records):
        section[place].record = record
        section[place].has_record = True


class SharedReads:
    """Begins groups, and pauses between them."""

    def __init__(self, sockets: OwnSockets) -> None:
        self._sockets = sockets
        self._group: Group | None = None
        self._begins_s = 0.0
        """When the present group has begun, or the next one may."""
        self._pause_s = 0.0

    def group(self, dispatcher: Dispatcher, now_s: float) -> Group | None:
        """The group to read with; None: the event loop reads."""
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
