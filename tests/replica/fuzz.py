"""Fuzzes the snapshot receiver with any number of inputs, all generated from one seed.

    python -m tests.replica.fuzz --count 1000000 --seed 1

An input is a round of random or corrupted bytes, or a snapshot chunk with wrong data, sequence
number, checksum or snapshot hash. The receiver may raise only errors that the peer service expects,
write only under the prefix of the next generation, and buffer at most one record. A snapshot that
it accepts as complete must be one that was sent.
"""

import argparse
import time
from collections import Counter
from contextlib import suppress
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import xxhash
from google.protobuf.message import DecodeError

from kvstore.cluster.errors import InvariantViolation
from kvstore.cluster.ids import GroupId, Index, ReplicaId, Term
from kvstore.cluster.raft.configuration import Configuration
from kvstore.cluster.raft.configuration_format import encode_configuration
from kvstore.cluster.raft.snapshot import SnapshotMeta
from kvstore.codec.byteslist import CodecError, checksum
from kvstore.codec.peer.host_messages import SnapshotAck, SnapshotChunk
from kvstore.codec.peer.snapshot import RECORD_BYTES_MAX, encode_records
from kvstore.generated.cluster.v1 import peer_pb2 as pb
from kvstore.net.wire.peer import PeerHandshake, decode_peer_batch, encode_peer_batch
from kvstore.proof.simulation.runtime.memory_engine import MemoryEngine
from kvstore.server.replica.replica import Replica
from kvstore.server.replica.snapshot.receiver import STREAMS_MAX, SnapshotReceiver
from kvstore.server.replica.space import SpaceMonitor
from kvstore.server.storage.engine.keys import (
    Keyspace,
    keyspace_prefix,
    replica_end,
    replica_prefix,
)
from kvstore.server.storage.state.position import encode_position
from kvstore.system.environment import GroupMessage

ME, LEADER = ReplicaId(1), ReplicaId(2)
GROUPS = [GroupId(number) for number in range(4)]
CONFIGURATION = Configuration(frozenset([ME, LEADER, ReplicaId(3)]))
CHUNK_BYTES_MAX = 300
HANDSHAKE = PeerHandshake("c", 1, 2, "n2:7001")


class FuzzSnapshot:
    """A random snapshot that a leader may send, split into chunks."""

    def __init__(self, group: GroupId, random: Random) -> None:
        self.meta = SnapshotMeta(
            Index(random.randint(1, 9)), Term(random.randint(1, 3)), CONFIGURATION
        )
        prefix = replica_prefix(group, 0)
        sections = {
            keyspace_prefix(group, 0, Keyspace.STATE)[len(prefix) :]: encode_position(
                self.meta.index, 7, self.meta.term
            ),
            keyspace_prefix(group, 0, Keyspace.CONFIGURATION)[len(prefix) :]: encode_configuration(
                CONFIGURATION
            ),
        }
        data = keyspace_prefix(group, 0, Keyspace.DATA)[len(prefix) :]
        self.records = sections | {
            data + random.randbytes(4): random.randbytes(random.randrange(90))
            for _ in range(random.randrange(12))
        }
        keys = sorted(self.records)
        stream = encode_records(0, keys, [self.records[key] for key in keys])
        self.hash = xxhash.xxh3_64_intdigest(stream)
        size = random.randint(20, CHUNK_BYTES_MAX)
        self.pieces = [stream[at : at + size] for at in range(0, len(stream), size)]

    def chunk(self, stream: int, sequence: int, term: Term) -> SnapshotChunk:
        """Returns the intact chunk with the number `sequence`."""
        data = self.pieces[sequence]
        is_last = sequence == len(self.pieces) - 1
        return SnapshotChunk(
            LEADER,
            ME,
            term,
            self.meta,
            stream,
            sequence,
            data,
            checksum(data),
            self.hash if is_last else None,
        )


