"""The peer transport over real sockets: ordering, reconnecting and bounded memory."""

import asyncio
import sys
from collections.abc import AsyncIterator, Callable
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from kvstore.cluster.ids import GroupId, Index, ReplicaId, Term
from kvstore.cluster.raft.messages import AppendRequest, Entry, EntryKind, TimeoutNow
from kvstore.codec.limits import VALUE_BYTES_MAX_CEILING, Limits
from kvstore.generated.cluster.v1 import peer_pb2
from kvstore.local.ports import free_ports
from kvstore.net.http2.traffic import TRAFFIC
from kvstore.net.status import CallFailed, Code
from kvstore.net.wire.peer import PeerHandshake
from kvstore.server.service.peer.peer_service import PeerService
from kvstore.server.service.peer.peer_transport import PeerTransport
from kvstore.server.service.peer.rejection import HandshakeRejection
from kvstore.server.service.rpc.handlers import PEER as PEER_SERVICE
from kvstore.server.service.rpc.handlers import service_methods
from kvstore.server.service.server import NodeServer
from kvstore.system.environment import GroupMessage
from tests.support.waiting import until

ME, PEER = ReplicaId(1), ReplicaId(2)
HANDSHAKE = PeerHandshake("cluster", 17, 0, "127.0.0.1:1")


class Receiver:
    """A peer that receives rounds. It can stop and restart at the same address."""

    def __init__(self) -> None:
        self.address = f"127.0.0.1:{free_ports('127.0.0.1', 1)[0]}"
        self.messages: list[GroupMessage] = []
        self.rounds = 0
        self.refusals = 0
        self.met: list[ReplicaId] = []
        self.arriving: list[ReplicaId] = []
        self.rejection: HandshakeRejection | None = None
        self.version = 0
        self._server: NodeServer | None = None

    async def start(self) -> None:
        self._server = NodeServer(self.address)
        service = PeerService(
            self, lambda peer, _said: self.met.append(peer), self._receive, self.arriving.append
        )
        await self._server.start([service.handler()])

    async def stop(self) -> None:
        if self._server is not None:
            await self._server.stop(None)
            self._server = None

    def check_peer(
        self, sender: ReplicaId, to: ReplicaId, said: PeerHandshake
    ) -> HandshakeRejection | None:
        assert (sender, to, said) == (ME, PEER, HANDSHAKE)
        self.refusals += self.rejection is not None
        return self.rejection

    def _receive(self, sender: ReplicaId, messages: list[GroupMessage]) -> None:
        assert sender == ME
        self.rounds += 1
        self.messages += messages


@pytest.fixture
async def receiver() -> AsyncIterator[Receiver]:
    receiver = Receiver()
    await receiver.start()
    yield receiver
    await receiver.stop()


@pytest.fixture
async def transport(receiver: Receiver) -> AsyncIterator[PeerTransport]:
    transport = transport_to(receiver.address)
    yield transport
    await transport.close()


def transport_to(address: str, reported: list[str] | None = None) -> PeerTransport:
    on_refused = (lambda _reason: None) if reported is None else reported.append
    transport = PeerTransport(ME, lambda _to: HANDSHAKE, on_refused, Random(1))
    transport.set_peers({PEER: [address]})
    return transport


def numbered(number: int) -> GroupMessage:
    return GroupId(1), TimeoutNow(ME, PEER, Term(number))


async def send_until(condition: Callable[[], bool], send: Callable[[], object]) -> None:
    """Sends again and again, because a transport drops what it cannot deliver."""

    def holds_or_send() -> bool:
        if not (holds := condition()):
            send()
        return holds

    await until(holds_or_send, every_s=0.01)


async def test_messages_arrive_whole_and_in_order(
    receiver: Receiver, transport: PeerTransport
) -> None:
    await send_until(lambda: receiver.rounds > 0, lambda: transport.send(PEER, ()))
    sent = [numbered(number) for number in range(1, 500)]
    for first in range(0, len(sent), 7):
        transport.send(PEER, sent[first : first + 7])
        await asyncio.sleep(0)
    await until(lambda: len(receiver.messages) == len(sent))
    assert receiver.messages == sent


