"""Encoding a selection of a log entry's events leaves out the others and nothing else."""

from kvstore.codec.command import OperationKind
from kvstore.codec.watch.event_selection import encode_selected_events
from kvstore.codec.watch.events import Events, TransactionEvents, decode_events

PUT, DELETE = OperationKind.PUT, OperationKind.DELETE
EVENTS = Events(
    (5, 6, 7, 8),
    bytes((PUT, DELETE, PUT, PUT)),
    [b"a", b"b", b"c", b"d"],
    [b"1", b"", b"3", b"4"],
    [None, b"old b", b"old c", None],
    [TransactionEvents(0, 2, 2, b"first"), TransactionEvents(2, 2, 9, b"second")],
)


def test_selected_events_keep_all_their_fields() -> None:
    some = decode_events(encode_selected_events(EVENTS, [1, 3], keys_only=False, previous=True))
    assert some == Events(
        (6, 8),
        bytes((DELETE, PUT)),
        [b"b", b"d"],
        [b"", b"4"],
        [b"old b", None],
        [TransactionEvents(0, 1, 2, b"first"), TransactionEvents(1, 1, 9, b"second")],
    )


def test_values_and_previous_records_can_be_left_out() -> None:
    some = decode_events(encode_selected_events(EVENTS, [0, 2, 3], keys_only=True, previous=False))
    assert (some.keys, some.arguments, some.previous) == ([b"a", b"c", b"d"], [b""] * 3, None)


def test_a_transaction_without_selected_events_is_omitted() -> None:
    some = decode_events(encode_selected_events(EVENTS, [2, 3], keys_only=False, previous=False))
    assert some.transactions == [TransactionEvents(0, 2, 9, b"second")]
