"""Encodes a subset of a log entry's events, in the format of codec/watch/events.py."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence

from kvstore.codec.watch.events import Events, TransactionEvents, encode_events


def encode_some(events: Events, places: Sequence[int], *, keys_only: bool, previous: bool) -> bytes:
    """Encodes only the events at the ascending `positions`. `keys_only` omits the values.
    `previous` includes the replaced records, if they were kept."""
    replaced = events.previous if previous else None
    return encode_events(
        Events(
            [events.revisions[place] for place in places],
            bytes([events.kinds[place] for place in places]),
            [events.keys[place] for place in places],
            [b"" if keys_only else events.arguments[place] for place in places],
            None if replaced is None else [replaced[place] for place in places],
            _transactions(events.transactions, places),
        )
    )


def _transactions(
    transactions: Sequence[TransactionEvents], places: Sequence[int]
) -> list[TransactionEvents]:
    """Returns the transactions that have events at `positions`, renumbered for that subset."""
    left: list[TransactionEvents] = []
    for each in transactions:
        first = bisect_left(places, each.first)
        end = bisect_left(places, each.first + each.events)
        if first < end:
            left.append(TransactionEvents(first, end - first, each.writes, each.id))
    return left
