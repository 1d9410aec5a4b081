"""Every kind of section and of operation in the protocol checks permissions.

The kinds come from the protocol, so a new kind fails here until it has a case. Each case is sent by
users with and without its right, in a small call and in one that the node serves in waves.
"""

from collections.abc import Callable, Iterator

import pytest

from kvstore.codec import steps
from kvstore.codec.byteslist import encode_list
from kvstore.codec.change import (
    Action,
    Mutation,
    append_operand,
    bounded_increment_operand,
    encode_change,
    increment_operand,
)
from kvstore.codec.command import OPERATIONS, OperationKind, Origin, encode_command
from kvstore.codec.read_level import encode_level_read, with_bound
from kvstore.codec.scan import Scan, encode_scan
from kvstore.codec.transaction import Operations, PartitionTransaction, encode_transaction
from kvstore.generated.kvstore.v1 import kv_pb2 as pb
from kvstore.net.methods import Method
from kvstore.security.access import Role
from tests.simulation.access.site import Site, a_site

BATCH = Method(pb.BatchRequest, pb.BatchResponse)
APP, OWN = (b"app/",), (b"own/",)
ROLES = (
    Role("owner", APP + OWN, APP + OWN),
    Role("reader", APP + OWN, OWN),
    Role("writer", OWN, APP + OWN),
    Role("neighbor", OWN, OWN),
    Role("admin", is_admin=True),
)
READERS, WRITERS = {"owner", "reader"}, {"owner", "writer"}
EVERYBODY = {role.name for role in ROLES}
KEY, ID = b"app/key", b"i" * steps.ID_BYTES
LOCKED = b"app/locked"
KEYS, SCAN = encode_list([KEY]), encode_scan(Scan(b"app/", b"app0", 10, 1000))

READS: dict[str, tuple[bytes, set[str]]] = {
    "READ": (KEYS, READERS),
    "SCAN": (SCAN, READERS),
    "READ_SESSION": (encode_level_read(0, [KEY]), READERS),
    "READ_STALE": (encode_level_read(1000, [KEY]), READERS),
    "SCAN_SESSION": (with_bound(0, SCAN), READERS),
    "SCAN_STALE": (with_bound(1000, SCAN), READERS),
    "LIFETIMES": (KEYS, READERS),
    "HOLDERS": (KEYS, READERS),
    "SNAPSHOT_READ": (with_bound(1, KEYS), READERS),
    "SNAPSHOT_SCAN": (with_bound(1, SCAN), READERS),
    "SCAN_MERGED": (SCAN, READERS),
    # It names no key. Only the nodes and the transaction's own client know the id.
    "FATES": (encode_list([ID]), EVERYBODY),
}
"""By kind of section: a body, and the users who may send it."""


def part(kind: OperationKind, key: bytes = KEY) -> PartitionTransaction:
    return PartitionTransaction([], Operations(bytes((kind,)), [key], [b""]), Operations())


ACTIONS: dict[Action, tuple[bytes, set[str]]] = {
    Action.PUT: (b"1", WRITERS),
    Action.DELETE: (b"", WRITERS),
    Action.INCREMENT: (increment_operand(1, 0), READERS & WRITERS),
    Action.APPEND: (append_operand(100, b"1"), WRITERS),
    Action.TOUCH: (b"", WRITERS),
    Action.BOUNDED_INCREMENT: (bounded_increment_operand(1, 0, 10**9), READERS & WRITERS),
}
K = OperationKind
WRITES: dict[str, tuple[OperationKind, bytes, set[str]]] = {
    "PUT": (K.PUT, b"1", WRITERS),
    "DELETE": (K.DELETE, b"", WRITERS),
    **{
        f"CHANGE {action.name}": (K.CHANGE, encode_change(Mutation(action, operand)), users)
        for action, (operand, users) in ACTIONS.items()
    },
    "TRANSACTION": (K.TRANSACTION, encode_transaction(part(K.PUT)), WRITERS),
    "GET": (K.TRANSACTION, encode_transaction(part(K.GET)), READERS),
    "PREPARE": (
        K.PREPARE,
        steps.encode_prepare(steps.Prepare(ID, 1000, LOCKED, part(K.PUT, LOCKED), 1)),
        WRITERS,
    ),
    "COMMIT": (K.COMMIT, steps.encode_commit(steps.Commit(ID, 1, 0, [], [], part(K.PUT))), WRITERS),
    "RESOLVE": (K.RESOLVE, steps.encode_resolve(steps.Resolve(ID, 0, 0)), READERS | WRITERS),
    "ABORT": (K.ABORT, steps.encode_abort(ID), READERS | WRITERS),
    "TIME_OUT": (K.TIME_OUT, steps.encode_abort(ID), READERS | WRITERS),
    "FORGET": (K.FORGET, steps.encode_forget(ID, 1), READERS | WRITERS),
    "RENEW": (K.RENEW, steps.encode_renew(ID, 1, 1000), EVERYBODY - {"admin"}),
}
"""By kind of operation: the operation that carries it, and the users who may send that."""
FOR_LEADERS = [kind for kind in OperationKind if OPERATIONS[kind].origin is Origin.LEADER]

