"""Bulk writes wait outside the log, and hold up neither other clients nor other groups."""

from collections import deque
from types import SimpleNamespace
from typing import Any

from kvstore.codec.command import OperationKind, RequestId, encode_command
from kvstore.server.replica.bulk_writes import STUCK_TICKS, BulkWindow, let_small_writes_overtake
from kvstore.server.replica.requests import WriteRequest
from tests.replica.world import RecordedReply

MIB = 1 << 20


def a_leader() -> Any:
    return SimpleNamespace(group=1, is_leader=True, core=SimpleNamespace(commit=0))


def put(client: int, size: int) -> WriteRequest:
    request_id = RequestId(bytes([client]) * 16, 1, 1, 0)
    command = encode_command(bytes([OperationKind.PUT]), [b"key"], [bytes(size)], request_id)
    return WriteRequest(RecordedReply(), 0, command)


def test_the_window_grows_with_what_commits() -> None:
    window, leader = BulkWindow(lambda _: True), a_leader()
    for index in range(1, 9):
        window.add(leader, index, MIB)
    assert window.is_full()
    leader.core.commit = 6
    assert not window.is_full()
    window.add(leader, 9, MIB)
    assert window.is_full()


def test_a_group_that_commits_nothing_stops_filling_the_window() -> None:
    window = BulkWindow(lambda _: True)
    window.add(a_leader(), 1, MIB)
    for _ in range(STUCK_TICKS):
        window.tick()
    assert window.is_full()
    window.tick()
    assert not window.is_full()


def test_only_the_small_writes_of_other_clients_overtake() -> None:
    bulk, own, other = put(1, MIB), put(1, 10), put(2, 10)
    waiting = deque([bulk, own, other])
    assert let_small_writes_overtake(waiting, 1000)
    assert list(waiting) == [other, bulk, own]


def test_a_client_keeps_its_order_after_an_earlier_write_was_abandoned() -> None:
    first, abandoned, medium = put(1, MIB), put(1, 10), put(2, 3000)
    bulk, small = put(3, MIB), put(3, 10)
    waiting = deque([first, abandoned, medium])
    let_small_writes_overtake(waiting, 5000)
    abandoned.abandon()
    waiting.append(bulk)
    let_small_writes_overtake(waiting, 1000)
    assert waiting.popleft() is medium
    waiting.append(small)
    let_small_writes_overtake(waiting, 5000)
    assert list(waiting) == [first, bulk, small]
