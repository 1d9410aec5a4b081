"""Every RPC, with each field at and past its limit: refusals are quick, clear and leak nothing.

Methods and fields come from the descriptors, so new ones are covered as soon as they exist.
"""

import asyncio
import gc
import tracemalloc
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Any, Final

import grpc
import pytest
from google.protobuf.descriptor import Descriptor, FieldDescriptor, MethodDescriptor
from grpc_health.v1 import health_pb2
from grpc_reflection.v1alpha import reflection_pb2
from hypothesis import given, settings
from hypothesis import strategies as st

from kvstore.cluster.ids import PartitionId
from kvstore.cluster.partition.ranges import partition_of_hash
from kvstore.codec.byteslist import encode_list
from kvstore.codec.change import Action, Mutation, encode_change
from kvstore.codec.command import OperationKind, encode_command
from kvstore.codec.limits import (
    KEY_BYTES_MAX,
    RANGE_BOUND_BYTES_MAX,
    SECTION_OPERATIONS_MAX,
    Limits,
)
from kvstore.codec.read_level import encode_level_read
from kvstore.codec.routing import key_hash
from kvstore.codec.scan import Scan, ViewAction, encode_scan
from kvstore.codec.tokens import CURSOR_CHARACTERS_MAX
from kvstore.codec.transaction import (
    OPERATIONS_MAX,
    Operations,
    PartitionTransaction,
    encode_transaction,
)
from kvstore.codec.weight import COMPLEX_WEIGHT_MAX
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.operations import Put
from kvstore.security.access import Role
from kvstore.server.replica.reads.scan_views import VIEWS_MAX
from kvstore.server.service.auth.permissions import REQUIRED_CALLERS, RequiredCaller
from kvstore.server.service.kv.batch import SECTIONS_MAX
from kvstore.server.service.request_limits import (
    DATA_FIELDS,
    ENTRIES_MAX,
    FIELDS_MAX,
    REQUEST_BYTES_MAX,
    TEXT_BYTES_MAX,
)
from kvstore.server.service.rpc.handlers import ADMIN, KV
from tests.support.guarded import PARTITIONS
from tests.support.watched_loop import WatchedLoop, watched_loop

pytestmark = pytest.mark.process

STALL_S_MAX: Final = 0.2
"""Twice the guaranteed bound: on a busy machine, the same work takes up to twice the CPU time."""
SERVICES: Final = (
    KV,
    ADMIN,
    health_pb2.DESCRIPTOR.services_by_name["Health"],
    reflection_pb2.DESCRIPTOR.services_by_name["ServerReflection"],
)
METHODS: Final = {
    f"/{service.full_name}/{method.name}": method
    for service in SERVICES
    for method in service.methods
    if method.full_name != "grpc.health.v1.Health.List"  # in newer grpcio; nodes do not have it
}
UNSURE: Final = "may not know the cluster's newest users"
"""A node refuses with this instead of a denial if the meta leader was silent for a second."""
BATCH: Final = "/kvstore.v1.KV/Batch"
TRANSACTION: Final = "/kvstore.v1.KV/Transaction"
BUGS: Final = {grpc.StatusCode.UNKNOWN, grpc.StatusCode.INTERNAL}
KEY: Final = b"{t}key"
PARTITION: Final = PartitionId(partition_of_hash(key_hash(KEY), PARTITIONS))
FieldPath = tuple[FieldDescriptor, ...]


# --- requests as bytes, because some are too large to build as messages


def varint(number: int) -> bytes:
    return bytes([number]) if number < 128 else bytes([number & 127 | 128]) + varint(number >> 7)


def delimited(number: int, payload: bytes) -> bytes:
    return varint(number << 3 | 2) + varint(len(payload)) + payload


def is_text(field: FieldDescriptor) -> bool:
    return field.type in (field.TYPE_BYTES, field.TYPE_STRING)


def encoded(path: FieldPath, size: int, entries: int = 1) -> bytes:
    """Sets the innermost field to text of `size` bytes, or to the number `size`."""
    field = path[-1]
    if is_text(field) or field.message_type is not None:
        data = delimited(field.number, b"1" * size if is_text(field) else b"")
    elif field.type == field.TYPE_FIXED64:
        data = varint(field.number << 3 | 1) + size.to_bytes(8, "little")
    else:
        data = varint(field.number << 3) + varint(size)
    data *= entries
    for outer in reversed(path[:-1]):
        data = delimited(outer.number, data)
    return data