Send = Callable[[int, bytes, bool], dict[str, int]]


@pytest.fixture(scope="module")
def send() -> Iterator[Send]:
    """Sends one section as each user, and returns its statuses."""
    with a_site(nodes=1, replicas=1, partitions=1) as site:
        tokens = {role.name: site.add_user(role) for role in ROLES}
        yield lambda *section: {user: status_of(site, tokens[user], *section) for user in tokens}


def status_of(site: Site, token: str, kind: int, body: bytes, in_waves: bool) -> int:
    request = pb.BatchRequest(partition_ids=[0], kinds=[kind], bodies=[body])
    if in_waves:
        request.partition_ids.append(0)
        request.kinds.append(pb.SECTION_KIND_READ)
        request.bodies.append(encode_list([b"own/%999d" % each for each in range(20)]))
    return site.ask(site.meta_leader(), token, BATCH, request).statuses[0]


def admitted(statuses: dict[str, int]) -> set[str]:
    assert pb.SECTION_STATUS_INVALID not in statuses.values()
    return {user for user, status in statuses.items() if status != pb.SECTION_STATUS_DENIED}


def test_every_kind_in_the_protocol_has_a_case() -> None:
    sections = {name.removeprefix("SECTION_KIND_") for name, _ in pb.SectionKind.items()}
    assert sections == {*READS, "WRITE", "UNSPECIFIED"}
    operations = {kind.name for kind in OperationKind if kind not in FOR_LEADERS}
    assert operations == {name.partition(" ")[0] for name in WRITES}
    assert set(Action) == ACTIONS.keys()


@pytest.mark.parametrize("in_waves", [False, True], ids=["small", "waves"])
@pytest.mark.parametrize("name", READS)
def test_each_kind_of_read_needs_its_right(send: Send, name: str, in_waves: bool) -> None:
    body, users = READS[name]
    assert admitted(send(pb.SectionKind.Value(f"SECTION_KIND_{name}"), body, in_waves)) == users


@pytest.mark.parametrize("size", ["small", "waves", "slices"])
@pytest.mark.parametrize("name", WRITES)
def test_each_kind_of_write_needs_its_right(send: Send, name: str, size: str) -> None:
    kind, argument, users = WRITES[name]
    own = [b"own/%20d" % each for each in range(1000 * (size == "slices"))]
    command = encode_command(
        bytes((*[K.DELETE] * len(own), kind)),
        [*own, KEY],
        [*[b""] * len(own), argument],
        timed=steps.is_timed_operation(kind, argument),
    )
    assert admitted(send(pb.SECTION_KIND_WRITE, command, size == "waves")) == users


@pytest.mark.parametrize("kind", FOR_LEADERS, ids=lambda kind: kind.name)
def test_no_user_may_send_an_operation_of_leaders(send: Send, kind: OperationKind) -> None:
    statuses = send(pb.SECTION_KIND_WRITE, encode_command(bytes((kind,)), [KEY], [b""]), False)
    assert set(statuses.values()) == {pb.SECTION_STATUS_INVALID}
