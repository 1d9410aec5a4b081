"""The result of a meta group command: a new cluster map, or the reason why nothing changed."""

from dataclasses import dataclass, replace
from enum import Enum, unique
from typing import Any

from kvstore.cluster.partition.map import ClusterMap


@unique
class Effect(Enum):
    """Whether a meta group command changed the cluster map, changed nothing, or was refused."""

    CHANGED = "changed"
    """The command produced a new map with the next epoch."""
    UNCHANGED = "unchanged"
    """The state was already as requested."""
    REFUSED = "refused"
    """The command is not allowed in this state."""


@dataclass(frozen=True, slots=True)
class MetaResult:
    """The effect of a meta group command, and the cluster map after it."""

    state: ClusterMap | None
    """The cluster map, or None if the cluster has not been bootstrapped."""
    effect: Effect
    reason: str = ""
    """Why the state did not change; empty when it did."""


def changed(state: ClusterMap, **fields: Any) -> MetaResult:
    """Returns a result with a new cluster map: the next map epoch, and the given `fields`.

    Raises InvalidMap.
    """
    return MetaResult(replace(state, epoch=state.epoch + 1, **fields), Effect.CHANGED)


def unchanged(state: ClusterMap, reason: str) -> MetaResult:
    """Returns the result of a command that changes nothing, because the map is already as
    requested."""
    return MetaResult(state, Effect.UNCHANGED, reason)


def refused(state: ClusterMap | None, reason: str) -> MetaResult:
    """Returns the result of a command that is not allowed in `state`."""
    return MetaResult(state, Effect.REFUSED, reason)