def field_paths(message: Descriptor) -> Iterator[FieldPath]:
    for field in message.fields:
        yield (field,)
        if field.message_type is not None:
            yield from ((field, *path) for path in field_paths(field.message_type))


def bytes_max(field: FieldDescriptor) -> int:
    if field.name not in DATA_FIELDS:
        return TEXT_BYTES_MAX
    if field.name in ("start", "end", "prefix"):
        of_watch = KEY_BYTES_MAX + (field.name != "prefix")
        is_of_scan = field.containing_type.name in ("ScanRequest", "CountRequest")
        return RANGE_BOUND_BYTES_MAX if is_of_scan else of_watch
    others = {"cursor": CURSOR_CHARACTERS_MAX, "bodies": Limits().batch_bytes_max}
    is_key = field.name in ("key", "keys", "lock")
    return KEY_BYTES_MAX if is_key else others.get(field.name, Limits().value_bytes_max)


def request_bytes_max(method: MethodDescriptor) -> int:
    return Limits().request_bytes_max if method.containing_service is KV else REQUEST_BYTES_MAX


# --- the cluster


@dataclass
class Outcome:
    code: grpc.StatusCode
    details: str
    response: bytes
    stall_s: float


class Nodes:
    """Calls the leader of `KEY` as "root", who has all permissions, or "nobody", who has none."""

    def __init__(self, watched: WatchedLoop, channel: grpc.Channel, of_node: grpc.Channel) -> None:
        self.watched = watched
        self._channel = channel
        self._of_node = of_node

    def call(
        self, path: str, request: bytes, user: str = "root", *, gzip: bool = False, wait_s: int = 60
    ) -> Outcome:
        """Returns the first response. A stream that has none yet is cut off after a moment."""
        is_of_node = user == "root" and REQUIRED_CALLERS.get(path) is RequiredCaller.NODE
        token = self.watched.cluster.tokens[user]
        self.watched.take_longest_stall_s()
        call = (self._of_node if is_of_node else self._channel).unary_stream(path)(
            request,
            metadata=[] if is_of_node else [("authorization", f"Bearer {token}")],
            timeout=wait_s,
            compression=grpc.Compression.Gzip if gzip else None,
        )
        try:
            code, details, response = grpc.StatusCode.OK, "", next(call, b"")
        except grpc.RpcError:
            code, details, response = call.code(), call.details(), b""
        call.cancel()
        return Outcome(code, details, response, self.watched.take_longest_stall_s())

    def quick_call(self, path: str, request: bytes, user: str = "root", **options: Any) -> Outcome:
        """Asserts that the call does not stall the loop. Other work may, so it has three tries."""
        for _ in range(3):
            outcome = self.call(path, request, user, **options)
            while UNSURE in outcome.details:
                outcome = self.call(path, request, user, **options)
            if outcome.stall_s <= STALL_S_MAX:
                return outcome
        pytest.fail(f"{path} stalls the loop for {outcome.stall_s:.3f} s: {outcome.details}")

    def batch(self, sections: Sequence[tuple[int, bytes]], user: str = "root") -> pb.BatchResponse:
        outcome = self.quick_call(BATCH, batch_of(sections), user)
        assert outcome.code is grpc.StatusCode.OK, outcome.details
        return pb.BatchResponse.FromString(outcome.response)

    def is_denied(self, sections: Sequence[tuple[int, bytes]]) -> bool:
        """Returns whether "nobody" is refused every section for lack of rights."""
        response = self.batch(sections, "nobody")
        results = list(zip(response.statuses, response.details, strict=True))
        return len(results) == len(sections) and all(
            status == pb.SECTION_STATUS_DENIED or UNSURE in detail for status, detail in results
        )


def batch_of(sections: Sequence[tuple[int, bytes]]) -> bytes:
    kinds, bodies = zip(*sections, strict=True)
    request = pb.BatchRequest(partition_ids=[PARTITION] * len(kinds), kinds=kinds, bodies=bodies)
    return request.SerializeToString()