async def test_a_peer_is_reached_by_the_route_that_is_given_for_its_address(
    receiver: Receiver,
) -> None:
    elsewhere = "127.0.0.1:1"
    transport = PeerTransport(
        ME,
        lambda _to: HANDSHAKE,
        lambda _reason: None,
        Random(1),
        peer_routes={elsewhere: receiver.address},
    )
    transport.set_peers({PEER: [elsewhere]})
    await send_until(lambda: receiver.rounds > 0, lambda: transport.send(PEER, ()))
    await transport.close()


async def test_messages_queued_under_backpressure_are_sent_as_one_round(
    receiver: Receiver, transport: PeerTransport
) -> None:
    transport.send(PEER, ())
    await until(lambda: receiver.rounds == 2)  # one on each stream
    before = receiver.rounds
    outflow = transport._streams[PEER]._link.outflow
    outflow.pause()
    for number in range(1, 1002):
        transport.send(PEER, [numbered(number)])
    outflow.resume()
    await until(lambda: len(receiver.messages) == 1001)
    assert receiver.rounds - before == 1


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux counts packets")
async def test_the_traffic_to_a_peer_is_counted(
    receiver: Receiver, transport: PeerTransport
) -> None:
    before = TRAFFIC.totals()
    transport.send(PEER, ())
    await until(lambda: receiver.rounds == 2)
    assert all(now > then for now, then in zip(TRAFFIC.totals(), before, strict=True))
    sent, retransmitted = transport.packets(PEER)
    assert sent > retransmitted
    assert transport.packets(ME) == (0, 0)


async def test_the_transport_reconnects_to_a_restarted_peer(
    receiver: Receiver, transport: PeerTransport
) -> None:
    await send_until(lambda: receiver.rounds > 0, lambda: transport.send(PEER, ()))
    await receiver.stop()
    await receiver.start()
    before = receiver.rounds
    await send_until(lambda: receiver.rounds > before + 1, lambda: transport.send(PEER, ()))
    assert receiver.met == [ME] * 4  # once for each stream of each connection


async def test_a_rejected_handshake_is_retried(
    receiver: Receiver, transport: PeerTransport
) -> None:
    receiver.rejection = HandshakeRejection("another cluster")
    transport.send(PEER, [numbered(1)])
    await send_until(lambda: receiver.refusals > 1, lambda: transport.send(PEER, [numbered(1)]))
    assert receiver.messages == []
    receiver.rejection = None
    await send_until(lambda: receiver.rounds > 0, lambda: transport.send(PEER, ()))


async def test_a_permanent_handshake_rejection_is_reported(receiver: Receiver) -> None:
    receiver.rejection = HandshakeRejection(
        "replica 1 is registered with another incarnation", is_permanent=True
    )
    reported: list[str] = []
    transport = transport_to(receiver.address, reported)
    await send_until(lambda: bool(reported), lambda: transport.send(PEER, [numbered(1)]))
    assert reported[0] == "replica 1 is registered with another incarnation"
    assert receiver.messages == []
    await transport.close()


async def test_an_open_stream_is_rejected_once_its_handshake_is_no_longer_valid(
    receiver: Receiver, transport: PeerTransport
) -> None:
    await send_until(lambda: receiver.rounds > 0, lambda: transport.send(PEER, ()))
    receiver.rejection = HandshakeRejection("replaced", is_permanent=True)
    receiver.version += 1
    await send_until(lambda: receiver.refusals > 0, lambda: transport.send(PEER, [numbered(1)]))
    assert receiver.messages == []


async def test_links_follow_changes_of_the_peer_set(
    receiver: Receiver, transport: PeerTransport
) -> None:
    await send_until(lambda: receiver.rounds > 0, lambda: transport.send(PEER, ()))
    transport.set_peers({PEER: [receiver.address]})
    transport.send(PEER, [numbered(1)])
    await until(lambda: receiver.messages == [numbered(1)])
    assert receiver.met == [ME, ME], "the link to an unchanged peer is kept"
    transport.set_peers({})
    transport.send(PEER, [numbered(2)])  # dropped: the peer is unknown
    transport.set_peers({PEER: [receiver.address]})
    await send_until(lambda: len(receiver.met) == 4, lambda: transport.send(PEER, ()))
    assert receiver.messages == [numbered(1)]


