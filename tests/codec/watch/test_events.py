"""The events of a log entry round-trip, and a plain command needs no re-encoding."""

import pytest

from kvstore.codec.byteslist import CodecError
from kvstore.codec.command import BODY_AT, OperationKind, encode_command
from kvstore.codec.results import REVISIONS_AT, encode_results
from kvstore.codec.watch.events import (
    Events,
    TransactionEvents,
    decode_events,
    encode_events,
    events_of_command,
)

KINDS = bytes((OperationKind.PUT, OperationKind.DELETE))
EVENTS = Events((7, 0), KINDS, [b"a", b"b"], [b"one", b""])
RICH = Events(
    (7, 8),
    KINDS,
    [b"a", b"b"],
    [b"one", b""],
    [None, b"record"],
    [TransactionEvents(0, 2, 5, b"id")],
)


@pytest.mark.parametrize("events", [EVENTS, RICH])
def test_events_round_trip(events: Events) -> None:
    assert decode_events(encode_events(events)) == events


def test_the_events_of_a_plain_command_reuse_its_encoded_body() -> None:
    command = encode_command(KINDS, EVENTS.keys, EVENTS.arguments)
    revisions = encode_results([7, 0])[REVISIONS_AT:]
    kept = events_of_command(revisions, command[BODY_AT:])
    assert kept == encode_events(EVENTS)


@pytest.mark.parametrize("data", [encode_events(EVENTS), encode_events(RICH)])
def test_events_that_are_truncated_extended_or_of_an_unknown_format_are_refused(
    data: bytes,
) -> None:
    for end in range(len(data)):
        with pytest.raises(CodecError):
            decode_events(data[:end])
    with pytest.raises(CodecError):
        decode_events(data + b"\0")
    with pytest.raises(CodecError):
        decode_events(b"\2" + data[1:])
