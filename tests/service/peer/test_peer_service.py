"""A stream checks each new handshake before it delivers messages, with rows as without them."""

from dataclasses import replace
from itertools import product
from types import SimpleNamespace

import pytest

from kvstore.cluster.raft.messages import HeartbeatResponse, TimeoutNow
from kvstore.errors import InvalidArgument
from kvstore.net.wire.batches import BatchEncoder
from kvstore.net.wire.peer import PeerHandshake
from kvstore.server.service.peer.peer_service import PeerService

FIRST = PeerHandshake("cluster", 17, 0, "127.0.0.1:1", sends_rows=True)
ROW, OTHER = (1, HeartbeatResponse(1, 2, 3)), (1, TimeoutNow(1, 2, 3))
BATCHES = [*product((17, 18), (0, 1), ([], [ROW], [ROW, OTHER]))]
"""The incarnation in the handshake, the version of the receiver's checks, and the messages."""


async def serve(batches, sends_rows=True, damage=bytes):
    """Returns what a stream has done with `batches`: each check, and each delivery."""
    done, encoder = [], BatchEncoder(1, 2)
    handshakes = SimpleNamespace(check_peer=lambda _, __, said: done.append(said.incarnation))

    async def for_each_message(on_batch, _on_bytes):
        for number, (incarnation, handshakes.version, messages) in enumerate(batches):
            handshake = replace(FIRST, incarnation=incarnation, sends_rows=sends_rows)
            data = encoder.encode(handshake, messages)
            on_batch(damage(data) if number == len(batches) - 1 else data)

    service = PeerService(handshakes, lambda *_: None, lambda _, each: done.append(each), print)
    await service.rounds(None, SimpleNamespace(for_each_message=for_each_message))
    return done


@pytest.mark.parametrize("sends_rows", [False, True])
async def test_a_handshake_is_checked_whenever_it_or_the_checks_have_changed(sends_rows):
    for batches in product(BATCHES, repeat=3):
        expected, before = [], None
        for incarnation, version, messages in batches:
            if (incarnation, version) != before:
                expected.append(incarnation)
            expected.append(messages)
            before = incarnation, version
        assert await serve(batches, sends_rows) == expected


@pytest.mark.parametrize("earlier", [0, 1])
async def test_a_truncated_batch_ends_the_stream(earlier):
    with pytest.raises(InvalidArgument):
        await serve([(17, 0, [ROW])] * (earlier + 1), damage=lambda data: data[:-1])
