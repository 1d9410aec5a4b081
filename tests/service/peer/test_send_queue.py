"""The order in which messages leave for a peer whose link is full."""

from random import Random

from kvstore.cluster.ids import GroupId, Index, ReplicaId, Term
from kvstore.cluster.raft.messages import AppendRequest, Entry, EntryKind, TimeoutNow
from kvstore.server.service.peer.send_queue import BULK_BYTES_MAX, SendQueue
from kvstore.system.environment import GroupMessage

ME, PEER = ReplicaId(1), ReplicaId(2)
CONTROL = GroupId(1), TimeoutNow(ME, PEER, Term(1))


def append(group: int, index: int, size: int) -> GroupMessage:
    entry = Entry(Index(index), Term(1), EntryKind.NORMAL, bytes(size))
    request = AppendRequest(ME, PEER, Term(1), Index(index - 1), Term(1), Index(0), (entry,))
    return GroupId(group), request


def test_small_messages_form_one_batch_in_their_order() -> None:
    queue, messages = SendQueue(), [append(1, 1, 100), CONTROL, append(2, 1, 100)]
    queue.add(messages)
    assert queue.take_short() == messages
    assert queue.take_short() is None


def test_control_messages_and_other_groups_overtake_a_bulk_batch() -> None:
    queue = SendQueue()
    queue.add([append(1, 1, 1 << 20)])
    assert queue.take_short() is None
    assert queue.take_bulk() == [append(1, 1, 1 << 20)]
    queue.add([append(1, 2, 10), CONTROL, append(2, 1, 10)])
    assert queue.take_short() == [CONTROL, append(2, 1, 10)]
    assert queue.holds(GroupId(1))
    queue.on_bulk_written()
    assert queue.take_short() == [append(1, 2, 10)]
    assert not queue.holds(GroupId(1))


def test_groups_take_turns_in_bulk_batches() -> None:
    queue = SendQueue()
    queue.add([append(group, index, BULK_BYTES_MAX) for group in (1, 2) for index in (1, 2)])
    assert [queue.take_bulk()[0][0] for _ in range(4)] == [1, 2, 1, 2]
    assert queue.is_empty


def test_the_entries_of_each_group_arrive_in_order() -> None:
    random, queue = Random(1), SendQueue()
    sent: list[GroupMessage] = []
    arrived: list[GroupMessage] = []
    bulk: list[GroupMessage] = []
    while len(sent) < 2000 or bulk or not queue.is_empty:
        if len(sent) < 2000 and random.random() < 0.3:
            sent.append(append(random.randint(1, 4), len(sent) + 1, random.choice((9, 9, 70_000))))
            queue.add(sent[-1:])
        elif bulk and random.random() < 0.3:
            arrived, bulk = arrived + bulk, []
            queue.on_bulk_written()
        else:
            arrived += queue.take_short() or []
            bulk = bulk or queue.take_bulk()
    assert arrived != sent
    assert sorted(arrived, key=lambda each: each[0]) == sorted(sent, key=lambda each: each[0])
    assert queue.bytes == 0


def test_a_group_with_many_small_entries_sends_all_in_its_turn() -> None:
    queue = SendQueue()
    small = [append(2, index, 100) for index in range(1, 200)]
    queue.add([append(1, 1, 1 << 20), append(1, 2, 1 << 20), *small])
    assert [queue.take_bulk() for _ in range(2)][1] == small


def test_no_entry_bypasses_the_queue_while_earlier_ones_wait_or_are_being_written() -> None:
    queue, large, small = SendQueue(), [append(1, 1, 1 << 20)], [append(1, 2, 10)]
    assert not queue.lets_pass(large)
    queue.add(large)
    assert not queue.lets_pass(small)
    assert queue.take_bulk() == large
    assert not queue.lets_pass(small)
    queue.on_bulk_written()
    assert queue.lets_pass(small)
