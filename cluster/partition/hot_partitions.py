"""Finds the partitions with much of the load, and gives them different leaders."""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import Final

from kvstore.cluster.ids import PartitionId, ReplicaId
from kvstore.cluster.partition.spread import load_profile, spread

_HOT_FACTOR: Final = 2
"""A partition is hot at this multiple of the average load."""
_SHARE_MIN: Final = 0.1
"""A partition with a smaller share of all operations never counts as hot. So at most ten do."""
_PER_S_MIN: Final = 100
"""Below this total rate no partition is hot, because a few operations prove nothing."""


def hot_partitions(rates: Sequence[float], factor: float = _HOT_FACTOR) -> list[PartitionId]:
    """Returns the partitions with at least `factor` times the average load, hottest first.

    `rates` has the operations per second of each partition.
    """
    total = sum(rates)
    if total < _PER_S_MIN:
        return []
    threshold = max(_SHARE_MIN, factor / len(rates)) * total
    hot = [PartitionId(number) for number, rate in enumerate(rates) if rate >= threshold]
    return sorted(hot, key=lambda partition: -rates[partition])


def count_shared(leaders: Iterable[ReplicaId]) -> int:
    """Returns how many pairs of partitions share a leader, given the leader of each."""
    return sum([count * (count - 1) // 2 for count in Counter(leaders).values()])


def separate(
    hot: Sequence[PartitionId],
    candidates: Sequence[Sequence[ReplicaId]],
    leaders: Sequence[ReplicaId],
) -> list[ReplicaId]:
    """Returns an even choice of leaders, close to `leaders`, that separates the `hot` partitions.

    Even counts come first: hot partitions share a leader if separating them would upset the counts.
    """
    even = spread(candidates, leaders)
    if not hot:
        return even
    best = load_profile(even)
    apart = spread([candidates[each] for each in hot], current=[leaders[each] for each in hot])
    pinned, taken = list(candidates), Counter[ReplicaId]()
    for partition, wanted in zip(hot, apart, strict=True):
        # One of the candidates keeps the counts even: the one in `even`.
        for leader in sorted(candidates[partition], key=lambda each: (taken[each], each != wanted)):
            pinned[partition] = (leader,)
            trial = spread(pinned, even)
            if load_profile(trial) == best:
                even = trial
                taken[leader] += 1
                break
    return spread(pinned, leaders)
