"""Checks calls against the cluster's feature level and limit on values, both of which can rise."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from kvstore.client.dispatch.key_calls import KeyDispatcher
from kvstore.cluster.levels import VERSIONED_RULES
from kvstore.codec.limits import Limits, check_versioned_rules, is_value_too_large
from kvstore.errors import DeadlineExceeded, InvalidArgument, Unavailable

T = TypeVar("T")


async def require_versioned_rules(
    dispatcher: KeyDispatcher, deadline_s: float, feature: str
) -> None:
    """Raises Unavailable, naming `feature`, unless all nodes run release 0.3.0 or later."""
    if dispatcher.routing.map.level < VERSIONED_RULES:
        await dispatcher.refresh(deadline_s)  # the upgrade may have finished since the last map
        check_versioned_rules(dispatcher.routing.map.level, feature, dispatcher.routing.map)


async def fresh_limits(dispatcher: KeyDispatcher, deadline_s: float) -> Limits:
    """Asks the cluster for its limits. Returns the known ones if no node responds."""
    with suppress(Unavailable, DeadlineExceeded):
        await dispatcher.refresh(deadline_s)
    return dispatcher.routing.limits


async def within_limits(
    dispatcher: KeyDispatcher, deadline_s: float, write: Callable[[Limits], Awaitable[T]]
) -> T:
    """Runs `write` with the known limits, and once more if an outdated limit refused a value."""
    known = dispatcher.routing.limits
    try:
        return await write(known)
    except InvalidArgument as problem:
        if not is_value_too_large(problem) or await fresh_limits(dispatcher, deadline_s) == known:
            raise
    return await write(dispatcher.routing.limits)
