"""Refuses the features that a cluster cannot offer until all its nodes are upgraded."""

from __future__ import annotations

from kvstore.client.dispatch.key_calls import KeyDispatcher
from kvstore.cluster.levels import VERSIONED_RULES
from kvstore.codec.limits import check_versioned_rules


async def require_versioned_rules(
    dispatcher: KeyDispatcher, deadline_s: float, feature: str
) -> None:
    """Raises Unavailable, naming `feature`, unless all nodes run release 0.3.0 or later."""
    if dispatcher.routing.map.level < VERSIONED_RULES:
        await dispatcher.refresh(deadline_s)  # the upgrade may have finished since the last map
        check_versioned_rules(dispatcher.routing.map.level, feature)