class Fuzzer:
    """Generates inputs and checks how the receiver handles them."""

    def __init__(self, seed: int) -> None:
        self._random = Random(seed)
        self.outcomes: Counter[str] = Counter()
        self._states = {
            group: [FuzzSnapshot(group, self._random) for _ in range(8)] for group in GROUPS
        }
        self._streams = {group: (0, self._states[group][0], 0) for group in GROUPS}
        self._engine = MemoryEngine()
        self._replicas = {
            group: cast(
                "Replica",
                SimpleNamespace(
                    group=group,
                    is_installing=False,
                    log=SimpleNamespace(last_index=lambda: Index(2)),
                    core=SimpleNamespace(term=Term(1), commit=Index(2), step=lambda _request: None),
                ),
            )
            for group in GROUPS[:-1]
        }
        shared: Any = SimpleNamespace(
            me=ME,
            replicas=self._replicas,
            stores=SimpleNamespace(
                engine=self._engine,
                snapshot_chunk_bytes=CHUNK_BYTES_MAX,
                flush_worker=SimpleNamespace(submit=lambda job, done: done(job())),
            ),
            outbox=SimpleNamespace(post=self._on_response),
            scheduler=SimpleNamespace(mark_dirty=lambda _replica: None),
            space=SpaceMonitor(0, "the disk"),
        )
        self._receiver = SnapshotReceiver(shared)

    def run(self, count: int) -> None:
        for number in range(count):
            choice = self._random.random()
            if choice < 0.15:
                self._decode(self._random.randbytes(self._random.randrange(200)))
            elif choice < 0.4:
                self._decode(self._damaged_round())
            else:
                group = self._random.choice(GROUPS)
                self._deliver(group, self._next_chunk(group))
            if number % 64 == 0:
                self._receiver.tick()

    def _decode(self, data: bytes) -> None:
        try:
            messages = decode_peer_batch(pb.Round.FromString(data))
        except (DecodeError, CodecError) as problem:
            self.outcomes[type(problem).__name__] += 1
            return
        self.outcomes["rounds"] += 1
        for group, message in messages:
            if isinstance(message, SnapshotChunk):
                self._deliver(group, message)

    def _deliver(self, group: GroupId, chunk: SnapshotChunk) -> None:
        self._receiver.on_chunk(group, chunk)
        assert len(self._receiver.streams) <= STREAMS_MAX
        buffered_bytes = sum(
            len(each.writer.unfinished) for each in self._receiver.streams.values()
        )
        assert buffered_bytes <= RECORD_BYTES_MAX + CHUNK_BYTES_MAX
        replica = self._replicas.get(group)
        if replica is None:
            return
        for state in self._states[group]:
            with suppress(InvariantViolation):
                self._check_complete(group, self._receiver.take(group, state.meta))

    def _check_complete(self, group: GroupId, generation: int) -> None:
        self.outcomes["whole states"] += 1
        prefix, end = replica_prefix(group, generation), replica_end(group, generation)
        page = self._engine.scan(prefix, end, limit=1 << 20, bytes_max=1 << 30)
        found = {
            key[len(prefix) :]: value for key, value in zip(page.keys, page.values, strict=True)
        }
        assert any(found == state.records for state in self._states[group]), (
            "the accepted snapshot was never sent"
        )
        everything = self._engine.scan(b"", None, limit=1 << 20, bytes_max=1 << 30).keys
        for key in everything:
            assert any(key.startswith(replica_prefix(each, 1)) for each in GROUPS[:-1])

    def _on_response(self, group: GroupId, ack: SnapshotAck) -> None:
        stream, state, sequence = self._streams.get(group, (0, self._states[GROUPS[0]][0], 0))
        if ack.refused or ack.expected < sequence:
            self._streams[group] = (stream, state, len(state.pieces))  # as a leader gives up
        self.outcomes["refused" if ack.refused else "acknowledged"] += 1

    # Inputs

    def _next_chunk(self, group: GroupId) -> SnapshotChunk:
        """Returns the next chunk of the current stream or of a new one, sometimes corrupted."""
        random = self._random
        stream, state, sequence = self._streams[group]
        if sequence >= len(state.pieces) or random.random() < 0.02:
            stream, state, sequence = (
                random.randrange(1 << 63),
                random.choice(self._states[group]),
                0,
            )
        chunk = state.chunk(stream, sequence, Term(random.choice([0, 1, 2, 2, 2, 9])))
        change = random.random()
        if change < 0.85:
            self._streams[group] = (stream, state, sequence + 1)
            return chunk
        self._streams[group] = (stream, state, sequence)
        match random.randrange(7):
            case 0:
                chunk.sequence = random.choice([0, sequence + 1, random.getrandbits(64)])
            case 1:
                chunk.stream = random.getrandbits(64)
            case 2:
                chunk.checksum = random.getrandbits(32)
            case 3:
                chunk.state_hash = random.choice([None, 0, state.hash, random.getrandbits(64)])
            case 4:
                chunk.snapshot = random.choice(self._states[group]).meta
            case 5:
                chunk.data = self._damaged(chunk.data)
            case _:
                chunk.data = self._damaged(chunk.data)
                chunk.checksum = checksum(chunk.data)
        return chunk

    def _damaged_round(self) -> bytes:
        group = self._random.choice(GROUPS)
        messages: list[GroupMessage] = [(group, self._next_chunk(group)) for _ in range(2)]
        for _, message in messages:
            cast("Any", message).checksum &= (1 << 32) - 1
        return self._damaged(encode_peer_batch(LEADER, ME, HANDSHAKE, messages).SerializeToString())

    def _damaged(self, data: bytes) -> bytes:
        random = self._random
        damaged = bytearray(data or b"\0")
        for _ in range(random.randint(1, 3)):
            at = random.randrange(len(damaged))
            match random.randrange(4):
                case 0:
                    damaged[at] ^= 1 << random.randrange(8)
                case 1:
                    damaged[at : at + 4] = random.choice((bytes(4), b"\xff" * 4))
                case 2 if at:
                    del damaged[at:]
                case _:
                    damaged[at:at] = random.randbytes(random.randrange(12))
        return bytes(damaged)


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--count", type=int, default=1_000_000)
    parser.add_argument("--seed", type=int, default=1)
    arguments = parser.parse_args()
    fuzzer = Fuzzer(arguments.seed)
    began_s = time.monotonic()
    fuzzer.run(arguments.count)
    took_s = time.monotonic() - began_s
    print(f"{arguments.count} inputs in {took_s:.0f} s: {fuzzer.outcomes}")  # noqa: T201 - a command


if __name__ == "__main__":
    main()