def started_nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Nodes]:
    with watched_loop(tmp_path_factory.mktemp("limits"), election_ms=3000) as watched:
        cluster = watched.cluster
        watched.run(
            cluster.create_user("root", Role("all", read=(b"",), write=(b"",), is_admin=True))
        )
        watched.run(cluster.create_user("nobody"))
        watched.run(cluster.until_served())
        files = [(cluster.certs / name).read_bytes() for name in ("ca.pem", "n1.key", "n1.pem")]
        address = cluster.addresses[cluster.leader_of(PARTITION)]
        options = [("grpc.max_receive_message_length", -1)]
        with (
            grpc.secure_channel(address, grpc.ssl_channel_credentials(files[0]), options) as plain,
            grpc.secure_channel(address, grpc.ssl_channel_credentials(*files), options) as of_node,
        ):
            yield Nodes(watched, plain, of_node)


nodes = pytest.fixture(started_nodes, scope="module", name="nodes")
spare_nodes = pytest.fixture(started_nodes, scope="module", name="spare_nodes")
"""For random requests, which may change the cluster, for example by moving its replicas."""


# --- every method


@pytest.mark.parametrize("path", METHODS)
def test_each_field_is_accepted_at_its_limit_and_refused_past_it(nodes: Nodes, path: str) -> None:
    padding = delimited(999, bytes(64 << 10))  # an unknown field; small requests are not skimmed
    for fields in field_paths(METHODS[path].input_type):
        field = fields[-1]
        cases = []
        if is_text(field) and field.name not in DATA_FIELDS:
            limit = TEXT_BYTES_MAX
            cases.append((encoded(fields, limit), encoded(fields, limit + 1), limit))
        if limit := ENTRIES_MAX.get(field.name):
            at, past = (encoded(fields, 0, count) for count in (limit, limit + 1))
            cases.append((at, past, limit))
        for at, past, limit in cases:
            refused = nodes.quick_call(path, past + padding, "nobody")
            assert refused.code is grpc.StatusCode.INVALID_ARGUMENT, field.full_name
            assert refused.details.startswith(f"{field.name} has ")
            assert refused.details.endswith(f"the limit is {limit}")
            taken = nodes.call(path, at + padding, wait_s=5)
            assert taken.code not in BUGS, taken.details
            assert not taken.details.startswith((refused.details, f"{field.name} has too many"))


@pytest.mark.parametrize("name", sorted(set(KV.methods_by_name) - {"Batch", "Events", "Snapshot"}))
def test_keys_values_and_ranges_are_accepted_at_their_limits_and_refused_past_them(
    nodes: Nodes, name: str
) -> None:
    path, fields = f"/{KV.full_name}/{name}", KV.methods_by_name[name].input_type.fields_by_name
    for field in map(fields.get, DATA_FIELDS & set(fields)):
        limit = bytes_max(field)
        is_of_key = field.name in ("value", "if_value", "suffix")
        key = delimited(fields["key"].number, name.encode()) if is_of_key else b""
        refused = nodes.quick_call(path, key + encoded((field,), limit + 1))
        assert refused.code is grpc.StatusCode.INVALID_ARGUMENT, field.name
        assert str(limit) in refused.details
        assert "limit is" not in nodes.call(path, key + encoded((field,), limit), wait_s=5).details