async def test_a_stream_that_the_peer_cancels_is_reopened() -> None:
    streams = 0

    async def rounds(_requests: object, context: Any) -> peer_pb2.RoundsSummary:
        nonlocal streams
        streams += 1
        await context.read()
        raise CallFailed(Code.CANCELLED, "")

    address = f"127.0.0.1:{free_ports('127.0.0.1', 1)[0]}"
    server = NodeServer(address)
    await server.start([service_methods(PEER_SERVICE, SimpleNamespace(rounds=rounds))])
    transport = transport_to(address)
    await send_until(lambda: streams > 2, lambda: transport.send(PEER, [numbered(1)]))
    await transport.close()
    await server.stop(None)


async def test_messages_larger_than_a_round_are_sent_in_several(
    receiver: Receiver, transport: PeerTransport
) -> None:
    await send_until(lambda: receiver.rounds > 0, lambda: transport.send(PEER, ()))
    before = receiver.rounds
    size = 3 << 20
    for number in range(1, 6):
        entry = Entry(Index(number), Term(1), EntryKind.NORMAL, bytes(size))
        append = AppendRequest(ME, PEER, Term(1), Index(number - 1), Term(1), Index(0), (entry,))
        transport.send(PEER, [(GroupId(1), append)])
    await until(lambda: len(receiver.messages) == 5)
    assert receiver.rounds - before >= 2


def append_of(size: int) -> GroupMessage:
    entry = Entry(Index(1), Term(1), EntryKind.NORMAL, bytes(size))
    return GroupId(1), AppendRequest(ME, PEER, Term(1), Index(0), Term(1), Index(0), (entry,))


def queued_bytes(transport: PeerTransport, *peers: ReplicaId) -> int:
    return sum(transport._streams[peer].queue.bytes for peer in peers)


def transport_within(memory_bytes: int) -> PeerTransport:
    return PeerTransport(
        ME, lambda _to: HANDSHAKE, lambda _reason: None, Random(1), memory_bytes=memory_bytes
    )


async def test_the_queues_of_all_peers_share_one_limit_and_the_longest_is_dropped() -> None:
    nowhere = f"127.0.0.1:{free_ports('127.0.0.1', 1)[0]}"
    behind = [ReplicaId(number) for number in range(3, 13)]
    transport = transport_within(100_000)
    transport.set_peers({peer: [nowhere] for peer in (PEER, *behind)})
    transport.send(PEER, [numbered(1)])
    for peer in behind * 100:
        transport.send(peer, [append_of(1000)])
        assert queued_bytes(transport, *behind) <= 100_000
    assert queued_bytes(transport, PEER) > 0
    await transport.close()


async def test_stopped_peers_hold_bounded_memory_and_do_not_block_the_largest_entry(
    receiver: Receiver,
) -> None:
    stopped, limit = Receiver(), 10 << 20
    stopped.check_peer = lambda *_said: None
    await stopped.start()
    peers = [ReplicaId(number) for number in range(3, 7)]
    transport = transport_within(limit)
    transport.set_peers({PEER: [receiver.address]} | {peer: [stopped.address] for peer in peers})
    streams = transport._streams
    await until(lambda: all(stream._link for stream in streams.values()))
    sockets = [streams[peer]._link.transport for peer in peers]
    for peer in peers * 5:  # the event loop does not run, so no peer reads
        transport.send(peer, [append_of(100_000)] * 100)
        unsent = sum(socket.get_write_buffer_size() for socket in sockets)
        assert unsent + queued_bytes(transport, *peers) <= limit + len(peers) * (1 << 20)
    largest = append_of(Limits(VALUE_BYTES_MAX_CEILING).batch_bytes_max)
    transport.send(PEER, [largest])
    await until(lambda: receiver.messages)
    assert receiver.messages == [largest]
    await transport.close()
    await stopped.stop()


async def test_a_port_that_was_bound_but_never_served_is_released() -> None:
    address = f"127.0.0.1:{free_ports('127.0.0.1', 1)[0]}"
    for _ in range(3):
        await NodeServer(address).stop(None)


async def test_a_large_message_is_reported_while_it_arrives(
    receiver: Receiver, transport: PeerTransport
) -> None:
    await send_until(
        lambda: receiver.rounds == 2, lambda: receiver.rounds or transport.send(PEER, ())
    )
    assert not receiver.arriving
    transport.send(PEER, [append_of(1 << 20)])
    await until(lambda: receiver.messages)
    assert set(receiver.arriving) == {ME}
