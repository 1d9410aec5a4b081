"""The order in which a tool must write the keys of Redis databases that it copies."""

from enum import IntEnum, auto
from typing import Final

from kvstore.gateways.redis.core.layout import ValueType, unpack_value
from kvstore.gateways.redis.tree.layout import PAGES, is_sweeper_key

_PAGE: Final = b"/" + PAGES + b"{"


class Step(IntEnum):
    """In this order, no root of a collection lacks a page, which would fail its readers."""

    PUT_PAGES = auto()
    WRITE_DATA = auto()
    PUT_LISTS = auto()
    """A job queue's worker pops as soon as it sees a list, and may exit if that is read-only."""
    DELETE_PAGES = auto()
    SWEEPER_KEYS = auto()
    """Until this step, the keys by which a gateway finds garbage must be absent. Otherwise its
    sweeper would delete the pages of a half-written collection."""


def step_of(key: bytes, value: bytes | None) -> Step:
    """Returns the step that puts `value` under `key` or, for None, deletes the key."""
    if is_sweeper_key(key):
        return Step.SWEEPER_KEYS
    if _PAGE in key:
        return Step.DELETE_PAGES if value is None else Step.PUT_PAGES
    return Step.PUT_LISTS if unpack_value(value or b"")[0] is ValueType.LIST else Step.WRITE_DATA