@pytest.mark.parametrize("path", METHODS)
def test_a_flood_of_fields_or_bytes_is_refused_at_once(nodes: Nodes, path: str) -> None:
    method = METHODS[path]
    size = request_bytes_max(method)
    floods = [varint(999 << 3) + b"\0"]
    floods += [encoded((field,), 0) for field in method.input_type.fields if field.message_type]
    flood_bytes = size if path == TRANSACTION else 1 << 18
    for flood in floods:
        refused = nodes.quick_call(path, flood * (flood_bytes // len(flood)), "nobody")
        assert refused.code is grpc.StatusCode.INVALID_ARGUMENT
        assert "the limit is" in refused.details
    for gzip in (False, True) if path == TRANSACTION or size == REQUEST_BYTES_MAX else (False,):
        refused = nodes.quick_call(path, delimited(999, bytes(size)), "nobody", gzip=gzip)
        assert refused.code is grpc.StatusCode.RESOURCE_EXHAUSTED
        assert str(size) in refused.details or method.client_streaming


@st.composite
def extreme_requests(draw: st.DrawFn) -> tuple[str, bytes]:
    path = draw(st.sampled_from([each for each in METHODS if METHODS[each].input_type.fields]))
    paths = list(field_paths(METHODS[path].input_type))
    request = b""
    for fields in draw(st.lists(st.sampled_from(paths), min_size=1, max_size=5)):
        field = fields[-1]
        sizes = (0, 1, 2, 3, (1 << 32) - 1, (1 << 63) - 1, 1 << 63, (1 << 64) - 1)
        if is_text(field):
            sizes = (0, 1, bytes_max(field), bytes_max(field) + 1)
        size, most = draw(st.sampled_from(sizes)), ENTRIES_MAX.get(field.name, FIELDS_MAX)
        is_repeated = field.is_repeated and (size <= 1 or not is_text(field))
        entries = draw(st.sampled_from((1, most, most + 1))) if is_repeated else 1
        request += encoded(fields, size, entries)
    return path, request


@given(extreme_requests(), st.sampled_from(("root", "nobody")))
@settings(max_examples=100, deadline=None)
def test_no_mix_of_extreme_values_stalls_a_node_or_causes_an_internal_error(
    spare_nodes: Nodes, asked: tuple[str, bytes], user: str
) -> None:
    outcome = spare_nodes.call(*asked, user, wait_s=2)
    assert outcome.code not in BUGS, outcome.details
    if outcome.code is not grpc.StatusCode.OK and outcome.stall_s > STALL_S_MAX:
        spare_nodes.quick_call(*asked, user, wait_s=2)


def test_refused_requests_leak_no_memory(nodes: Nodes) -> None:
    def send_all(size: int) -> None:
        for path, method in METHODS.items():
            for field in filter(is_text, method.input_type.fields):
                nodes.call(path, encoded((field,), size), "nobody", wait_s=2)

    send_all(1)  # triggers the lazy imports
    tracemalloc.start()
    try:
        send_all(900_000)
        gc.collect()
        left_bytes = tracemalloc.get_traced_memory()[0]
    finally:
        tracemalloc.stop()
    assert left_bytes < 2 << 20


# --- transactions and sections

CHANGE: Final = encode_change(Mutation(Action.PUT, b"v", returns_previous=True))


def command(kind: OperationKind, argument: bytes, count: int) -> tuple[int, bytes]:
    body = encode_command(bytes([kind]) * count, [KEY] * count, [argument] * count)
    return pb.SECTION_KIND_WRITE, body


def transactions(count: int, parts: int) -> tuple[int, bytes]:
    then = Operations(bytes([OperationKind.CHANGE]) * parts, [KEY] * parts, [CHANGE] * parts)
    argument = encode_transaction(PartitionTransaction([], then, Operations()))
    return command(OperationKind.TRANSACTION, argument, count)


def sections(more: int) -> dict[str, tuple[int, bytes]]:
    """A section of each kind, `more` beyond its limit."""
    count = SECTION_OPERATIONS_MAX + more
    scan = Scan(b"a" * (RANGE_BOUND_BYTES_MAX + more), None, 0, 1)
    return {
        "puts": command(OperationKind.PUT, b"v", count),
        "changes": command(OperationKind.CHANGE, CHANGE, COMPLEX_WEIGHT_MAX + more),
        "small transactions": transactions(COMPLEX_WEIGHT_MAX // 2 + more, 1),
        "large transactions": transactions(COMPLEX_WEIGHT_MAX // 1024 + more, 1023),
        "read": (pb.SECTION_KIND_READ, encode_list([KEY] * count)),
        "session read": (pb.SECTION_KIND_READ_SESSION, encode_level_read(0, [KEY] * count)),
        "holders": (pb.SECTION_KIND_HOLDERS, encode_list([KEY] * count)),
        "scan": (pb.SECTION_KIND_SCAN, encode_scan(scan)),
    }


def test_a_section_at_its_limit_is_denied_without_a_stall_or_else_executed(nodes: Nodes) -> None:
    at_limit = list(sections(0).values())
    assert nodes.is_denied(at_limit)
    del at_limit[1:3]  # these take longest to apply
    done = pb.BatchResponse.FromString(nodes.call(BATCH, batch_of(at_limit)).response)
    assert set(done.statuses) == {pb.SECTION_STATUS_OK}, done.details


def test_a_section_past_its_limit_is_refused_without_a_stall(nodes: Nodes) -> None:
    response = nodes.batch(list(sections(1).values()))
    assert set(response.statuses) == {pb.SECTION_STATUS_INVALID}
    limits = [*map(str, (SECTION_OPERATIONS_MAX, COMPLEX_WEIGHT_MAX, RANGE_BOUND_BYTES_MAX))]
    assert all(any(limit in details for limit in limits) for details in response.details)


def test_a_list_of_a_million_entries_is_refused_by_its_count(nodes: Nodes) -> None:
    million = encode_list([b""] * 1_000_000)
    empty = encode_transaction(PartitionTransaction([], Operations(), Operations()))
    hidden = empty[:7] + million  # in place of the keys of its first branch
    bodies = [
        command(OperationKind.TRANSACTION, hidden, 1),
        (pb.SECTION_KIND_FATES, million),
        (pb.SECTION_KIND_SCAN, encode_scan(Scan(b"", None, 0, 1))[:10] + million),
    ]
    assert all("a list has 1000000 entries" in each for each in nodes.batch(bodies).details)


def test_a_batch_with_the_maximum_number_of_sections_is_denied_without_a_stall(
    nodes: Nodes,
) -> None:
    assert nodes.is_denied([transactions(1, 1)] * SECTIONS_MAX)


def test_the_largest_gateway_transaction_is_denied_without_a_stall(nodes: Nodes) -> None:
    puts = [{"put": {"key": KEY, "value": b"v", "ttl_ms": 9999}}] * OPERATIONS_MAX
    compare = [{"key": KEY, "subject": 2, "relation": 1, "number": 1}] * OPERATIONS_MAX
    request = pb.TransactionRequest(compare=compare, then=puts, otherwise=puts)
    refused = nodes.quick_call(TRANSACTION, request.SerializeToString(), "nobody")
    assert refused.code is grpc.StatusCode.PERMISSION_DENIED


@pytest.mark.parametrize("kind", [pb.SECTION_KIND_READ, pb.SECTION_KIND_READ_SESSION])
def test_reads_of_far_more_than_fits_in_a_response_stop_early(nodes: Nodes, kind: int) -> None:
    key = b"{t}large"
    put = pb.PutRequest(key=key, value=bytes(Limits().value_bytes_max))
    assert nodes.call("/kvstore.v1.KV/Put", put.SerializeToString()).code is grpc.StatusCode.OK
    keys = [key] * 7
    body = encode_list(keys) if kind == pb.SECTION_KIND_READ else encode_level_read(0, keys)
    outcome = nodes.call(BATCH, batch_of([(kind, body)] * SECTIONS_MAX))  # 28 GiB
    statuses = pb.BatchResponse.FromString(outcome.response).statuses
    assert set(statuses) == {pb.SECTION_STATUS_OK, pb.SECTION_STATUS_NO_ROOM}
    assert outcome.stall_s < 3


def test_one_user_cannot_exhaust_the_view_quota_of_another(nodes: Nodes) -> None:
    def open_views(user: str, first: int, count: int) -> list[int]:
        views = range(first, first + count)
        scans = [Scan(b"v", b"w", 1, 1, view_action=ViewAction.OPEN, view=each) for each in views]
        bodies = [(pb.SECTION_KIND_SCAN, encode_scan(scan)) for scan in scans]
        return list(nodes.batch(bodies, user).statuses)

    nodes.watched.run(nodes.watched.cluster.create_user("greedy", Role("reads", read=(b"v",))))
    statuses = open_views("greedy", 1, VIEWS_MAX + 1)
    assert statuses == [pb.SECTION_STATUS_OK] * VIEWS_MAX + [pb.SECTION_STATUS_OVERLOADED]
    assert open_views("root", 1000, 1) == [pb.SECTION_STATUS_OK]


def test_the_client_keeps_its_sections_within_the_limit(nodes: Nodes) -> None:
    async def write_all() -> None:
        puts = [Put(b"{t}%d" % number, b"") for number in range(OPERATIONS_MAX)]
        async with nodes.watched.cluster.client("root", timeout_s=60) as client:
            count = SECTION_OPERATIONS_MAX // OPERATIONS_MAX + 4
            await asyncio.gather(*(client.transaction([], puts) for _ in range(count)))

    nodes.watched.run(write_all())
