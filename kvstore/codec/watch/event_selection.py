"""Encodes a subset of a log entry's events, in the format of codec/watch/events.py."""

from bisect import bisect_left
from collections.abc import Sequence

from kvstore.codec.watch.events import Events, TransactionEvents, encode_events


def encode_selected_events(
    events: Events, positions: Sequence[int], *, keys_only: bool, previous: bool
) -> bytes:
    """Encodes only the events at the ascending `positions`. `keys_only` omits the values.
    `previous` includes the replaced records, if they were kept."""
    replaced = events.previous if previous else None
    return encode_events(
        Events(
            [events.revisions[position] for position in positions],
            bytes([events.kinds[position] for position in positions]),
            [events.keys[position] for position in positions],
            [b"" if keys_only else events.arguments[position] for position in positions],
            None if replaced is None else [replaced[position] for position in positions],
            _transactions(events.transactions, positions),
        )
    )


def _transactions(
    transactions: Sequence[TransactionEvents], positions: Sequence[int]
) -> list[TransactionEvents]:
    """Returns the transactions that have events at `positions`, renumbered for that subset."""
    left: list[TransactionEvents] = []
    for each in transactions:
        first = bisect_left(positions, each.first)
        end = bisect_left(positions, each.first + each.events)
        if first < end:
            left.append(TransactionEvents(first, end - first, each.writes, each.id))
    return left
